package admin

import (
	"errors"
	"net/http"
	"time"

	"queen/broker/api"
	"queen/broker/protocol"
	"queen/broker/service"
	"queen/internal/sinkstate"
)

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

// handleDropDays serves POST /api/v1/system/s3/iceberg/drop.
func (s *server) handleDropDays(w http.ResponseWriter, r *api.Request, _ []string) error {
	if s.opts.Sinks == nil {
		return service.NewError(protocol.CodeBadRequest, sinkstate.ErrNoIceberg.Error())
	}

	var req protocol.DropRequest
	tenant, err := decodeWithTenant(w, r, &req, &req.Tenant)
	if err != nil {
		return err
	}

	switch before, err := time.Parse(time.DateOnly, req.Before); {
	case req.Remove && (req.Queue == "" || req.Before != ""):
		return api.BadRequestf("remove needs queue, and excludes before")
	case req.Remove:
	case err != nil:
		return api.BadRequestf("before is %.64q, which is not a date like 2026-01-31", req.Before)
	case before.After(s.opts.Broker.State().Now().Time()):
		return api.BadRequestf("before is %s, which is after today in UTC: "+
			"the table would stay empty until then", req.Before)
	}

	r.LogChange().Stringer("sink_tenant", tenant).Str("queue", req.Queue).Bool("dry_run", req.DryRun).
		Str("before", req.Before).Bool("remove", req.Remove).Msg("drop of Iceberg days requested")
	resp, err := s.opts.Sinks.DropDays(r.Context(), tenant, req)
	if errors.Is(err, sinkstate.ErrNoIceberg) || errors.Is(err, sinkstate.ErrNoTable) {
		return service.NewError(protocol.CodeBadRequest, err.Error())
	}
	if err != nil {
		return err
	}
	return api.WriteJSON(w, http.StatusOK, resp)
}
