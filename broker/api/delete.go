package api

import (
	"context"
	"fmt"
	"net/http"

	"queen/broker/command"
	"queen/broker/state"
)

// deleteQueue is DELETE /api/v1/resources/queues/:queue. Deleting a missing queue is not an error,
// so that a delete can be repeated.
func (s *server) deleteQueue(w http.ResponseWriter, r *http.Request, params []string) error {
	ctx, cancel := context.WithTimeout(r.Context(), configureTimeout)
	defer cancel()
	answer, err := s.o.Broker.Propose(ctx, command.KindDelete,
		command.Delete{Tenant: s.tenant, Queue: params[0]}.Append(nil))
	if err != nil {
		return err
	}
	out, ok := answer.(*state.Deleted)
	if !ok {
		return fmt.Errorf("delete queue: the state answered %T", answer)
	}
	resp := DeleteQueueResponse{Deleted: out.Existed, Existed: out.Existed, Queue: Text(params[0])}
	if !out.Existed {
		resp.Message = "Queue not found"
	}
	return writeJSON(w, http.StatusOK, resp)
}
