package api

import (
	"cmp"
	"context"
	"net/http"
	"slices"

	"github.com/google/uuid"

	"queen/broker/retention"
	"queen/broker/segment"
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
	kept, err := s.keptRecords(tenant, "")
	if err != nil {
		return err
	}
	resp.Deleted = append(resp.Deleted, kept...)
	slices.SortStableFunc(resp.Deleted, func(a, b sinkapi.DeletedQueue) int {
		return cmp.Or(cmp.Compare(a.Sink, b.Sink), cmp.Compare(a.Queue, b.Queue))
	})
	return writeJSON(w, http.StatusOK, resp)
}

// keptRecords counts the records that deleted queues keep for the open windows of registered sinks.
// If name is not empty, only queues of that name count.
func (s *server) keptRecords(tenant [16]byte, name string) (kept []sinkapi.DeletedQueue, _ error) {
	type window struct {
		sinkapi.DeletedQueue
		view  segment.View
		spans []retention.Span
	}
	var windows []window
	err := s.opts.Broker.State().Read(func(rd *state.Reader) error {
		registered, err := rd.Registrations(tenant)
		for _, sink := range registered {
			queues, err := rd.HiddenQueues(tenant, sink.Name)
			if err != nil {
				return err
			}
			for _, q := range queues {
				if name != "" && q.Name != name {
					continue
				}
				open, err := rd.OpenWindow(tenant, sink.Name, q.Name)
				if err != nil {
					return err
				}
				windows = append(windows, window{
					DeletedQueue: sinkapi.DeletedQueue{Sink: sink.Name, Queue: q.Name, Kept: true},
					view:         rd.Segments(q.ID),
					spans:        rd.Removed(q.ID).Live(open.From, open.To),
				})
			}
		}
		return err
	})
	for _, w := range windows { // outside the lock, because a window may have a million appends
		for _, span := range w.spans {
			for h, err := range w.view.Headers(span.From, span.To) {
				if err != nil {
					return nil, err
				}
				w.Records += int64(h.Count)
				w.Oldest = cmp.Or(w.Oldest, h.TS)
			}
		}
		if w.Records > 0 {
			kept = append(kept, w.DeletedQueue)
		}
	}
	return kept, err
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
