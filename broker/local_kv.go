package broker

import (
	"context"
	"fmt"
	"time"

	"queen/broker/state"
	"queen/broker/state/kv"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// localKV reads the sink's KV entries from this node's applied state, without going through raft.
type localKV struct {
	state     *state.State
	tenant    [16]byte
	tenantErr error // set if the tenant name is not a UUID
}

var _ sinkstate.LocalKV = (*localKV)(nil)

// LocalKV returns a local, possibly stale view of one tenant's queen-s3 namespace. The broker must
// be open.
func (b *Broker) LocalKV(tenant string) sinkstate.LocalKV {
	id, err := parseTenantID(tenant)
	return &localKV{state: b.state, tenant: id, tenantErr: err}
}

// entriesPerLock is how many entries are looked up per lock acquisition.
const entriesPerLock = 256

// Entries returns the unexpired entries with these keys.
func (l *localKV) Entries(ctx context.Context, keys []string) ([]sinkstate.LiveEntry, error) {
	if l.tenantErr != nil {
		return nil, l.tenantErr
	}
	var out []sinkstate.LiveEntry
	for len(keys) > 0 {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		batch := keys[:min(len(keys), entriesPerLock)]
		keys = keys[len(batch):]
		err := l.state.Read(func(r *state.Reader) error {
			for _, key := range batch {
				entry, ok, err := r.Document(l.tenant, sinkNamespace, key)
				if err != nil {
					return err
				}
				if ok {
					out = append(out, toLiveEntry(entry, r.SafeTime()))
				}
			}
			return nil
		})
		if err != nil {
			return nil, fmt.Errorf("read local KV entries: %w", err)
		}
	}
	return out, nil
}

// Prefix returns all unexpired entries whose keys begin with prefix.
func (l *localKV) Prefix(_ context.Context, prefix string) ([]sinkstate.LiveEntry, error) {
	if l.tenantErr != nil {
		return nil, l.tenantErr
	}
	var out []sinkstate.LiveEntry
	err := l.state.ScanDocuments(l.tenant, sinkNamespace, prefix, func(r *state.Reader, entry kv.Entry) error {
		out = append(out, toLiveEntry(entry, r.SafeTime()))
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("read local KV entries: %w", err)
	}
	return out, nil
}

func toLiveEntry(entry kv.Entry, now record.Micros) sinkstate.LiveEntry {
	ttl := time.Duration(-1)
	if entry.Expires != kv.Never {
		ttl = time.Duration(max(0, entry.Expires-now)) * time.Microsecond
	}
	return sinkstate.LiveEntry{Entry: toSinkEntry(entry), TTL: ttl}
}
