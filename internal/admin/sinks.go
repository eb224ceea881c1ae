package admin

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"
	"time"

	"queen/broker"
	"queen/broker/api"
	"queen/broker/command"
	"queen/broker/protocol"
	"queen/broker/service"
	"queen/broker/state"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// maxSinkName is the longest name that QUEEN_S3_SINK accepts, in bytes.
const maxSinkName = 64

func checkSinkName(name string) error {
	if name == "" || len(name) > maxSinkName || strings.Contains(name, ":") {
		return api.BadRequestf("sink is %.80q, which is not the name of a sink: `queen status` shows it", name)
	}
	return nil
}

// handleListSinks serves GET /api/v1/sinks.
func (s *server) handleListSinks(w http.ResponseWriter, r *api.Request, _ []string) error {
	return s.writeSinks(w, r, r.Call.Tenant())
}

func (s *server) writeSinks(w http.ResponseWriter, r *api.Request, tenant record.TenantID) error {
	resp := protocol.SinksResponse{Sinks: []sinkstate.Registration{}}
	err := r.ScanCurrent(func(rd *state.Reader) error {
		registered, err := rd.Registrations(tenant)
		resp.Sinks = append(resp.Sinks, registered...)
		for _, sink := range registered {
			for _, l := range rd.DeletedWithLosses(tenant, sink.Name) {
				deleted := sinkstate.DeletedQueue{Sink: sink.Name, Queue: l.Queue, Records: l.Records, Oldest: l.First}
				_, covered, err := rd.Coverage(tenant, sink.Name, l.Queue)
				if err != nil {
					return err
				}
				if covered {
					resp.Deleted = append(resp.Deleted, deleted)
				}
			}
		}
		return err
	})
	if err != nil {
		return err
	}

	kept, err := s.opts.Broker.State().KeptRecords(r.Context(), tenant, "")
	if err != nil {
		return err
	}
	resp.Deleted = append(resp.Deleted, kept...)

	if r.URL.Query().Get("recentlyMirrored") == "true" {
		if resp.RecentlyMirrored, err = s.opts.Broker.State().RecentlyMirrored(r.Context(), tenant); err != nil {
			return err
		}
	}

	if queue := r.URL.Query().Get("protectionsOf"); queue != "" {
		if resp.Protections, err = s.readProtections(tenant, queue); err != nil {
			return err
		}
	}

	resp.Options = map[string]sinkstate.QueueOptions{}
	err = s.opts.Broker.State().ScanSinkOptions(tenant, func(queue string, o sinkstate.QueueOptions) {
		resp.Options[queue] = o
	})
	if err != nil {
		return err
	}

	if resp.Relations, err = s.readRelations(tenant, resp); err != nil {
		return err
	}

	entries := len(resp.Deleted) + len(resp.RecentlyMirrored) + len(resp.Options)*(1+len(resp.Sinks))
	if err := r.Call.ReserveResponse(entries * api.EntryMemory); err != nil {
		return err
	}
	slices.SortStableFunc(resp.Deleted, func(a, b sinkstate.DeletedQueue) int {
		return cmp.Or(cmp.Compare(a.Sink, b.Sink), cmp.Compare(a.Queue, b.Queue))
	})
	return api.WriteJSON(w, http.StatusOK, resp)
}

// readRelations returns protocol.SinksResponse.Relations. It locks the state for one queue at a time.
func (s *server) readRelations(
	tenant record.TenantID, resp protocol.SinksResponse,
) (map[string]map[string]sinkstate.Relation, error) {
	relations := map[string]map[string]sinkstate.Relation{}
	for _, sink := range resp.Sinks {
		relations[sink.Name] = map[string]sinkstate.Relation{}
		for queue := range resp.Options {
			err := s.opts.Broker.State().Read(func(rd *state.Reader) (err error) {
				relations[sink.Name][queue], err = rd.Relation(tenant, sink.Name, queue)
				return err
			})
			if err != nil {
				return nil, err
			}
		}
	}
	return relations, nil
}

func (s *server) readProtections(tenant record.TenantID, queue string) (*protocol.Protections, error) {
	var p command.Protections
	err := s.opts.Broker.State().Read(func(rd *state.Reader) (err error) {
		p, err = rd.Protections(tenant, queue)
		return err
	})
	return &protocol.Protections{
		Encrypted:    p&command.ProtectEncrypted != 0,
		SinkDisabled: p&command.ProtectSinkDisabled != 0,
		ByNameOnly:   p&command.ProtectByNameOnly != 0,
	}, err
}

