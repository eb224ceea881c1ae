package broker

import (
	"cmp"
	"context"
	"encoding/json"
	"time"

	"queen/broker/command"
	"queen/broker/protocol"
	"queen/broker/raftnode"
	"queen/broker/state"
	"queen/broker/state/kv"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// RegisterSink records in the log that a sink mirrors the queues in spec from now on. Queues that
// were registered for the sink earlier stay registered (sinkstate.Registrations.Add). A repeated call
// changes nothing. In a copy, the error may be one of state.Recovery.CheckRegistration.
//
// spec.Wait is raised to what a majority of the voters needs. Otherwise one node with a mistyped window
// could make retention remove records that the other nodes are about to mirror.
func (b *Broker) RegisterSink(ctx context.Context, tenant record.TenantID, spec sinkapi.SinkSpec) error {
	if err := b.barrier(ctx); err != nil {
		return err
	}

	registered, err := b.state.Registrations(tenant)
	current, found := registered.Match(spec)
	if !found || spec.Wait < current.Wait {
		agreed := b.node.MajoritySinkWait(ctx, spec.Name, cmp.Or(current.Wait, sinkapi.DefaultWait))
		spec.Wait = max(spec.Wait, agreed)
	}

	if err == nil && !found {
		// Commit pointers outlive a registration, and are still valid only for their own lake.
		var last sinkapi.Pointer
		_, last, err = b.newestCommit(tenant, spec.Name, func(p sinkapi.Pointer) bool { return p.Series.Lake != "" })
		if _, taken := registered.FindLake(last.Series.Lake); last.K > 0 && !taken {
			spec.Endpoint = last.Series.Endpoint
			spec.Lake = last.Series.Lake
		}
	}
	if err != nil {
		return err
	}

	// An operator may select more queues in the restart that upgrades the last node.
	if b.state.ClusterVersion() < command.Version11 {
		if _, skips := registered.Add(spec, b.state.Now()+1).WithoutDefaults(); skips {
			b.awaitVersion(ctx, command.Version11)
		}
	}

	var refusal error
	add := func(rs sinkstate.Registrations, now record.Micros) sinkstate.Registrations {
		if refusal = b.state.Recovery().CheckRegistration(spec); refusal != nil {
			return rs
		}
		return rs.Add(spec, now)
	}
	err = b.changeRegistrations(ctx, tenant, add)
	return cmp.Or(err, refusal)
}

// UnregisterSink ends the registration of a sink. If queue is not empty, it removes only that queue
// from the registration (sinkstate.Registrations.Remove). found is false if there was nothing to
// remove.
func (b *Broker) UnregisterSink(
	ctx context.Context, tenant record.TenantID, sink, queue string,
) (found bool, err error) {
	err = b.changeRegistrations(ctx, tenant, func(rs sinkstate.Registrations, _ record.Micros) sinkstate.Registrations {
		rs, found = rs.Remove(sink, queue)
		return rs
	})
	return found, err
}

// UnregisterOutputs ends the registration of a sink's tables, markers or Glue database
// (sinkstate.Registrations.RemoveOutputs).
func (b *Broker) UnregisterOutputs(
	ctx context.Context, tenant record.TenantID, req sinkstate.UnregisterRequest,
) (found bool, err error) {
	err = b.changeRegistrations(ctx, tenant, func(rs sinkstate.Registrations, _ record.Micros) sinkstate.Registrations {
		rs, found = rs.RemoveOutputs(req)
		return rs
	})
	return found, err
}

// changeRegistrations replaces the registrations of a tenant with the result of the function
// change. The function's second argument is the lowest timestamp that a new record can have. If
// another node changes the registrations first, change is called again.
func (b *Broker) changeRegistrations(
	ctx context.Context, tenant record.TenantID,
	change func(sinkstate.Registrations, record.Micros) sinkstate.Registrations,
) error {
	if err := b.barrier(ctx); err != nil {
		return err
	}

	for {
		var ops []kv.Op
		err := b.state.Read(func(r *state.Reader) (err error) {
			ops, err = r.RegistrationOps(tenant, func(rs sinkstate.Registrations) sinkstate.Registrations {
				return change(rs, r.SafeTime()+1)
			})
			return err
		})
		if err != nil || len(ops) == 0 {
			return err
		}

		batch := command.KV{Tenant: record.ProxyTenant, Ops: ops}
		result, err := b.Propose(ctx, command.KindKV, batch.Append(nil))
		if outcome, ok := result.(*kv.Outcome); !ok || outcome.Conflict == nil {
			return err
		}
	}
}

// barrier returns when this node has applied everything that was committed before the call. Unlike
// CatchUp, barrier goes through the log. So barrier is exact even while the leader changes.
func (b *Broker) barrier(ctx context.Context) error {
	_, _, err := b.KV(record.DefaultTenant).Batch(ctx, []sinkapi.Op{{Kind: sinkapi.OpGet, Key: "barrier"}})
	return err
}

// These prefixes begin the KV key of a flushRequest. The escaped name of the queue follows. FlushSinks
// has keys of its own, so that it never replaces the request of a delete.
const (
	flushPrefix       = "flush:"
	clientFlushPrefix = flushPrefix + ":"
)

// flushRequest asks the sinks of a queue to close their open window. The request is a KV entry,
// because any node may own the queue.
type flushRequest struct {
	Queue   string        `json:"queue"`   // empty for all queues of the tenant
	Through record.Micros `json:"through"` // timestamp of the last record that has to be committed
}

// FlushSinks asks the sinks of a tenant to close their open windows, and does not wait for them. It
// writes one KV entry, however many queues the tenant has.
func (b *Broker) FlushSinks(
	ctx context.Context, tenant record.TenantID, req protocol.FlushRequest,
) (resp protocol.FlushResponse, _ error) {
	if err := b.barrier(ctx); err != nil {
		return resp, err
	}

	resp.Through = b.state.Now() + 1
	if req.Through > 0 {
		resp.Through = min(resp.Through, req.Through)
	}

	store := replicatedKV{propose: b.Propose, tenant: tenant}
	for {
		var ops []sinkapi.Op
		err := b.state.Read(func(r *state.Reader) (err error) {
			ops, err = clientFlushOps(r, tenant, flushRequest{Queue: req.Queue, Through: resp.Through - 1})
			return err
		})
		if err != nil || len(ops) == 0 {
			return resp, err
		}
		if _, conflict, err := store.Batch(ctx, ops); conflict == nil {
			return resp, err
		}
	}
}

// clientFlushOps returns the operations that store a request, or none if nothing is to be stored.
// Concurrent flushes share an entry, so a compare-and-set keeps its timestamp from going back.
func clientFlushOps(r *state.Reader, tenant record.TenantID, request flushRequest) ([]sinkapi.Op, error) {
	key := clientFlushPrefix + record.EscapeName(request.Queue)
	_, exists := r.Queue(tenant, request.Queue)
	registered, err := r.Registrations(tenant)
	if err != nil || len(registered) == 0 || (!exists && request.Queue != "") || len(key) > kv.MaxKey {
		return nil, err
	}

	entry, found, err := r.Document(tenant, sinkNamespace, key)
	if err != nil {
		return nil, err
	}
	var stored flushRequest
	if found && json.Unmarshal(entry.Value, &stored) == nil && stored.Through >= request.Through {
		if r.SafeTime().Sub(entry.Updated) < time.Second {
			return nil, nil
		}
		request = stored
	}

	value, err := sinkapi.MarshalEntry(request)
	return []sinkapi.Op{{
		Kind: sinkapi.OpPut, Key: key, Value: value, TTL: protocol.FlushLifetime,
		Expect: &entry.Version, Required: true,
	}}, err
}

// flushPollInterval is how often PrepareDelete reads the sinks' positions.
const flushPollInterval = 50 * time.Millisecond

// PrepareDelete asks the sinks of some queues to close their open windows, and waits until they have
// committed every record that the queues have now. It waits for at most wait in all, which is a whole
// number of seconds and may be 0. A timeout is no error: the delete itself checks for uncommitted
// records. There may be as many names as a KV batch has operations.
//
// gone has the names of the queues that another request has deleted in the meantime. Such a name may
// belong to a new queue, which must not be deleted.
func (b *Broker) PrepareDelete(
	ctx context.Context, tenant record.TenantID, names []string, wait time.Duration,
) (gone []string, err error) {
	if wait == 0 || b.state.Recovery().Unconfirmed() { // no sink runs in an unconfirmed cluster
		return nil, nil
	}
	if err := b.barrier(ctx); err != nil {
		return nil, err
	}

	var all []pendingFlush
	err = b.state.Read(func(r *state.Reader) error {
		for _, name := range names {
			queue, exists := r.Queue(tenant, name)
			if exists {
				through, _ := r.LastTimestamp(queue.ID)
				all = append(all, pendingFlush{flushRequest: flushRequest{Queue: name, Through: through}, id: queue.ID})
			}
		}
		return nil
	})

	if err == nil {
		err = b.awaitFlushes(ctx, tenant, all, wait)
	}
	if err != nil {
		return nil, err
	}

	err = b.state.Read(func(r *state.Reader) error {
		for _, f := range all {
			if f.isGone(r, tenant) {
				gone = append(gone, f.Queue)
			}
		}
		return nil
	})
	return gone, err
}

// pendingFlush is a flushRequest for the queue that had the name when the request was made.
type pendingFlush struct {
	flushRequest
	id record.QueueID
}

func (f pendingFlush) isGone(r *state.Reader, tenant record.TenantID) bool {
	queue, exists := r.Queue(tenant, f.Queue)
	return !exists || queue.ID != f.id
}

// awaitFlushes requests the flushes that are needed, and waits for one after the other.
func (b *Broker) awaitFlushes(
	ctx context.Context, tenant record.TenantID, all []pendingFlush, wait time.Duration,
) error {
	timeout := time.NewTimer(wait)
	defer timeout.Stop()

	var pending []pendingFlush
	for _, f := range all {
		done, err := b.checkFlush(tenant, f)
		if err != nil {
			return err
		}
		if !done {
			pending = append(pending, f)
		}
	}
	if err := b.requestFlushes(ctx, tenant, pending, wait); err != nil {
		return err
	}

	for len(pending) > 0 {
		done, err := b.checkFlush(tenant, pending[0])
		if err != nil {
			return err
		}
		if done {
			pending = pending[1:]
			continue
		}

		select {
		case <-time.After(flushPollInterval):
		case <-timeout.C:
			return nil
		case <-b.Outage():
			return raftnode.ErrNoLeader
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

// checkFlush reports whether waiting for the records of a flush is of no further use.
func (b *Broker) checkFlush(tenant record.TenantID, f pendingFlush) (done bool, err error) {
	err = b.state.Read(func(r *state.Reader) error {
		awaits, err := r.AwaitsSink(tenant, f.Queue, f.Through)
		done = !awaits || f.isGone(r, tenant)
		return err
	})
	return done, err
}

// requestFlushes writes a flushRequest for each flush, which expires after ttl.
func (b *Broker) requestFlushes(
	ctx context.Context, tenant record.TenantID, all []pendingFlush, ttl time.Duration,
) error {
	var ops []sinkapi.Op
	for _, f := range all {
		key := flushPrefix + record.EscapeName(f.Queue)
		if len(key) > kv.MaxKey {
			// The name is too long for a KV key, so no sink can mirror the queue either.
			continue
		}

		value, err := sinkapi.MarshalEntry(f.flushRequest)
		if err != nil {
			return err
		}
		ops = append(ops, sinkapi.Op{Kind: sinkapi.OpPut, Key: key, Value: value, TTL: ttl})
	}

	if len(ops) == 0 {
		return nil
	}
	store := replicatedKV{propose: b.Propose, tenant: tenant}
	_, _, err := store.Batch(ctx, ops)
	return err
}
