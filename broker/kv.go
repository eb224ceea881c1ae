package broker

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"queen/broker/command"
	"queen/broker/state"
	"queen/broker/state/kv"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// sinkNamespace is the KV namespace of the sink's entries.
const sinkNamespace = state.SinkNamespace

// replicatedKV implements sinkapi.KV. Each batch is one command in the raft log, even if it only
// reads.
type replicatedKV struct {
	propose func(context.Context, command.Kind, []byte) (any, error)
	tenant  record.TenantID
	// fence, if set, is a required check that is added to every batch.
	fence *kv.Op
}

// errFenced means that a batch of a sink was rejected, because the sink has been bound differently.
var errFenced = errors.New("kv batch: the name or the lake of the sink has changed")

var _ sinkapi.KV = (*replicatedKV)(nil)

// Batch runs ops as one log entry.
func (s *replicatedKV) Batch(ctx context.Context, ops []sinkapi.Op) ([]sinkapi.Result, *sinkapi.Conflict, error) {
	batch, err := toKVOps(ops)
	if err != nil {
		return nil, nil, err
	}
	if s.fence != nil {
		batch = append(batch, *s.fence)
	}

	response, err := s.propose(ctx, command.KindKV, command.KV{Tenant: s.tenant, Ops: batch}.Append(nil))
	if err != nil {
		return nil, nil, fmt.Errorf("kv batch: %w", err)
	}
	out, ok := response.(*kv.Outcome)
	if !ok || (out.Conflict == nil && len(out.Results) != len(batch)) {
		return nil, nil, fmt.Errorf("kv batch: %w: unexpected result of type %T", sinkapi.ErrOutcomeUnknown, response)
	}

	if l := out.Conflict; l != nil {
		if l.FailedIndex == len(ops) {
			return nil, nil, errFenced
		}
		return nil, &sinkapi.Conflict{Index: l.FailedIndex, Reason: l.Reason, Version: l.Version, Value: l.Value}, nil
	}

	results := make([]sinkapi.Result, len(ops))
	for i, r := range out.Results[:len(ops)] {
		results[i] = toSinkResult(ops[i], r)
	}
	return results, nil, nil
}

// toKVOps converts the sink's operations to kv.Ops and validates them, because a command that
// cannot be applied would stop every node.
func toKVOps(ops []sinkapi.Op) ([]kv.Op, error) {
	out := make([]kv.Op, len(ops))
	for i, op := range ops {
		kind, known := kv.KindOf(string(op.Kind))
		if !known {
			return nil, fmt.Errorf("kv batch: operation %d: unknown kind %q", i, op.Kind)
		}

		kvOp := kv.Op{
			Kind:     kind,
			NS:       sinkNamespace,
			Key:      op.Key,
			Keys:     op.Keys,
			Expect:   op.Expect,
			Required: op.Required,
			Limit:    op.Limit,
			Forever:  op.Forever,
		}
		if op.After != "" {
			kvOp.After = &op.After
		}

		if op.TTL != 0 {
			if op.TTL < 0 || op.TTL%time.Second != 0 {
				return nil, fmt.Errorf("kv batch: operation %d: TTL %s must be positive whole seconds", i, op.TTL)
			}
			kvOp.TTL = record.Micros(op.TTL / time.Microsecond)
		}

		if kind == kv.Put || kind == kv.PutIfAbsent {
			var text bytes.Buffer
			text.Grow(len(op.Value))
			if err := json.Compact(&text, op.Value); err != nil {
				return nil, fmt.Errorf("kv batch: value of operation %d: %w", i, err)
			}
			kvOp.Value = text.Bytes()
		}
		out[i] = kvOp
	}

	if err := kv.Validate(out); err != nil {
		return nil, fmt.Errorf("kv batch: %w", err)
	}
	return out, nil
}

func toSinkResult(op sinkapi.Op, r kv.Result) sinkapi.Result {
	out := sinkapi.Result{Applied: r.Applied, Reason: r.Reason, Found: r.Found, More: r.Truncated}
	switch op.Kind {
	case sinkapi.OpGet:
		if r.Found {
			out.Entry = toSinkEntry(r.Entry)
		}
	case sinkapi.OpGetMany, sinkapi.OpGetPrefix:
		for _, entry := range r.Entries {
			out.Entries = append(out.Entries, toSinkEntry(entry))
		}
	case sinkapi.OpDelete:
		if !r.Applied { // after an applied delete, r holds what was deleted
			out.Entry = sinkapi.Entry{Key: op.Key, Value: r.Value, Version: r.Version}
		}
	default:
		out.Entry = sinkapi.Entry{Key: op.Key, Value: r.Value, Version: r.Version}
	}
	return out
}

func toSinkEntry(r kv.Entry) sinkapi.Entry {
	return sinkapi.Entry{Key: r.Key, Value: r.Value, Version: r.Version}
}

// localKV reads the sink's KV entries from this node's applied state, without going through raft.
type localKV struct {
	state  *state.State
	tenant record.TenantID
}

var _ sinkstate.LocalKV = (*localKV)(nil)

// LocalKV returns a local, possibly stale view of one tenant's queen-s3 namespace. The broker must
// be open.
func (b *Broker) LocalKV(tenant record.TenantID) sinkstate.LocalKV {
	return &localKV{state: b.state, tenant: tenant}
}

// entriesPerLock is how many entries are looked up per lock acquisition.
const entriesPerLock = 256

// Entries returns the unexpired entries with these keys.
func (l *localKV) Entries(ctx context.Context, keys []string) ([]sinkstate.LiveEntry, error) {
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
