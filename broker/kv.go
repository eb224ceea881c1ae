package broker

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"time"

	"queen/broker/command"
	"queen/broker/kv"
	"queen/broker/state"
	"queen/internal/record"
	"queen/internal/sinkapi"
)

// sinkNamespace is the KV namespace of the sink's rows.
const sinkNamespace = state.SinkNamespace

// documents is the sink's KV. Each batch is one command in the raft log, even if it only reads.
type documents struct {
	propose func(context.Context, command.Kind, []byte) (any, error)
	tenant  [16]byte
	bad     error
}

var _ sinkapi.KV = (*documents)(nil)

// Batch runs ops as one log entry.
func (d *documents) Batch(ctx context.Context, ops []sinkapi.Op) ([]sinkapi.Result, *sinkapi.Conflict, error) {
	if d.bad != nil {
		return nil, nil, d.bad
	}
	batch, err := operations(ops)
	if err != nil {
		return nil, nil, err
	}
	answer, err := d.propose(ctx, command.KindKV, command.KV{Tenant: d.tenant, Ops: batch}.Append(nil))
	if err != nil {
		return nil, nil, fmt.Errorf("kv batch: %w", err)
	}
	out, ok := answer.(*kv.Outcome)
	if !ok || out.Lost == nil && len(out.Results) != len(ops) {
		return nil, nil, fmt.Errorf("kv batch: %w: the state answered %T", sinkapi.ErrOutcomeUnknown, answer)
	}
	if l := out.Lost; l != nil {
		return nil, &sinkapi.Conflict{Index: l.FailedIndex, Reason: l.Reason, Version: l.Version, Value: l.Value}, nil
	}
	results := make([]sinkapi.Result, len(ops))
	for i, r := range out.Results {
		results[i] = result(ops[i], r)
	}
	return results, nil, nil
}

// operations converts the sink's operations to those of package kv, and validates them: every
// command in the log must be applicable.
func operations(ops []sinkapi.Op) ([]kv.Op, error) {
	out := make([]kv.Op, len(ops))
	for i, op := range ops {
		kind, known := kv.KindOf(string(op.Kind))
		if !known {
			return nil, fmt.Errorf("kv batch: operation %d: unknown kind %q", i, op.Kind)
		}
		o := kv.Op{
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
			o.After = &op.After
		}
		if op.TTL != 0 {
			if op.TTL < 0 || op.TTL%time.Second != 0 {
				return nil, fmt.Errorf("kv batch: operation %d: a life of %s, must be whole seconds", i, op.TTL)
			}
			o.TTL = record.Micros(op.TTL / time.Microsecond)
		}
		if kind == kv.Put || kind == kv.PutIfAbsent {
			var text bytes.Buffer
			text.Grow(len(op.Value))
			if err := json.Compact(&text, op.Value); err != nil {
				return nil, fmt.Errorf("kv batch: value of operation %d: %w", i, err)
			}
			o.Value = text.Bytes()
		}
		out[i] = o
	}
	if err := kv.Validate(out); err != nil {
		return nil, fmt.Errorf("kv batch: %w", err)
	}
	return out, nil
}

func result(op sinkapi.Op, r kv.Result) sinkapi.Result {
	out := sinkapi.Result{Applied: r.Applied, Reason: r.Reason, Found: r.Found, More: r.Truncated}
	switch op.Kind {
	case sinkapi.OpGet:
		if r.Found {
			out.Entry = row(r.Row)
		}
	case sinkapi.OpGetMany, sinkapi.OpGetPrefix:
		for _, one := range r.Rows {
			out.Entries = append(out.Entries, row(one))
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

func row(r kv.Row) sinkapi.Entry {
	return sinkapi.Entry{Key: r.Key, Value: r.Value, Version: r.Version}
}
