package admin

import (
	"context"
	"net/http"

	"queen/broker/api"
	"queen/broker/protocol"
)

// handleConfirm serves POST /api/v1/system/recovery/confirm.
func (s *server) handleConfirm(w http.ResponseWriter, r *api.Request, _ []string) error {
	var req protocol.ConfirmRequest
	if err := r.Decode(w, &req); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(r.Context(), changeTimeout)
	defer cancel()
	resp, err := s.opts.Confirm(ctx, req.Answer)
	if resp.Answer != "" && !resp.Repeated {
		r.LogChange().Str("answer", string(resp.Answer)).Msg("cluster confirmed")
	}
	if err != nil {
		return refusalToBadRequest(err)
	}
	return api.WriteJSON(w, http.StatusOK, resp)
}

// handleGiveUp serves POST /api/v1/system/give-up.
func (s *server) handleGiveUp(w http.ResponseWriter, r *api.Request, _ []string) error {
	var req protocol.GiveUpRequest
	tenant, err := decodeWithTenant(w, r, &req, &req.Tenant)
	if err != nil {
		return err
	}

	resp, err := s.opts.Broker.GiveUp(r.Context(), tenant, req)
	if err != nil {
		return refusalToBadRequest(err)
	}
	if !req.DryRun && resp.Records > 0 {
		r.LogChange().Stringer("queue_tenant", tenant).Str("queue", req.Queue).Int64("records", resp.Records).
			Msg("unreadable records given up")
	}
	return api.WriteJSON(w, http.StatusOK, resp)
}
