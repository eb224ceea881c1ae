package audit

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"iter"
	"regexp"
	"strings"
	"testing"
	"time"

	"queen/encode"
	"queen/internal/iceberg"
	"queen/internal/lake"
	"queen/internal/testutil/committest"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/stages/typed"
)

const (
	tableDir = "queen/_queen/iceberg/00000000_0000_0000_0000_000000000001/orders/metadata/"
	hour     = record.Micros(3600e6)
	firstDay = record.Micros(1790985600e6) // 2026-10-03
)

// tableLake is a lake with the queue "orders". The real iceberg.Publisher writes the queue's table.
type tableLake struct {
	memStore
	t         *testing.T
	kv        *committest.KV
	publisher *iceberg.Publisher
	windows   []lake.Manifest
	now       time.Time
	modified  map[string]time.Time
	columns   []typed.LakeColumn // of every window
	payload   string             // of every record
	// distort changes what the publisher is told about window k.
	distort func(k uint64, w *iceberg.Window, objects []iceberg.Object) []iceberg.Object
}

func newTableLake(t *testing.T) *tableLake {
	l := &tableLake{memStore: memStore{}, t: t, now: time.Unix(1e9, 0), modified: map[string]time.Time{}, payload: "1"}
	l.kv = committest.New(func() time.Time { return l.now })
	l.publisher = &iceberg.Publisher{
		Table:       iceberg.Table{Bucket: "lake", Prefix: "queen", Tenant: record.DefaultTenant, Queue: "orders"},
		Lake:        l,
		KV:          l.kv,
		PointerKey:  "pointer",
		Now:         func() record.Micros { return record.MicrosOf(l.now) },
		SnapshotAge: 14 * time.Minute, // 16 snapshots, if the versions are a minute apart
		WithMemory:  func(ctx context.Context, _ int64, fn func(context.Context) error) error { return fn(ctx) },
		Hook:        func(string) {},
		Notice:      func(message string) { t.Errorf("the publisher says: %s", message) },
	}
	return l
}

// commit adds a window with one record. Each day has two windows, and the windows alternate between
// the merged and the per-partition layout.
func (l *tableLake) commit() {
	k := len(l.windows) + 1
	start := firstDay + record.Micros(k-1)*12*hour
	row := lake.Row{Partition: "p", Offset: int64(k - 1), TxID: "tx", TS: start + 1, Payload: []byte(l.payload)}
	data, stats := packParquetWithStats(l.t, "snappy", "orders", []lake.Row{row}, l.columns)
	format, _ := encode.NewRegistry().Lookup("parquet", "snappy", 0)

	m := lake.Manifest{
		Sink: "default", Tenant: tenant, Queue: "orders", K: uint64(k), Start: start, End: start + hour,
		Format: "parquet", Compression: "snappy", Layout: "merged", Records: 1, Bytes: int64(len(data)),
		Partitions: 1, MinTS: &row.TS, MaxTS: &row.TS, Writer: format.Writer(), CommittedAt: lake.FormatTime(start),
	}
	for i, c := range l.columns {
		m.Columns = append(m.Columns, lake.Column{LakeColumn: c, Stats: &stats[i]})
	}

	o := lake.DataObject{Bytes: m.Bytes, Records: 1, SHA256: fmt.Sprintf("%x", sha256.Sum256(data))}
	if k%2 == 0 {
		m.Layout = "per-partition"
		o.Partition = &row.Partition
		o.First = &row.Offset
		o.Last = &row.Offset
	}
	o.Key = m.ObjectKey("queen", o, lake.Key{Hour: true})
	m.Objects = []lake.DataObject{o}

	l.windows = append(l.windows, m)
	l.memStore[o.Key] = data
	l.memStore[l.manifestKey(k)] = encodeManifest(m)
	pointer, _ := sinkapi.Pointer{K: m.K, End: m.End}.Encode()
	l.kv.Put("pointer", string(pointer), 0)
}

