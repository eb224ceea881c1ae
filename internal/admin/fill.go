package admin

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"time"

	"queen/broker/api"
	"queen/broker/protocol"
	"queen/broker/service"
	"queen/broker/state"
	"queen/internal/sink/table"
	"queen/internal/sinkstate"
	"queen/stages/typed"
)

// countTimeout limits the count of a table's unfilled files, which reads the table's manifest files.
const countTimeout = time.Minute

// checkFill checks the parameters of both routes. Afterwards, this node has every column that the caller
// has added before.
func (s *server) checkFill(r *api.Request, queue, from string) error {
	if err := checkQueue(r, queue); err != nil {
		return err
	}
	if from == "" {
		return nil
	}

	switch day, err := time.Parse(time.DateOnly, from); {
	case err != nil:
		return api.BadRequestf("from is %.64q, which is not a date like 2026-01-31", from)
	case day.After(s.opts.Broker.State().Now().Time()):
		return api.BadRequestf("from is %s, which is after today in UTC: no file would be filled", from)
	}
	return nil
}

// requireQueue fails for a queue that does not exist, unless its table has a fill to show or to cancel.
func (s *server) requireQueue(r *api.Request, resp protocol.FillResponse) error {
	return s.opts.Broker.State().Read(func(rd *state.Reader) error {
		if _, exists := rd.Queue(r.Call.Tenant(), resp.Queue); !exists && resp.Fill == nil {
			return service.Errorf(protocol.CodeNotFound, "queue %q does not exist", resp.Queue)
		}
		return nil
	})
}

// handleFillStatus serves GET /api/v1/sinks/fill.
func (s *server) handleFillStatus(w http.ResponseWriter, r *api.Request, _ []string) error {
	query := r.URL.Query()
	queue, from, count := query.Get("queue"), query.Get("from"), query.Get("count")
	if query.Has("count") && count != "true" && count != "false" {
		return api.BadRequestf("count is %.64q, but must be true or false", count)
	}
	if err := s.checkFill(r, queue, from); err != nil {
		return err
	}

	poll := r.Call.NewLongPoll(r.WaitFor(countTimeout))
	defer poll.Close()
	if err := poll.Admit(0); err != nil {
		return err
	}

	// The sinks of an unconfirmed cluster do not run, so a count would wait in vain.
	b := s.opts.Broker
	unconfirmed := cmp.Or(b.State().Recovery().CheckConfirmed(), b.CheckSinksConfirmed(r.Call.Tenant()))
	resp := table.WithoutTables(queue)
	var err error
	if s.opts.Sinks != nil {
		resp, err = s.opts.Sinks.FillStatus(poll.Context(), r.Call.Tenant(), queue, from,
			count == "true" && unconfirmed == nil)
	}
	if unconfirmed != nil {
		resp.Refusal = unconfirmed.Error()
	}
	if err != nil {
		return service.Errorf(protocol.CodeTimeout, "cannot read the table of queue %q, see /status: %.1024s",
			queue, err.Error())
	}
	if err := cmp.Or(r.RecheckIfDue(), s.requireQueue(r, resp)); err != nil {
		return err
	}
	return api.WriteJSON(w, http.StatusOK, resp)
}

// handleFill serves POST /api/v1/sinks/fill.
func (s *server) handleFill(w http.ResponseWriter, r *api.Request, _ []string) error {
	var req protocol.FillRequest
	if err := r.Decode(w, &req); err != nil {
		return err
	}
	switch startsFill := req.From != "" || req.Delay; {
	case req.Cancel && startsFill:
		return api.BadRequestf("cancel excludes from and delay: a cancel ends the whole fill")
	case req.Acknowledge != nil && (req.Cancel || startsFill):
		return api.BadRequestf("acknowledge excludes cancel, from and delay: it neither starts nor ends a fill")
	case req.Acknowledge != nil && (len(req.Acknowledge) == 0 || len(req.Acknowledge) > typed.MaxColumns):
		return api.BadRequestf("acknowledge has %d names, but must have 1 to %d",
			len(req.Acknowledge), typed.MaxColumns)
	}
	if err := s.checkFill(r, req.Queue, req.From); err != nil {
		return err
	}

	if err := s.checkSinksConfirmed(r, r.Call.Tenant()); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(r.Context(), changeTimeout)
	defer cancel()
	resp := table.WithoutTables(req.Queue)
	var err error = sinkstate.Refusal(resp.Refusal)
	if s.opts.Sinks != nil {
		resp, err = s.opts.Sinks.Fill(ctx, r.Call.Tenant(), req)
	}
	if errors.Is(err, sinkstate.ErrNoTable) {
		err = sinkstate.Refusef("the table of queue %q has just moved: try again", req.Queue)
	}
	if err := cmp.Or(s.requireQueue(r, resp), refusalToBadRequest(err)); err != nil {
		return err
	}

	r.LogChange().Str("queue", req.Queue).Str("from", req.From).Bool("cancel", req.Cancel).
		Int("acknowledged_columns", len(req.Acknowledge)).Msg("fill requested")
	return api.WriteJSON(w, http.StatusOK, resp)
}
