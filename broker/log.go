package broker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"math"
	"slices"

	"queen/broker/kafka/kafkastore"
	"queen/broker/segment"
	"queen/broker/segment/encryption"
	"queen/broker/state"
	"queen/broker/state/retention"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// tenantLog implements sinkapi.Log over the applied state of one tenant.
//
// Invariant: all appends that a call returns come from one view, which is a queue's log as of one
// moment. A call takes the view under the state's read lock, together with the metadata that
// determines what to read. It reads the log after releasing the lock, which is safe because appends
// are immutable.
type tenantLog struct {
	state    *state.State
	segments *segment.Store
	key      *encryption.Key
	tenant   record.TenantID
}

var _ sinkapi.Log = (*tenantLog)(nil)

const (
	ctxCheckInterval  = 4096 // headers read between two checks of the context
	partitionsPerLock = 4096 // partitions looked up per lock acquisition
)

// SafeTime returns the time up to which this node has applied the log.
func (l *tenantLog) SafeTime() record.Micros { return l.state.Now() }

// ChangedQueues returns the queues of the tenant that have an append timestamped at or after since.
func (l *tenantLog) ChangedQueues(
	ctx context.Context, since record.Micros,
) (changed []record.QueueID, safe record.Micros, err error) {
	if err := ctx.Err(); err != nil {
		return nil, 0, err
	}
	err = l.state.Read(func(r *state.Reader) error {
		safe = r.SafeTime()
		changed = r.ChangedQueues(l.tenant, since)
		return nil
	})
	return changed, safe, err
}