// publish commits n windows, and publishes one version for each window. The versions are a minute
// apart.
func (l *tableLake) publish(n int) {
	l.t.Helper()
	for range n {
		l.commit()
		l.now = l.now.Add(time.Minute)
		if done, err := l.publisher.Step(l.t.Context()); !done || err != nil {
			l.t.Fatalf("publish window %d: %v, %v", len(l.windows), done, err)
		}
	}
}

func (l *tableLake) drop(date string) {
	l.t.Helper()
	if _, err := l.publisher.DropDays(l.t.Context(), date, false); err != nil {
		l.t.Fatal(err)
	}
}

func (l *tableLake) manifestKey(k int) string { return fmt.Sprintf("%s%010d.json", manifestDir, k) }
func (l *tableLake) dataKey(k int) string     { return l.windows[k-1].Objects[0].Key }

// file returns the key of a file of the table. The name of an Avro file is given without the id of
// the table, as in snap-5.avro.
func (l *tableLake) file(name string) string {
	stem, isAvro := strings.CutSuffix(name, ".avro")
	for key := range l.memStore {
		if isAvro && strings.HasPrefix(key, tableDir+stem+"-") {
			return key
		}
	}
	return tableDir + name
}

// replace changes a file of the table.
func (l *tableLake) replace(name, from, to string) {
	l.t.Helper()
	key := l.file(name)
	if !bytes.Contains(l.memStore[key], []byte(from)) {
		l.t.Fatalf("%s does not contain %s:\n%s", name, from, l.memStore[key])
	}
	l.memStore[key] = bytes.ReplaceAll(l.memStore[key], []byte(from), []byte(to))
}

func (l *tableLake) List(ctx context.Context, prefix string) iter.Seq2[lake.Object, error] {
	return func(yield func(lake.Object, error) bool) {
		for o, err := range l.memStore.List(ctx, prefix) {
			o.Modified = l.modified[o.Key]
			if !yield(o, err) {
				return
			}
		}
	}
}

func (l *tableLake) Get(_ context.Context, key string, _ int64) ([]byte, bool, error) {
	data, found := l.memStore[key]
	return data, found, nil
}

func (l *tableLake) Put(_ context.Context, key, _ string, data []byte) error {
	l.memStore[key] = data
	l.modified[key] = l.now
	return nil
}

func (l *tableLake) Exists(_ context.Context, key string) (bool, error) {
	_, exists := l.memStore[key]
	return exists, nil
}

func (l *tableLake) Window(_ context.Context, k uint64) (*iceberg.Window, error) {
	m := l.windows[k-1]
	if m.Records == 0 {
		return &iceberg.Window{Start: m.Start, End: m.End, Format: m.Format, Columns: m.LakeColumns()}, nil
	}

	o := m.Objects[0]
	objects := []iceberg.Object{{Key: o.Key, Bytes: o.Bytes, Records: o.Records}}
	if o.Partition != nil {
		objects[0].PerPartition = true
		objects[0].Partition = *o.Partition
		objects[0].FirstOffset = *o.First
		objects[0].LastOffset = *o.Last
	}

	w := &iceberg.Window{
		Start: m.Start, End: m.End, Format: m.Format, Records: m.Records, MinTS: *m.MinTS, MaxTS: *m.MaxTS,
		Columns: m.LakeColumns(),
	}
	for _, c := range m.Columns {
		if c.Stats != nil {
			w.Stats = append(w.Stats, *c.Stats)
		}
	}

	if l.distort != nil {
		objects = l.distort(k, w, objects)
	}
	w.Objects = func(yield func(iceberg.Object, error) bool) {
		for _, o := range objects {
			if !yield(o, nil) {
				return
			}
		}
	}
	return w, nil
}

func (l *tableLake) NextWindow(_ context.Context, k uint64) (uint64, error) { return k + 1, nil }

