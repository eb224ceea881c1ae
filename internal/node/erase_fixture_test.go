package node

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/broker/protocol"
	"queen/internal/lake"
	"queen/internal/lake/audit"
	"queen/internal/lake/parquetfile"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/upload"
)

const (
	icebergOn    = "QUEEN_S3_ICEBERG=true"
	perPartition = "QUEEN_S3_LAYOUT=per-partition"
)

// eraseFixture mirrors the queue orders. Each record has a label, such as a1, whose first letter is its partition.
// The label is also its transaction ID, and the value of the column "label".
type eraseFixture struct {
	*healthFixture
	settings []string
	// committed has each record as the sink first wrote it, and erased the labels of those that must be gone.
	committed map[string]storedRow
	erased    map[string]bool
}

// storedRow is a record in a file.
type storedRow struct {
	record.Run
	key, payload string
}

func newEraseFixture(t *testing.T, settings ...string) *eraseFixture {
	t.Parallel()
	f := &eraseFixture{healthFixture: newHealthFixture(t), committed: map[string]storedRow{}, erased: map[string]bool{}}
	// The lease must outlast the jumps of the clock, or each of them would count as a takeover.
	f.settings = f.sink(append(settings, "QUEEN_S3_QUEUES=orders", "QUEEN_S3_LEASE_TTL_MS=3600000",
		"QUEEN_S3_ICEBERG_INTERVAL_MS=1000")...)
	f.restart(f.settings...)
	f.configure(200, "orders", `"columns":[{"name":"label","type":"string","path":["label"]}]`)
	return f
}

func (f *eraseFixture) hasTable() bool { return slices.Contains(f.settings, icebergOn) }

// windows adds a window for each list of labels.
func (f *eraseFixture) windows(lists ...string) {
	f.t.Helper()
	for _, list := range lists {
		f.window(list, "")
	}
}

// window adds a window whose payloads have some more fields.
func (f *eraseFixture) window(labels, fields string) {
	f.t.Helper()
	var items []string
	for _, label := range strings.Fields(labels) {
		items = append(items, fmt.Sprintf(`{"queue":"orders","partition":%q,"transactionId":%q,"payload":{"label": %q%s}}`,
			label[:1], label, label, fields))
	}
	f.call(201, "POST", "/api/v1/push", `{"items":[`+strings.Join(items, ",")+`]}`)
	f.call(200, "POST", protocol.FlushPath, `{"queue":"orders"}`)
	f.awaitComplete("orders")

	stored := f.objectRows()
	for _, label := range strings.Fields(labels) {
		f.committed[label] = stored[label]
	}
}

// readRows adds the records of a file to rows, as any reader of the format sees them, and returns their number.
func (f *eraseFixture) readRows(key string, rows map[string]storedRow) (n int64) {
	f.t.Helper()
	add := func(partition string, offset int64, ts record.Micros, id string, payload []byte) {
		if _, isRepeated := rows[id]; isRepeated {
			f.t.Errorf("%s is stored twice", id)
		}
		name := record.Run{Partition: partition, TS: ts, From: offset, To: offset}
		rows[id] = storedRow{Run: name, key: key, payload: fmt.Sprintf("%x", sha256.Sum256(payload))}
		n++
	}

	data, _ := f.store.Object(key)
	if _, suffix, isJSONL := strings.Cut(key, ".jsonl"); isJSONL {
		compression := map[string]string{"": "none", ".gz": "gzip", ".zst": "zstd"}[suffix]
		must(f.t, lake.ReadJSONL(bytes.NewReader(data), compression, func(_ int64, r lake.Row) error {
			add(r.Partition, r.Offset, r.TS, r.TxID, r.Payload)
			return nil
		}))
		return n
	}

	file, err := parquetfile.Open(bytes.NewReader(data), int64(len(data)), "zstd")
	if err != nil {
		file, err = parquetfile.Open(bytes.NewReader(data), int64(len(data)), "snappy")
	}
	must(f.t, err)
	for r, err := range file.Rows() {
		must(f.t, err)
		add(r.Partition, r.Offset, r.TS, r.TxID, r.Payload)
	}
	return n
}

func (f *eraseFixture) objectRows() map[string]storedRow {
	f.t.Helper()
	rows := map[string]storedRow{}
	for _, key := range f.store.Keys() {
		if strings.HasPrefix(key, "queen/tenant=") {
			f.readRows(key, rows)
		}
	}
	return rows
}

