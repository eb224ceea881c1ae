package iceberg

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/internal/sinkstate"
	"queen/internal/testutil/committest"
	"queen/internal/testutil/tabletest"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/stages/typed"
)

const pointerKey = "s3:default:orders:committed"

// fixture is a fake bucket and KV store for the queue "orders". It fails the test if any key is
// sent with two different bodies. The exception is the hint (version-hint.text), which is
// overwritten.
type fixture struct {
	declared, dropped []typed.Column // the queue's options
	lastID            int            // of the next window

	clusterVersion int

	t       testing.TB
	table   Table
	kv      *committest.KV
	objects map[string][]byte
	sent    map[string][]byte
	windows map[uint64]*Window
	deleted map[string]bool // data objects, which objects does not hold
	k       uint64
	clock   record.Micros // the end of window k
	now     record.Micros // the log's time is at least clock, and advances whenever it is read
	age     time.Duration
	columns []typed.LakeColumn // of the next window

	// intercept, if set, is called in place of each request to the lake or the KV store.
	intercept     func(request func()) error
	notices       []string
	requests, put int // the number of requests, and the bytes sent in PUTs
}

func newFixture(t testing.TB) *fixture {
	return &fixture{
		t:       t,
		table:   Table{Bucket: "lake", Prefix: "queen", Tenant: record.DefaultTenant, Queue: "orders"},
		kv:      committest.New(time.Now),
		objects: map[string][]byte{},
		sent:    map[string][]byte{},
		windows: map[uint64]*Window{},
		age:     12 * time.Hour,
		clock:   record.MicrosOf(time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)),

		clusterVersion: 12,
	}
}

func (f *fixture) manifestKey(k uint64) string {
	return fmt.Sprintf("queen/_queen/tenant=%s/queue=orders/windows/%010d.json", f.table.Tenant, k)
}

// commit commits a window of the given length and number of objects. Each object has ten records.
// If there are several objects, each belongs to one partition.
func (f *fixture) commit(format string, length time.Duration, objects int) {
	f.k++
	w := &Window{Start: f.clock, End: f.clock.Add(length), Format: format, Records: int64(10 * objects)}
	w.Columns = f.columns
	w.LastID = f.lastID
	w.MinTS, w.MaxTS, f.clock = w.Start+1, w.End-1, w.End

	var list []Object
	for i := range objects {
		key := fmt.Sprintf("queen/queue=orders/w-%d-%d-%d.%s", f.k, w.End, i, format)
		o := Object{Key: key, Bytes: 900, Records: 10}
		if objects > 1 {
			o.PerPartition, o.Partition, o.FirstOffset, o.LastOffset = true, fmt.Sprint("p/é ", i), 20, 29
		}
		list = append(list, o)
	}

	w.Memory = int64(min(objects*500, MaxWindowMemory))
	f.objects[f.manifestKey(f.k)], _ = json.Marshal(map[string]any{
		"format": format, "records": w.Records, "minTs": w.MinTS, "maxTs": w.MaxTS, "objects": list,
	})
	w.Objects = func(yield func(Object, error) bool) {
		for _, o := range list {
			if !yield(o, nil) {
				return
			}
		}
	}

	f.windows[f.k] = w
	f.setPointer()
}

func (f *fixture) setPointer() {
	value, _ := sinkapi.Pointer{K: f.k, End: f.clock, Columns: f.columns, LastID: f.lastID}.Encode()
	f.kv.Put(pointerKey, string(value), 0)
}

// addDays commits and publishes a window for each of n days.
func (f *fixture) addDays(n int) {
	for range n {
		f.commit("parquet", 24*time.Hour, 1)
		f.publish()
	}
}

func (f *fixture) removeWindow(k uint64) {
	delete(f.windows, k)
	delete(f.objects, f.manifestKey(k))
}

// removeFiles deletes the table's files whose names begin with prefix.
func (f *fixture) removeFiles(prefix string) {
	maps.DeleteFunc(f.objects, func(key string, _ []byte) bool {
		return strings.HasPrefix(key, f.table.key("%s", prefix))
	})
}

// findFile returns the key of a file of the table whose name begins with prefix, or "".
func (f *fixture) findFile(prefix string) string {
	for key := range f.objects {
		if strings.HasPrefix(key, f.table.key("%s", prefix)) {
			return key
		}
	}
	return ""
}

// history parses the metadata file of the published version.
func (f *fixture) history() history {
	f.t.Helper()
	version := f.entry().Published.Version
	h, _, err := parseMetadata(f.objects[f.table.MetadataKey(version)], version)
	if err != nil {
		f.t.Fatal(err)
	}
	return h
}

