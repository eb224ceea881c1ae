// Package resume compares the log with a lake that is ahead of it. When an operator resumes a queue, the
// sink continues at the end of the lake, and skips all older records. This package finds out which of the
// skipped records the lake has.
//
// An old record is not necessarily in the lake: the lake may have been continued from another
// backup that lacked the record. Offsets prove nothing either, because they repeat after a restore.
// So the records are compared with the count and the timestamps in each manifest.
//
// The manifests are enough for every window except the one during which the backup was taken. The
// broker has only a part of that window. So the resume reads the window's objects, and compares
// their offsets and timestamps with the log.
package resume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"slices"
	"sort"

	"golang.org/x/sync/semaphore"

	"queen/broker/protocol"
	"queen/commit"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/upload"
)

const (
	// maxPieces limits the memory of that comparison to about 4 MiB. The comparison divides a
	// window into pieces of one push each. If a window has more than maxPieces pushes, each piece
	// covers several pushes.
	maxPieces = 1 << 16
	// maxSpansPerWindow limits how many skippedSpans the comparison may find in a window, because
	// each span takes work to report. Usually there are two spans: the records before the log and
	// the lake diverged, and the records after.
	maxSpansPerWindow = 16
)

// skippedSpan is the part of a queue with first <= timestamp <= last. Both bounds are timestamps
// of records.
type skippedSpan struct {
	first, last record.Micros
	records     int64
	inLake      protocol.Presence
	undecided   error // why the span could not be compared with the objects, or nil
}

// ErrNotInLake means that a resume would skip records that the lake lacks or may lack.
var ErrNotInLake = errors.New("save those that the lake lacks, then resume with --accept-loss " +
	"(see `queen docs recovery resume-the-lake`)")

// Comparer does the comparisons of one resume, whose queues share the limits on reading objects. It is
// safe for concurrent use.
type Comparer struct {
	log     sinkapi.Log
	slots   *semaphore.Weighted
	expired context.Context // ends after readbackTimeout
}

// NewComparer returns the comparer of a resume that begins now. Call cancel when the resume has ended.
func NewComparer(ctx context.Context, log sinkapi.Log) (_ *Comparer, cancel context.CancelFunc) {
	expired, cancel := context.WithTimeoutCause(ctx, readbackTimeout, errReadbackTimeout)
	return &Comparer{log: log, slots: semaphore.NewWeighted(maxReadbacks), expired: expired}, cancel
}

// ListSkipped adds the records between p and the end of the lake's last window to result. If the
// lake may lack any of these records, ListSkipped still fills in all of result, and returns an
// error that wraps ErrNotInLake.
//
// It also returns what the queue's history must exclude: the records that only the lake contains.
func (c *Comparer) ListSkipped(
	ctx context.Context, result *protocol.ResumedQueue,
	queue record.QueueID, lake upload.Lake, p commit.Position, last *upload.Manifest,
) (sinkapi.Exclusions, error) {
	foreign := newForeignWindows(p.K, last.K)
	spans, err := c.compareWithLake(ctx, queue, lake, p.At, last, foreign)
	if err != nil {
		return nil, err
	}

	if len(spans) == 0 && p.Redo != nil {
		// If the queue was deleted, only the records of its open window can still be read. The
		// resume discards that window, so its records count as skipped.
		list, err := c.log.Listing(ctx, queue, lake.Identity.Sink, p.Redo.K)
		if err != nil {
			return nil, err
		}
		if list.MinTS < last.End {
			spans = appendSpan(spans,
				skippedSpan{first: list.MinTS, last: list.MaxTS, records: list.Records, inLake: protocol.Unknown})
		}
	}

	for _, presence := range []protocol.Presence{protocol.Absent, protocol.Unknown, protocol.Present} {
		for _, span := range spans {
			if span.inLake != presence {
				continue
			}
			if err := c.addSkipped(ctx, result, queue, span); err != nil {
				return nil, err
			}
		}
	}

	if result.AbsentRecords+result.UnknownRecords == 0 {
		return foreign.list, nil
	}
	var reason string
	if i := slices.IndexFunc(spans, func(span skippedSpan) bool { return span.undecided != nil }); i >= 0 {
		reason = fmt.Sprintf(" (%v)", spans[i].undecided)
	}
	return foreign.list, fmt.Errorf("%d skipped record(s) are not in the lake, and %d more may not be%s: %w",
		result.AbsentRecords, result.UnknownRecords, reason, ErrNotInLake)
}

