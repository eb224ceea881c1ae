package parquet

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/apache/arrow-go/v18/parquet"
	"github.com/apache/arrow-go/v18/parquet/file"

	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

// The structure of a file is exactly as docs/reference/formats.md 7.4 says.
func TestLayout(t *testing.T) {
	w := &window{}
	w.add("a", 10, 0, record.Record{TxID: []byte("t1"), Payload: []byte("{\r\n\"a\":1}")},
		record.Record{TxID: []byte("t2")})
	w.add("é", 11, 7, record.Record{TxID: []byte("t3"), Payload: []byte("null")})

	for _, f := range List() {
		object := mustEncode(t, f, w.rows(1))
		got := describe(t, object)
		codec := strings.ToUpper(f.Compression())
		want := `version 1 by queen-s3, [queen.envelope queen.queue queen.tenant] = [1 orders 00000000-0000-0000-0000-000000000001]
required group field_id=-1 queen_record {
  required byte_array field_id=1 partition (String);
  required int64 field_id=2 offset;
  required byte_array field_id=3 transaction_id (String);
  required int64 field_id=4 ts (Timestamp(isAdjustedToUTC=true, timeUnit=microseconds, ` +
			`is_from_converted_type=false, force_set_converted_type=false));
  optional byte_array field_id=5 payload (String);
}
group 0: 3 rows
 partition CODEC [PLAIN_DICTIONARY PLAIN RLE] "a" to "\u00e9", 0 null; pages 0:PLAIN_DICTIONARY:2 1:PLAIN_DICTIONARY:3
 offset CODEC [PLAIN RLE] 0 to 7, 0 null; pages 1:PLAIN:3
 transaction_id CODEC [PLAIN RLE] no statistics; pages 1:PLAIN:3
 ts CODEC [PLAIN RLE] 10 to 11, 0 null; pages 1:PLAIN:3
 payload CODEC [PLAIN RLE] no statistics; pages 1:PLAIN:3
`
		want = strings.ReplaceAll(want, "CODEC", codec)
		if got != want {
			t.Errorf("%s: got\n%s\nwant\n%s", f.Compression(), got, want)
		}
		roundTrip(t, f, w, object)
	}

	object := mustEncode(t, zstd(), (&window{}).rows(1))
	if got := openObject(t, object); got.NumRows() != 0 || got.NumRowGroups() != 0 || string(object[:4]) != "PAR1" ||
		string(object[len(object)-4:]) != "PAR1" {
		t.Errorf("no rows: %d rows in %d groups", got.NumRows(), got.NumRowGroups())
	}
}

// The footer has both converted and logical types, because some readers support only one of the
// two. For example, without the converted type UTF8, string comparisons never match in such
// readers. The schema's root has no repetition type, because some readers reject it there.
func TestAnnotations(t *testing.T) {
	w := &window{}
	w.add("a", 10, 0, repeatRecord(1, "t", "1")...)

	for _, f := range List() {
		var got strings.Builder
		for _, e := range openObject(t, mustEncode(t, f, w.rows(1))).MetaData().FileMetaData.Schema {
			fmt.Fprintf(&got, "%s: repetition %v, converted %v",
				e.GetName(), e.IsSetRepetitionType(), e.IsSetConvertedType())
			if e.IsSetConvertedType() {
				fmt.Fprintf(&got, " %s", e.GetConvertedType())
			}
			fmt.Fprintf(&got, ", logical %v\n", e.IsSetLogicalType())
		}

		want := `queen_record: repetition false, converted false, logical false
partition: repetition true, converted true UTF8, logical true
offset: repetition true, converted false, logical false
transaction_id: repetition true, converted true UTF8, logical true
ts: repetition true, converted true TIMESTAMP_MICROS, logical true
payload: repetition true, converted true UTF8, logical true
`
		if got.String() != want {
			t.Errorf("%s: got\n%swant\n%s", f.Compression(), got.String(), want)
		}
	}
}

// describe prints the metadata of a file. It prints each page as type:encoding:values. Type 0 is a
// dictionary page, and type 1 is a data page of version 1.
func describe(t *testing.T, object []byte) string {
	t.Helper()
	f := openObject(t, object)
	m := f.MetaData()
	var out bytes.Buffer
	fmt.Fprintf(&out, "version %d by %s, %v = %v\n%s\n",
		m.GetVersion(), m.GetCreatedBy(), m.KeyValueMetadata().Keys(), m.KeyValueMetadata().Values(),
		strings.TrimSpace(strings.ReplaceAll(m.Schema.String(), "root", "queen_record")))

	for g := range f.NumRowGroups() {
		fmt.Fprintf(&out, "group %d: %d rows\n", g, f.RowGroup(g).NumRows())
		for c := range f.RowGroup(g).NumColumns() {
			chunk, err := f.RowGroup(g).MetaData().ColumnChunk(c)
			if err != nil {
				t.Fatal(err)
			}

			fmt.Fprintf(&out, " %s %s %v %s; pages",
				chunk.PathInSchema(), chunk.Compression(), chunk.Encodings(), statsOf(t, f, g, c))
			for _, p := range pagesOf(t, f, g, c) {
				fmt.Fprintf(&out, " %s", p)
			}
			out.WriteByte('\n')
		}
	}
	return out.String()
}

