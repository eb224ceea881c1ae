package parquet

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"

	"queen/encode/rows"
	"queen/internal/lake/parquetfile"
	"queen/internal/testutil/heaptest"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
	"queen/stages/typed"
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

// shape describes a window of appends whose records are all of the same size.
type shape struct {
	appends, records int  // records is per append
	txID, payload    int  // bytes
	names            bool // each append has its own partition
	zeros            bool // the bytes compress more than a thousand times; otherwise not at all
}

// window returns the window. Its records share their bytes, but no page has the same bytes twice.
func (s shape) window() *window {
	source := make([]byte, 4*pageBytes+s.payload)
	if !s.zeros {
		_, _ = rand.NewChaCha8([32]byte{1}).Read(source)
	}

	var rest []byte
	fill := func(n int) (b []byte) {
		if len(rest) < n {
			rest = source
		}
		b, rest = rest[:n], rest[n:]
		return b
	}

	w := &window{}
	for i := range s.appends {
		all := make([]record.Record, s.records)
		for j := range all {
			all[j] = record.Record{TxID: fill(s.txID), Payload: fill(s.payload)}
		}

		name := "p"
		if s.names {
			name = fmt.Sprintf("%06d", i)
		}
		w.add(name, record.Micros(i+1), int64(i*s.records), all...)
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

// While the upload blocks, every worker holds a finished row group. That takes no more memory than
// Memory plus rows.Memory. Neither the test's own records nor the idle compressors are counted.
func TestMemoryMatchesEstimate(t *testing.T) {
	rounds.Slow(t)
	for _, c := range []struct {
		name    string
		workers int
		shape   shape
	}{
		{"payloads", 16, shape{appends: 180, records: 80, txID: 36, payload: 10_000}},
		{"payloads that compress", 16, shape{appends: 180, records: 80, txID: 36, payload: 10_000, zeros: true}},
		{"one append", 16, shape{appends: 1, records: 144, txID: 36, payload: 1_000_000}},
		{"one worker", 1, shape{appends: 30, records: 80, txID: 1000, payload: 9000}},
		{"transaction ids", 4, shape{appends: 400, records: 100, txID: 1000, payload: 8}},
		{"small records", 2, shape{appends: 250_000, records: 1, txID: 8, payload: 1}},
		{"many partitions", 2, shape{appends: 120_000, records: 1, txID: 36, payload: 60, names: true}},
	}[:rounds.Of(7, 2)] {
		peak := peakMemory(t, c.shape.window().rows(c.workers), 1000)
		limit := zstd().Memory(c.workers) + rows.Memory(c.workers)
		t.Logf("%s: %d KiB of %d", c.name, peak>>10, limit>>10)

		least := limit / 2
		if c.shape.zeros || c.shape.payload < 100 { // the pages are much smaller than the weight
			least = limit / 10
		}
		if peak > limit || peak < least {
			t.Errorf("%s: %d bytes are held, want %d to %d", c.name, peak, least, limit)
		}
	}
}

// A window of a few tiny records allocates no page buffer of full size, even with empty pools.
func TestSmallWindowAllocatesLittle(t *testing.T) {
	r := shape{appends: 3, records: 2, txID: 36, payload: 100, names: true}.window().rows(4)
	r.Columns = typedColumns()
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	mustEncode(t, snappy(), r)
	runtime.ReadMemStats(&after)
	if allocated := after.TotalAlloc - before.TotalAlloc; allocated > pageBytes/2 {
		t.Errorf("%d bytes were allocated", allocated)
	}
}

// The footer of the largest window fits into its estimate. Each append claims the weight of a whole
// row group, so only the footer is large.
func TestMemoryOfTheFooter(t *testing.T) {
	const groups = 5 << 30 / groupWeight
	r := shape{appends: groups, records: 1, txID: 1, payload: 1, names: true}.window().rows(1)
	r.Columns = numberedColumns(5, typed.Long)
	for i := range r.Appends {
		r.Appends[i].Weight = groupWeight
	}

	before := heaptest.Live()
	var peak int64
	read := r.Read
	r.Read = func(ctx context.Context, as []record.Append, into func(int, record.Body) error) error {
		if as[0].Off == groups-1 {
			peak = heaptest.Live() - before
		}
		return read(ctx, as, into)
	}

	if _, err := snappy().Encode(t.Context(), io.Discard, r); err != nil {
		t.Fatal(err)
	}

	limit := int64(footerMemory + groups*len(r.Columns)*chunkFooterMemory)
	t.Logf("%d KiB of %d", peak>>10, limit>>10)
	if peak > limit || peak < limit/4 {
		t.Errorf("%d bytes are held, the limit is %d", peak, limit)
	}
}

// heapAtEndOfReads encodes r with one worker. It returns the largest growth of the live heap at the
// moments when a row group has been read.
func heapAtEndOfReads(t *testing.T, r rows.Rows) (peak int64) {
	before := heaptest.Live()
	read := r.Read
	r.Workers = 1
	r.Read = func(ctx context.Context, as []record.Append, into func(int, record.Body) error) error {
		err := read(ctx, as, into)
		peak = max(peak, heaptest.Live()-before)
		return err
	}
	if _, err := zstd().Encode(t.Context(), io.Discard, r); err != nil {
		t.Error(err)
	}
	runtime.KeepAlive(r)
	return peak
}

// A worker holds the arrays of its row group after reading the group, and then their pages.
func TestMemoryOfTypedColumns(t *testing.T) {
	rounds.SkipUnlessLong(t, "encodes several full row groups")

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
		columnType             typed.ColumnType
		columns, records, size int
		value                  func(size int) string
	}{
		// 32,769 bytes are just above a size class of the allocator.
		{name: "long strings", columnType: typed.String, columns: 1, records: 300, size: 32_766, value: text},
		{name: "many rows", columnType: typed.String, columns: 1, records: 60_000, size: 80, value: text},
		{name: "many strings", columnType: typed.String, columns: 256, records: 280, size: 120, value: text},
		{name: "many numbers", columnType: typed.Long, columns: 256, records: 3700, value: number},
		{name: "few numbers", columnType: typed.Double, columns: 4, records: 100_000, value: number},
	} {
		w := &window{}
		for i := range c.records {
			var fields []string
			for n := range c.columns {
				fields = append(fields, fmt.Sprintf(`"c%d":%s`, n, c.value(c.size)))
			}
			w.add("p", record.Micros(i+1), int64(i), repeatRecord(1, "t", "{"+strings.Join(fields, ",")+"}")...)
		}

		r := w.rows(1)
		r.Columns = numberedColumns(c.columns, c.columnType)
		peak := max(heapAtEndOfReads(t, r), peakMemory(t, r, 1000))
		limit := zstd().Memory(1) + rows.Memory(1) + ColumnMemory(r.Columns, 1, r.List.Weight)
		t.Logf("%s: %d KiB of %d", c.name, peak>>10, limit>>10)
		if peak > limit || peak < limit/10 {
			t.Errorf("%s: %d bytes are held, the limit is %d", c.name, peak, limit)
		}
	}
}

// With a slot for each NULL, the sparse columns would take 230 MiB. If each column kept its largest buffer, the
// heavy ones would take 84 MiB.
func TestMemoryOfSparseColumnsAndOfAHeavyColumnThatChanges(t *testing.T) {
	rounds.Slow(t)
	heavy := jsonString(100_000)
	for name, c := range map[string]struct {
		groups  int
		columns []typed.LakeColumn
		payload func(group, i int) string
	}{
		"sparse": {
			groups:  1,
			columns: numberedColumns(typed.MaxColumns, typed.Long, typed.String),
			payload: func(_, i int) string { return fmt.Sprintf(`{"c%d":1}`, i%typed.MaxColumns) },
		},
		"heavy": {
			groups:  8,
			columns: numberedColumns(8, typed.String),
			payload: func(group, _ int) string { return fmt.Sprintf(`{"c%d":%s}`, group, heavy) },
		},
	} {
		w := &window{}
		offset := 0
		for group := range c.groups {
			all := make([]record.Record, groupWeight/record.Weight(1, 1, len(c.payload(group, 255))))
			for i := range all {
				all[i] = record.Record{TxID: []byte("t"), Payload: []byte(c.payload(group, i))}
			}
			w.add("p", record.Micros(group+1), int64(offset), all...)
			offset += len(all)
		}

		r := w.rows(1)
		without := heapAtEndOfReads(t, r)
		r.Columns = c.columns
		held, limit := heapAtEndOfReads(t, r)-without, ColumnMemory(r.Columns, 1, r.List.Weight)
		t.Logf("%s: %d KiB of %d", name, held>>10, limit>>10)
		if held > limit || held < 1<<20 || limit > 24<<20 {
			t.Errorf("%s: the columns hold %d bytes, the limit is %d", name, held, limit)
		}
	}
}

// overlappingColumns returns, for each letter and each kind, the four columns that read the field
// with that name in a Kafka record.
func overlappingColumns(letters string, kinds ...typed.Column) []typed.LakeColumn {
	var columns []typed.Column
	for name := range strings.SplitSeq(letters, "") {
		for _, c := range kinds {
			for i, from := range []typed.Root{"", typed.FromEnvelope, "", typed.FromValue} {
				c.Name = fmt.Sprint("c", len(columns))
				c.Type = cmp.Or(c.Type, typed.Timestamp)
				c.From = from
				c.Path = []string{"value", name}[i/2:]
				columns = append(columns, c)
			}
		}
	}
	return typed.NextColumns(nil, columns, 0)
}

func envelope(value string) string { return record.EnvelopePrefix + `1,"value":` + value + "}" }

func TestColumnMemoryCoversTheWorstPayloads(t *testing.T) {
	rounds.Slow(t)
	kinds := []typed.Column{
		{Type: typed.String}, {Type: typed.Long}, {Type: typed.Double},
		{Unit: "s"}, {Unit: "ms"}, {Unit: "us"}, {Unit: "ns"},
	}

	const digits = `{"a":1,"b":1,"c":1,"d":1,"e":1,"f":1,"g":1,"h":1,"i":1}`
	nested, _ := typed.ParseColumns([]byte(`[{"name":"m","type":"string"},
		{"name":"k","type":"string","path":["m","k"]},{"name":"a","type":"string","path":["m","k","a"]},
		{"name":"n","type":"long","path":["m","n"]}]`))
	large := "[" + strings.Repeat("12345,", 1_000_000/6) + "1]"
	for payload, columns := range map[string][]typed.LakeColumn{
		`{"c0":` + large + "}":                  numberedColumns(1, typed.String),
		`{"m":{"n":1,"k":{"a":` + large + "}}}": typed.NextColumns(nil, nested, 0),
		`{"m":{"n":1,"k":{"a":1}}}`:             typed.NextColumns(nil, nested, 0),
		"{}":                                    numberedColumns(typed.MaxColumns, typed.Long),
		envelope(digits):                        overlappingColumns("abcdefghi", kinds...),
		envelope(`{"a":"` + strings.Repeat("x", 5000) + `"}`): overlappingColumns("a", kinds[0]),
	} {
		w := &window{}
		w.add("p", 1, 0, repeatRecord(rounds.Of(8, 2)<<20/record.Weight(1, 1, len(payload)), "t", payload)...)

		r := w.rows(1)
		without := heapAtEndOfReads(t, r)
		r.Columns = columns
		held, limit := heapAtEndOfReads(t, r)-without, ColumnMemory(columns, 1, r.List.Weight)
		t.Logf("%.50s: %d KiB of %d", payload, held>>10, limit>>10)
		if held > limit {
			t.Errorf("%.50s: the columns hold %d bytes, the limit is %d", payload, held, limit)
		}
	}
}

func TestLargestObjectsCanBeRead(t *testing.T) {
	rounds.SkipUnlessLong(t, "encodes 330,000 column chunks, and a record of 16 MiB")
	wide := shape{appends: 2 * 5 << 30 / groupWeight, records: 1, txID: 1, payload: 1}.window().rows(1)
	wide.Columns = numberedColumns(typed.MaxColumns, typed.Long)
	for i := range wide.Appends {
		wide.Appends[i].Weight = groupWeight/2 + 1
	}
	object := mustEncode(t, snappy(), wide)
	if _, err := parquetfile.Open(bytes.NewReader(object), int64(len(object)), "snappy"); err != nil {
		t.Error(err)
	}

	w := &window{}
	w.add("p", 1, 0, repeatRecord(1, "t", envelope(`{"a":"`+strings.Repeat("x", 16<<20)+`"}`))...)
	long := w.rows(1)
	long.Columns = overlappingColumns("a", typed.Column{Type: typed.String})
	checkCells(t, snappy(), mustEncode(t, snappy(), long), long.Columns)
}

// Only one very large record at a time is held, however many workers there are.
func TestMemoryOfALargeRecord(t *testing.T) {
	rounds.Slow(t)
	const size = 32<<20 + 1<<10
	const workers = 16
	w := shape{appends: 6, records: 1, txID: 36, payload: size}.window()
	r := w.rows(workers)
	for i := range r.Appends { // a worker for each record, instead of for each 8 MiB
		r.Appends[i].Weight = groupWeight
	}
	peak := peakMemory(t, r, 1000)
	t.Logf("%d MiB, %.1f times the record", peak>>20, float64(peak)/size)
	if limit := zstd().Memory(1) + rows.Memory(1) + 3*size; peak > limit || peak < size {
		t.Errorf("%d bytes are held, want at most %d", peak, limit)
	}
}

// A compacted file holds the pages and the arrays of one row group, however many groups it has.
func TestMemoryOfACompactedFile(t *testing.T) {
	rounds.SkipUnlessLong(t, "encodes several full row groups")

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
		{name: "largest records", groups: 5, partition: 1, value: MaxCompactedRowWeight - 100},
		{name: "long names and ids", groups: 2, partition: 200, txID: 200, value: 1},
		{name: "many rows", groups: 2, partition: 4, value: 1},
	} {
		before := heaptest.Live()
		var peak int64
		options := CompactedOptions{Tenant: "t", Queue: "q", Columns: numberedColumns(1, typed.String)}

		_, err := zstd().EncodeCompacted(io.Discard, options, func(add func(Row) error) error {
			for weight := 0; weight < c.groups*groupWeight; {
				payload := []byte(`{"c0":"` + text(c.value) + `"}`)
				row := Row{Partition: text(c.partition), Offset: int64(weight), TxID: text(c.txID), Payload: payload}
				if err := add(row); err != nil {
					return err
				}

				if (weight+row.Weight())/pageBytes > weight/pageBytes {
					peak = max(peak, heaptest.Live()-before)
				}
				weight += row.Weight()
			}
			return nil
		})

		limit := zstd().CompactedMemory(options.Columns, int64(c.groups)*groupWeight)
		t.Logf("%s: %d KiB of %d", c.name, peak>>10, limit>>10)
		if err != nil || peak > limit || peak < limit/10 {
			t.Errorf("%s: %d bytes are held, the limit is %d: %v", c.name, peak, limit, err)
		}
	}
}
