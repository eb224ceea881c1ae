package iceberg

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/internal/sinkstate"
	"queen/stages/typed"
)

// addColumn gives the following windows another typed column.
func (f *fixture) addColumn(name string, kind typed.ColumnType, path ...string) {
	f.columns = typed.NextColumns(f.columns, []typed.Column{{Name: name, Type: kind, Path: path}}, f.clock)
}

func (f *fixture) wantSnapshots(want ...int64) {
	f.t.Helper()
	var got []int64
	for _, s := range f.history().snapshots {
		got = append(got, s.ID)
	}
	if !slices.Equal(got, want) {
		f.t.Errorf("the snapshots are %v, want %v", got, want)
	}
}

func TestCatchingUpExpiresNoSnapshot(t *testing.T) {
	f := newFixture(t)
	f.now = f.clock.Add(30 * 24 * time.Hour)
	f.addDays(5)
	f.wantSnapshots(1, 2, 3, 4, 5)
	f.now = f.now.Add(f.age - time.Minute)
	f.addDays(1)
	f.wantSnapshots(1, 2, 3, 4, 5, 6)
	f.now = f.now.Add(time.Minute)
	f.addDays(1)
	f.wantSnapshots(4, 5, 6, 7)
}

func TestSnapshotThatWasCurrentDuringAnOutageStays(t *testing.T) {
	f := newFixture(t)
	f.addDays(1)
	f.commit("parquet", time.Hour, 1)
	f.failAfterPut("snap-2-")
	f.now = f.now.Add(10 * f.age)
	f.publish()
	for range 3 {
		f.commit("parquet", time.Hour, 1)
		f.publish()
	}
	f.wantSnapshots(1, 2, 3, 4, 5)
}

func TestRedoKeepsTheSnapshotAgeOfTheIntent(t *testing.T) {
	f := newFixture(t)
	f.age = 1000 * time.Hour
	f.addDays(4)
	f.commit("parquet", time.Hour, 1)
	f.failAfterPut("v5.")
	f.age = 0
	f.publish()
	f.wantSnapshots(1, 2, 3, 4, 5)
}

func TestSnapshotTimestampsAreDistinct(t *testing.T) {
	f := newFixture(t)
	f.addDays(2)
	f.drop("2026-01-02", false)
	f.commit("parquet", 10*time.Microsecond, 1)
	f.publish()
	snapshots := f.history().snapshots
	for i, s := range snapshots[1:] {
		if s.TimestampMs <= snapshots[i].TimestampMs {
			t.Errorf("snapshot %d is at %d, and its parent at %d", s.ID, s.TimestampMs, snapshots[i].TimestampMs)
		}
	}
}

func TestMetadataFileStaysWithinItsLimits(t *testing.T) {
	for _, schemaPerSnapshot := range []bool{false, true} {
		f := newFixture(t)
		for i := range typed.MaxColumns {
			f.addColumn(fmt.Sprint("c", i), typed.Long, fmt.Sprint(i)+strings.Repeat(`"`, 125))
		}

		w := versionWriter{table: f.table}
		w.history = history{schema: schema{columns: f.columns}, schemas: map[int]json.RawMessage{}}
		in := sinkstate.TableIntent{At: f.clock, SnapshotAge: 1}
		for version := range int64(maxSnapshots + 1) {
			w.next.Version = version + 1
			s := storedSnapshot{ID: version + 1, Schema: w.schema.id(), text: mustMarshal(w.newSnapshot(in))}
			s.Summary.At = in.At
			w.snapshots = append(w.snapshots, s)
			if schemaPerSnapshot && version > maxSnapshots-30 {
				w.schemas[s.Schema] = w.schema.encode(w.hintDialect(writer7))
				w.schema.columns[len(w.schema.columns)-1].ID++
			}
		}

		w.next.Version++
		file, _ := w.encodeMetadata(in)
		h, _, err := parseMetadata(file, w.next.Version)
		if err != nil || len(file) > MaxMetadataBytes || (len(h.snapshots) < maxSnapshots) != schemaPerSnapshot {
			t.Errorf("%d bytes, %d snapshots, %d schemas: %v", len(file), len(h.snapshots), len(h.schemas), err)
		}
	}
}

