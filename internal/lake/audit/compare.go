package audit

import (
	"bytes"
	"context"
	"fmt"

	"queen/internal/lake"
	"queen/stages/record"
)

// heldRowBytes is about the memory of a held record, without its names and its payload.
const heldRowBytes = 256

// comparison compares the lake's records with the log. It holds up to MaxFetchBytes of an object's
// records, and then fetches exactly these records from the log.
type comparison struct {
	log           Log
	queue         string
	safeTime      record.Micros // the log's safeTime when it was last read
	createdAt     record.Micros // when the current queue of this name was created
	removedBefore record.Micros // see Log.RemovedBefore
	held          []*run        // not compared yet
	heldBytes     int
	// low holds each partition's lowest offset in the log, as of the last fetch. Partitions that
	// begin at 0 have no entry.
	low map[string]int64
	// firstWrites is Log.FirstWrites. It is nil unless retention may have removed partitions.
	firstWrites map[string]record.Micros
}

func newComparison(log Log, queue string) *comparison {
	return &comparison{log: log, queue: queue, safeTime: record.Beginning, low: map[string]int64{}}
}

// checkCaughtUp fails unless the node has applied the log up to the end of the window. On a node
// that lags, valid records of the lake would be reported as absent from the log.
func (c *comparison) checkCaughtUp(ctx context.Context, m *lake.Manifest) (err error) {
	if c == nil || m.End <= c.safeTime {
		return nil
	}

	if c.safeTime, err = c.log.SafeTime(ctx); err != nil {
		return err
	}
	if m.End > c.safeTime {
		return fmt.Errorf("%w: the node has applied the log only up to %s, and window %d of queue %q ends at %s: "+
			"retry when it has caught up, or use another node",
			errLog, lake.FormatTime(c.safeTime), m.K, c.queue, lake.FormatTime(m.End))
	}

	if err := c.readBounds(ctx); err != nil || c.removedBefore == 0 || c.firstWrites != nil {
		return err
	}
	c.firstWrites, err = c.log.FirstWrites(ctx, c.queue)
	return err
}

// isRecreated reports whether the partition of row was created again between the time previous and
// row. Without a log, that is unknown, and the result is false.
func (c *comparison) isRecreated(previous record.Micros, row lake.Row) bool {
	if c == nil {
		return false
	}
	created := max(c.createdAt, c.firstWrites[row.Partition])
	return previous < created && created <= row.TS
}

// readBounds reads the times before which the log has no records of the queue.
func (c *comparison) readBounds(ctx context.Context) (err error) {
	if c.createdAt, err = c.log.CreatedAt(ctx, c.queue); err != nil {
		return err
	}
	c.removedBefore, err = c.log.RemovedBefore(ctx, c.queue)
	return err
}

// skipIfGone reports whether a delete or retention has removed row from the log. It counts the
// records of deleted queues.
func (c *comparison) skipIfGone(r *objectChecker, row lake.Row) bool {
	if row.TS < c.createdAt {
		r.audit.Summary.FromDeleted++
		return true
	}
	return row.TS < c.removedBefore
}

// hold keeps record n of an object for compareHeld. It skips a record that retention has removed
// from the log, or that belongs to a deleted queue.
func (c *comparison) hold(ctx context.Context, r *objectChecker, n int64, row lake.Row) error {
	if c.skipIfGone(r, row) || row.Offset < c.low[row.Partition] {
		return nil
	}

	if len(c.held) == 0 || !c.held[len(c.held)-1].isFollowedBy(n, row) {
		c.held = append(c.held, &run{checker: r, n: n})
	}
	last := c.held[len(c.held)-1]
	row.Payload = bytes.Clone(row.Payload) // the object's reader reuses the bytes
	last.rows = append(last.rows, row)

	c.heldBytes += heldRowBytes + len(row.Partition) + len(row.TxID) + len(row.Payload)
	if c.heldBytes < MaxFetchBytes {
		return nil
	}
	return c.compareHeld(ctx)
}

