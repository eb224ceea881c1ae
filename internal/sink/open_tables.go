package sink

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"strings"

	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// Only the owner of a queue publishes the queue's table. When the queue is deleted, the table may
// still lack the last windows, and a delayed PUT may still set the hint back. The owner may stop at
// that moment, so the other nodes must be able to find the table without the queue.
//
// So a KV entry says that the table is open. The owner writes the entry before it commits a window.
// A deleted queue with an open table is claimed, handed off and taken over like any other queue.
// Once the table has settled, the owner deletes the entry and releases the lease.
//
// A deleted queue with an unfinished erasure keeps its owner in the same way.
//
// An owner that publishes no tables writes the entry too. Its settings may be a mistake, and the
// queue may be deleted before they are corrected.

func (e *env) openTableKey(queue string) string {
	return sinkstate.OpenTablePrefix(e.cfg.Name) + record.EscapeName(queue)
}

// openTable marks the queue's table as open. It writes the entry even if the entry exists: the new
// version makes a delayed delete from an earlier closeTable fail.
func (e *env) openTable(ctx context.Context, queue string) error {
	op := sinkapi.Op{Kind: sinkapi.OpPut, Key: e.openTableKey(queue), Value: []byte("{}"), Forever: true}
	if _, _, err := e.kv.Batch(ctx, []sinkapi.Op{op}); err != nil {
		return fmt.Errorf("write KV entry %s: %w", op.Key, err)
	}
	return nil
}

// closeTable takes the next step towards closing the table of a deleted or disabled queue, and claims
// the queue if necessary. closed is true if the queue has no open table any more.
func (q *queueRunner) closeTable(ctx context.Context) (closed bool, err error) {
	isErasing, err := q.table.IsErasing(ctx)
	if err != nil || (!q.cfg.Iceberg && !isErasing) {
		return err == nil, err
	}

	q.lakeChecked.Store(false) // so that a new queue of this name opens the table again
	if isErasing {
		return false, q.claim(ctx)
	}
	entries, err := q.out.applied.Entries(ctx, []string{q.openTableKey(q.name)})
	if err != nil || len(entries) == 0 {
		return err == nil, err
	}
	if err := q.claim(ctx); err != nil || !q.table.Settle() {
		return false, err
	}

	op := sinkapi.Op{Kind: sinkapi.OpDelete, Key: q.openTableKey(q.name), Expect: &entries[0].Version, Required: true}
	_, conflict, err := q.kv.Batch(ctx, []sinkapi.Op{op})
	if err != nil {
		return false, fmt.Errorf("delete KV entry %s: %w", op.Key, err)
	}
	return conflict == nil, nil
}

// addOpenTables starts the missing runners of the queues that have an open table or an unfinished erasure, and that
// match a pattern or have options for the sink. It returns the names of all such queues.
func (s *Sink) addOpenTables(ctx context.Context) map[string]bool {
	open, err := s.openTables(ctx)
	erasing, erasingErr := s.tables.ErasingQueues(ctx)
	if err := cmp.Or(err, erasingErr); err != nil {
		s.reporter.Retrying("list", err)
	}

	names := make(map[string]bool, len(open))
	for _, name := range append(open, erasing...) {
		if s.cfg.MatchesPattern(name) == sinkstate.NotSelected && s.catalog.Options(name).Changed == 0 {
			continue
		}

		names[name] = true
		if q := s.tryAddQueue(name); q != nil {
			q.wake()
		}
	}
	return names
}

// openTables returns the queues that have an open table.
func (s *Sink) openTables(ctx context.Context) (queues []string, _ error) {
	if !s.cfg.Iceberg {
		return nil, nil
	}

	prefix := sinkstate.OpenTablePrefix(s.cfg.Name)
	entries, err := s.output.applied.Prefix(ctx, prefix)
	for _, entry := range entries {
		if name, err := url.PathUnescape(strings.TrimPrefix(entry.Key, prefix)); err == nil {
			queues = append(queues, name)
		}
	}
	return queues, err
}
