package audit

import (
	"context"

	"queen/internal/base/human"
	"queen/internal/lake"
	"queen/stages/record"
	"queen/stages/typed"
)

// objectChecker checks the records of one data object, which are lines or rows.
type objectChecker struct {
	audit      *audit
	manifest   *lake.Manifest
	object     lake.DataObject
	key        string
	history    *history
	limit      int // how many more problems may be reported for this object
	suppressed int // problems beyond the limit, which are only counted

	live       int64    // the records so far that are not erased
	isInHole   bool     // the record that is being checked is erased
	last       lake.Row // the previous record, without its payload
	hasRecords bool
	partitions int
	minTS      record.Micros
	maxTS      record.Micros
	low, high  int64               // the lowest and highest offset
	mismatches []int64             // for each typed column; nil for JSONL
	stats      []typed.ColumnStats // as mismatches
}

// add counts the records of another object of the same window.
func (r *objectChecker) add(o *objectChecker) {
	r.partitions += o.partitions
	for i, n := range o.mismatches {
		r.mismatches[i] += n
		addStats(&r.stats[i], r.manifest.Columns[i].Type, o.stats[i])
	}
	if !o.hasRecords {
		return
	}

	if !r.hasRecords {
		r.minTS = o.minTS
		r.maxTS = o.maxTS
	}
	r.hasRecords = true
	r.minTS = min(r.minTS, o.minTS)
	r.maxTS = max(r.maxTS, o.maxTS)
}

func (r *objectChecker) reportf(n int64, format string, args ...any) {
	if r.limit == 0 {
		r.suppressed++
		return
	}
	r.limit--
	noun := "line"
	if r.manifest.Format == "parquet" {
		noun = "row"
	}
	if r.isInHole {
		noun = "an erased record before " + noun
	}
	r.audit.reportf(r.key, noun+" %d "+format, append([]any{n}, args...)...)
}

// read checks each record of a copy of the object, and each erased record at its place among them.
func (r *objectChecker) read(ctx context.Context, stored lake.Copy) (s lake.ObjectStats, err error) {
	var n int64 // the number of the row that is being read
	merger := lake.NewMerger(r.manifest.Erased.In(r.object), lake.Visitor{
		Row: func(row lake.Row) error { return r.checkRow(ctx, n, row) },
		Hole: func(run record.Run) error {
			r.checkHole(n, run)
			return nil
		},
	})
	add := func(number int64, row lake.Row) error {
		n = number
		return merger.Add(row)
	}

	s = lake.ObjectStats{Bytes: stored.Size, SHA256: stored.SHA256}
	if r.manifest.Format == "parquet" {
		cells := newCellChecker(r.manifest.LakeColumns(), r.reportf)
		r.mismatches = cells.mismatches
		r.stats = cells.stats
		s.Records, err = stored.ReadParquet(ctx, r.manifest, cells.rows, add)
	} else {
		s.Records, err = stored.ReadLines(ctx, r.manifest.Compression, func(number int64, line []byte) error {
			row, err := lake.ParseLine(line)
			if err != nil {
				r.countRecord()
				r.reportf(number, "%v", err)
				return nil
			}
			return add(number, row)
		})
	}
	if err != nil {
		return s, err
	}
	n++
	return s, merger.Finish()
}

func (r *objectChecker) countRecord() {
	r.audit.Summary.Records++
	r.live++
}

func (r *objectChecker) checkRow(ctx context.Context, n int64, row lake.Row) error {
	r.countRecord()
	r.checkPlace(n, row)

	if r.history.compare != nil {
		return r.history.compare.hold(ctx, r, n, row)
	}
	if r.audit.options.Log != nil {
		r.audit.Summary.BeforeResume++
	}
	return nil
}

// checkHole checks the erased records before row n. The offsets of a run are consecutive, so only the first one
// can be out of place.
func (r *objectChecker) checkHole(n int64, run record.Run) {
	r.isInHole = true
	r.checkPlace(n, lake.Row{Partition: run.Partition, Offset: run.From, TS: run.TS})
	r.isInHole = false

	r.last.Offset = run.To
	r.high = max(r.high, run.To)
	if at := r.history.partitions[run.Partition]; at.next == run.From+1 {
		at.next = run.To + 1
	}
}