// Headers yields the appends with from <= TS < before in timestamp order, except for removed
// appends. It includes given-up appends, because a window has to list them as lost.
func (l *tenantLog) Headers(
	ctx context.Context, queue record.QueueID, from, before record.Micros,
) iter.Seq2[record.Header, error] {
	return func(yield func(record.Header, error) bool) {
		if state.IsPlaceholder(queue) {
			return
		}

		var view segment.View
		var live []retention.Span
		err := l.state.Read(func(r *state.Reader) error {
			if _, err := l.lookupQueue(r, queue); err != nil {
				return err
			}

			// A hidden queue is deleted, and can be read only through a window that was already
			// open.
			if !r.IsHidden(queue) {
				view = r.Segments(queue)
				live = r.Removed(queue).Live(from, before)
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
				n++
				if err == nil && n%ctxCheckInterval == 0 {
					err = ctx.Err()
				}
				if !yield(h, err) || err != nil {
					return
				}
			}
		}
	}
}

// lookupQueue returns the metadata of a queue if it belongs to this tenant.
func (l *tenantLog) lookupQueue(r *state.Reader, id record.QueueID) (*state.QueueConfig, error) {
	meta, ok := r.QueueByID(id)
	if !ok || meta.Tenant != l.tenant {
		return nil, fmt.Errorf("queue %d: %w", id, sinkapi.ErrUnknownQueue)
	}
	return meta, nil
}

// Listing lists the appends of window k from a single view of the state. It returns ErrNoIntent unless
// the window's intent is open in that view and the window may be uploaded.
func (l *tenantLog) Listing(ctx context.Context, queue record.QueueID, sink string, k uint64) (record.Listing, error) {
	bounds := func(r *state.Reader, name string) (start, end record.Micros, err error) {
		// The previous owner may not know yet that it has lost the lease, and must upload no new bytes.
		if waits, err := r.AwaitsLateRequests(l.tenant, sink, name); waits || err != nil {
			return 0, 0, cmp.Or(err, sinkapi.ErrNoIntent)
		}
		return openWindowBounds(func(key string) ([]byte, error) {
			entry, _, err := r.Document(l.tenant, sinkNamespace, key)
			return entry.Value, err
		}, "s3:"+sink+":"+record.EscapeName(name)+":", k)
	}

	list, err := l.listWindow(ctx, queue, sink, k, record.Beginning, bounds)
	if err != nil {
		return record.Listing{}, fmt.Errorf("list window %d of queue %d: %w", k, queue, err)
	}
	return list, nil
}

// Preview lists window k before its intent is written.
func (l *tenantLog) Preview(
	ctx context.Context, queue record.QueueID, sink string, k uint64, start, end record.Micros,
) (record.Listing, error) {
	bounds := func(*state.Reader, string) (record.Micros, record.Micros, error) { return start, end, nil }
	// Records that were lost before start are left out, because the previous window reports them.
	return l.listWindow(ctx, queue, sink, k, start, bounds)
}

// boundsFunc returns the time range of a window of the named queue.
type boundsFunc func(r *state.Reader, queue string) (start, end record.Micros, err error)

func (l *tenantLog) listWindow(
	ctx context.Context, queue record.QueueID, sink string, k uint64, lostFrom record.Micros, bounds boundsFunc,
) (record.Listing, error) {
	var view segment.View
	var start, end record.Micros
	var live []retention.Span
	var lost state.LostListing
	err := l.readPages(ctx, func(r *state.Reader) (more bool, _ error) {
		name, err := l.queueName(r, queue, sink)
		if err != nil {
			return false, err
		}

		start, end, err = bounds(r, name)
		if err == nil {
			err = l.checkListable(r, queue, sink, name)
		}
		if err != nil {
			return false, err
		}

		view = r.Segments(queue).Without(r.Removed(queue).GivenUp)
		live = r.Removed(queue).Live(start, end)
		more, err = lost.ReadPage(r, l.tenant, sink, name, lostFrom, end)
		if !more && err == nil {
			lost.AddGivenUp(r, queue, retention.Span{From: start, To: end})
		}
		return more, err
	})
	if err != nil {
		return record.Listing{}, err
	}

	list, err := view.ListSpans(ctx, live)
	if err != nil {
		return record.Listing{}, err
	}
	list.K = k
	list.Start = start
	list.End = end
	list.Lost = lost.Ranges()

	err = l.fillPartitionNames(queue, list.Partitions)
	// Unless the window is still open, a listed partition may have been removed meanwhile.
	if errors.Is(err, record.ErrCorrupt) && !l.isStillLive(queue, live) {
		err = fmt.Errorf("listed records were removed: %w", record.ErrStaleRef)
	}
	return list, err
}

// isStillLive reports whether a queue still exists, and has all records of these spans. It is not
// enough to check the oldest record, which may be kept for an open window.
func (l *tenantLog) isStillLive(queue record.QueueID, spans []retention.Span) (live bool) {
	err := l.state.Read(func(r *state.Reader) error {
		_, exists := r.QueueByID(queue)
		live = exists && !slices.ContainsFunc(spans, func(s retention.Span) bool {
			return !slices.Equal(r.Removed(queue).Live(s.From, s.To), []retention.Span{s})
		})
		return nil
	})
	return err != nil || live
}

// readPages calls read repeatedly, each time with a new view, until read reports that there is no
// more. If read fails because the ranges of lost records are not final yet, readPages waits for the
// next raft entry and tries again.
func (l *tenantLog) readPages(ctx context.Context, read func(*state.Reader) (more bool, err error)) error {
	for {
		var more bool
		var changed <-chan struct{}
		err := l.state.Read(func(r *state.Reader) (err error) {
			if more, err = read(r); errors.Is(err, state.ErrLossesPending) {
				changed = l.state.Changed()
			}
			return err
		})

		switch {
		case changed != nil:
			select {
			case <-changed:
			case <-ctx.Done():
				return ctx.Err()
			}
		case err != nil || !more:
			return err
		}
	}
}

// queueName returns the name of a queue. id may also be a placeholder: an ID that stands for a
// deleted queue whose lost records the sink still has to list.
func (l *tenantLog) queueName(r *state.Reader, id record.QueueID, sink string) (string, error) {
	if name, ok := r.PlaceholderName(l.tenant, sink, id); ok {
		return name, nil
	}
	meta, err := l.lookupQueue(r, id)
	if err != nil {
		return "", err
	}
	return meta.Name, nil
}

// checkListable keeps a window from being listed from the wrong queue. A name can have several queues at
// once: a deleted queue or its placeholder, which the sink has not finished yet, and a new queue. They
// share one series of windows, so a window of the wrong queue would skip the records of the other. A
// deleted queue or a placeholder is therefore listed only if findForSink returns it for the name.
func (l *tenantLog) checkListable(r *state.Reader, id record.QueueID, sink, name string) error {
	if !r.IsHidden(id) && !state.IsPlaceholder(id) {
		return nil
	}
	current, _, err := findForSink(r, l.tenant, sink, name)
	if err == nil && current.ID != id {
		err = sinkapi.ErrUnknownQueue
	}
	return err
}

// fillPartitionNames fills in the partition names in batches. Names never change, so it is safe to
// release the lock between batches.
func (l *tenantLog) fillPartitionNames(queue record.QueueID, parts []record.Partition) error {
	for len(parts) > 0 {
		batch := parts[:min(len(parts), partitionsPerLock)]
		parts = parts[len(batch):]
		err := l.state.Read(func(r *state.Reader) error {
			for i := range batch {
				name, ok := r.PartitionName(queue, batch[i].ID)
				if !ok {
					return fmt.Errorf("partition %d has appends but no name: %w", batch[i].ID, record.ErrCorrupt)
				}
				batch[i].Name = name
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// Bodies reads the bodies of listed appends in the given order, and decrypts encrypted payloads.
func (l *tenantLog) Bodies(
	ctx context.Context, list *record.Listing, appends []record.Append, visit func(i int, body record.Body) error,
) error {
	encrypted := false
	err := l.state.Read(func(r *state.Reader) error {
		meta, err := l.lookupQueue(r, list.Queue)
		encrypted = err == nil && meta.Key != 0 // a queue without a key has no encrypted payloads
		return err
	})
	if err != nil {
		return err
	}
	if encrypted {
		visit = encryption.DecryptBodies(l.key, visit)
	}
	return l.segments.Bodies(ctx, list, appends, visit)
}

// Positions returns, for each partition of a queue, the offset of the first record with a timestamp
// >= at. The time at must not be ahead of the log clock.
func (l *tenantLog) Positions(ctx context.Context, queue record.QueueID, at record.Micros) ([]sinkapi.Position, error) {
	if state.IsPlaceholder(queue) {
		return nil, nil
	}

	var out []sinkapi.Position
	var after record.PartitionID
	for more := true; more; {
		if err := ctx.Err(); err != nil {
			return nil, err
		}

		var page []state.Partition
		var view segment.View
		var clusterID [16]byte
		var live retention.Span
		err := l.state.Read(func(r *state.Reader) error {
			if _, err := l.lookupQueue(r, queue); err != nil {
				return err
			}
			if out == nil {
				// Allocate once: a growing slice temporarily takes twice the memory.
				out = make([]sinkapi.Position, 0, r.PartitionCount(queue))
			}

			page, more = r.Partitions(queue, after, record.Beginning, partitionsPerLock)
			view = r.Segments(queue)
			clusterID = r.ClusterID()
			live = retention.Span{From: r.Removed(queue).Below, To: at}
			return nil
		})
		if err != nil {
			return nil, fmt.Errorf("positions of queue %d: %w", queue, err)
		}

		for _, p := range page {
			after = p.ID
			// A partition is created by its first record, so this partition has no record before
			// at.
			if p.Created >= at {
				continue
			}

			id := state.UUIDBytes(clusterID, state.KindPartition, uint64(p.ID))
			position := sinkapi.Position{Name: p.Name, ID: id}
			position.Offset, err = offsetAt(view, p, at)
			if err == nil {
				position.MaxTime, err = maxTimeBelow(view, p, live, position.Offset)
			}
			if err != nil {
				return nil, fmt.Errorf("position of queue %d, partition %q: %w", queue, p.Name, err)
			}
			out = append(out, position)
		}
	}

	slices.SortFunc(out, func(a, b sinkapi.Position) int { return cmp.Compare(a.Name, b.Name) })
	return out, nil
}

// offsetAt returns the offset of the first record with a timestamp >= at.
func offsetAt(view segment.View, p state.Partition, at record.Micros) (int64, error) {
	if p.Last < at {
		return p.Next, nil
	}
	h, found, err := view.First(p.ID, at, p.Start)
	if err != nil || !found {
		return p.Next, err
	}
	return max(h.Base, p.Start), nil
}

// maxTimeBelow returns Position.MaxTime. live has the timestamps of the records from p.Start up to offset.
//
// The result does not depend on how many of the records retention has removed, because the state takes their
// times from the same index entries. Leaving out the partitions that Kafka does not see bounds the work.
func maxTimeBelow(view segment.View, p state.Partition, live retention.Span, offset int64) (*int64, error) {
	_, isVisible := kafkastore.PartitionNumber(p.Name)
	if !isVisible || offset == 0 || (p.Start > 0 && !p.HasRemovedTime) {
		return nil, nil
	}

	floor := int64(math.MinInt64)
	if p.HasRemovedTime {
		floor = p.RemovedTime
	}
	latest, err := view.LatestEventTime(p.ID, live.From, live.To, offset, floor)
	return &latest, err
}