// handleCompleteness serves GET /api/v1/sinks/completeness.
func (s *server) handleCompleteness(w http.ResponseWriter, r *api.Request, _ []string) error {
	query := r.URL.Query()
	if err := r.Call.RequireIn(service.AccessReadOnly, query["queue"]...); err != nil {
		return err
	}

	// An old state would be true, but could miss a new queue or a pause.
	if err := r.Call.CatchUp(); err != nil {
		return err
	}

	st := s.opts.Broker.State()
	tenant := r.Call.Tenant()
	registered, err := st.Registrations(tenant)
	if err != nil {
		return err
	}

	resp := protocol.CompletenessResponse{Queues: []sinkstate.Completeness{}, Now: st.Now() + 1}
	entries := 0
	for _, sink := range registered {
		names := []string{query.Get("queue")}
		if !query.Has("queue") {
			if names, err = st.CompletenessNames(r.Context(), tenant, sink); err != nil {
				return err
			}
			names = slices.DeleteFunc(names, func(name string) bool { return !r.Call.Queues().Has(name) })
		}

		for _, name := range names {
			err := st.InTurn(r.Context(), tenant, func() error {
				c, found, err := st.Completeness(tenant, sink, name)
				if found {
					resp.Queues = append(resp.Queues, c)
					entries += 1 + len(c.Losses)/4
				}
				return err
			})
			if err != nil {
				return err
			}
			if err := r.Call.ReserveResponse(entries * api.EntryMemory); err != nil {
				return err
			}
		}
	}

	if s.opts.Unattended != nil {
		for i, c := range resp.Queues {
			resp.Queues[i].Unattended = s.opts.Unattended(tenant, c)
		}
	}
	return api.WriteJSON(w, http.StatusOK, resp)
}

// handleFlush serves POST /api/v1/sinks/flush.
func (s *server) handleFlush(w http.ResponseWriter, r *api.Request, _ []string) error {
	var req protocol.FlushRequest
	if r.ContentLength != 0 { // a request without a body flushes all queues
		if err := r.Decode(w, &req); err != nil {
			return err
		}
	}
	if req.Through < 0 {
		return api.BadRequestf("through is %d: leave it out, or copy it from the response to an earlier flush",
			req.Through)
	}
	if err := s.checkSinksConfirmed(r, r.Call.Tenant()); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(r.Context(), changeTimeout)
	defer cancel()
	resp, err := s.opts.Broker.FlushSinks(ctx, r.Call.Tenant(), req)
	if err != nil {
		return err
	}
	return api.WriteJSON(w, http.StatusOK, resp)
}

// handleUnregisterSink serves POST /api/v1/system/s3/unregister.
func (s *server) handleUnregisterSink(w http.ResponseWriter, r *api.Request, _ []string) error {
	if s.opts.Unregister == nil {
		return api.BadRequestf("this node cannot unregister sinks")
	}

	var req sinkstate.UnregisterRequest
	tenant, err := decodeWithTenant(w, r, &req, &req.Tenant)
	if err != nil {
		return err
	}
	if req.Sink == "" {
		return api.BadRequestf("sink is required")
	}
	if len(req.Outputs()) > 0 && req.Queue != "" {
		return api.BadRequestf("give either queue, or tables, markers or glue: " +
			"a sink has those for all its queues, or for none")
	}
	if tenant != record.DefaultTenant {
		return s.exclude(w, r, command.Exclude{Tenant: tenant, Sink: req.Sink, Queue: req.Queue, Abandon: req.Abandon})
	}

	ctx, cancel := context.WithTimeout(r.Context(), changeTimeout)
	defer cancel()
	if err := s.opts.Unregister(ctx, req); err != nil {
		return refusalToBadRequest(err)
	}

	r.LogChange().Str("sink", req.Sink).Str("queue", req.Queue).Bool("tables", req.Tables).
		Bool("markers", req.Markers).Bool("glue", req.Glue).Bool("abandon", req.Abandon).Msg("sink unregistered")
	return s.writeSinks(w, r, record.DefaultTenant)
}

// handleExclude serves POST /api/v1/sinks/exclude.
func (s *server) handleExclude(w http.ResponseWriter, r *api.Request, _ []string) error {
	var req protocol.ExcludeRequest
	named, err := decodeWithTenant(w, r, &req, &req.Tenant)
	if err != nil {
		return err
	}
	if req.Tenant != "" && named != r.Call.Tenant() {
		return service.Errorf(protocol.CodeForbidden, "the caller does not belong to tenant %s: "+
			"use an API key of that tenant, or an operator's token on the broker's own port", named)
	}
	c := command.Exclude{Tenant: r.Call.Tenant(), Sink: req.Sink, Queue: req.Queue, Abandon: req.Abandon}
	return s.exclude(w, r, c)
}