// tableEntries returns the current snapshot of the table that the hint names, and the files that it lists.
func (f *eraseFixture) tableEntries() (current lake.Snapshot, entries map[string]lake.FileEntry) {
	f.t.Helper()
	ctx, store := f.t.Context(), fakeLakeStore{f.store}
	keys, err := lake.FindTable(ctx, store, lake.Options{Prefix: "queen", Queue: "orders"})
	must(f.t, err)
	r := lake.NewTableReader(keys, store)
	m, err := r.ReadMetadata(ctx, keys.NewestVersion())
	must(f.t, err)
	list, _, err := lake.ReadAvro[lake.ListEntry](ctx, r, m, m.Current().List)
	must(f.t, err)

	entries = map[string]lake.FileEntry{}
	for _, manifest := range list {
		listed, _, err := lake.ReadAvro[lake.FileEntry](ctx, r, m, manifest.Path)
		must(f.t, err)
		for _, e := range listed {
			if e.Status != lake.StatusDeleted {
				entries[strings.TrimPrefix(e.File.Path, m.BucketURL)] = e
			}
		}
	}
	return m.Current(), entries
}

// tableRows returns the records of the current table, and checks that an engine could read its files.
func (f *eraseFixture) tableRows() map[string]storedRow {
	f.t.Helper()
	rows := map[string]storedRow{}
	current, entries := f.tableEntries()
	for key, e := range entries {
		data, _ := f.store.Object(key)
		if n := f.readRows(key, rows); int64(len(data)) != e.File.Bytes || n != e.File.Records {
			f.t.Errorf("the table lists %s with %d bytes and %d records, but it has %d and %d",
				key, e.File.Bytes, e.File.Records, len(data), n)
		}
	}
	if total := current.Number("total-records"); total != int64(len(rows)) {
		f.t.Errorf("the table has %d records, but its snapshot counts %d", len(rows), total)
	}
	return rows
}

// expectKept checks that some rows have each record that is not erased, unchanged. With exactly, they have no other.
func (f *eraseFixture) expectKept(where string, rows map[string]storedRow, exactly bool) {
	f.t.Helper()
	for label, want := range f.committed {
		got, found := rows[label]
		if where == "table" {
			got.key = want.key
		}
		switch {
		case f.erased[label] && found && exactly:
			f.t.Errorf("the erased record %s is still in the %s", label, where)
		case !f.erased[label] && got != want:
			f.t.Errorf("the record %s has changed in the %s: %+v, want %+v", label, where, got, want)
		}
	}
}

// expectReadable checks what must hold at every moment of an erasure.
func (f *eraseFixture) expectReadable() {
	f.t.Helper()
	f.expectKept("objects", f.objectRows(), false)
	if f.hasTable() {
		f.expectKept("table", f.tableRows(), false)
	}
	for _, m := range f.manifests() {
		for _, o := range m.Objects {
			data, _ := f.store.Object(o.Key)
			isStored := func(c upload.Content) bool { return c.SHA256 == fmt.Sprintf("%x", sha256.Sum256(data)) }
			if !slices.ContainsFunc(o.Contents(), isStored) {
				f.t.Errorf("the manifest does not name the hash of %s", o.Key)
			}
		}
	}
	f.audit()
}

// expectErased checks the lake after an erasure.
func (f *eraseFixture) expectErased() {
	f.t.Helper()
	f.expectKept("objects", f.objectRows(), true)
	if f.hasTable() {
		f.expectKept("table", f.tableRows(), true)
	}
	if warnings := f.audit(); len(warnings) > 0 {
		f.t.Errorf("the audit warns: %q", warnings)
	}
}

// audit fails the test if the lake has a problem.
func (f *eraseFixture) audit() (warnings []string) {
	f.t.Helper()
	options := audit.Options{Options: lake.Options{Prefix: "queen"}}
	options.Warn = func(p lake.Problem) { warnings = append(warnings, p.String()) }
	fail := func(p lake.Problem) { f.t.Error("audit:", p) }
	_, err := audit.Verify(f.t.Context(), fakeLakeStore{f.store}, options, fail)
	must(f.t, err)
	return warnings
}

func (f *eraseFixture) manifests() (all []*upload.Manifest) {
	for _, key := range f.store.Keys() {
		if text, _ := f.store.Object(key); strings.Contains(key, "/windows/") {
			m, err := upload.ParseManifest(text)
			must(f.t, err)
			all = append(all, m)
		}
	}
	return all
}