// audit returns the problems and the warnings of the lake, one per line.
func (l *tableLake) audit() (problems, warnings string) {
	l.t.Helper()
	warn := func(p lake.Problem) { warnings += p.String() + "\n" }
	s, found := verify(l.t, l, Options{Options: lake.Options{Warn: warn}})
	if s.Tables != 1 {
		l.t.Errorf("audited %d tables", s.Tables)
	}
	return strings.Join(found, "\n"), warnings
}

func (l *tableLake) mustBeClean() {
	l.t.Helper()
	if problems, _ := l.audit(); problems != "" {
		l.t.Fatal(problems)
	}
}

func TestTableIsValidAfterEveryPut(t *testing.T) {
	l := newTableLake(t)
	l.publisher.Hook = func(string) { l.mustBeClean() }
	l.publish(4)
	l.drop("2026-10-04")
	l.publish(1)
	if problems, warnings := l.audit(); problems+warnings != "" {
		t.Error(problems, warnings)
	}
	for _, o := range []lake.Options{{Queue: "other"}, {Tenant: record.ProxyTenant.String()}} {
		if s, problems := verify(t, l, Options{Options: o}); s.Tables != 0 || len(problems) > 0 {
			t.Errorf("%+v: %s, %q", o, s, problems)
		}
	}
}

// Each table here is consistent in itself. Only a comparison with the windows' manifests shows that
// it is wrong.
func TestTableThatDiffersFromManifestsIsReported(t *testing.T) {
	type objects = []iceberg.Object
	var l *tableLake
	for want, distort := range map[string]func(w *iceberg.Window, o objects) objects{
		"so readers miss 1 record":    func(*iceberg.Window, objects) objects { return nil },
		"see its records twice":       func(_ *iceberg.Window, o objects) objects { return append(o, o...) },
		"is not an object of its":     func(_ *iceberg.Window, o objects) objects { o[0].Key += "x"; return o },
		"with 2 records, its":         func(_ *iceberg.Window, o objects) objects { o[0].Records++; return o },
		"with 7 bytes, but it has":    func(_ *iceberg.Window, o objects) objects { o[0].Bytes = 7; return o },
		"with other bounds than its":  func(w *iceberg.Window, o objects) objects { w.MinTS++; return o },
		"with other bounds than its ": func(_ *iceberg.Window, o objects) objects { o[0].LastOffset--; return o },
		"under the wrong day": func(w *iceberg.Window, o objects) objects {
			w.MinTS += 24 * hour
			w.MaxTS += 24 * hour
			return o
		},
		"queen.columns that differs": func(w *iceberg.Window, o objects) objects {
			w.Columns = typed.NextColumns(nil, []typed.Column{totalColumn}, w.Start)
			return o
		},
		`queen.excluded-records "1", not 0`: func(w *iceberg.Window, o objects) objects { w.Format = "jsonl"; return o },
		"after its last window, 2": func(_ *iceberg.Window, o objects) objects {
			l.commit()
			return append(o, iceberg.Object{Key: l.dataKey(3), Bytes: l.windows[2].Bytes, Records: 1})
		},
	} {
		l = newTableLake(t)
		l.publish(1)
		l.distort = func(_ uint64, w *iceberg.Window, o objects) objects { return distort(w, o) }
		l.publish(1)
		if problems, _ := l.audit(); !strings.Contains(problems, want) {
			t.Errorf("want %q, got:\n%s", want, problems)
		}
	}
}

func TestDeletedEntriesMustMatchTheManifestList(t *testing.T) {
	l := newTableLake(t)
	l.publish(3)
	l.drop("2026-10-04")
	l.mustBeClean()

	// The counts are the added, existing and deleted files, and then the same for records.
	l.replace("snap-4.avro", "\x00\x00\x04\x00\x00\x04", "\x00\x00\x02\x00\x00\x04")
	const want = "has deleted [objects records] = [2 2], but its manifest list says [1 2]"
	if problems, _ := l.audit(); !strings.Contains(problems, want) {
		t.Errorf("want %q, got:\n%s", want, problems)
	}
}

var tableID = regexp.MustCompile(`-[0-9a-f]{8}\.avro`)

