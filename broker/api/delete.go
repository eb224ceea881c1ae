package api

import (
	"context"
	"fmt"
	"net/http"

	"queen/broker/command"
	"queen/broker/state"
)

// handleDeleteQueue serves DELETE /api/v1/resources/queues/:queue. Deleting a missing queue is not
// an error, so that a delete can be repeated.
func (s *server) handleDeleteQueue(w http.ResponseWriter, r *http.Request, params []string) error {
	ctx, cancel := context.WithTimeout(r.Context(), configureTimeout)
	defer cancel()
	applied, err := s.opts.Broker.Propose(ctx, command.KindDelete,
		command.Delete{Tenant: s.tenant, Queue: params[0]}.Append(nil))
	if err != nil {
		return err
	}
	out, ok := applied.(*state.Deleted)
	if !ok {
		return fmt.Errorf("delete queue: unexpected result type %T", applied)
	}
	resp := DeleteQueueResponse{Deleted: out.Existed, Existed: out.Existed, Queue: Text(params[0])}
	if !out.Existed {
		resp.Message = "Queue not found"
	}
	return writeJSON(w, http.StatusOK, resp)
}
