package lake

import (
	"bytes"
	"context"
	"fmt"

	"queen/stages/record"
)

// Sizes of the pages in which the log is fetched, in bytes of payload. A window may need only a few
// records of a partition, and the rest of a large page would be wasted. So the first page for a
// partition is 32 KiB, and each further page is 4 times larger, up to 8 MiB.
const (
	firstPage   = 32 << 10
	pageGrowth  = 4
	largestPage = 8 << 20
)

// comparison compares the lake's records with the log. The records of a window are sorted by
// partition and offset, so the comparison holds only one page of the log at a time.
type comparison struct {
	log           Log
	queue         string
	safeTime      record.Micros // the log's safeTime when it was last read
	createdAt     record.Micros // when the current queue of this name was created
	removedBefore record.Micros // see Log.RemovedBefore
	partition     string
	page          []Row
	last          int64 // offset of the previous row in this partition
	size          int64 // size that was requested for the current page
	// low holds each partition's lowest offset in the log, as of the last fetch. Partitions that
	// begin at 0 have no entry.
	low map[string]int64
	// firstWrites is Log.FirstWrites. It is nil unless retention may have removed partitions.
	firstWrites map[string]record.Micros
}

// checkCaughtUp fails unless the node has applied the log up to the end of the window. On a node
// that lags, valid records of the lake would be reported as absent from the log.
func (c *comparison) checkCaughtUp(ctx context.Context, m *Manifest) (err error) {
	if c == nil || m.End <= c.safeTime {
		return nil
	}

	if c.safeTime, err = c.log.SafeTime(ctx); err != nil {
		return err
	}
	if m.End > c.safeTime {
		return fmt.Errorf("%w: the node has applied the log only up to %s, and window %d of queue %q ends at %s: "+
			"retry when it has caught up, or use another node",
			errLog, iso(c.safeTime), m.K, c.queue, iso(m.End))
	}

	if err := c.readBounds(ctx); err != nil || c.removedBefore == 0 || c.firstWrites != nil {
		return err
	}
	c.firstWrites, err = c.log.FirstWrites(ctx, c.queue)
	return err
}

// isRecreated reports whether the partition of row was created again between the time previous and
// row. Without a log, that is unknown, and the result is false.
func (c *comparison) isRecreated(previous record.Micros, row Row) bool {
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
func (c *comparison) skipIfGone(r *objectChecker, row Row) bool {
	if row.TS < c.createdAt {
		r.audit.summary.FromDeleted++
		return true
	}
	return row.TS < c.removedBefore
}

// fetchPage fetches the page of the log that begins at the partition and offset of row.
func (c *comparison) fetchPage(ctx context.Context, row Row) (low int64, err error) {
	if row.Partition == c.partition && row.Offset == c.last+1 {
		c.size = min(c.size*pageGrowth, largestPage)
	} else {
		c.size = firstPage
	}

	c.partition = row.Partition
	c.page, low, _, err = c.log.Fetch(ctx, c.queue, row.Partition, row.Offset, c.size)
	if low > 0 {
		if c.low == nil {
			c.low = map[string]int64{}
		}
		c.low[row.Partition] = low
	}
	return low, err
}

// compareRow compares one record of the lake with the log. It skips a record that retention has
// removed from the log, or that belongs to a deleted queue.
func (c *comparison) compareRow(ctx context.Context, r *objectChecker, n int64, row Row) error {
	if c.skipIfGone(r, row) || row.Offset < c.low[row.Partition] {
		return nil
	}

	if row.Partition != c.partition || len(c.page) == 0 || c.page[0].Offset != row.Offset {
		low, err := c.fetchPage(ctx, row)
		if err != nil {
			return err
		}
		if row.Offset < low {
			c.page = nil
			return nil
		}
	}

	c.last = row.Offset
	difference := c.difference(r, row)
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

// difference takes the next record from the page, and describes how row differs from that record.
// It returns "" if the two are equal.
func (c *comparison) difference(r *objectChecker, row Row) string {
	if len(c.page) == 0 || c.page[0].Offset != row.Offset {
		return fmt.Sprintf("has offset %d of partition %q, which the log does not have", row.Offset, row.Partition)
	}

	want := c.page[0]
	c.page = c.page[1:]
	r.audit.summary.Compared++
	switch {
	case want.TxID != row.TxID:
		return fmt.Sprintf("has transactionId %q, the log has %q", row.TxID, want.TxID)
	case want.TS != row.TS:
		return fmt.Sprintf("has ts %s, the log has %s", iso(row.TS), iso(want.TS))
	case !r.manifest.payloadMatches(want.Payload, row.Payload):
		return fmt.Sprintf("has payload %.60q, the log has %.60q", row.Payload, want.Payload)
	}
	return ""
}

// payloadMatches reports whether the payload got, from an object of this manifest, equals the
// payload want, from the log. The log's API returns null both for a missing payload and for the
// JSON value null. Parquet distinguishes the two, so either form matches null.
func (m *Manifest) payloadMatches(want, got []byte) bool {
	if m.Format == "parquet" {
		return bytes.Equal(want, got) || (got == nil && (len(want) == 0 || string(want) == "null"))
	}
	return bytes.Equal(singleLine(want), got)
}

// singleLine returns a payload as JSONL stores it. A record must fit on one line, so
// each raw CR or LF becomes a space. A missing payload becomes null.
func singleLine(payload []byte) []byte {
	if len(payload) == 0 {
		return []byte("null")
	}
	return bytes.Map(func(r rune) rune {
		if r == '\n' || r == '\r' {
			return ' '
		}
		return r
	}, payload)
}
