package commit

import (
	"context"
	"fmt"

	"queen/internal/record"
	"queen/internal/sinkapi"
)

// presencePageSize is how many presence rows are read at once.
const presencePageSize = 1000

// Presence is this process's presence row, one of those that say which nodes run a sink (contract
// S7). It is not safe for concurrent use.
type Presence struct {
	store       *Store
	incarnation string // 16 hex digits, new for each process
	since       int64  // wall clock of the first beat, milliseconds; 0 = there was none
}

// NewPresence returns the handle of a process whose row is not written yet. incarnation is 16 hex
// digits, new for each handle.
func NewPresence(store *Store, incarnation string) *Presence {
	return &Presence{store: store, incarnation: incarnation}
}

// PresencePrefix is what the keys of all presence rows of a sink begin with. No key of a queue
// begins with it: the queue's name is escaped and has no '='.
func PresencePrefix(sink string) string { return "s3:" + sink + ":node=" }

func (p *Presence) key() string {
	return PresencePrefix(p.store.Sink) + record.EscapeName(p.store.Instance)
}

// Heartbeat rewrites the row and returns the rows of all live nodes, this one included. They come
// from the same batch; more than 1000 rows take further batches.
func (p *Presence) Heartbeat(ctx context.Context) ([]sinkapi.Entry, error) {
	if p.since == 0 {
		p.since = p.store.Now().UnixMilli()
	}
	value, err := sinkapi.MarshalEntry(leaseValue{
		Instance:    p.store.Instance,
		Incarnation: p.incarnation,
		SinceMs:     p.since,
	})
	if err != nil {
		return nil, err
	}
	ops := []sinkapi.Op{{Kind: sinkapi.OpPut, Key: p.key(), Value: value, TTL: RoundTTL(p.store.TTL)}}
	var entries []sinkapi.Entry
	for after := ""; ; {
		ops = append(ops, sinkapi.Op{
			Kind:  sinkapi.OpGetPrefix,
			Key:   PresencePrefix(p.store.Sink),
			Limit: presencePageSize,
			After: after,
		})
		results, conflict, err := p.store.KV.Batch(ctx, ops)
		if err != nil || conflict != nil || len(results) != len(ops) {
			return nil, fmt.Errorf("presence row %s: %w", p.key(), batchError(err))
		}
		page := results[len(results)-1]
		entries = append(entries, page.Entries...)
		if !page.More {
			return entries, nil
		}
		if n := len(page.Entries); n == 0 || page.Entries[n-1].Key <= after {
			return nil, fmt.Errorf("presence rows after %q: %w", after, errBadResponse)
		}
		after = page.Entries[len(page.Entries)-1].Key
		ops = nil
	}
}

// Leave deletes the row if it is of this process. A failure is retried after 100 ms, doubling to 1
// s, for at most 10 s in all; then the row expires.
func (p *Presence) Leave(ctx context.Context) error {
	return retryCleanup(ctx, p.tryLeave)
}

func (p *Presence) tryLeave(ctx context.Context) error {
	results, _, err := p.store.KV.Batch(ctx, []sinkapi.Op{{Kind: sinkapi.OpGet, Key: p.key()}})
	if err != nil || len(results) != 1 {
		return fmt.Errorf("read presence row %s: %w", p.key(), batchError(err))
	}
	entry := results[0].Entry
	if !results[0].Found || parseLease(entry.Value).Incarnation != p.incarnation {
		return nil
	}
	if err := deleteEntries(ctx, p.store.KV, []sinkapi.Op{
		{Kind: sinkapi.OpDelete, Key: p.key(), Expect: &entry.Version},
	}); err != nil {
		return fmt.Errorf("delete presence row %s: %w", p.key(), err)
	}
	return nil
}
