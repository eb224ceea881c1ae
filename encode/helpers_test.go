package encode

import (
	"context"
	"fmt"
	"iter"
	"math/rand/v2"
	"slices"
	"testing"

	"go.uber.org/goleak"

	"queen/internal/testutil/decodetest"
	"queen/internal/testutil/rowstest"
	"queen/stages"
	"queen/stages/record"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// testWindow is a sorted in-memory window.
type testWindow struct {
	bodies []rowstest.Append
	names  map[record.PartitionID]string
}

func (l *testWindow) rows(readers int) Rows {
	list := l.listing()
	return Rows{Appends: list.Appends, List: &list, Read: l.read, Workers: readers, Queue: "orders", Tenant: "t"}
}

// listing returns the sorted listing of the window. The Off field of each append is the append's
// index in l.bodies.
func (l *testWindow) listing() record.Listing {
	var list record.Listing
	for i, b := range l.bodies {
		part := slices.IndexFunc(list.Partitions, func(p record.Partition) bool { return p.ID == b.H.Partition })
		if part < 0 {
			part = len(list.Partitions)
			list.Partitions = append(list.Partitions, record.Partition{ID: b.H.Partition, Name: l.names[b.H.Partition]})
		}

		if i == 0 {
			list.MinTS, list.MaxTS = b.H.TS, b.H.TS
		}
		list.MinTS, list.MaxTS = min(list.MinTS, b.H.TS), max(list.MaxTS, b.H.TS)
		list.Records += int64(b.H.Count)
		list.Weight += int64(b.H.Weight)
		list.Appends = append(list.Appends, record.Append{
			Partition: uint32(part), Off: uint32(i), Weight: b.H.Weight,
		})
	}
	return list
}

func (l *testWindow) read(ctx context.Context, appends []record.Append, into func(int, record.Body) error) error {
	return rowstest.Read(l.bodies)(ctx, appends, into)
}

// add appends one push to a partition.
func (l *testWindow) add(id record.PartitionID, name string, ts record.Micros, base int64, records ...record.Record) {
	if l.names == nil {
		l.names = map[record.PartitionID]string{}
	}
	l.names[id] = name
	h := record.Header{TS: ts, Partition: id, Base: base, Count: int32(len(records))}
	for i := range records {
		records[i].Offset = base + int64(i)
		h.Weight += int32(record.Weight(len(records[i].TxID), len(name), len(records[i].Payload)))
		for _, c := range records[i].Payload {
			if c == '\n' || c == '\r' {
				h.Flags |= record.FlagLineBreaks
			}
		}
	}
	l.bodies = append(l.bodies, rowstest.Append{H: h, All: records})
}

func testRecord(txID, payload string) record.Record {
	return record.Record{TxID: []byte(txID), Payload: []byte(payload)}
}

// largeWindow returns a deterministic window of several megabytes, with 1 to 20 records per append.
func largeWindow(seed uint64, appends int) *testWindow {
	r := rand.New(rand.NewPCG(seed, 1))
	l := &testWindow{}
	partitions := max(appends/40, 1)

	for p := range partitions {
		ts, base := record.Micros(1791007200000000), int64(r.IntN(1000))
		for range appends / partitions {
			ts += record.Micros(1 + r.IntN(1_000_000))
			var records []record.Record
			for range 1 + r.IntN(20) {
				records = append(records, testRecord(fmt.Sprintf("%016x", r.Uint64()),
					fmt.Sprintf(`{"order":%d,"status":"status %d","total":%d.%02d}`,
						r.IntN(1e6), r.IntN(9), r.IntN(1000), r.IntN(100))))
			}
			l.add(record.PartitionID(p+1), fmt.Sprintf("cust-%06d", p), ts, base, records...)
			base += int64(len(records))
		}
	}
	return l
}

// edgeCaseWindow returns a small window of unusual names, timestamps and payloads.
func edgeCaseWindow() *testWindow {
	l := &testWindow{}
	l.add(1, "", 1791009457501942, 0, testRecord("t1",
		`{ "a" : 1, "h":"<a>&", "n":9007199254740993123, "t":42.00, "u":"\u00e9\/", "ls":"`+"\u2028"+`" }`))
	l.add(2, "a\"\\\x01\x1f\b\f\n\r\t/\x7f", -1, 5, testRecord("t\"2", "{\r\n \"a\":\r1\n}"), testRecord("t3", ""),
		testRecord("t4", "null"))
	l.add(3, "b", 0, 0, testRecord("old incarnation", `"x"`))
	l.add(4, "b", 253402300799999999, 0, testRecord("new incarnation", `-0`), testRecord("", `1E+400`))
	l.add(5, "ключ", 1791009457501942, 1<<62, testRecord("😀", `[1,1,{"k":1,"k":2}]`))
	return l
}

func formats(t *testing.T) []Format {
	t.Helper()
	all := Formats()
	if len(all) < 3 {
		t.Fatalf("%d formats", len(all))
	}
	return all
}

func collect(t *testing.T, seq iter.Seq2[decodetest.Row, error]) []decodetest.Row {
	t.Helper()
	var out []decodetest.Row
	for row, err := range seq {
		if err != nil {
			t.Fatal(err)
		}
		row.Payload = slices.Clone(row.Payload)
		out = append(out, row)
	}
	return out
}

// oneReader is a value for the workers argument of New. It makes the stage read sequentially.
func oneReader(*stages.Job) int { return 1 }

// Formats returns every format that this binary can write, each at its default level. The default
// format comes first.
func Formats() []Format {
	return slices.CompactFunc(NewRegistry(), func(a, b Format) bool {
		return a.Name() == b.Name() && a.Compression() == b.Compression()
	})
}

// Lookup finds a format at its default level in a new registry.
func Lookup(format, compression string) (Format, error) {
	return NewRegistry().Lookup(format, compression, 0)
}