func TestCraftedMetadataTakesLittleMemory(t *testing.T) {
	many := func(text string, size int) string { return strings.Repeat(text, size/len(text)) }
	for name, file := range map[string]string{
		"snapshots":  `{"snapshots":[` + many(`{},`, 1e6) + `{}]}`,
		"schemas":    `{"schemas":[` + many(`{},`, 1e6) + `{}]}`,
		"summary":    `{"snapshots":[{"summary":{` + many(`"a":"",`, 1e6) + `"a":""}}]}`,
		"properties": `{"properties":{` + many(`"a":"",`, 1e6) + `"a":""}}`,
		"columns":    `{"properties":{"queen.columns":"[` + many(`{},`, maxSchemaBytes-10) + `{}]"}}`,
	} {
		text := []byte(file)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, _, err := parseMetadata(text, 1)
		runtime.ReadMemStats(&after)
		if allocated := after.TotalAlloc - before.TotalAlloc; err == nil || allocated > MaxMetadataBytes {
			t.Errorf("%s: allocated %d bytes: %v", name, allocated, err)
		}
	}
}

func TestDropOfNothingWritesNothing(t *testing.T) {
	f := newFixture(t)
	f.commit("jsonl", 24*time.Hour, 1)
	f.publish()
	f.commit("parquet", 24*time.Hour, 1) // the table is behind by this window
	f.put = 0
	if n := f.drop("2026-01-03", false); n != 0 || f.put != 0 {
		t.Errorf("dropped %d records, and wrote %d bytes", n, f.put)
	}
	f.addDays(1)
	f.check(10)
	if v := f.entry().Published; v.Version != 2 || v.DroppedRecords != 10 {
		t.Errorf("%+v", v)
	}
	if file := f.objects[f.table.MetadataKey(2)]; bytes.Contains(file, []byte(`"operation":"delete"`)) {
		t.Errorf("a stream would skip the new window: %s", file)
	}
}

func TestNewTableInTheSameLocationSharesNoAvroKey(t *testing.T) {
	old, fresh := newFixture(t), newFixture(t)
	fresh.now = fresh.clock.Add(100 * time.Hour)
	old.addDays(2)
	fresh.addDays(2)
	if old.history().uuid == fresh.history().uuid {
		t.Error("the tables have the same UUID")
	}
	for key := range fresh.sent {
		if strings.HasSuffix(key, ".avro") && old.sent[key] != nil {
			t.Errorf("both tables have %s", key)
		}
	}
}

func TestTableOfWriter1Continues(t *testing.T) {
	f := newFixture(t)
	f.commit("jsonl", 24*time.Hour, 1)
	f.commit("parquet", 24*time.Hour, 1)
	f.commit("parquet", time.Hour, 2)

	names, _ := filepath.Glob(filepath.Join("testdata", "writer1", "*"))
	for _, name := range names {
		f.objects[f.table.key("%s", filepath.Base(name))], _ = os.ReadFile(name)
	}
	f.publish()
	id := f.history().uuid

	f.addColumn("total", typed.Long, "total")
	f.commit("parquet", time.Hour, 2) // absorbs the old manifest file
	f.publish()
	f.check(50)
	f.wantSnapshots(1, 2, 4)
	if f.history().uuid != id || f.entry().Published.Manifests != 1 || len(f.notices) != 1 {
		t.Errorf("%+v, notices %q", f.entry(), f.notices)
	}
}

func TestSchemaFollowsTheWindows(t *testing.T) {
	f := newFixture(t)
	f.age = 1000 * time.Hour
	wantSchemas := func(want ...int) {
		t.Helper()
		if got := slices.Sorted(maps.Keys(f.history().schemas)); !slices.Equal(got, want) {
			t.Errorf("the schemas are %v, want %v", got, want)
		}
	}
	f.addDays(1)
	f.addColumn("total", typed.Long, "total")
	f.addDays(1)
	f.addColumn("total", typed.Double, "order", "a.b") // replaces the first column
	f.addDays(1)
	wantSchemas(0, 1, 2)

	// Neither a drop nor a window of a build without typed columns takes the column away.
	f.columns = nil
	f.age = 0
	f.drop("2026-01-02", false)
	f.addDays(1)
	f.check(30)
	wantSchemas(2)
	want := `"type":"string"},{"id":7,"name":"total","required":false,"type":"double",` +
		`"doc":"payload.order.\"a.b\"; may be NULL for records before 2026-01-03T00:00:00.000000Z"}]}`
	for _, key := range []string{f.table.MetadataKey(5), f.findFile("m-5-")} {
		if !bytes.Contains(f.objects[key], []byte(want)) {
			t.Errorf("%s lacks the column: %q", key, f.objects[key])
		}
	}
}
