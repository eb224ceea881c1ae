package admin

import (
	"context"
	"net/http"

	"queen/broker/api"
	"queen/broker/protocol"
	"queen/broker/service"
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

// handleResume serves POST /api/v1/system/s3/resume.
func (s *server) handleResume(w http.ResponseWriter, r *api.Request, _ []string) error {
	if s.opts.Sinks == nil {
		return api.BadRequestf("this node runs no S3 sink: use a node with QUEEN_S3_EMBEDDED=true")
	}

	var req protocol.ResumeRequest
	tenant, err := decodeWithTenant(w, r, &req, &req.Tenant)
	if err != nil {
		return err
	}

	r.LogChange().Stringer("sink_tenant", tenant).Str("queue", req.Queue).Bool("dry_run", req.DryRun).
		Bool("accept_loss", req.AcceptLoss).Msg("resume requested")
	resp, err := s.opts.Sinks.Resume(r.Context(), tenant, req)
	if err != nil {
		return service.NewError(protocol.CodeBadRequest, err.Error())
	}
	return api.WriteJSON(w, http.StatusOK, resp)
}
