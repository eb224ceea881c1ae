package api

import (
	"cmp"
	"context"
	"net/http"
	"slices"

	"github.com/google/uuid"

	"queen/broker/state"
	"queen/internal/record"
	"queen/internal/sinkapi"
)

// RequestError returns an error that is sent to the client as a 400 with this text.
func RequestError(text string) error { return newError(codeBadRequest, text) }

// handleListSinks serves GET /api/v1/sinks.
func (s *server) handleListSinks(w http.ResponseWriter, r *http.Request, _ []string) error {
	return s.writeSinks(w, r, callerOf(r.Context()).tenantID)
}

func (s *server) writeSinks(w http.ResponseWriter, r *http.Request, tenant [16]byte) error {
	resp := sinkapi.SinksResponse{Sinks: []sinkapi.Registration{}}
	err := s.readCurrent(r, func(rd *state.Reader) error {
		registered, err := rd.Registrations(tenant)
		resp.Sinks = append(resp.Sinks, registered...)
		for _, sink := range registered {
			for _, l := range rd.DeletedWithLosses(tenant, sink.Name) {
				deleted := sinkapi.DeletedQueue{Sink: sink.Name, Queue: l.Queue, Records: l.Records, Oldest: l.First}
				if _, covered := sink.Coverage(l.Queue); covered {
					resp.Deleted = append(resp.Deleted, deleted)
				}
			}
		}
		return err
	})
	if err != nil {
		return err
	}
	slices.SortFunc(resp.Deleted, func(a, b sinkapi.DeletedQueue) int {
		return cmp.Or(cmp.Compare(a.Sink, b.Sink), cmp.Compare(a.Queue, b.Queue))
	})
	return writeJSON(w, http.StatusOK, resp)
}

// handleUnregisterSink serves POST /api/v1/system/s3/unregister.
func (s *server) handleUnregisterSink(w http.ResponseWriter, r *http.Request, _ []string) error {
	if s.opts.Unregister == nil {
		return newError(codeBadRequest, "this node cannot unregister sinks")
	}
	var req sinkapi.UnregisterRequest
	if _, err := s.readSinkRequest(w, r, &req, new(string)); err != nil {
		return err
	}
	if req.Sink == "" {
		return badRequestf("sink is required")
	}
	ctx, cancel := context.WithTimeout(r.Context(), configureTimeout)
	defer cancel()
	if err := s.opts.Unregister(ctx, req); err != nil {
		return err
	}
	s.logChange(r).Str("sink", req.Sink).Str("queue", req.Queue).Msg("sink unregistered")
	return s.writeSinks(w, r, uuid.MustParse(record.DefaultTenant))
}
