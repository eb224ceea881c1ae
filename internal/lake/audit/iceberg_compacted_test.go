package audit

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/encode/parquet"
	"queen/internal/iceberg"
	"queen/internal/lake"
	"queen/stages/typed"
)

// compactor merges the objects of a tableLake.
type compactor struct {
	*tableLake
	change      func(rows []parquet.Row)  // if set, distorts the records
	changeStats func([]typed.ColumnStats) // if set, distorts the stats
	err         error                     // returned after the compacted file is written
}

func (compactor) Memory([]typed.LakeColumn) int64 { return 0 }

func (c compactor) Merge(ctx context.Context, job iceberg.MergeJob) (iceberg.CompactedFile, error) {
	var rows []parquet.Row
	for _, w := range c.windows {
		if job.Sources[0].MinTS <= *w.MinTS && *w.MinTS <= job.Sources[len(job.Sources)-1].MaxTS {
			row := parquet.Row{Partition: "p", Offset: int64(w.K - 1), TxID: "tx", TS: *w.MinTS}
			row.Payload = []byte(c.payload)
			rows = append(rows, row)
		}
	}
	if c.change != nil {
		c.change(rows)
	}

	var data bytes.Buffer
	options := parquet.CompactedOptions{Tenant: tenant, Queue: "orders", Columns: job.Columns}
	stats, err := parquet.List()[0].EncodeCompacted(&data, options, func(add func(parquet.Row) error) error {
		for _, row := range rows {
			if err := add(row); err != nil {
				return err
			}
		}
		return nil
	})
	if c.changeStats != nil {
		c.changeStats(stats)
	}

	result := iceberg.CompactedFile{
		Merged: job.Sources, Bytes: int64(data.Len()), Compression: "zstd", Stats: stats,
		SHA256: fmt.Sprintf("%x", sha256.Sum256(data.Bytes())),
	}
	return result, errors.Join(err, c.Put(ctx, job.Key, "", data.Bytes()), c.err)
}

// compact finishes a fill and compacts all finished days, or makes one attempt that fails.
func (c compactor) compact() {
	c.t.Helper()
	o := iceberg.CompactOptions{Merger: c, WithMemory: c.publisher.WithMemory, SmallObjects: true, Fill: true}
	for more := true; more; {
		c.now = c.now.Add(time.Minute)
		_, err := c.publisher.Step(c.t.Context())
		if err == nil {
			more, err = c.publisher.Compact(c.t.Context(), o)
		}
		if !errors.Is(err, c.err) {
			c.t.Fatal(err)
		}
		more = more && err == nil
	}
}

