// Package rowstest provides in-memory windows for tests of the formats and of their readers. The
// real store is in package segment.
package rowstest

import (
	"context"
	"iter"

	"queen/stages/record"
)

// Append is one append in memory.
type Append struct {
	H   record.Header
	All []record.Record
	Err error // if set, yielded after the records
}

var _ record.Body = Append{}

// Header implements record.Body.
func (a Append) Header() record.Header { return a.H }

// Records implements record.Body.
func (a Append) Records() iter.Seq2[record.Record, error] {
	return func(yield func(record.Record, error) bool) {
		for _, r := range a.All {
			if !yield(r, nil) {
				return
			}
		}
		if a.Err != nil {
			yield(record.Record{}, a.Err)
		}
	}
}

// Read returns a Read function for encode.Rows that serves the given appends. The Off field of each
// record.Append must be an index into all.
func Read(all []Append) func(ctx context.Context, appends []record.Append, into func(int, record.Body) error) error {
	return func(ctx context.Context, appends []record.Append, into func(int, record.Body) error) error {
		for i, a := range appends {
			if ctx.Err() != nil {
				return context.Cause(ctx)
			}
			if err := into(i, all[a.Off]); err != nil {
				return err
			}
		}
		return nil
	}
}