func TestDamagedTableIsReported(t *testing.T) {
	const newest = "v5.metadata.json"
	remove := func(name string) func(*tableLake) {
		return func(l *tableLake) { delete(l.memStore, l.file(name)) }
	}
	replace := func(name, from, to string) func(*tableLake) {
		return func(l *tableLake) { l.replace(name, from, to) }
	}

	for want, damage := range map[string]func(*tableLake){
		"m-5-0.avro: is part of the table but does not exist":  remove("m-5-0.avro"),
		"snap-2.avro: is part of the table but does not exist": remove("snap-2.avro"), // an old snapshot
		"v5.metadata.json: is part of the table but does not":  remove(newest),
		"version-hint.text: is part of the table but does not": remove(lake.HintName),
		"not a version number":                                 replace(lake.HintName, "5", "five"),
		"is not Iceberg metadata":                              replace(newest, `{"format`, `"format`),
		"another program wrote it": replace(newest,
			`"current-snapshot-id":5`, `"current-snapshot-id":4`),
		"cannot be copied or moved":       replace(newest, `"s3://lake/queen/`, `"s3://lake/old/`),
		"which is outside the table":      replace(newest, "metadata/snap-5", "snap-5"),
		"has the columns":                 replace(newest, `"timestamptz"`, `"timestamp"`),
		"has the partition specs":         replace(newest, `"transform":"day"`, `"transform":"hour"`),
		`property gc.enabled "true"`:      replace(newest, `"gc.enabled":"false"`, `"gc.enabled":"true"`),
		"has the queue of table":          replace(newest, `"queen.queue":"orders"`, `"queen.queue":"other"`),
		"has no name mapping":             replace(newest, "name-mapping", "names"),
		`has total-records "4", not 5`:    replace(newest, `"total-records":"5"`, `"total-records":"4"`),
		"is of a day that was dropped":    replace(newest, `"queen.k":`, `"queen.dropped-before":"2026-10-04","queen.k":`),
		"m-5-0.avro: is not the Avro":     replace("m-5-0.avro", "Obj", "Job"),
		"not as a Parquet data file":      replace("m-5-0.avro", "s3://lake/", "s3://pond/"),
		"outside the bounds in the":       replace("snap-5.avro", "\x08\xfb\x50\x00\x00", "\x08\x00\x00\x00\x00"),
		"its manifest list says":          replace("snap-5.avro", "m-5-0", "m-4-0"),
		"so readers miss 1 record":        replace(newest, "snap-3-", "snap-2-"), // an old snapshot
		"which no manifest names":         func(l *tableLake) { delete(l.memStore, l.manifestKey(5)) },
		"drop its day with queen lake":    func(l *tableLake) { delete(l.memStore, l.dataKey(1)) },
		"00001-x.metadata.json: is not a": func(l *tableLake) { l.memStore[tableDir+"00001-x.metadata.json"] = nil },
		"snap-5.avro: is not the Avro": func(l *tableLake) {
			file := l.memStore[l.file("snap-5.avro")]
			l.memStore[l.file("snap-5.avro")] = file[:len(file)-20]
		},
	} {
		l := newTableLake(t)
		l.publish(5)
		damage(l)
		problems, _ := l.audit()
		if !strings.Contains(tableID.ReplaceAllString(problems, ".avro"), want) {
			t.Errorf("want %q, got:\n%s", want, problems)
		}
	}
}

var totalColumn = typed.Column{Name: "total", Type: typed.Long, Path: []string{"total"}}