// compactedFiles returns the keys of the compacted files, oldest first.
func (l *tableLake) compactedFiles() (keys []string) {
	for key := range l.memStore {
		if path.Ext(key) == lake.CompactedSuffix {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return keys
}

func TestVerifyComparesCompactedFilesWithTheirOriginals(t *testing.T) {
	for want, change := range map[string]func([]parquet.Row){
		"has other records than":      func(rows []parquet.Row) { rows[1].Payload = []byte("2") },
		"which it replaces":           func(rows []parquet.Row) { slices.Reverse(rows) },
		"exclude some of its records": func(rows []parquet.Row) { rows[1].TS++ },
	} {
		l := newTableLake(t)
		l.publish(3)
		compactor{tableLake: l, change: change}.compact()
		if problems, _ := l.audit(); !strings.Contains(problems, want) {
			t.Errorf("want %q, got %q", want, problems)
		}
	}

	l := newTableLake(t)
	l.publish(3)
	l.publisher.Hook = func(string) { l.mustBeClean() }
	compactor{tableLake: l}.compact()
	delete(l.memStore, l.compactedFiles()[0])
	if problems, _ := l.audit(); !strings.Contains(problems, ".pq: is part of the table but does not exist") {
		t.Errorf("without the compacted file: %q", problems)
	}
}

func TestGCRemovesAbandonedAndDroppedCompactedFiles(t *testing.T) {
	l := newTableLake(t)
	expect := func(age time.Duration, compacted int) {
		t.Helper()
		if g := l.gc(age); g.Error != "" || len(l.compactedFiles()) != compacted {
			t.Fatalf("gc has left %q, want %d compacted files: %+v", l.compactedFiles(), compacted, g)
		}
		l.mustBeClean()
	}

	l.publish(5)
	failing := compactor{tableLake: l, err: errors.New("crash")}
	failing.compact()
	expect(0, 1) // the version may still be written
	failing.compact()
	expect(0, 1)

	compactor{tableLake: l}.compact()
	expect(time.Hour, 3)
	expect(0, 2)
	l.publish(3)
	expect(0, 2)

	l.now = l.now.Add(time.Minute)
	l.drop("2026-10-04")
	expect(time.Second, 2)
	expect(0, 1) // although the table is idle, and older snapshots list the compacted file
}

func TestCompactedTableSurvivesTheRulesForObjectsAndCompactedFiles(t *testing.T) {
	l := newTableLake(t)
	l.publish(5)
	compactor{tableLake: l}.compact()
	l.drop("2026-10-04")

	before := len(l.memStore)
	maps.DeleteFunc(l.memStore, func(key string, _ []byte) bool {
		return strings.Contains(key, "/dt=2026-10-03/") || strings.Contains(key, "/data/2026-10-03-")
	})
	if expired := before - len(l.memStore); expired != 4 {
		t.Fatalf("%d files have expired, want two objects, their compacted file and its JSON file", expired)
	}
	l.mustBeClean()

	l.publish(3)
	compactor{tableLake: l}.compact()
	if g := l.gc(0); g.Error != "" || g.Files == 0 {
		t.Errorf("gc says %+v", g)
	}
	l.mustBeClean()
}

func TestGCKeepsTheCompactedFilesOfADropUntilAllReadersHaveSeenIt(t *testing.T) {
	l := newTableLake(t)
	l.publish(3)
	compactor{tableLake: l}.compact()
	hint := l.memStore[tableDir+lake.HintName]
	l.publisher.Hook = func(point string) {
		if point == "after_iceberg_metadata" && (l.gc(0).Error != "" || len(l.compactedFiles()) != 1) {
			t.Error("gc has removed a compacted file that the catalog still serves")
		}
	}
	l.drop("2026-10-04")

	l.memStore[tableDir+lake.HintName] = hint // as if the drop had failed at its last request
	l.now = l.now.Add(48 * time.Hour)
	l.drop("2026-10-04")
	if l.gc(time.Hour); len(l.compactedFiles()) != 1 {
		t.Error("gc has removed a compacted file that the hint named a moment ago")
	}
	if l.gc(0); len(l.compactedFiles()) != 0 {
		t.Errorf("gc has left %q", l.compactedFiles())
	}
}

func TestGCKeepsTheCompactedFileThatARestoredBrokerIsPublishing(t *testing.T) {
	l := newTableLake(t)
	l.publish(3)
	backup := l.kv.Get(l.publisher.Table.EntryKey()).Value
	failing := compactor{tableLake: l, err: errors.New("crash")}
	failing.compact()
	failing.compact()
	for _, key := range l.compactedFiles() { // as if another day had failed, so that the numbers are used again
		data := l.memStore[key]
		delete(l.memStore, key)
		if err := l.Put(t.Context(), strings.Replace(key, "/data/2026-", "/data/2025-", 1), "", data); err != nil {
			t.Fatal(err)
		}
	}

	l.kv.Put(l.publisher.Table.EntryKey(), string(backup), 0)
	l.now = l.now.Add(2 * time.Hour)
	l.publisher.Hook = func(string) { l.gc(time.Hour) }
	compactor{tableLake: l}.compact()
	l.mustBeClean()
}

func TestGCRemovesTheCompactedFilesOfARebuiltTable(t *testing.T) {
	l := newTableLake(t)
	l.publish(3)
	compactor{tableLake: l}.compact()
	l.publisher.Notice = func(string) {}
	maps.DeleteFunc(l.memStore, func(key string, _ []byte) bool { return strings.HasSuffix(key, ".metadata.json") })
	l.now = l.now.Add(time.Hour)
	l.drop("2026-10-03") // finds the damage, and drops nothing
	if l.gc(time.Minute); len(l.compactedFiles()) != 1 {
		t.Error("gc has removed a compacted file that a running query may need")
	}
	if l.gc(0); len(l.compactedFiles()) != 0 {
		t.Errorf("gc has left %q", l.compactedFiles())
	}
	l.mustBeClean()
}
