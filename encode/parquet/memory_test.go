package parquet

import (
	"fmt"
	"math/rand/v2"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"

	"queen/encode/rows"
	"queen/internal/testutil/heaptest"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// blockingWriter accepts pass bytes, and then blocks until the channel wait is closed. After that,
// it accepts the rest.
type blockingWriter struct {
	pass int
	wait chan struct{}
}

func (s *blockingWriter) Write(p []byte) (int, error) {
	s.pass -= len(p)
	if s.pass < 0 {
		<-s.wait
	}
	return len(p), nil
}

// incompressibleWindow returns a window of random transaction ids and payloads. txID and payload
// are their sizes in bytes. If names is set, each append has its own partition.
func incompressibleWindow(appends, records, txID, payload int, names bool) *window {
	r := rand.NewChaCha8([32]byte{1})
	fill := func(n int) []byte {
		b := make([]byte, n)
		_, _ = r.Read(b)
		return b
	}
	w := &window{}
	for i := range appends {
		all := make([]record.Record, records)
		for j := range all {
			all[j] = record.Record{TxID: fill(txID), Payload: fill(payload)}
		}
		name := "p"
		if names {
			name = fmt.Sprintf("%06d", i)
		}
		w.add(name, record.Micros(i+1), int64(i*records), all...)
	}
	return w
}

// peakMemory encodes r once for each element of passes, and blocks the output after that many
// bytes. It returns the largest growth of the live heap that it measured.
func peakMemory(t *testing.T, r rows.Rows, passes ...int) (peak int64) {
	for _, pass := range passes {
		synctest.Test(t, func(t *testing.T) {
			before := heaptest.Live()
			to := &blockingWriter{pass: pass, wait: make(chan struct{})}
			done := make(chan error, 1)
			go func() {
				_, err := zstd().Encode(t.Context(), to, r)
				done <- err
			}()
			synctest.Wait()
			peak = max(peak, heaptest.Live()-before)
			close(to.wait)
			if err := <-done; err != nil {
				t.Error(err)
			}
		})
	}
	runtime.KeepAlive(r)
	return peak
}

// Wherever the upload blocks, encoding takes no more memory than Memory plus rows.Memory. The
// test's own copy of the records is not counted.
func TestMemoryMatchesEstimate(t *testing.T) {
	const readers = 4
	for _, c := range []struct {
		name string
		w    func() *window
	}{
		{"payloads", func() *window { return incompressibleWindow(200, 100, 36, 1000, false) }},
		{"transaction ids", func() *window { return incompressibleWindow(200, 100, 1000, 8, false) }},
		{"small records", func() *window { return incompressibleWindow(250_000, 1, 8, 1, false) }},
		{"many partitions", func() *window { return incompressibleWindow(120_000, 1, 36, 60, true) }},
	}[:rounds.Of(4, 1)] {
		name, w := c.name, c.w()
		object := len(mustEncode(t, snappy(), w.rows(readers)))
		peak := peakMemory(t, w.rows(readers), 1000, object/5, object/2, object*3/4)
		t.Logf("%s: %d KiB of %d", name, peak>>10, (zstd().Memory(readers)+rows.Memory(readers))>>10)
		if limit := zstd().Memory(readers) + rows.Memory(readers); peak > limit || peak < limit/5 {
			t.Errorf("%s: %d bytes are held, the limit is %d", name, peak, limit)
		}
	}
}

// The cells of a whole row group are held while the typed columns are written, which is in the
// second half of the group's bytes.
func TestMemoryOfTypedColumns(t *testing.T) {
	if testing.Short() {
		t.Skip("encodes several full row groups")
	}
	const readers = 2
	random := rand.New(rand.NewPCG(1, 2))
	text := func(n int) string {
		b := make([]byte, n)
		for i := range b {
			b[i] = 'a' + byte(random.IntN(26))
		}
		return `"` + string(b) + `"`
	}
	number := func(int) string { return fmt.Sprint(random.IntN(10)) }
	for _, c := range []struct {
		name                   string
		columnType             sinkapi.ColumnType
		columns, records, size int
		value                  func(size int) string
	}{
		// 4,097 bytes are just above a size class of the allocator.
		{name: "long strings", columnType: sinkapi.String, columns: 1, records: 4000, size: 4095, value: text},
		{name: "many rows", columnType: sinkapi.String, columns: 1, records: 100_000, size: 80, value: text},
		{name: "many strings", columnType: sinkapi.String, columns: 64, records: 2000, size: 120, value: text},
		{name: "many numbers", columnType: sinkapi.Long, columns: 64, records: 15_000, value: number},
		{name: "few numbers", columnType: sinkapi.Double, columns: 4, records: 100_000, value: number},
	} {
		w := &window{}
		for i := range c.records {
			var members []string
			for n := range c.columns {
				members = append(members, fmt.Sprintf(`"c%d":%s`, n, c.value(c.size)))
			}
			w.add("p", record.Micros(i+1), int64(i), repeatRecord(1, "t", "{"+strings.Join(members, ",")+"}")...)
		}
		r := w.rows(readers)
		r.Columns = numberedColumns(c.columns, c.columnType)
		object := len(mustEncode(t, zstd(), r))
		peak := peakMemory(t, r, object*3/5, object*9/10)
		limit := zstd().Memory(readers) + rows.Memory(readers) + ColumnMemory(r.Columns)
		t.Logf("%s: %d KiB of %d", c.name, peak>>10, limit>>10)
		if peak > limit || peak < limit/10 {
			t.Errorf("%s: %d bytes are held, the limit is %d", c.name, peak, limit)
		}
	}
}

// A very large record needs at most eight times its size, in addition to the usual memory (contract
// section 4).
func TestMemoryOfALargeRecord(t *testing.T) {
	const size = 32<<20 + 1<<10
	w := incompressibleWindow(3, 1, 36, size, false)
	object := len(mustEncode(t, snappy(), w.rows(2)))
	peak := peakMemory(t, w.rows(2), 1000, object/3, object/2, object*3/4)
	t.Logf("%d MiB, %.1f times the record", peak>>20, float64(peak)/size)
	if limit := zstd().Memory(2) + rows.Memory(2) + 8*size; peak > limit || peak < 3*size {
		t.Errorf("%d bytes are held, want at most %d", peak, limit)
	}
}

// heapWriter discards its input, and measures the live heap at each write of a page.
type heapWriter struct{ peak int64 }

func (w *heapWriter) Write(p []byte) (int, error) {
	if len(p) > smallPageBytes {
		w.peak = max(w.peak, heaptest.Live())
	}
	return len(p), nil
}

// A copy holds the payloads and the cells of one row group, however many groups it has.
func TestMemoryOfACopy(t *testing.T) {
	if testing.Short() {
		t.Skip("encodes several full row groups")
	}
	random := rand.New(rand.NewPCG(1, 2))
	text := func(n int) string {
		b := make([]byte, n)
		for i := range b {
			b[i] = 'a' + byte(random.IntN(26))
		}
		return string(b)
	}
	for _, c := range []struct {
		name                   string
		groups                 int
		partition, txID, value int // sizes in bytes
	}{
		{name: "largest records", groups: 5, partition: 1, value: maxCopyRowWeight - 100},
		{name: "long names and ids", groups: 2, partition: 200, txID: 200, value: 1},
		{name: "many rows", groups: 2, partition: 4, value: 1},
	} {
		before := heaptest.Live()
		to := &heapWriter{}
		options := CopyOptions{Tenant: "t", Queue: "q", Columns: numberedColumns(1, sinkapi.String)}
		err := zstd().EncodeCopy(to, options, func(add func(Row) error) error {
			for weight := 0; weight < c.groups*copyGroupWeight; {
				payload := []byte(`{"c0":"` + text(c.value) + `"}`)
				row := Row{Partition: text(c.partition), Offset: int64(weight), TxID: text(c.txID), Payload: payload}
				if err := add(row); err != nil {
					return err
				}
				weight += row.Weight()
			}
			return nil
		})
		peak, limit := to.peak-before, zstd().CopyMemory()
		t.Logf("%s: %d KiB of %d", c.name, peak>>10, limit>>10)
		if err != nil || peak > limit || peak < limit/5 {
			t.Errorf("%s: %d bytes are held, the limit is %d: %v", c.name, peak, limit, err)
		}
	}
}