// bucket returns the hash of each file of the bucket.
func (f *eraseFixture) bucket() map[string][32]byte {
	files := map[string][32]byte{}
	for _, key := range f.store.Keys() {
		data, _ := f.store.Object(key)
		files[key] = sha256.Sum256(data)
	}
	return files
}

func (f *eraseFixture) names(labels string) record.Runs {
	var runs []record.Run
	for _, label := range strings.Fields(labels) {
		runs = append(runs, f.committed[label].Run)
	}
	return record.NewRuns(runs)
}

func (f *eraseFixture) erasure() sinkstate.Erasure {
	f.t.Helper()
	keys := []string{sinkstate.ErasureKey("orders")}
	entries, err := f.node.broker.LocalKV(record.DefaultTenant).Entries(context.Background(), keys)
	must(f.t, err)
	e, err := sinkstate.ParseErasure(entries[0].Value)
	must(f.t, err)
	return e
}

// request asks for an erasure, and waits for the end of its check.
func (f *eraseFixture) request(named record.Runs, trimLog bool) sinkstate.Erasure {
	f.t.Helper()
	var err error
	waitUntil(f.t, "the sink takes the request", func() bool {
		_, err = f.node.sink.Erase(f.t.Context(), record.DefaultTenant, "orders", named, trimLog)
		return err == nil || !strings.Contains(err.Error(), "has not reached its bucket")
	})
	must(f.t, err)
	isChecked := func(e sinkstate.Erasure) bool { return e.State != sinkstate.ErasureChecking }
	return f.awaitErasure("the check ends", isChecked)
}

// awaitErasure lets the time pass for which the owner waits, until the erasure is as wanted.
func (f *eraseFixture) awaitErasure(what string, isDone func(sinkstate.Erasure) bool) (e sinkstate.Erasure) {
	f.t.Helper()
	defer func() {
		if !isDone(e) {
			f.t.Logf("the erasure is %+v", e)
		}
	}()
	waitUntil(f.t, what, func() bool {
		e = f.erasure()
		if e.Waiting != "" && !isDone(e) {
			f.skipped.Add(int64(sinkapi.RequestDeadline / 8))
		}
		return isDone(e)
	})
	return e
}

// begin requests and confirms the erasure of some records.
func (f *eraseFixture) begin(labels string) {
	f.t.Helper()
	f.confirmErasure(f.request(f.names(labels), true), labels)
}

func (f *eraseFixture) confirmErasure(e sinkstate.Erasure, labels string) {
	f.t.Helper()
	for _, label := range strings.Fields(labels) {
		f.erased[label] = true
	}
	_, err := f.node.sink.ConfirmErasure(f.t.Context(), record.DefaultTenant, "orders", e.ID)
	must(f.t, err)
}

// finish waits until the running erasure has ended, and fails unless it is done.
func (f *eraseFixture) finish() sinkstate.Erasure {
	f.t.Helper()
	e := f.awaitErasure("it ends", func(e sinkstate.Erasure) bool { return !e.NeedsOwner() || e.Failure != nil })
	if e.State != sinkstate.ErasureDone {
		f.t.Fatalf("the erasure is %s: %s", e.State, cmp.Or(e.Refusal, fmt.Sprint(e.Failure)))
	}
	return e
}

func (f *eraseFixture) erase(labels string) sinkstate.ErasureFindings {
	f.t.Helper()
	f.begin(labels)
	return f.finish().Found
}

// crash stops the node without waiting for anything.
func (f *eraseFixture) crash() {
	ctx, cancel := context.WithCancel(f.t.Context())
	cancel()
	_ = f.node.Close(ctx) // it reports the requests that it has aborted
	f.node = nil
}

// compact lets the day end, and waits until the table lists one compacted file.
func (f *eraseFixture) compact() {
	f.t.Helper()
	f.restartAfter(26*time.Hour, f.settings...)
	waitUntil(f.t, "the table is compacted", func() bool {
		_, entries := f.tableEntries()
		return len(entries) == 1 && strings.HasSuffix(slices.Collect(maps.Keys(entries))[0], ".pq")
	})
}

// rebuildTable deletes the table's metadata files, and waits until the sink has built the table again.
func (f *eraseFixture) rebuildTable(label string) {
	f.t.Helper()
	f.deleteObjects(".metadata.json")
	f.windows(label)
}
