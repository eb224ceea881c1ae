package parquet

import (
	"bytes"
	"fmt"
	"iter"
	"slices"
	"strings"
	"testing"

	"github.com/apache/arrow-go/v18/parquet/file"
	"go.uber.org/goleak"

	"queen/encode/rows"
	"queen/internal/testutil/decodetest"
	"queen/internal/testutil/rowstest"
	"queen/stages/record"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// window is a sorted in-memory window.
type window struct {
	bodies []rowstest.Append
	parts  []record.Partition
}

// add appends one push to the named partition. Partitions must be added in the order of their
// names.
func (w *window) add(name string, ts record.Micros, base int64, records ...record.Record) {
	if len(w.parts) == 0 || w.parts[len(w.parts)-1].Name != name {
		w.parts = append(w.parts, record.Partition{ID: record.PartitionID(len(w.parts) + 1), Name: name})
	}
	h := record.Header{TS: ts, Partition: w.parts[len(w.parts)-1].ID, Base: base, Count: int32(len(records))}
	for i := range records {
		records[i].Offset = base + int64(i)
		h.Weight += int32(record.Weight(len(records[i].TxID), len(name), len(records[i].Payload)))
	}
	w.bodies = append(w.bodies, rowstest.Append{H: h, All: records})
}

func (w *window) rows(readers int) rows.Rows {
	list := record.Listing{Partitions: w.parts}
	for i, b := range w.bodies {
		list.Records += int64(b.H.Count)
		list.Weight += int64(b.H.Weight)
		list.Appends = append(list.Appends, record.Append{
			Partition: uint32(b.H.Partition - 1), Off: uint32(i), Weight: b.H.Weight,
		})
	}
	return rows.Rows{
		Appends: list.Appends, List: &list, Workers: readers, Queue: "orders", Tenant: record.DefaultTenant.String(),
		Read: rowstest.Read(w.bodies),
	}
}

// repeatRecord returns n records with the same transaction id and payload.
func repeatRecord(n int, txID, payload string) []record.Record {
	out := make([]record.Record, n)
	for i := range out {
		out[i] = record.Record{TxID: []byte(txID), Payload: []byte(payload)}
	}
	return out
}

// jsonString returns a JSON string of n bytes.
func jsonString(n int) string { return `"` + strings.Repeat("x", n-2) + `"` }

// payloadOfWeight returns the payload with which a record has the given weight, if its partition
// name and transaction id have one byte each.
func payloadOfWeight(weight int) string { return jsonString(weight - 64 - 1 - 1) }

func mustEncode(t testing.TB, f Format, r rows.Rows) []byte {
	t.Helper()
	var out bytes.Buffer
	stats, err := f.Encode(t.Context(), &out, r)
	if err != nil || stats.Records != r.List.Records {
		t.Fatalf("%d records of %d, %v", stats.Records, r.List.Records, err)
	}
	return out.Bytes()
}

func openObject(t testing.TB, object []byte) *file.Reader {
	t.Helper()
	f, err := file.NewParquetReader(bytes.NewReader(object))
	if err != nil {
		t.Fatal(err)
	}
	return f
}

// groupsOf returns the number of rows of each row group.
func groupsOf(t testing.TB, object []byte) (out []int64) {
	t.Helper()
	f := openObject(t, object)
	for g := range f.NumRowGroups() {
		out = append(out, f.RowGroup(g).NumRows())
	}
	return out
}

// roundTrip decodes an object, and fails the test at the first record that differs from the window
// w.
func roundTrip(t testing.TB, f Format, w *window, object []byte) {
	t.Helper()
	next, stop := iter.Pull2(decodetest.Decode(f, bytes.NewReader(object)))
	defer stop()

	for _, b := range w.bodies {
		for _, want := range b.All {
			got, err, more := next()
			if err != nil || !more {
				t.Fatalf("offset %d of %q: more %v, error %v", want.Offset, w.parts[b.H.Partition-1].Name, more, err)
			}
			if got.Partition != w.parts[b.H.Partition-1].Name || got.Offset != want.Offset || got.TS != b.H.TS ||
				got.TxID != string(want.TxID) ||
				!bytes.Equal(got.Payload, want.Payload) {
				t.Fatalf("got %.300s, want %.300s of append %.300s",
					fmt.Sprintf("%+v", got), fmt.Sprintf("%+v", want), fmt.Sprintf("%+v", b.H))
			}
		}
	}

	if got, err, more := next(); more {
		t.Fatalf("unexpected extra row: %+v, %v", got, err)
	}
}

func zstd() Format { return List()[0] }

func snappy() Format {
	return List()[slices.IndexFunc(List(), func(f Format) bool { return f.Compression() == "snappy" })]
}