// compareWithLake divides the records between from and the end of the lake's last window into
// spans. It reads only the manifests and objects that it needs for them.
func (c *Comparer) compareWithLake(
	ctx context.Context, queue record.QueueID,
	lake upload.Lake, from record.Micros, last *upload.Manifest, foreign *foreignWindows,
) (spans []skippedSpan, err error) {
	for k := uint64(0); ; {
		next, err := c.firstTimestamp(ctx, queue, from, last.End)
		if err != nil || next == last.End {
			return spans, err
		}
		m, err := lake.FirstEndingAfter(ctx, next, k, last)
		if err != nil {
			return nil, err
		}

		// The window has no record outside of [begin, end).
		begin, end := m.End, m.End
		if m.MinTS != nil {
			begin = max(next, *m.MinTS)
			end = max(next, *m.MaxTS+1)
		}

		for _, bounds := range [][2]record.Micros{{next, begin}, {begin, end}, {end, m.End}} {
			span, err := c.measureSpan(ctx, queue, bounds[0], bounds[1])
			if err != nil {
				return nil, err
			}
			span.inLake = span.presenceIn(m)
			parts := []skippedSpan{span}
			if span.records > 0 && span.inLake == protocol.Unknown {
				parts = c.decideSpan(queue, lake, m.K, span)
			}
			for _, part := range parts {
				spans = appendSpan(spans, part)
				if part.records > 0 && part.inLake == protocol.Present {
					foreign.share(m, part.last)
				}
			}
		}

		k = m.K
		from = m.End
	}
}

// decideSpan reads the objects of window k, and splits a span into the parts that the lake has,
// lacks or may lack. If the objects cannot be read, it returns the whole span, with the error in
// undecided.
func (c *Comparer) decideSpan(
	queue record.QueueID, lake upload.Lake, k uint64, span skippedSpan,
) (parts []skippedSpan) {
	err := c.limitReadback(func(ctx context.Context) (err error) {
		parts, err = c.compareWithObjects(ctx, queue, lake, k, span)
		return err
	})
	if err != nil {
		span.undecided = fmt.Errorf("window %d could not be compared: %w", k, err)
		return []skippedSpan{span}
	}
	return parts
}

// piece covers one or more consecutive pushes. It has the fingerprints of their records in the log
// and in the lake.
type piece struct {
	first, last record.Micros
	log, lake   fingerprint
}

// fingerprint identifies a set of records. It does not depend on their order, which differs between
// the log and an object.
type fingerprint struct {
	records int64
	sum     uint64
}

func (f *fingerprint) add(seed maphash.Seed, offset int64, ts record.Micros) {
	f.records++
	f.sum += maphash.Comparable(seed, [2]int64{offset, int64(ts)})
}

func (p piece) span() skippedSpan {
	span := skippedSpan{first: p.first, last: p.last, records: p.log.records, inLake: protocol.Unknown}
	switch {
	case p.lake == p.log:
		span.inLake = protocol.Present
	case p.lake.records == 0:
		span.inLake = protocol.Absent
	}
	return span
}

