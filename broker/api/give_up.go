package api

import (
	"net/http"

	"queen/broker/protocol"
)

// handleGiveUp serves POST /api/v1/system/give-up.
func (s *server) handleGiveUp(w http.ResponseWriter, r *request, _ []string) error {
	var req protocol.GiveUpRequest
	tenant, err := s.readSinkRequest(w, r, &req, &req.Tenant)
	if err != nil {
		return err
	}

	resp, err := s.opts.Broker.GiveUp(r.Context(), tenant, req)
	if err != nil {
		return refusalToBadRequest(err)
	}
	if !req.DryRun && resp.Records > 0 {
		s.logChange(r).Str("queue_tenant", tenant).Str("queue", req.Queue).Int64("records", resp.Records).
			Msg("unreadable records given up")
	}
	return writeJSON(w, http.StatusOK, resp)
}
