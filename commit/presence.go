package commit

import (
	"context"
	"fmt"

	"queen/stages/record"
	"queen/stages/sinkapi"
)

// presencePageSize is how many presence entries are read at once.
const presencePageSize = 1000

// Presence maintains the KV entry that announces that this node runs a sink. The nodes read each
// other's entries to divide the queues evenly. Presence is not safe for concurrent use.
type Presence struct {
	store       *Store
	incarnation string // 16 hex digits, new for each process
	since       int64  // Unix milliseconds of the first heartbeat, or 0
}

// NewPresence returns the Presence of this process. It writes nothing until the first Heartbeat.
// incarnation is 16 random hex digits that tell this process from others with the same name.
func NewPresence(store *Store, incarnation string) *Presence {
	return &Presence{store: store, incarnation: incarnation}
}

// PresencePrefix returns the key prefix of a sink's presence entries. No key of a queue starts with
// this prefix, because an escaped queue name contains no '='.
func PresencePrefix(sink string) string { return "s3:" + sink + ":node=" }

func (p *Presence) key() string {
	return PresencePrefix(p.store.Sink) + record.EscapeName(p.store.Instance)
}

// Heartbeat rewrites the entry and returns the entries of all live nodes, including this node. One
// KV batch does the write and reads the first 1000 entries. bucket tells the other nodes whether
// this node can use the bucket, and may be empty.
func (p *Presence) Heartbeat(ctx context.Context, bucket string) ([]sinkapi.Entry, error) {
	if p.since == 0 {
		p.since = p.store.Now().UnixMilli()
	}
	value, err := sinkapi.MarshalEntry(leaseValue{
		Instance:    p.store.Instance,
		Incarnation: p.incarnation,
		SinceMs:     p.since,
		Bucket:      bucket,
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
			return nil, fmt.Errorf("presence entry %s: %w", p.key(), batchError(err))
		}

		page := results[len(results)-1]
		entries = append(entries, page.Entries...)
		if !page.More {
			return entries, nil
		}

		if n := len(page.Entries); n == 0 || page.Entries[n-1].Key <= after {
			return nil, fmt.Errorf("presence entries after %q: %w", after, errBadResponse)
		}
		after = page.Entries[len(page.Entries)-1].Key
		ops = nil
	}
}

// Leave deletes the entry if this process wrote it. Leave retries for up to 10 s, then leaves the
// entry to expire.
func (p *Presence) Leave(ctx context.Context) error {
	return retryCleanup(ctx, p.tryLeave)
}

func (p *Presence) tryLeave(ctx context.Context) error {
	results, _, err := p.store.KV.Batch(ctx, []sinkapi.Op{{Kind: sinkapi.OpGet, Key: p.key()}})
	if err != nil || len(results) != 1 {
		return fmt.Errorf("read presence entry %s: %w", p.key(), batchError(err))
	}

	entry := results[0].Entry
	if !results[0].Found || parseLease(entry.Value).Incarnation != p.incarnation {
		return nil
	}
	if err := deleteEntries(ctx, p.store.KV, []sinkapi.Op{
		{Kind: sinkapi.OpDelete, Key: p.key(), Expect: &entry.Version},
	}); err != nil {
		return fmt.Errorf("delete presence entry %s: %w", p.key(), err)
	}
	return nil
}