func statsOf(t *testing.T, f *file.Reader, g, c int) string {
	t.Helper()
	chunk, err := f.RowGroup(g).MetaData().ColumnChunk(c)
	if err != nil {
		t.Fatal(err)
	}
	if set, err := chunk.StatsSet(); err != nil || !set {
		return "no statistics"
	}
	s, err := chunk.Statistics()
	if err != nil {
		t.Fatal(err)
	}
	if chunk.Type() == parquet.Types.Int64 {
		value := func(b []byte) int64 { return int64(binary.LittleEndian.Uint64(b)) }
		return fmt.Sprintf("%d to %d, %d null", value(s.EncodeMin()), value(s.EncodeMax()), s.NullCount())
	}
	return fmt.Sprintf("%+q to %+q, %d null", s.EncodeMin(), s.EncodeMax(), s.NullCount())
}

type pageInfo struct {
	kind, values, bytes int
	encoding            parquet.Encoding
}

func (p pageInfo) String() string { return fmt.Sprintf("%d:%s:%d", p.kind, p.encoding, p.values) }

func pagesOf(t *testing.T, f *file.Reader, g, c int) (out []pageInfo) {
	t.Helper()
	r, err := f.RowGroup(g).GetColumnPageReader(c)
	if err != nil {
		t.Fatal(err)
	}

	for r.Next() {
		p := r.Page()
		seen := pageInfo{values: int(p.NumValues()), bytes: len(p.Data()), encoding: parquet.Encoding(p.Encoding())}
		if _, ok := p.(*file.DataPageV1); ok {
			seen.kind = 1
		} else if _, ok := p.(*file.DictionaryPage); !ok {
			t.Errorf("a page is %T", p)
		}
		out = append(out, seen)
	}

	if r.Err() != nil {
		t.Fatal(r.Err())
	}
	return out
}

// Where a row group ends depends only on the weights of appends and records. It does not depend on
// the stored length of an append, or on the number of workers.
func TestRowGroupsDependOnlyOnWeights(t *testing.T) {
	const mib = 1 << 20
	for name, c := range map[string]struct {
		appends []int // number of records in each append
		weight  int   // of each record
		groups  []int64
	}{
		"one record":            {[]int{1}, 68, []int64{1}},
		"just full":             {[]int{5, 3}, mib, []int64{8}},
		"one byte too many":     {[]int{5, 3}, mib + 1, []int64{5, 3}},
		"whole appends":         {[]int{3, 3, 3, 6, 2}, mib, []int64{6, 3, 8}},
		"many appends":          {slices.Repeat([]int{7}, 20_000), 68, []int64{123_361, 16_639}},
		"a divided append":      {[]int{1, 20, 1}, mib, []int64{1, 7, 7, 6, 1}},
		"many records":          {[]int{250_000}, 68, []int64{83_334, 83_333, 83_333}},
		"a record fills it":     {[]int{1, 1}, groupWeight, []int64{1, 1}},
		"a record is too large": {[]int{2, 1}, groupWeight + 1, []int64{1, 1, 1}},
	} {
		w := &window{}
		base := int64(0)
		for i, n := range c.appends {
			w.add("p", record.Micros(i+1), base, repeatRecord(n, "t", payloadOfWeight(c.weight))...)
			base += int64(n)
		}

		var first []byte
		for _, readers := range []int{1, 4} {
			r := w.rows(readers)
			for i := range r.Appends {
				r.Appends[i].Len = uint32(readers << 20)
			}

			object := mustEncode(t, snappy(), r)
			if got := groupsOf(t, object); !slices.Equal(got, c.groups) {
				t.Errorf("%s: groups of %v rows, want %v", name, got, c.groups)
			}
			if first == nil {
				first = object
				roundTrip(t, snappy(), w, object)
			}
			if !bytes.Equal(first, object) {
				t.Errorf("%s: %d readers change the output", name, readers)
			}
		}
	}
}