// compareHeld compares the held records with the log.
func (c *comparison) compareHeld(ctx context.Context) error {
	if c == nil {
		return nil
	}

	runs := c.held
	c.held = nil
	c.heldBytes = 0
	if err := readPages(ctx, c.log, c.queue, runs); err != nil {
		return fmt.Errorf("%w: %w", errLog, err)
	}
	return nil
}

// run is a pageReader that compares consecutive records of one partition.
type run struct {
	checker *objectChecker
	rows    []lake.Row // not compared yet
	n       int64      // the number of rows[0] in its object
}

func (r *run) isFollowedBy(n int64, row lake.Row) bool {
	first, length := r.rows[0], int64(len(r.rows))
	return row.Partition == first.Partition && row.Offset == first.Offset+length && n == r.n+length
}

func (r *run) isDone() bool { return len(r.rows) == 0 }

func (r *run) nextPage() PageRequest {
	request := PageRequest{Partition: r.rows[0].Partition, Offset: r.rows[0].Offset}
	for _, row := range r.rows {
		request.MaxBytes += int64(max(len(row.Payload), 1))
	}
	return request
}

func (r *run) consume(ctx context.Context, page Page) error {
	c := r.checker.history.compare
	if page.Low > 0 {
		c.low[r.rows[0].Partition] = page.Low
	}

	for i, row := range r.rows {
		var want *lake.Row
		if len(page.Rows) > 0 && page.Rows[0].Offset == row.Offset {
			want = &page.Rows[0]
			page.Rows = page.Rows[1:]
		} else if i > 0 && page.Low <= row.Offset && row.Offset < page.High {
			return nil // only a page that begins at this offset can show that the log lacks the record
		}

		if row.Offset >= page.Low {
			if err := c.compareRow(ctx, r.checker, r.n, row, want); err != nil {
				return err
			}
		}
		r.rows = r.rows[1:]
		r.n++
	}
	return nil
}

// compareRow reports record n of an object if it differs from want, the log's record or nil.
func (c *comparison) compareRow(ctx context.Context, r *objectChecker, n int64, row lake.Row, want *lake.Row) error {
	if c.skipIfGone(r, row) { // the bounds may have changed while the record was held
		return nil
	}
	difference := r.difference(row, want)
	if difference == "" {
		return nil
	}

	if r.limit > 0 { // the queue or the partition may have been removed during the audit
		if err := c.readBounds(ctx); err != nil || c.skipIfGone(r, row) {
			return err
		}
	}
	r.reportf(n, "%s", difference)
	return nil
}

// difference describes how row differs from want. It returns "" if the two are equal.
func (r *objectChecker) difference(row lake.Row, want *lake.Row) string {
	if want == nil {
		return fmt.Sprintf("has offset %d of partition %q, which the log does not have", row.Offset, row.Partition)
	}

	r.audit.Summary.Compared++
	switch {
	case want.TxID != row.TxID:
		return fmt.Sprintf("has transactionId %q, the log has %q", row.TxID, want.TxID)
	case want.TS != row.TS:
		return fmt.Sprintf("has ts %s, the log has %s", lake.FormatTime(row.TS), lake.FormatTime(want.TS))
	case !payloadMatches(r.manifest, want.Payload, row.Payload):
		return fmt.Sprintf("has payload %.60q, the log has %.60q", row.Payload, want.Payload)
	}
	return ""
}

// payloadMatches reports whether the payload got, from an object of the manifest m, equals the
// payload want, from the log. The log's API returns null both for a missing payload and for the
// JSON value null. Parquet distinguishes the two, so either form matches null.
func payloadMatches(m *lake.Manifest, want, got []byte) bool {
	if m.Format == "parquet" {
		return bytes.Equal(want, got) || (got == nil && (len(want) == 0 || string(want) == "null"))
	}
	return bytes.Equal(lake.SingleLine(want), got)
}