func (c *Comparer) compareWithObjects(
	ctx context.Context, queue record.QueueID, lake upload.Lake, k uint64, span skippedSpan,
) (spans []skippedSpan, err error) {
	seed := maphash.MakeSeed()
	var pieces []piece
	for h, err := range c.log.Headers(ctx, queue, span.first, span.last+1) {
		if err != nil {
			return nil, err
		}

		n := len(pieces)
		if n == 0 || (h.TS != pieces[n-1].last && pieces[n-1].log.records > span.records/maxPieces) {
			pieces = append(pieces, piece{first: h.TS})
		}
		p := &pieces[len(pieces)-1]
		p.last = h.TS
		for i := range int64(h.Count) {
			p.log.add(seed, h.Base+i, h.TS)
		}
	}

	err = readWindow(ctx, lake, k, func(_ string, ts record.Micros, offset int64) {
		i := sort.Search(len(pieces), func(i int) bool { return pieces[i].last >= ts })
		if i < len(pieces) && pieces[i].first <= ts {
			pieces[i].lake.add(seed, offset, ts)
		}
	})
	if err != nil {
		return nil, err
	}

	for _, p := range pieces {
		spans = appendSpan(spans, p.span())
		if len(spans) > maxSpansPerWindow {
			return nil, errors.New("it has some of the records and lacks others, in too many places to list")
		}
	}
	return spans, nil
}

// firstTimestamp returns the timestamp of the first record in [from, before). If there is no such
// record, it returns the argument before.
func (c *Comparer) firstTimestamp(
	ctx context.Context, queue record.QueueID, from, before record.Micros,
) (record.Micros, error) {
	for h, err := range c.log.Headers(ctx, queue, from, before) {
		return h.TS, err
	}
	return before, nil
}

// measureSpan returns the span of the records with from <= timestamp < before.
func (c *Comparer) measureSpan(
	ctx context.Context, queue record.QueueID, from, before record.Micros,
) (span skippedSpan, err error) {
	for h, err := range c.log.Headers(ctx, queue, from, before) {
		if err != nil {
			return span, err
		}
		if span.records == 0 {
			span.first = h.TS
		}
		span.last = h.TS
		span.records += int64(h.Count)
	}
	return span, nil
}

func (s skippedSpan) presenceIn(m *upload.Manifest) protocol.Presence {
	switch {
	case m.MinTS == nil || s.last < *m.MinTS || s.first > *m.MaxTS:
		return protocol.Absent
	case s.first == *m.MinTS && s.last == *m.MaxTS && s.records == m.Records:
		return protocol.Present
	}
	return protocol.Unknown
}

// appendSpan adds a span unless it is empty. If the previous span has the same inLake, the two are
// merged.
func appendSpan(spans []skippedSpan, span skippedSpan) []skippedSpan {
	switch n := len(spans); {
	case span.records == 0:
		return spans
	case n == 0 || spans[n-1].inLake != span.inLake:
		return append(spans, span)
	}
	previous := &spans[len(spans)-1]
	previous.last = span.last
	previous.undecided = cmp.Or(previous.undecided, span.undecided)
	previous.records += span.records
	return spans
}

// addSkipped adds the records of a span to result, with one range for each partition.
func (c *Comparer) addSkipped(
	ctx context.Context, result *protocol.ResumedQueue, queue record.QueueID, span skippedSpan,
) error {
	result.SkippedRecords += span.records
	switch span.inLake {
	case protocol.Absent:
		result.AbsentRecords += span.records
	case protocol.Unknown:
		result.UnknownRecords += span.records
	}

	starts, err := c.log.Positions(ctx, queue, span.first)
	if err != nil {
		return err
	}
	ends, err := c.log.Positions(ctx, queue, span.last+1)
	if err != nil {
		return err
	}

	for _, end := range ends {
		skipped := protocol.SkippedRange{Partition: end.Name, To: end.Offset - 1, InLake: span.inLake}
		i, found := slices.BinarySearchFunc(starts, end.Name, func(p sinkapi.Position, name string) int {
			return cmp.Compare(p.Name, name)
		})
		if found {
			skipped.From = starts[i].Offset
		}
		if skipped.From > skipped.To {
			continue
		}

		result.SkippedRanges++
		if result.SkippedRanges <= protocol.MaxSkippedRanges {
			result.Skipped = append(result.Skipped, skipped)
		}
	}
	return nil
}