func TestSchemasAreComparedWithTheManifests(t *testing.T) {
	for want, change := range map[string][2]string{
		"":                       {"total", "total"},
		"has the columns":        {`"required":false,"type":"long"`, `"required":false,"type":"double"`},
		"names schema 0, which":  {`"struct","schema-id":0`, `"struct","schema-id":9`},
		"has the last column id": {`"last-column-id":6`, `"last-column-id":5`},
		"has no name mapping":    {`[\"total\"]}]"`, `[\"other\"]}]"`},
		"property queen.columns": {`\"path\":[\"total\"]`, `\"path\":[\"other\"]`},
	} {
		l := newTableLake(t)
		l.publish(1)

		l.commit() // a window without objects needs no Parquet file with the column
		m := &l.windows[1]
		delete(l.memStore, l.dataKey(2))
		*m = lake.Manifest{
			Sink: m.Sink, Tenant: m.Tenant, Queue: m.Queue, K: m.K, Start: m.Start, End: m.End, Format: m.Format,
			Compression: m.Compression, Layout: m.Layout, Writer: m.Writer, CommittedAt: m.CommittedAt,
			Columns: []lake.Column{{LakeColumn: typed.LakeColumn{ID: 6, Column: totalColumn, Since: m.Start}}},
		}
		l.memStore[l.manifestKey(2)] = encodeManifest(*m)
		if _, err := l.publisher.Step(t.Context()); err != nil {
			t.Fatal(err)
		}

		l.replace("v2.metadata.json", change[0], change[1])
		if problems, _ := l.audit(); !strings.Contains(problems, want) || (want == "" && problems != "") {
			t.Errorf("want %q, got:\n%s", want, problems)
		}
	}
}

func TestTableSurvivesLifecycleRuleAfterDrop(t *testing.T) {
	l := newTableLake(t)
	l.publish(5)
	l.drop("2026-10-04")
	delete(l.memStore, l.dataKey(1))
	delete(l.memStore, l.dataKey(2))
	l.mustBeClean()
	for k := 1; k <= 3; k++ { // the table stays valid when the windows' manifests expire
		delete(l.memStore, l.manifestKey(k))
		l.mustBeClean()
	}
}

func TestObjectsOfDroppedDaysMayExpireInAnyOrder(t *testing.T) {
	l := newTableLake(t)
	l.publish(5)
	l.drop("2026-10-04")
	delete(l.memStore, l.dataKey(2))
	l.mustBeClean()
	delete(l.memStore, l.dataKey(4))
	if problems, _ := l.audit(); !strings.Contains(problems, "the manifest of window 4 but does not exist") {
		t.Errorf("an object of a day that the table keeps is missing, but the problems are:\n%s", problems)
	}
}

func TestTableThatLagsIsOnlyAWarning(t *testing.T) {
	l := newTableLake(t)
	l.publish(3)
	l.commit()
	l.replace(lake.HintName, "3", "1")
	problems, warnings := l.audit()
	if problems != "" || !strings.Contains(warnings, "has windows up to 3 of 4") ||
		!strings.Contains(warnings, "names version 1 of 3") {
		t.Errorf("problems:\n%s\nwarnings:\n%s", problems, warnings)
	}
}

func (l *tableLake) ListKeys(ctx context.Context, prefix string) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		for object, err := range l.List(ctx, prefix) {
			if !yield(object.Key, err) {
				return
			}
		}
	}
}

func TestRepairedTableMayLeaveOutOnlyMissingObjects(t *testing.T) {
	l := newTableLake(t)
	l.publish(4)
	key := l.dataKey(2)
	data := l.memStore[key]
	delete(l.memStore, key)
	for version := range 4 {
		delete(l.memStore, l.file(fmt.Sprintf("v%d.metadata.json", version+1)))
	}
	l.publisher.Notice = func(string) {}
	l.commit()
	if _, err := l.publisher.Step(t.Context()); err != nil {
		t.Fatal(err)
	}
	l.publish(1)

	problems, warnings := l.audit()
	if strings.Contains(problems, tableDir) || !strings.Contains(problems, key) ||
		!strings.Contains(warnings, "leaves out 1 record") {
		t.Errorf("problems:\n%s\nwarnings:\n%s", problems, warnings)
	}

	l.memStore[key] = data
	if problems, _ := l.audit(); !strings.Contains(problems, "does not list "+key) {
		t.Errorf("after the object was restored:\n%s", problems)
	}

	delete(l.memStore, key)
	l.drop("2026-10-04")
	l.mustBeClean()
}