// A page ends at 20,000 values, or before a value that would take it above 1 MiB. All pages of a
// column chunk have the same encoding.
func TestPagesRespectLimits(t *testing.T) {
	w := &window{}
	for i := range 30 {
		w.add("p", record.Micros(i+1), int64(3*i), record.Record{Payload: []byte(jsonString(100_000))},
			record.Record{TxID: []byte(strings.Repeat("x", 60_000)), Payload: []byte(jsonString(300_000 + i))},
			record.Record{})
	}
	w.add("q", 100, 0, record.Record{Payload: []byte(jsonString(3 << 20))}, record.Record{Payload: []byte("1")})
	w.add("r", 200, 0, repeatRecord(90_000, "t", "")...)

	f := openObject(t, mustEncode(t, zstd(), w.rows(2)))
	var large, peak int
	for g := range f.NumRowGroups() {
		for c := range f.RowGroup(g).NumColumns() {
			pages := pagesOf(t, f, g, c)
			rows := 0
			for i, p := range pages {
				if p.kind == 0 {
					continue
				}

				rows += p.values
				peak = max(peak, p.values)
				if p.values < 1 || p.values > pageRows || (p.bytes > pageBytes+8<<10 && p.values > 1) ||
					p.encoding != pages[0].encoding {
					t.Errorf("group %d, column %d, page %d: %d bytes, %s among %v", g, c, i, p.bytes, p, pages)
				}
				if p.bytes > 3<<20 {
					large++
				}
			}

			if int64(rows) != f.RowGroup(g).NumRows() {
				t.Errorf("group %d, column %d: pages of %d rows", g, c, rows)
			}
		}
	}

	if large != 1 || peak != pageRows {
		t.Errorf("%d pages of one large record, and at most %d values in one", large, peak)
	}
	roundTrip(t, zstd(), w, mustEncode(t, zstd(), w.rows(3)))
}

// The statistics of each row group match the group's values, although the encoder reuses the
// buffers that held the values.
func TestStatistics(t *testing.T) {
	w := &window{}
	for p := range 3_000 {
		w.add(fmt.Sprintf("%06d-%s", p, strings.Repeat("n", p%50)), record.Micros(1_000_000-p), int64(10*p),
			repeatRecord(100, "t", "1")...)
	}

	f := openObject(t, mustEncode(t, zstd(), w.rows(4)))
	row := 0
	for g := range f.NumRowGroups() {
		first, last := row/100, (row+int(f.RowGroup(g).NumRows())-1)/100
		want := [...]string{partitionColumn: fmt.Sprintf("%+q to %+q, 0 null", w.parts[first].Name, w.parts[last].Name),
			offsetColumn: fmt.Sprintf("%d to %d, 0 null",
				10*first+row%100, max(10*last+(row+int(f.RowGroup(g).NumRows())-1)%100, 10*(last-1)+99)),
			txIDColumn: "no statistics", tsColumn: fmt.Sprintf("%d to %d, 0 null", 1_000_000-last, 1_000_000-first),
			payloadColumn: "no statistics"}
		for c := range want {
			if got := statsOf(t, f, g, c); got != want[c] {
				t.Errorf("group %d, column %d: %s, want %s", g, c, got, want[c])
			}
		}
		row += int(f.RowGroup(g).NumRows())
	}

	if f.NumRowGroups() < 3 {
		t.Errorf("%d groups are too few for this test", f.NumRowGroups())
	}
}

// If a partition name is empty or too long, the file has no statistics of partition names. The
// library would ignore an empty name when it computes the minimum, and would drop a minimum or
// maximum that is too long.
func TestNamesWithoutStatistics(t *testing.T) {
	for name, w := range map[string]*window{"empty": {}, "long": {}} {
		if name == "empty" {
			w.add("", 1, 0, repeatRecord(30_000, "t", "1")...)
			w.add("a", 2, 0, repeatRecord(90_000, "t", "1")...)
		} else {
			w.add(strings.Repeat("a", statsBytes+1), 1, 0, repeatRecord(1, "t", "1")...)
			w.add("b", 1, 0, repeatRecord(1, "t", "1")...)
		}
		object := mustEncode(t, zstd(), w.rows(1))
		for g := range groupsOf(t, object) {
			if got := statsOf(t, openObject(t, object), g, partitionColumn); got != "no statistics" {
				t.Errorf("%s: %s", name, got)
			}
		}
		roundTrip(t, zstd(), w, object)
	}
}

// If the partition names of a row group do not fit into a dictionary, the group uses no dictionary
// at all. A column chunk with both dictionary pages and plain pages would list its encodings in
// random order.
func TestOversizedDictionaryFallsBackToPlain(t *testing.T) {
	rounds.Slow(t)
	for _, c := range []struct {
		partitions int
		want       string
	}{{10_000, "PLAIN_DICTIONARY"}, {15_000, "PLAIN"}} {
		w := &window{}
		for p := range c.partitions {
			w.add(fmt.Sprintf("customer-with-a-name-of-40-bytes-%07d", p), record.Micros(p), 0,
				repeatRecord(1, "t", "1")...)
		}

		first := mustEncode(t, zstd(), w.rows(2))
		for range 16 {
			if !bytes.Equal(first, mustEncode(t, zstd(), w.rows(2))) {
				t.Fatalf("%d partitions: output differs", c.partitions)
			}
		}

		for _, p := range pagesOf(t, openObject(t, first), 0, partitionColumn) {
			if p.encoding.String() != c.want {
				t.Errorf("%d partitions: %s", c.partitions, p)
			}
		}
		roundTrip(t, zstd(), w, first)
	}
}