// checkPlace checks the partition, the timestamp and the offset of a record.
func (r *objectChecker) checkPlace(n int64, row lake.Row) {
	if row.TS < r.manifest.Start || row.TS >= r.manifest.End {
		r.reportf(n, "has timestamp %s, outside its window", lake.FormatTime(row.TS))
	}
	r.checkOrder(n, row)
	r.checkOffset(n, row)

	if !r.hasRecords {
		r.minTS = row.TS
		r.maxTS = row.TS
		r.low = row.Offset
		r.high = row.Offset
	}
	r.minTS = min(r.minTS, row.TS)
	r.maxTS = max(r.maxTS, row.TS)
	r.low = min(r.low, row.Offset)
	r.high = max(r.high, row.Offset)

	if p := r.object.Partition; p != nil && *p != row.Partition {
		r.reportf(n, "has partition %q, but its object is for partition %q", row.Partition, *p)
	}
	if !r.hasRecords || row.Partition != r.last.Partition {
		r.partitions++
	}
	r.hasRecords = true
	r.last = row
	r.last.Payload = nil
}

// checkOrder checks the sort order: partition name as bytes, then ts, then offset.
func (r *objectChecker) checkOrder(n int64, row lake.Row) {
	if !r.hasRecords {
		return
	}
	last := r.last
	switch {
	case row.Partition < last.Partition:
		r.reportf(n, "has partition %q after %q", row.Partition, last.Partition)
	case row.Partition == last.Partition && row.TS < last.TS:
		r.reportf(n, "has timestamp %s, after %s in its partition", lake.FormatTime(row.TS), lake.FormatTime(last.TS))
	case row.Partition == last.Partition && row.TS == last.TS && row.Offset <= last.Offset:
		r.reportf(n, "has offset %d after %d", row.Offset, last.Offset)
	}
}

// checkOffset checks that a partition's offsets have no duplicate and no unexplained gap. The
// offsets may restart, because a partition can be deleted and created again.
func (r *objectChecker) checkOffset(n int64, row lake.Row) {
	// follows reports whether the row is a valid next record if the given offset is expected.
	// Either the row has that offset, or all offsets in between are listed as lost.
	follows := func(offset int64) bool {
		return row.Offset == offset || r.history.skipLost(row.Partition, offset, row.Offset) == row.Offset
	}

	at := r.history.partitions[row.Partition]
	if at == nil {
		at = &partitionProgress{next: row.Offset, ts: record.Beginning}
		r.history.partitions[row.Partition] = at
		from := r.history.lostSince(row)
		r.history.lowest = min(r.history.lowest, from)
		if !follows(0) {
			r.history.lateStarts[row.Partition] = lateStart{Row: lake.Row{Offset: row.Offset, TS: row.TS}, from: from}
		}
	} else if r.history.compare.isRecreated(at.ts, row) {
		at.next = 0 // otherwise a gap at the start could pass for a continuation of the old offsets
	}

	switch {
	case row.TS >= at.ts && follows(at.next):
	case row.TS > at.ts && follows(0):
	case row.TS > at.ts && r.history.mayRestartAt(r.history.lostSince(row)):
	case row.Offset < at.next:
		r.reportf(n, "has offset %d of partition %q again (duplicate): expected offset %d",
			row.Offset, row.Partition, at.next)
		return
	case row.Offset > at.next:
		r.reportf(n, "has offset %d of partition %q: %d to %d are missing and not listed as lost",
			row.Offset, row.Partition, at.next, row.Offset-1)
	default:
		r.reportf(n, "has offset %d of partition %q with an earlier timestamp than the previous offset",
			row.Offset, row.Partition)
	}

	at.next = row.Offset + 1
	at.ts = row.TS
}

// finish compares what was read with the object's entry in the manifest, and with one of its contents.
func (r *objectChecker) finish(s lake.ObjectStats, want lake.Content) {
	a := r.audit
	o := r.object
	a.Summary.Bytes += s.Bytes

	if r.suppressed > 0 {
		a.reportf(r.key, "has %s more (not shown)", human.Count(r.suppressed, "problem"))
	}
	if s.SHA256 != want.SHA256 {
		a.reportf(r.key, "has sha256 %s, its manifest says %s", s.SHA256, want.SHA256)
	}
	if s.Records != want.Records {
		a.reportf(r.key, "has %s, its manifest says %d", human.Count(s.Records, "record"), want.Records)
	}
	if o.Partition != nil && r.hasRecords && (*o.First != r.low || *o.Last != r.high) {
		a.reportf(r.key, "has offsets from %d to %d, its manifest says %d to %d", r.low, r.high, *o.First, *o.Last)
	}
}

// maxLineProblems is how many problems are listed for one object or table. Further problems are
// only counted.
const maxLineProblems = 10
