package iceberg

import (
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/stages/typed"
)

// A column that is added to a queue is NULL in the table's earlier files. A fill compacts those files,
// because a compacted file gets all current columns from the payloads.
//
// A new column gets a higher id than all before it. So a file lacks one of the table's columns exactly if it lacks
// the last one. A fill keeps to the columns that the table had when it began, or it might never end in a queue
// that keeps getting automatic columns.

// fillRequestTTL is longer than any node can be behind the log while it holds a sink lease.
const fillRequestTTL = 10 * time.Minute

// endOfTime is later than every record, and its day fits an int32.
const endOfTime = record.Micros(math.MaxInt64)

// ErrNeedsWindow means that a fill cannot begin before the queue's next window, from which the table
// learns the new columns.
var ErrNeedsWindow = errors.New("the table lacks a column of the queue")

// ErrDelayed means that the time at which a fill is to begin has not come yet, or that an erasure goes first.
var ErrDelayed = errors.New("the compaction waits for further columns, or for an erasure")

// RequestFill asks the queue's owner to fill the days from a UTC date on, or all days if from is empty.
// The fill begins after delay. A fill that is running and covers the request goes on.
//
// A fill that has not chosen its column yet covers nothing. Its owner may be counting the files for the columns
// that the queue had a moment ago, and the write of the entry makes it count again.
func (p *Publisher) RequestFill(ctx context.Context, from string, delay time.Duration) (*sinkstate.TableFill, error) {
	wake := sinkapi.Op{
		Kind:  sinkapi.OpPut,
		Key:   sinkstate.FillRequestKey(p.Table.Sink, p.Table.Queue),
		Value: []byte("{}"),
		TTL:   fillRequestTTL,
	}

	return p.changeFill(ctx, func(s *state) error {
		f := s.Fill
		last := p.nextSchema(s.pointer.Schema()).lastColumn()
		if f.Running() && f.From <= from && f.Column >= last {
			_, _, err := p.KV.Batch(ctx, []sinkapi.Op{wake}) // a write of the entry would abandon the compaction
			return err
		}

		s.Fill = f.Restart(from)
		s.Fill.RequestedAt = p.Now()
		if delay > 0 {
			s.Fill.NotBefore = s.Fill.RequestedAt.Add(delay)
		}
		return p.store(ctx, s, wake)
	})
}

// CancelFill ends the table's fill, if one is running. No file is replaced afterwards, because a
// compaction cannot store an entry that has changed. The result is nil if the table never had a fill.
func (p *Publisher) CancelFill(ctx context.Context) (*sinkstate.TableFill, error) {
	return p.changeFill(ctx, func(s *state) error {
		if !s.Fill.Running() {
			return nil
		}
		s.Fill.Cancel()
		return p.store(ctx, s)
	})
}

// changeFill calls change with the current entry, until no other publisher gets in between.
func (p *Publisher) changeFill(ctx context.Context, change func(*state) error) (*sinkstate.TableFill, error) {
	for {
		s, err := p.load(ctx)
		switch {
		case err != nil:
			return nil, err
		case s.Location != p.Table.Location():
			return nil, sinkstate.ErrNoTable
		}
		if err := change(s); !errors.Is(err, errChanged) {
			return s.Fill, err
		}
	}
}

// Unfilled counts the files that lack a column of a schema.
type Unfilled struct {
	Files, Bytes int64
	Columns      map[string]int64 // the number of files without each column, by name
	// EarlyExpiries estimates how many snapshots the fill pushes out, because a table keeps only 1,000.
	EarlyExpiries int64
}

// These are the speeds of a fill on a slow machine with a distant store.
const (
	fillBytesPerSecond = 2 << 20
	fillFilesPerSecond = 50
)

// earlyExpiries returns Unfilled.EarlyExpiries. An append may follow each of the fill's versions.
func (w *versionWriter) earlyExpiries(u Unfilled) int64 {
	if u.Files == 0 {
		return 0
	}
	seconds := u.Bytes/fillBytesPerSecond + u.Files/fillFilesPerSecond
	added := 2 * min(u.Files, 1+seconds/int64(rewriteTime/time.Second))
	existing := int64(len(w.snapshots))
	return min(existing, max(0, existing+added-maxSnapshots))
}

