package broker

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"queen/broker/command"
	"queen/broker/protocol"
	"queen/broker/state"
	"queen/broker/state/retention"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// MoveSink binds a sink of the default tenant to the lake that all running nodes have in their
// settings. If the request cannot be carried out, the error is a sinkstate.Refusal. After any other
// error, repeat the request: some queues may be paused until then.
func (b *Broker) MoveSink(ctx context.Context, req protocol.MoveRequest) (resp protocol.MoveResponse, err error) {
	if req.Mode != protocol.MoveContinue && req.Mode != protocol.MoveAgain {
		return resp, sinkstate.Refusef("mode %q is neither %q nor %q",
			req.Mode, protocol.MoveContinue, protocol.MoveAgain)
	}

	tenant := record.DefaultTenant
	registered, r, err := b.findSink(ctx, tenant, req.Sink)
	if err != nil {
		return resp, err
	}

	target, err := b.agreedSettings(tenant, r)
	switch {
	case err != nil:
		return resp, err
	case target.Name != r.Name:
		return resp, r.RefuseName()
	case target.Location == r.Location():
		return resp, refuseReturn(r)
	case req.To != "" && req.To != target.Lake:
		return resp, sinkstate.Refusef("the settings of the nodes have %s, not %s", target.Lake, req.To)
	}
	if _, err := registered.Rebind(r.Name, r.Name, target.Location); err != nil {
		return resp, err
	}
	if err := b.state.CheckMovable(r.Name); err != nil {
		return resp, err
	}

	resp = protocol.MoveResponse{DryRun: req.DryRun, From: r.Location(), To: target.Location}
	var rewinds []string
	if resp.Queues, rewinds, err = b.planMove(ctx, r, req.Mode); err != nil || req.DryRun {
		return resp, err
	}

	// The queues are paused first, so that none continues in the new lake before its turn.
	for _, queue := range rewinds {
		c := command.Rewind{Tenant: tenant, Sink: r.Name, Queue: queue, Moving: true}
		if err := refusalOf(b.Propose(ctx, command.KindRewind, c.Append(nil))); err != nil {
			return resp, fmt.Errorf("the move is unfinished, so repeat it: %w", err)
		}
	}
	return resp, b.rebind(ctx, tenant, r, r.Name, target.Location, true)
}

// planMove counts the committed records of each queue, and returns the queues to mirror again.
func (b *Broker) planMove(
	ctx context.Context, r sinkstate.Registration, mode protocol.MoveMode,
) (queues []protocol.QueueContents, rewinds []string, err error) {
	tenant := record.DefaultTenant
	queues = []protocol.QueueContents{}
	err = b.state.ScanPointers(tenant, r.Name, func(queue string, p sinkapi.Pointer, _ uint64) error {
		queues = append(queues, contentsOf(queue, p, r.Location()))
		return ctx.Err()
	})
	slices.SortFunc(queues, func(a, b protocol.QueueContents) int { return strings.Compare(a.Queue, b.Queue) })
	if err != nil || mode == protocol.MoveContinue {
		return queues, nil, err
	}

	for i, q := range queues {
		var exists, covered bool
		err := b.state.Read(func(rd *state.Reader) (err error) {
			_, exists = rd.Queue(tenant, q.Queue)
			_, covered, err = rd.Coverage(tenant, r.Name, q.Queue)
			return err
		})
		if err != nil {
			return nil, nil, err
		}

		// A deleted queue only continues: its open window and its losses go to the new lake.
		if !covered || !exists {
			continue
		}
		if queues[i], err = b.countRewind(ctx, tenant, r, q.Queue); err != nil {
			return nil, nil, err
		}
		rewinds = append(rewinds, q.Queue)
	}
	return queues, rewinds, nil
}

// Remirror pauses a queue and its table, so that the sink mirrors the queue again once its part of
// the lake is empty. If the request cannot be carried out, the error is a sinkstate.Refusal. The
// request can be repeated while the queue is paused.
func (b *Broker) Remirror(
	ctx context.Context, tenant record.TenantID, req protocol.RemirrorRequest,
) (resp protocol.RemirrorResponse, err error) {
	_, r, err := b.findSink(ctx, tenant, req.Sink)
	if err != nil {
		return resp, err
	}

	resp = protocol.RemirrorResponse{
		DryRun:      req.DryRun,
		Sink:        r.Name,
		Directories: sinkstate.QueueDirectories(r.Lake, tenant, req.Queue),
	}
	if resp.QueueContents, err = b.countRewind(ctx, tenant, r, req.Queue); err != nil || req.DryRun {
		return resp, err
	}

	c := command.Rewind{Tenant: tenant, Sink: r.Name, Queue: req.Queue}
	return resp, refusalOf(b.Propose(ctx, command.KindRewind, c.Append(nil)))
}

// findSink returns the current registrations of a tenant, and the one with the given name. An empty
// name stands for the tenant's only sink.
func (b *Broker) findSink(
	ctx context.Context, tenant record.TenantID, name string,
) (registered sinkstate.Registrations, found sinkstate.Registration, err error) {
	if err := b.barrier(ctx); err != nil {
		return nil, found, err
	}
	if registered, err = b.state.Registrations(tenant); err != nil {
		return nil, found, err
	}

	if name == "" && len(registered) == 1 {
		name = registered[0].Name
	}
	found, ok := registered.Find(name)
	switch {
	case !ok && name == "":
		err = sinkstate.Refusef("%d sinks are registered: name one from `queen sink list`", len(registered))
	case !ok:
		err = sinkstate.Refusef("no sink %q is registered: `queen sink list` shows the sinks", name)
	}
	return registered, found, err
}

// contentsOf returns what a lake has of a queue, if none of the records is mirrored again.
func contentsOf(queue string, p sinkapi.Pointer, lake sinkapi.Location) protocol.QueueContents {
	totals := p.TotalsIn(lake)
	contents := protocol.QueueContents{Queue: queue, OnlyInLake: totals.Records}
	if totals.RecordsSince > 0 {
		contents.UncountedWindows = totals.RecordsSince - 1
	}
	return contents
}

// countRewind counts the committed records of a queue that a rewind would mirror again, and those
// that it would not. It reads the headers of the queue's appends, and holds no lock meanwhile.
func (b *Broker) countRewind(
	ctx context.Context, tenant record.TenantID, r sinkstate.Registration, queue string,
) (protocol.QueueContents, error) {
	var before, after sinkapi.Pointer
	var id record.QueueID
	var givenUp retention.GivenUp
	err := b.state.Read(func(rd *state.Reader) (err error) {
		if q, exists := rd.Queue(tenant, queue); exists {
			id = q.ID
			givenUp = rd.Removed(id).GivenUp
		}
		before, after, err = rd.PlanRewind(tenant, r.Name, queue)
		return err
	})
	if err != nil {
		return protocol.QueueContents{}, err
	}

	series := before.SeriesIn(r.Location())
	contents := contentsOf(queue, before, r.Location())
	for h, err := range b.Log(tenant).Headers(ctx, id, after.End, before.End) {
		if err != nil {
			return contents, err
		}
		if givenUp.Has(h.Partition, h.Base) { // the lake may have the only copy
			continue
		}
		contents.Again += int64(h.Count)
		if h.TS >= series.From {
			contents.OnlyInLake -= int64(h.Count)
		}
	}
	return contents, nil
}
