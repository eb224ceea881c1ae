package broker

import (
	"context"
	"errors"
	"fmt"
	"iter"

	"queen/broker/encryption"
	"queen/broker/retention"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/internal/record"
	"queen/internal/sinkapi"
)

// errNoQueue means that the tenant has no queue with this id in the applied state.
var errNoQueue = errors.New("queue is not known")

// log shows the applied state of one tenant to the sink.
//
// Invariant: everything that a call returns comes from one view. The view of a queue's log is taken
// under the state's read lock, together with the rows that say what to read. It is read after the
// lock was released, which is safe because appends never change.
type log struct {
	state  *state.State
	segs   *segment.Store
	key    *encryption.Key
	tenant [16]byte
	bad    error // set if the tenant's name is not a UUID: it has no queues
}

var _ sinkapi.Log = (*log)(nil)

// ctxEvery is how many headers are read between two checks of the context. namesAtOnce is how many
// names are looked up under one lock.
const (
	ctxEvery    = 4096
	namesAtOnce = 4096
)

// SafeTime returns the safe time of this node.
func (l *log) SafeTime() record.Micros { return l.state.Now() }

// ChangedQueues returns the queues of the tenant that have an append stamped at or after since.
func (l *log) ChangedQueues(
	ctx context.Context, since record.Micros,
) (moved []record.QueueID, safe record.Micros, err error) {
	if l.bad != nil {
		return nil, 0, l.bad
	}
	if err := ctx.Err(); err != nil {
		return nil, 0, err
	}
	err = l.state.Read(func(r *state.Reader) error {
		safe, moved = r.Safe(), r.Moved(l.tenant, since)
		return nil
	})
	return moved, safe, err
}

// Headers yields the appends with from <= TS < before in stamp order, except removed ones.
func (l *log) Headers(
	ctx context.Context, queue record.QueueID, from, before record.Micros,
) iter.Seq2[record.Header, error] {
	return func(yield func(record.Header, error) bool) {
		var view segment.View
		var live []retention.Span
		err := l.state.Read(func(r *state.Reader) error {
			if _, err := l.queue(r, queue); err != nil {
				return err
			}
			if !r.IsHidden(queue) { // of a deleted queue, only a window that is already open can still be listed
				view, live = r.Segments(queue), r.Removed(queue).Live(from, before)
			}
			return nil
		})
		if err != nil {
			yield(record.Header{}, err)
			return
		}
		n := 0
		for _, span := range live {
			for h, err := range view.Headers(span.From, span.To) {
				if n++; err == nil && n%ctxEvery == 0 {
					err = ctx.Err()
				}
				if !yield(h, err) || err != nil {
					return
				}
			}
		}
	}
}

// queue returns the row of a queue if it belongs to this tenant.
func (l *log) queue(r *state.Reader, id record.QueueID) (*state.QueueRow, error) {
	if l.bad != nil {
		return nil, l.bad
	}
	row, ok := r.QueueByID(id)
	if !ok || row.Tenant != l.tenant {
		return nil, fmt.Errorf("queue %d: %w", id, errNoQueue)
	}
	return row, nil
}

// Listing lists window k. It uses one view, in which the intent of k is the open one.
func (l *log) Listing(ctx context.Context, queue record.QueueID, sink string, k uint64) (record.Listing, error) {
	list, err := l.list(ctx, queue, sink, k)
	if err != nil {
		return record.Listing{}, fmt.Errorf("list window %d of queue %d: %w", k, queue, err)
	}
	return list, nil
}

func (l *log) list(ctx context.Context, queue record.QueueID, sink string, k uint64) (record.Listing, error) {
	var view segment.View
	var start, end record.Micros
	var live []retention.Span
	var lost []record.Range
	err := l.state.Read(func(r *state.Reader) error {
		row, err := l.queue(r, queue)
		if err != nil {
			return err
		}
		start, end, err = openWindow(func(key string) ([]byte, error) {
			doc, _, err := r.Document(l.tenant, sinkNamespace, key)
			return doc.Value, err
		}, "s3:"+sink+":"+record.EscapeName(row.Name)+":", k)
		if err == nil {
			err = l.listable(r, row, sink)
		}
		if err != nil {
			return err
		}
		view, live = r.Segments(queue), r.Removed(queue).Live(start, end)
		lost, err = r.Lost(l.tenant, sink, row.Name, start, end)
		return err
	})
	if err != nil {
		return record.Listing{}, err
	}
	list, err := view.ListOf(ctx, live)
	if err != nil {
		return record.Listing{}, err
	}
	list.K = k
	list.Start = start
	list.End = end
	list.Lost = lost
	return list, l.name(queue, list.Partitions)
}

// listable refuses a deleted queue that is kept only for the windows of other sinks: what this sink
// had not read of it counts as lost.
func (l *log) listable(r *state.Reader, row *state.QueueRow, sink string) error {
	if !r.IsHidden(row.ID) {
		return nil
	}
	kept, ok, err := r.Hidden(l.tenant, sink, row.Name)
	if err == nil && (!ok || kept.ID != row.ID) {
		err = errNoQueue
	}
	return err
}

// name fills in the names of partitions, a few thousand per lock. Names never change, so several
// locks are safe.
func (l *log) name(queue record.QueueID, parts []record.Partition) error {
	for len(parts) > 0 {
		some := parts[:min(len(parts), namesAtOnce)]
		parts = parts[len(some):]
		err := l.state.Read(func(r *state.Reader) error {
			for i := range some {
				name, ok := r.PartitionName(queue, some[i].ID)
				if !ok {
					return fmt.Errorf("partition %d has appends but no name: %w", some[i].ID, record.ErrCorrupt)
				}
				some[i].Name = name
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// Bodies reads the bodies of listed appends in the given order, and decrypts sealed payloads.
func (l *log) Bodies(
	ctx context.Context, list *record.Listing, appends []record.Append, into func(i int, body record.Body) error,
) error {
	sealed := false
	err := l.state.Read(func(r *state.Reader) error {
		row, err := l.queue(r, list.Queue)
		sealed = err == nil && row.Key != 0 // without a key, no payload of the queue is sealed
		return err
	})
	if err != nil {
		return err
	}
	if sealed {
		into = encryption.Opening(l.key, into)
	}
	return l.segs.Bodies(ctx, list, appends, into)
}
