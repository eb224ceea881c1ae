package chaos

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"queen/internal/lake"
	"queen/internal/testutil/tabletest"
	lakerecord "queen/stages/record"
	"queen/test/sim/erasetest"
)

// parquetCodec is the default of QUEEN_S3_PARQUET_CODEC.
const parquetCodec = "zstd"

// checkLake compares the rows of the objects and of the table with those that the log has had, up to the last named
// record. The audits of the lake compare the later ones with the log.
func (q *erasedQueue) checkLake() error {
	end := q.named[len(q.named)-1].TS + 1
	committed := q.recordsBefore(end)
	if q.aged.wasEmptied(q.name) {
		committed = nil
	}
	erased := erasetest.Erased{MayBeGone: q.erased, Gone: q.erased}
	isLater := func(row lake.Row) bool { return row.TS >= end }

	bucket := tabletest.Dir(q.c.lake)
	var rows []lake.Row
	err := q.forEachManifest(end, func(_ string, m *lake.Manifest) error {
		inWindow, err := q.files.WindowRows(bucket, m)
		rows = append(rows, inWindow...)
		return err
	})
	if err := cmp.Or(err, erased.Compare(slices.DeleteFunc(rows, isLater), committed)); err != nil {
		return fmt.Errorf("the objects: %w", err)
	}

	// A paused node may set the hint back to a version that gc has removed, until the owner corrects the hint.
	var table erasetest.Table
	_ = poll(2*drainLimit, func() error { // err has the last result
		table, err = q.files.Table(bucket, currentMetadata(bucket, q.name), parquetCodec)
		if errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	})
	committed = slices.DeleteFunc(committed, func(row lake.Row) bool { return !table.HasDay(row.TS) })
	if err := cmp.Or(err, erased.Compare(slices.DeleteFunc(table.Rows, isLater), committed)); err != nil {
		return fmt.Errorf("the table: %w", err)
	}
	return nil
}

// forEachManifest visits the manifests of the queue's windows that begin before a timestamp.
func (q *erasedQueue) forEachManifest(end lakerecord.Micros, visit func(key string, m *lake.Manifest) error) error {
	bucket := os.DirFS(q.c.lake)
	keys, _ := fs.Glob(bucket, "queen/_queen/tenant=*/queue="+q.name+"/windows/*.json") // the pattern is valid
	for _, key := range keys {
		var m lake.Manifest
		text, err := fs.ReadFile(bucket, key)
		if err := cmp.Or(err, json.Unmarshal(text, &m)); err != nil {
			return fmt.Errorf("%s: %w", key, err)
		}
		if m.Start >= end {
			break
		}
		if err := visit(key, &m); err != nil {
			return err
		}
	}
	return nil
}

// audit checks that no record has come back. It lets the keys that an erasure had to change have several bodies.
func (e *erasures) audit(t testing.TB) {
	t.Helper()
	for _, q := range e.queues {
		if len(q.named) == 0 {
			continue // its operator has failed
		}
		if err := errors.Join(q.checkLake(), q.checkLogs(), q.allowRewrites()); err != nil {
			t.Errorf("after the erasures of %s: %v", q.name, err)
		}
	}

	for _, n := range e.c.nodes {
		var status struct {
			Problems []struct{ Cause, Detail string }
		}
		if _, err := n.get(e.c.clients.slow, "/api/v1/console/overview", &status); err != nil {
			t.Error(err)
		}
		for _, p := range status.Problems {
			if p.Cause == "erasure_unfinished" {
				t.Errorf("no erasure runs, but node %d says: %s", n.id, p.Detail)
			}
		}
	}
	t.Logf("%d erasures of %d queues are done, and the command was repeated %d times",
		e.done.Load(), len(e.queues), e.repeated.Load())
}

func (q *erasedQueue) allowRewrites() error {
	return q.forEachManifest(q.cutoff(), func(key string, m *lake.Manifest) error {
		if len(q.erased.Between(m.Start, m.End)) > 0 {
			q.c.bucket.forget("/lake/" + key)
			q.c.bucket.forget("/lake/" + m.Objects[0].Key)
		}
		return nil
	})
}

// cutoff returns the timestamp before which the erasures have trimmed the log.
func (q *erasedQueue) cutoff() lakerecord.Micros {
	if len(q.erased) == 0 {
		return 0
	}
	return q.erased[len(q.erased)-1].TS + 1
}

// checkLogs checks that each node has lost the known records before the cutoff, and no others.
func (q *erasedQueue) checkLogs() error {
	if stepOf(q.name) == stepDelete {
		return nil
	}

	cutoff := q.cutoff()
	trimmed := erasetest.Names(q.recordsBefore(cutoff))
	known := slices.Collect(maps.Values(q.records))
	for _, n := range q.c.nodes {
		var rows []lake.Row
		for p := range partitions {
			at := partitionKey{q.name, fmt.Sprint("p", p)}
			log, err := q.c.readPartition(n, at)
			if err != nil {
				return err
			}
			for _, r := range log {
				row := r.row(at.partition)
				if _, isKnown := q.records[erasetest.Name(row)]; isKnown || row.TS < cutoff {
					rows = append(rows, row)
				}
			}
		}
		if err := (erasetest.Erased{MayBeGone: trimmed, Gone: trimmed}).Compare(rows, known); err != nil {
			return fmt.Errorf("the log of node %d %w", n.id, err)
		}
	}
	return nil
}

// withTrimmed returns the log as it would be without the erasures, so that auditLog also covers what they have trimmed.
func (e *erasures) withTrimmed(log map[partitionKey][]fetchedRecord) map[partitionKey][]fetchedRecord {
	whole := map[partitionKey][]fetchedRecord{}
	for _, q := range e.queues {
		if q.name != busyErasedQueue {
			continue
		}
		for _, row := range q.recordsBefore(q.cutoff()) {
			at := partitionKey{q.name, row.Partition}
			r := fetchedRecord{Offset: row.Offset, TransactionID: row.TxID, Payload: row.Payload}
			whole[at] = append(whole[at], r)
		}
	}
	for at, records := range log {
		whole[at] = append(whole[at], records...)
	}
	return whole
}

// keepCompactedFiles links the compacted files of a queue into c.kept. After an erasure, gc removes files that older
// snapshots still list, and auditTables reads every snapshot. The other audits see only what gc has left.
func (c *cluster) keepCompactedFiles(queue string) error {
	dir := filepath.Join(tableRoot(queue), "data")
	files, _ := os.ReadDir(filepath.Join(c.lake, dir)) // the table may have no such file yet
	err := os.MkdirAll(filepath.Join(c.kept, dir), 0o755)
	for _, f := range files {
		linkErr := os.Link(filepath.Join(c.lake, dir, f.Name()), filepath.Join(c.kept, dir, f.Name()))
		if !errors.Is(linkErr, fs.ErrExist) && !errors.Is(linkErr, fs.ErrNotExist) {
			err = cmp.Or(err, linkErr)
		}
	}
	return err
}

// lakeWithKeptFiles is a lake that also has the files of keepCompactedFiles.
type lakeWithKeptFiles struct {
	tabletest.Dir
	kept tabletest.Dir
}

func (l lakeWithKeptFiles) Object(key string) ([]byte, bool) {
	if data, found := l.Dir.Object(key); found {
		return data, true
	}
	return l.kept.Object(key)
}
