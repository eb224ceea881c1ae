package erase

import (
	"context"
	"slices"
	"sync"

	"queen/internal/iceberg"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/upload"
)

// check looks for the named records, and then asks the broker what has to leave the log. It changes only the entry.
func (e *Eraser) check(ctx, limited context.Context) error {
	s := e.state
	s.Found.Windows = len(e.windows)
	for s.Next <= s.Last {
		if s.Next > 0 && e.isSliceOver() {
			return errSliceOver
		}

		windows := e.windowsFrom(s.Next)
		batch := batchOf(windows)
		before := s.Last + 1
		if len(batch) < len(windows) {
			before = batch[len(batch)-1].end
		}
		if err := e.checkBatch(limited, batch, s.Next, before); err != nil {
			return err
		}

		s.Next = before
		s.DoneWindows += len(batch)
		if err := e.save(ctx); err != nil {
			return err
		}
	}
	return e.inspectLog(limited)
}

// findings is what the check has found for a batch of windows.
type findings struct {
	mu           sync.Mutex
	present      []record.Run // in a file
	marked       []record.Run // listed as erased in a manifest
	files, bytes int64
	// unproven has the records that a missing object may have had, by its key.
	unproven map[string]record.Runs
}

// checkBatch looks for the records with from <= timestamp < before, and adds the result to the state. Those that
// have a manifest are in these windows.
func (e *Eraser) checkBatch(ctx context.Context, windows []window, from, before record.Micros) error {
	f := &findings{unproven: map[string]record.Runs{}}
	for _, err := range e.inParallel(ctx, windows, func(i int) error { return e.checkWindow(ctx, windows[i], f) }) {
		if err != nil {
			return err
		}
	}

	named := e.named.Between(from, before)
	counted, err := e.checkCompactedFiles(ctx, named, f)
	if err != nil {
		return err
	}

	absent := named.Minus(record.NewRuns(f.present))
	unmarked := absent.Minus(record.NewRuns(f.marked))
	var unproven []record.Run
	for _, runs := range f.unproven {
		unproven = append(unproven, runs...)
	}
	if unknown := unmarked.Minus(record.NewRuns(unproven)); len(unknown) > 0 {
		r := unknown[0]
		r.To = r.From
		e.state.Unknown = &r
		return sinkstate.Refusef("the lake has no record with partition %.200q, offset %d and ts %s, "+
			"so nothing was erased", r.Partition, r.From, r.TS.ISO())
	}

	found := &e.state.Found
	found.Records += named.Records() - absent.Records()
	found.AlreadyErased += absent.Records() - unmarked.Records()
	found.Expired += unmarked.Records()
	found.Files += f.files
	found.Bytes += f.bytes
	for _, key := range counted {
		e.counted[key] = true
	}
	return nil
}

func (e *Eraser) checkWindow(ctx context.Context, w window, f *findings) error {
	m, err := e.readManifest(ctx, w)
	if m == nil {
		return err
	}

	named := e.named.Between(w.start, w.end)
	f.mu.Lock()
	f.marked = append(f.marked, named.Minus(named.Minus(m.Erased))...)
	f.mu.Unlock()

	targets := targetsOf(m, named)
	return e.forEachTarget(ctx, targets, func(i int) error {
		t := targets[i]
		object, err := e.downloadObject(ctx, m, t.Object)
		if err != nil {
			return err
		}
		if object == nil {
			f.mu.Lock()
			defer f.mu.Unlock()
			f.unproven[t.Key] = plausible(m, t)
			return nil
		}
		defer object.close()
		return e.checkFile(ctx, object, t.runs, f)
	})
}

// plausible returns the records of a target that do not contradict the manifest.
func plausible(m *upload.Manifest, t target) record.Runs {
	if m.MinTS == nil || t.runs.Minus(m.Erased).Records() > t.liveRecords {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(t.runs.Between(*m.MinTS, *m.MaxTS+1)), func(r record.Run) bool {
		return t.Range != nil && (r.From < t.Range.First || r.To > t.Range.Last)
	})
}

// checkFile adds the named records of a file to f, and counts the file once if it has any.
func (e *Eraser) checkFile(ctx context.Context, in *file, named record.Runs, f *findings) error {
	var present []record.Run
	err := e.scan(ctx, in, func(partition string, ts record.Micros, offset int64) error {
		if named.Has(partition, ts, offset) {
			present = record.AppendRun(present, record.Run{Partition: partition, TS: ts, From: offset, To: offset})
		}
		return nil
	})

	f.mu.Lock()
	defer f.mu.Unlock()
	f.present = append(f.present, present...)
	if len(present) > 0 && !e.counted[in.key] {
		f.files++
		f.bytes += in.Bytes
	}
	return err
}

// checkCompactedFiles looks for the named records in the table's compacted files, and returns the keys of those that it
// has counted. A file that an earlier batch has counted is read again only if it may have the only copy of a record.
func (e *Eraser) checkCompactedFiles(ctx context.Context, named record.Runs, f *findings) (counted []string, _ error) {
	if e.env.CatchUp == nil || len(named) == 0 {
		return nil, nil
	}

	unseen := named.Minus(record.NewRuns(slices.Concat(f.present, f.marked)))
	wants := func(source iceberg.Source) bool {
		if e.counted[source.Key] {
			return len(unseen.Between(source.MinTS, source.MaxTS+1)) > 0
		}
		return len(named.Between(source.MinTS, source.MaxTS+1)) > 0
	}

	from, before := named[0].TS, named[len(named)-1].TS+1
	err := e.env.Table.CompactedFiles(ctx, e.state.Through, from, before, wants, func(source iceberg.Source) error {
		compacted, err := e.downloadCompacted(ctx, source)
		if compacted == nil {
			return err
		}
		defer compacted.close()

		for _, original := range source.Originals { // the file shows which records that object had
			delete(f.unproven, original.Key)
		}
		files := f.files
		err = e.checkFile(ctx, compacted, named, f)
		if f.files > files {
			counted = append(counted, source.Key)
		}
		return err
	})
	return counted, err
}