// CountUnfilled counts the files that a fill from a UTC date on would rewrite. It reads the manifest files
// of those days. The result is nil if the table must be built again.
func (p *Publisher) CountUnfilled(ctx context.Context, from string) (*Unfilled, error) {
	s, err := p.load(ctx)
	if err != nil {
		return nil, err
	}

	var u Unfilled
	err = p.WithMemory(ctx, versionMemory(s.Published), func(ctx context.Context) (err error) {
		w := versionWriter{table: p.Table, lake: p.Lake, base: s.Published}
		if err = w.readBase(ctx); err == nil {
			u, err = w.countUnfilled(ctx, from, p.nextSchema(s.pointer.Schema()))
			u.EarlyExpiries = w.earlyExpiries(u)
		}
		return err
	})
	if errors.Is(err, errFileMissing) {
		return nil, nil
	}
	return &u, err
}

func (w *versionWriter) countUnfilled(ctx context.Context, from string, next schema) (Unfilled, error) {
	u := Unfilled{Columns: map[string]int64{}}
	firstDay, err := parseDay(from)
	if err != nil || len(next.columns) == 0 {
		return u, err
	}

	byLastColumn := sinkstate.FileCounts{}
	for _, m := range w.manifestsFrom(firstDay) {
		err := w.readManifest(ctx, m, func(e manifestEntry) error {
			if last := e.File.lastColumn(); e.File.Partition.Day >= firstDay && last < next.lastColumn() {
				byLastColumn[last]++
				u.Files++
				u.Bytes += e.File.Bytes
			}
			return nil
		})
		if err != nil {
			return u, err
		}
	}

	for _, c := range next.columns {
		u.Columns[c.Name] = byLastColumn.Without(c.ID)
	}
	return u, nil
}

// lastColumn returns the highest column id of a file. For an entry from before writer 6, the result may be
// too low, and a fill then rewrites the file although it need not.
func (f *dataFile) lastColumn() (id int) {
	for _, count := range f.ValueCounts {
		id = max(id, int(count.Column))
	}
	return id
}

// beginFill fixes the fill's column and counts its files, once the table has the queue's columns. From
// then on, every new window has them too.
func (p *Publisher) beginFill(ctx context.Context, s *state, w *versionWriter) error {
	if p.nextSchema(typed.Schema{Columns: w.schema.columns, LastID: w.schema.lastID}).id() != w.schema.id() {
		if s.Published.K < s.pointer.K {
			return errChanged // the next step may publish a window that has them
		}
		return ErrNeedsWindow
	}

	u, err := w.countUnfilled(ctx, s.Fill.From, w.schema)
	if err != nil {
		return err
	}

	firstDay, _ := parseDay(s.Fill.From) // countUnfilled has checked the date
	s.Fill.Cursor.TS = startOfDay(max(0, firstDay))
	s.Fill.Column = w.schema.lastColumn()
	s.Fill.NotBefore = 0
	s.Fill.TotalFiles = u.Files
	s.Fill.TotalBytes = u.Bytes
	if u.Files == 0 {
		s.Fill.Finish()
	}
	return p.markFillThenStore(ctx, s)
}

// unfilledFiles returns the reason to rewrite the files that lack a column of the running fill. Some of these
// columns may have been dropped since it began.
func (s *state) unfilledFiles(current schema) reason {
	fill := s.Fill
	last := sinkstate.LastColumnUpTo(current.columns, fill.Column)
	lacksColumn := func(f *dataFile) bool { return last >= typed.FirstColumnID && f.lastColumn() < last }
	return reason{
		filter:     filter{wants: lacksColumn, end: endOfTime},
		cursor:     &fill.Cursor,
		minSources: 1,
		record: func(c CompactedFile) {
			for _, source := range c.Merged {
				fill.Files++
				fill.Bytes += source.Bytes
			}
			fill.SkippedFiles += int64(len(c.Skipped))
			fill.Skipped = slices.Concat(fill.Skipped, c.Skipped)
			fill.Skipped = fill.Skipped[:min(len(fill.Skipped), sinkstate.MaxSkippedFiles)]
		},
		finish: fill.Finish,
	}
}
