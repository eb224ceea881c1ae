package api

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/google/uuid"

	"queen/broker/protocol"
	"queen/broker/service"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// handleResume serves POST /api/v1/system/s3/resume.
func (s *server) handleResume(w http.ResponseWriter, r *request, _ []string) error {
	if s.opts.Resume == nil {
		return service.NewError(protocol.CodeBadRequest,
			"this node runs no S3 sink: use a node with QUEEN_S3_EMBEDDED=true")
	}

	var req protocol.ResumeRequest
	tenant, err := s.readSinkRequest(w, r, &req, &req.Tenant)
	if err != nil {
		return err
	}

	s.logChange(r).Str("sink_tenant", tenant).Str("queue", req.Queue).Bool("dry_run", req.DryRun).
		Bool("accept_loss", req.AcceptLoss).Msg("resume requested")
	resp, err := s.opts.Resume(r.Context(), tenant, req)
	if err != nil {
		return service.NewError(protocol.CodeBadRequest, err.Error())
	}
	return writeJSON(w, http.StatusOK, resp)
}

// handleDropDays serves POST /api/v1/system/s3/iceberg/drop.
func (s *server) handleDropDays(w http.ResponseWriter, r *request, _ []string) error {
	if s.opts.Tables == nil {
		return service.NewError(protocol.CodeBadRequest, sinkstate.ErrNoIceberg.Error())
	}

	var req protocol.DropRequest
	tenant, err := s.readSinkRequest(w, r, &req, &req.Tenant)
	if err != nil {
		return err
	}

	switch before, err := time.Parse(time.DateOnly, req.Before); {
	case req.Remove && (req.Queue == "" || req.Before != ""):
		return service.NewError(protocol.CodeBadRequest, "remove needs queue, and excludes before")
	case req.Remove:
	case err != nil:
		return service.NewError(protocol.CodeBadRequest,
			fmt.Sprintf("before is %.64q, which is not a date like 2026-01-31", req.Before))
	case before.After(s.opts.Broker.State().Now().Time()):
		return service.NewError(protocol.CodeBadRequest, fmt.Sprintf("before is %s, which is after today in UTC: "+
			"the table would stay empty until then", req.Before))
	}

	s.logChange(r).Str("sink_tenant", tenant).Str("queue", req.Queue).Bool("dry_run", req.DryRun).
		Str("before", req.Before).Bool("remove", req.Remove).Msg("drop of Iceberg days requested")
	resp, err := s.opts.Tables.DropDays(r.Context(), tenant, req)
	if errors.Is(err, sinkstate.ErrNoIceberg) || errors.Is(err, sinkstate.ErrNoTable) {
		return service.NewError(protocol.CodeBadRequest, err.Error())
	}
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, resp)
}

// readSinkRequest decodes the body into req, and returns the UUID of the tenant that the request
// names. tenant points to the field of req that names the tenant. An empty name means the default
// tenant.
func (s *server) readSinkRequest(w http.ResponseWriter, r *request, req any, tenant *string) (string, error) {
	body, err := s.readBody(w, r)
	if err != nil {
		return "", err
	}
	if err := decodeStruct(body, req); err != nil {
		return "", err
	}
	id, ok := parseUUID([]byte(cmp.Or(*tenant, record.DefaultTenant)))
	if !ok {
		return "", service.NewError(protocol.CodeBadRequest, fmt.Sprintf("tenant %q is not a UUID", *tenant))
	}
	return uuid.UUID(id).String(), nil
}
