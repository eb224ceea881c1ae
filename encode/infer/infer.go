// Package infer finds the automatic columns of a window (docs/columns.md). It reads every record of the
// window before the intent is written, so the first record that has a field already has its column.
//
// The intent records the result, and a redo follows the intent. So these rules may change without a new
// encoder id. The result still does not depend on the number of workers.
//
// Read this file, then survey.go and choose.go. types.go, declared.go, dropped.go, names.go and maps.go have one
// rule each.
//
// This package is not a supported API (docs/stages.md), and may change in any release.
package infer

import (
	"cmp"
	"context"
	"slices"

	"queen/encode/ordered"
	"queen/encode/rows"
	"queen/stages/record"
	"queen/stages/typed"
)

// taskWeight is how many bytes of records one worker reads into a survey of its own.
const taskWeight = 2 << 20

// Window gives access to the records of a window that has no intent yet.
type Window struct {
	// List lists the window as it is now, as sinkapi.Log.Preview does.
	List func(ctx context.Context) (record.Listing, error)
	// Read is as sinkapi.Log.Bodies. Several goroutines call it at the same time.
	Read func(
		ctx context.Context, list *record.Listing, appends []record.Append, into func(int, record.Body) error,
	) error
	// Start is the start of the window, which becomes the Since of its new columns.
	Start   record.Micros
	Now     record.Micros // becomes the At of new notices; not 0
	Workers int
}

// Extend returns the schema with a further column for each field of the window that lacks one. It changes
// and removes no column. No payload makes it fail: an error comes from w, or from ctx.
//
// Retention does not wait for a window without an intent, so a read may fail because its records are gone.
// Extend then lists the window again, and reads what is left of the failed part. It gives up only if nothing
// was removed from that part.
func Extend(ctx context.Context, schema typed.Schema, w Window) (typed.Schema, error) {
	list, err := w.List(ctx)
	if err != nil {
		return schema, err
	}

	found := newSurvey(schema.Columns)
	for len(list.Appends) > 0 {
		failed, err := found.scan(ctx, w, &list, schema.Columns)
		if err != nil {
			return schema, err
		}
		if failed.appends == 0 {
			break
		}

		list = record.Listing{} // the window has memory for one listing
		if list, err = w.List(ctx); err != nil {
			return schema, err
		}
		list.Appends = slices.DeleteFunc(list.Appends, func(a record.Append) bool { return !failed.has(a) })
		if len(list.Appends) >= failed.appends {
			return schema, failed.err
		}
	}
	return choose(schema, found, w.Start, w.Now), nil
}

// FromSample is like Extend, for a window that has these payloads.
func FromSample(schema typed.Schema, payloads [][]byte) typed.Schema {
	found := newSurvey(schema.Columns)
	for _, payload := range payloads {
		found.add(payload)
	}
	return choose(schema, found, 0, 1)
}

// failures are the parts of a listing that could not be read.
type failures struct {
	spans   [][2]record.Append // the first and the last append of each part, in the order of the log
	appends int
	err     error // the first
}

func (f *failures) has(a record.Append) bool {
	compare := func(x, y record.Append) int { return cmp.Or(cmp.Compare(x.Seg, y.Seg), cmp.Compare(x.Off, y.Off)) }
	i, _ := slices.BinarySearchFunc(f.spans, a, func(span [2]record.Append, a record.Append) int {
		return compare(span[1], a)
	})
	return i < len(f.spans) && compare(f.spans[i][0], a) <= 0
}

// scan adds the records of a listing to s. The surveys of the tasks are merged in the order of the log.
func (s *survey) scan(
	ctx context.Context, w Window, list *record.Listing, columns []typed.LakeColumn,
) (failed failures, _ error) {
	tasks := ordered.New(w.Workers)
	for rest := list.Appends; len(rest) > 0 && ctx.Err() == nil; {
		appends := rest[:rows.CountUpTo(rest, taskWeight)]
		rest = rest[len(appends):]

		part := newSurvey(columns)
		var readErr error
		read := func() error {
			readErr = w.Read(ctx, list, appends, func(_ int, body record.Body) error { return part.addBody(body) })
			return nil
		}
		merge := func() error {
			if readErr == nil {
				s.merge(part)
				return nil
			}
			failed.spans = append(failed.spans, [2]record.Append{appends[0], appends[len(appends)-1]})
			failed.appends += len(appends)
			failed.err = cmp.Or(failed.err, readErr)
			return nil
		}

		if tasks.Add(read, merge) != nil {
			break
		}
	}

	err := tasks.Wait()
	return failed, cmp.Or(err, context.Cause(ctx))
}
