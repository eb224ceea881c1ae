package admin

import (
	"context"
	"errors"
	"net/http"

	"queen/broker/api"
	"queen/broker/protocol"
	"queen/broker/service"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// handleConfirm serves POST /api/v1/system/recovery/confirm.
func (s *server) handleConfirm(w http.ResponseWriter, r *api.Request, _ []string) error {
	var req protocol.ConfirmRequest
	tenant, err := decodeWithTenant(w, r, &req, &req.Tenant)
	if err != nil {
		return err
	}
	if err := req.Answer.Check(); err != nil {
		return api.BadRequestf("%v", err)
	}

	ctx, cancel := context.WithTimeout(r.Context(), changeTimeout)
	defer cancel()
	if err := s.opts.Broker.CatchUp(ctx); err != nil {
		return err
	}

	var resp protocol.ConfirmResponse
	if tenant == record.DefaultTenant && s.opts.Broker.State().Recovery().At != 0 {
		resp, err = s.confirmCluster(ctx, r, req.Answer)
	} else {
		resp, err = s.confirmSinks(ctx, r, tenant, req.Answer)
	}
	if err != nil {
		return refusalToBadRequest(err)
	}
	return api.WriteJSON(w, http.StatusOK, resp)
}

// confirmCluster also confirms the default tenant's sink, which may have found windows before the roster was read.
func (s *server) confirmCluster(
	ctx context.Context, r *api.Request, answer protocol.Answer,
) (protocol.ConfirmResponse, error) {
	resp, err := s.opts.Confirm(ctx, answer)
	if resp.Answer != "" && !resp.Repeated {
		r.LogChange().Str("answer", string(resp.Answer)).Msg("cluster confirmed")
	}
	if err == nil && answer == protocol.AnswerOriginalStopped {
		_, _, err = s.opts.Broker.ConfirmSinks(ctx, record.DefaultTenant)
	}
	return resp, err
}

func (s *server) confirmSinks(
	ctx context.Context, r *api.Request, tenant record.TenantID, answer protocol.Answer,
) (resp protocol.ConfirmResponse, _ error) {
	const notWaiting = sinkstate.Refusal("nothing was changed, because this cluster is not waiting for a " +
		"confirmation: check the broker's address, and --tenant if a tenant's sink is unconfirmed")
	if err := s.opts.Broker.State().Recovery().CheckConfirmed(); err != nil {
		return resp, err
	}
	if answer == protocol.AnswerCopy && s.opts.Broker.CheckSinksConfirmed(tenant) == nil {
		return resp, notWaiting
	}
	if answer == protocol.AnswerCopy {
		return resp, sinkstate.Refusal("nothing was changed, because only a sink is unconfirmed, and this cluster " +
			"is no copy: if another cluster writes to the lake, give the sink another prefix")
	}

	resp, found, err := s.opts.Broker.ConfirmSinks(ctx, tenant)
	if err == nil && !found {
		return resp, notWaiting
	}
	if err == nil && !resp.Repeated {
		r.LogChange().Stringer("sink_tenant", tenant).Msg("sink confirmed")
	}
	return resp, err
}

// checkSinksConfirmed rejects a request that only a running sink of the tenant can carry out.
func (s *server) checkSinksConfirmed(r *api.Request, tenant record.TenantID) error {
	if s.opts.Broker.CheckSinksConfirmed(tenant) == nil {
		return nil
	}
	if err := r.Call.CatchUp(); err != nil { // another node may just have taken the answer
		return err
	}

	err := s.opts.Broker.CheckSinksConfirmed(tenant)
	if errors.As(err, new(*sinkstate.UnconfirmedSinkError)) {
		return api.BadRequestf("%v", err)
	}
	return err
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
	if err := s.checkSinksConfirmed(r, tenant); err != nil && !req.DryRun {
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