func (s *server) exclude(w http.ResponseWriter, r *api.Request, c command.Exclude) error {
	if c.Queue == "" {
		return api.BadRequestf("queue is required: name a paused queue. " +
			"To end a tenant's whole sink, use `queen tenant sink delete`")
	}
	if err := cmp.Or(checkSinkName(c.Sink), service.CheckNames(c.Queue, "")); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(r.Context(), changeTimeout)
	defer cancel()
	if err := s.opts.Broker.ExcludeQueue(ctx, c); err != nil {
		return refusalToBadRequest(err)
	}
	r.LogChange().Str("sink", c.Sink).Str("queue", c.Queue).Stringer("of_tenant", c.Tenant).Bool("abandon", c.Abandon).
		Msg("queue excluded")
	return s.writeSinks(w, r, c.Tenant)
}

// handleAcknowledgeLosses serves POST /api/v1/system/s3/acknowledge.
func (s *server) handleAcknowledgeLosses(w http.ResponseWriter, r *api.Request, _ []string) error {
	var req protocol.AcknowledgeRequest
	tenant, err := decodeWithTenant(w, r, &req, &req.Tenant)
	if err != nil {
		return err
	}
	if err := checkSinkName(req.Sink); err != nil {
		return err
	}
	if req.Problem != "" && !slices.Contains(protocol.LossProblems(), req.Problem) {
		return api.BadRequestf("problem is %.80q, but must be one of %q", req.Problem, protocol.LossProblems())
	}

	ctx, cancel := context.WithTimeout(r.Context(), changeTimeout)
	defer cancel()

	a := broker.Acknowledgement{Tenant: tenant, Sink: req.Sink, Problem: req.Problem, Queue: req.Queue}
	if req.Through != "" {
		if a.Through, err = record.ParseISO(req.Through); err != nil {
			return api.BadRequestf("through: %v: copy it from `queen status`", err)
		}
		if err := s.opts.Broker.CatchUp(ctx); err != nil {
			return err
		}
		// With a future time, the same request would later acknowledge losses that nobody has seen.
		if a.Through > s.opts.Broker.State().Now() {
			return api.BadRequestf("through is %s, which is in the future: copy it from `queen status`", req.Through)
		}
	}

	resp, err := s.opts.Broker.AcknowledgeLosses(ctx, a)
	if resp.AcknowledgedRecords+resp.AcknowledgedWindows > 0 {
		r.LogChange().Stringer("sink_tenant", tenant).Str("sink", req.Sink).Str("through", req.Through).
			Str("problem", string(cmp.Or(req.Problem, protocol.LossRecords))).Str("queue", req.Queue).
			Int64("records", resp.AcknowledgedRecords).Int64("windows", resp.AcknowledgedWindows).
			Msg("lost records acknowledged")
	}
	if err != nil {
		return err
	}
	return api.WriteJSON(w, http.StatusOK, resp)
}

// handleMoveSink serves POST /api/v1/system/s3/move.
func (s *server) handleMoveSink(w http.ResponseWriter, r *api.Request, _ []string) error {
	var req protocol.MoveRequest
	if err := r.Decode(w, &req); err != nil {
		return err
	}
	resp, err := s.opts.Broker.MoveSink(r.Context(), req)
	if err != nil {
		return refusalToBadRequest(err)
	}
	if !req.DryRun {
		r.LogChange().Str("sink", req.Sink).Str("mode", string(req.Mode)).Str("lake", resp.To.Lake).Msg("sink moved")
	}
	return api.WriteJSON(w, http.StatusOK, resp)
}

// handleRemirror serves POST /api/v1/system/s3/remirror.
func (s *server) handleRemirror(w http.ResponseWriter, r *api.Request, _ []string) error {
	var req protocol.RemirrorRequest
	tenant, err := decodeWithTenant(w, r, &req, &req.Tenant)
	if err != nil {
		return err
	}

	resp, err := s.opts.Broker.Remirror(r.Context(), tenant, req)
	if err != nil {
		return refusalToBadRequest(err)
	}
	if !req.DryRun {
		r.LogChange().Stringer("sink_tenant", tenant).Str("sink", resp.Sink).Str("queue", req.Queue).
			Int64("only_in_lake", resp.OnlyInLake).Msg("queue paused to be mirrored again")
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
