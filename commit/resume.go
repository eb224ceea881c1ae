package commit

import (
	"context"
	"errors"
	"fmt"

	"queen/stages/record"
	"queen/stages/sinkapi"
)

// ErrPositionChanged means that a queue's intent or commit pointer has changed since Inspect.
var ErrPositionChanged = errors.New("the queue's position changed in the meantime: try again")

// Inspection is the position of a queue, read without holding the queue's sink lease. With an
// Inspection, any node can move the commit pointer on behalf of an operator.
type Inspection struct {
	Position
	Pointer sinkapi.Pointer // K is 0 if there is none
	kv      sinkapi.KV
	keys    Keys
	entries queueEntries
}

// Inspect reads the position of a queue. An entry that cannot be parsed counts as missing. If the
// queue has no committed window, the field At is record.Beginning.
func Inspect(ctx context.Context, kv sinkapi.KV, keys Keys) (*Inspection, error) {
	entries, err := readEntries(ctx, kv, keys)
	if err != nil {
		return nil, err
	}
	position := Position{At: record.Beginning}
	p, err := sinkapi.ParsePointer(entries.targets[pointerEntry].Value)
	if err == nil {
		position = Position{K: p.K, At: p.End}
	}
	if in, err := sinkapi.ParseIntent(entries.targets[intentEntry].Value); err == nil && in.K == position.K+1 {
		position.Redo = &in
	}
	return &Inspection{Position: position, Pointer: p, kv: kv, keys: keys, entries: entries}, nil
}

// Current reports whether the intent and the commit pointer are unchanged.
func (s *Inspection) Current(ctx context.Context) (bool, error) {
	now, err := readEntries(ctx, s.kv, s.keys)
	same := func(t target) bool { return now.targets[t].Version == s.entries.targets[t].Version }
	return err == nil && same(intentEntry) && same(pointerEntry), err
}

// MovePointer replaces the commit pointer and discards the intent, or returns ErrPositionChanged.
// The same batch deletes the lease, so the owner's next write fails. The owner must then claim the
// queue again, and recovers the new position.
func (s *Inspection) MovePointer(ctx context.Context, p sinkapi.Pointer) error {
	value, err := p.Encode()
	if err != nil {
		return err
	}

	version := func(t target) *uint64 { return &s.entries.targets[t].Version }
	_, conflict, err := s.kv.Batch(ctx, []sinkapi.Op{
		{Kind: sinkapi.OpDelete, Key: s.keys.Lease()},
		{Kind: sinkapi.OpDelete, Key: s.keys.Intent(), Expect: version(intentEntry), Required: true},
		{
			Kind:     sinkapi.OpPut,
			Key:      s.keys.Committed(),
			Value:    value,
			Forever:  true,
			Expect:   version(pointerEntry),
			Required: true,
		},
	})
	switch {
	case err != nil:
		return fmt.Errorf("write %s: %w", s.keys.Committed(), err)
	case conflict != nil:
		return ErrPositionChanged
	}
	return nil
}
