package sink

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"time"

	"queen/internal/retry"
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

// openTablePrefix begins the KV keys of a sink's open tables. The escaped name of the queue
// follows.
func openTablePrefix(sink string) string { return "open-table:" + sink + ":" }

func (e *env) openTableKey(queue string) string {
	return openTablePrefix(e.cfg.Name) + record.EscapeName(queue)
}

// openTable marks a queue's table as open. It writes the entry even if the entry exists: the new
// version makes a delayed delete from an earlier closeTable fail.
func (e *env) openTable(ctx context.Context, queue string) error {
	if !e.cfg.Iceberg {
		return nil
	}
	op := sinkapi.Op{Kind: sinkapi.OpPut, Key: e.openTableKey(queue), Value: []byte("{}"), Forever: true}
	if _, _, err := e.kv.Batch(ctx, []sinkapi.Op{op}); err != nil {
		return fmt.Errorf("write KV entry %s: %w", op.Key, err)
	}
	return nil
}

// closeTable takes the next step towards closing the table of a deleted queue, and claims the queue
// if necessary. closed is true if the queue has no open table any more.
func (q *queueRunner) closeTable(ctx context.Context) (closed bool, err error) {
	if q.table == nil {
		return true, nil
	}
	q.historyChecked = false // so that a new queue of this name opens the table again
	entries, err := q.out.applied.Entries(ctx, []string{q.openTableKey(q.name)})
	if err != nil || len(entries) == 0 {
		return err == nil, err
	}
	if err := q.claim(ctx); err != nil || !q.table.settle() {
		return false, err
	}
	op := sinkapi.Op{Kind: sinkapi.OpDelete, Key: q.openTableKey(q.name), Expect: &entries[0].Version, Required: true}
	_, conflict, err := q.kv.Batch(ctx, []sinkapi.Op{op})
	if err != nil {
		return false, fmt.Errorf("delete KV entry %s: %w", op.Key, err)
	}
	return conflict == nil, nil
}

// addOpenTables starts the missing runners of the queues with an open table if QUEEN_S3_QUEUES is
// *, and returns the names of all such queues.
func (s *Sink) addOpenTables(ctx context.Context) map[string]bool {
	if !s.cfg.All || !s.cfg.Iceberg {
		return nil
	}
	prefix := openTablePrefix(s.cfg.Name)
	entries, err := s.output.applied.Prefix(ctx, prefix)
	if err != nil {
		s.reporter.Retrying("list", err)
	}
	names := make(map[string]bool, len(entries))
	for _, entry := range entries {
		name, err := url.PathUnescape(strings.TrimPrefix(entry.Key, prefix))
		if err != nil {
			continue
		}
		names[name] = true
		if q := s.tryAddQueue(name); q != nil {
			q.wake()
		}
	}
	return names
}

// reopenLoop calls openLaggingTables at once, and then every hour until ctx ends.
func (s *Sink) reopenLoop(ctx context.Context) {
	backoff := retry.Backoff{First: time.Second, Max: time.Minute}
	for {
		err := backoff.Do(ctx, func() error {
			err := s.openLaggingTables(ctx)
			if err != nil && ctx.Err() == nil {
				s.reporter.Retrying("list", err)
			}
			return err
		})
		if err != nil || retry.Sleep(ctx, idleCheckInterval) != nil {
			return
		}
	}
}

// openLaggingTables opens the tables of deleted queues that lack windows. A node that runs without
// tables commits windows without opening a table.
func (s *Sink) openLaggingTables(ctx context.Context) error {
	op := sinkapi.Op{Kind: sinkapi.OpGetPrefix, Key: "s3:" + s.cfg.Name + ":", Limit: 1000}
	for {
		results, _, err := s.kv.Batch(ctx, []sinkapi.Op{op})
		if err != nil {
			return fmt.Errorf("read the commit pointers: %w", err)
		}
		for _, entry := range results[0].Entries {
			op.After = entry.Key
			escaped, isPointer := strings.CutSuffix(strings.TrimPrefix(entry.Key, op.Key), ":committed")
			queue, err := url.PathUnescape(escaped)
			if !isPointer || err != nil {
				continue
			}
			if err := s.openIfLagging(ctx, queue, entry.Value); err != nil {
				return err
			}
		}
		if !results[0].More {
			return nil
		}
		if len(results[0].Entries) == 0 { // the same request would get the same page
			return errors.New("read the commit pointers: too many deleted KV entries await compaction")
		}
	}
}

func (s *Sink) openIfLagging(ctx context.Context, queue string, pointerValue []byte) error {
	if _, exists := s.catalog.Find(queue); exists {
		return nil
	}
	pointer, _ := sinkapi.ParsePointerWithoutColumns(pointerValue) // an invalid pointer commits nothing
	if pointer.Series.Lake != sinkapi.NewLocation("", s.cfg.Bucket, s.cfg.Prefix).Lake || pointer.Rewound() {
		return nil // this lake has no window of the queue
	}
	entry, err := s.output.findTable(ctx, s.output.table(queue).EntryKey())
	if err == nil && entry.Published.K >= pointer.K {
		return nil
	}
	return s.openTable(ctx, queue)
}