func (f *fixture) publisher() *Publisher {
	return &Publisher{
		Table:      f.table,
		Lake:       f,
		KV:         f,
		PointerKey: pointerKey,
		Now: func() record.Micros {
			f.now = max(f.now, f.clock) + 1
			return f.now
		},
		SnapshotAge: f.age,
		WithMemory:  func(ctx context.Context, _ int64, fn func(context.Context) error) error { return fn(ctx) },
		Hook:        func(string) {},
		Notice:      func(message string) { f.notices = append(f.notices, message) },

		ClusterVersion: func() int { return f.clusterVersion },
		Columns:        func() typed.Options { return typed.Options{Columns: f.declared, Dropped: f.dropped} },
	}
}

// tryPublish calls Step until the table has caught up or Step fails.
func (f *fixture) tryPublish() error {
	for range 1000 {
		if caughtUp, err := f.publisher().Step(f.t.Context()); caughtUp || err != nil {
			return err
		}
	}
	return fmt.Errorf("no progress: %+v", f.entry())
}

func (f *fixture) publish() {
	f.t.Helper()
	if err := f.tryPublish(); err != nil {
		f.t.Fatal(err)
	}
}

func (f *fixture) drop(date string, dryRun bool) int64 {
	f.t.Helper()
	records, err := f.publisher().DropDays(f.t.Context(), date, dryRun)
	if err != nil {
		f.t.Fatal(err)
	}
	return records
}

func (f *fixture) entry() sinkstate.Table {
	table, _ := sinkstate.ParseTable(f.kv.Get(f.table.EntryKey()).Value)
	return table
}

// check validates all versions of the table. The hint and the KV entry must name the same version.
// That version must end with the last committed window, and have the given number of records.
func (f *fixture) check(records int64) {
	f.t.Helper()
	heads, err := tabletest.Check(f)
	want := tabletest.Head{Version: f.entry().Published.Version, K: f.k, Records: records}
	if err != nil || heads["orders"] != want {
		f.t.Fatalf("the hint names %+v, want %+v; %v", heads["orders"], want, err)
	}
}

func (f *fixture) do(request func()) error {
	f.requests++
	if f.intercept != nil {
		return f.intercept(request)
	}
	request()
	return nil
}

func (f *fixture) Keys() []string { return slices.Sorted(maps.Keys(f.objects)) }

func (f *fixture) Object(key string) ([]byte, bool) {
	data, ok := f.objects[key]
	return data, ok
}

func (f *fixture) Get(_ context.Context, key string, limit int64) (data []byte, found bool, err error) {
	if err := f.do(func() { data, found = f.objects[key] }); err != nil {
		return nil, false, err
	}
	if int64(len(data)) > limit {
		return nil, false, fmt.Errorf("%s has more than %d bytes", key, limit)
	}
	return data, found, nil
}

func (f *fixture) Exists(_ context.Context, key string) (exists bool, err error) {
	err = f.do(func() { exists = !f.deleted[key] })
	return exists && err == nil, err
}

func (f *fixture) Put(_ context.Context, key, _ string, data []byte) error {
	if before, ok := f.sent[key]; ok && key != f.table.HintKey() && !bytes.Equal(before, data) {
		f.t.Errorf("%s was sent with two different bodies", key)
	}
	f.sent[key] = data
	f.put += len(data)
	return f.do(func() { f.objects[key] = data })
}

func (f *fixture) ListKeys(_ context.Context, prefix string) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		var keys []string
		if err := f.do(func() { keys = f.Keys() }); err != nil {
			yield("", err)
			return
		}
		for _, key := range keys {
			if strings.HasPrefix(key, prefix) && !yield(key, nil) {
				return
			}
		}
	}
}

func (f *fixture) Window(_ context.Context, k uint64) (w *Window, err error) {
	if err := f.do(func() { w = f.windows[k] }); err != nil {
		return nil, err
	}
	return w, nil
}

func (f *fixture) NextWindow(_ context.Context, after uint64) (next uint64, err error) {
	err = f.do(func() {
		for k := f.k; k > after; k-- {
			if f.windows[k] != nil {
				next = k
			}
		}
	})
	return next, err
}

func (f *fixture) Batch(ctx context.Context, ops []sinkapi.Op) (r []sinkapi.Result, c *sinkapi.Conflict, err error) {
	if err := f.do(func() { r, c, err = f.kv.Batch(ctx, ops) }); err != nil {
		return nil, nil, err
	}
	return r, c, err
}
