package broker

import (
	"context"
	"slices"
	"time"

	"queen/broker/command"
	"queen/broker/kv"
	"queen/broker/raftnode"
	"queen/broker/retention"
	"queen/broker/state"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// RegisterSink records in the log that a sink mirrors the queues in spec from now on. Queues that
// were registered for the sink earlier stay registered (sinkapi.Registrations.Add). A repeated call
// changes nothing.
func (b *Broker) RegisterSink(ctx context.Context, tenant string, spec sinkapi.SinkSpec) error {
	id, err := parseTenantID(tenant)
	if err != nil {
		return err
	}
	if err := b.barrier(ctx); err != nil {
		return err
	}
	registered, err := b.registrations(id)
	if _, found := registered.Match(spec); err == nil && !found {
		// Commit pointers outlive a registration, and are still valid only for their own lake.
		var last sinkapi.Pointer
		_, last, err = b.newestCommit(id, spec.Name, func(p sinkapi.Pointer) bool { return p.Series.Lake != "" })
		if _, taken := registered.FindLake(last.Series.Lake); last.K > 0 && !taken {
			spec.Endpoint = last.Series.Endpoint
			spec.Lake = last.Series.Lake
		}
	}
	if err != nil {
		return err
	}
	return b.changeRegistrations(ctx, tenant, func(rs sinkapi.Registrations, now record.Micros) sinkapi.Registrations {
		return rs.Add(spec, now)
	})
}

// registrations returns the sinks of a tenant, as this node has applied them.
func (b *Broker) registrations(tenant [16]byte) (registered sinkapi.Registrations, err error) {
	err = b.state.Read(func(r *state.Reader) error {
		registered, err = r.Registrations(tenant)
		return err
	})
	return registered, err
}

// UnregisterSink ends the registration of a sink. If queue is not empty, it removes only that queue
// from the registration (sinkapi.Registrations.Remove). found is false if there was nothing to
// remove.
func (b *Broker) UnregisterSink(ctx context.Context, tenant, sink, queue string) (found bool, err error) {
	err = b.changeRegistrations(ctx, tenant, func(rs sinkapi.Registrations, _ record.Micros) sinkapi.Registrations {
		rs, found = rs.Remove(sink, queue)
		return rs
	})
	return found, err
}

// UnregisterOutputs ends the registration of a sink's tables, markers or Glue database
// (sinkapi.Registrations.RemoveOutputs).
func (b *Broker) UnregisterOutputs(
	ctx context.Context, tenant string, req sinkapi.UnregisterRequest,
) (found bool, err error) {
	err = b.changeRegistrations(ctx, tenant, func(rs sinkapi.Registrations, _ record.Micros) sinkapi.Registrations {
		rs, found = rs.RemoveOutputs(req)
		return rs
	})
	return found, err
}

// changeRegistrations replaces the registrations of a tenant with the result of the function
// change. The function's second argument is the lowest timestamp that a new record can have. If
// another node changes the registrations first, change is called again.
func (b *Broker) changeRegistrations(
	ctx context.Context, tenant string, change func(sinkapi.Registrations, record.Micros) sinkapi.Registrations,
) error {
	id, err := parseTenantID(tenant)
	if err != nil {
		return err
	}
	if err := b.barrier(ctx); err != nil {
		return err
	}
	for {
		var ops []kv.Op
		err := b.state.Read(func(r *state.Reader) (err error) {
			ops, err = r.RegistrationOps(id, func(rs sinkapi.Registrations) sinkapi.Registrations {
				return change(rs, r.SafeTime()+1)
			})
			return err
		})
		if err != nil || len(ops) == 0 {
			return err
		}
		batch := command.KV{Tenant: state.RegistrationTenant, Ops: ops}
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

// flushPrefix begins the KV key of a flushRequest. The escaped name of the queue follows.
const flushPrefix = "flush:"

// flushRequest asks the sinks of a queue to close their open window. The request is a KV entry,
// because any node may own the queue.
type flushRequest struct {
	Queue   string        `json:"queue"`
	Through record.Micros `json:"through"` // timestamp of the last record that has to be committed
}

// flushPollInterval is how often PrepareDelete reads the sinks' positions.
const flushPollInterval = 50 * time.Millisecond

// PrepareDelete asks the sinks of a queue to close their open windows, and waits until they have
// committed every record that the queue has now. It waits for at most wait, which is a whole number
// of seconds and may be 0. A timeout is no error: the delete then lists the uncommitted records as
// lost.
//
// gone is true if another request has deleted the queue in the meantime. The name may then belong
// to a new queue, which must not be deleted.
func (b *Broker) PrepareDelete(
	ctx context.Context, tenant [16]byte, name string, wait time.Duration,
) (gone bool, err error) {
	if wait == 0 {
		return false, nil
	}
	if err := b.barrier(ctx); err != nil {
		return false, err
	}
	var id record.QueueID
	request := flushRequest{Queue: name}
	err = b.state.Read(func(r *state.Reader) error {
		if queue, exists := r.Queue(tenant, name); exists {
			id = queue.ID
			request.Through, _ = r.LastTimestamp(id)
		}
		return nil
	})
	if err != nil || request.Through == 0 {
		return false, err
	}
	timeout := time.NewTimer(wait)
	defer timeout.Stop()
	for requested := false; ; requested = true {
		flushed, gone, err := b.checkFlush(tenant, id, request)
		if flushed || gone || err != nil {
			return gone, err
		}
		if !requested {
			if err := b.requestFlush(ctx, tenant, request, wait); err != nil {
				return false, err
			}
		}
		select {
		case <-time.After(flushPollInterval):
		case <-timeout.C:
			return false, nil
		case <-b.Outage():
			return false, raftnode.ErrNoLeader
		case <-ctx.Done():
			return false, context.Cause(ctx)
		}
	}
}

// checkFlush reports whether every sink is done with the records of a flush request, and whether
// the queue was deleted.
func (b *Broker) checkFlush(tenant [16]byte, id record.QueueID, request flushRequest) (flushed, gone bool, err error) {
	err = b.state.Read(func(r *state.Reader) error {
		queue, exists := r.Queue(tenant, request.Queue)
		gone = !exists || queue.ID != id
		sinks, err := r.Sinks(tenant, request.Queue)
		isBehind := func(s retention.Sink) bool { return !s.Retired && s.Position <= request.Through }
		flushed = !r.Removed(id).IsLive(request.Through) || !slices.ContainsFunc(sinks, isBehind)
		return err
	})
	return flushed, gone, err
}

// requestFlush writes a flushRequest that expires after ttl.
func (b *Broker) requestFlush(ctx context.Context, tenant [16]byte, request flushRequest, ttl time.Duration) error {
	key := flushPrefix + record.EscapeName(request.Queue)
	if len(key) > kv.MaxKey {
		// The name is too long for a KV key, so no sink can mirror the queue either (contract B9).
		return nil
	}
	value, err := sinkapi.MarshalEntry(request)
	if err != nil {
		return err
	}
	store := replicatedKV{propose: b.Propose, tenant: tenant}
	_, _, err = store.Batch(ctx, []sinkapi.Op{{Kind: sinkapi.OpPut, Key: key, Value: value, TTL: ttl}})
	return err
}
