package parquet

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/apache/arrow-go/v18/parquet"
	"github.com/apache/arrow-go/v18/parquet/file"

	"queen/encode/extract"
	"queen/internal/lake/parquetfile"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
	"queen/stages/typed"
)

func typedColumns() []typed.LakeColumn {
	columns, _ := typed.ParseColumns([]byte(`[{"name":"kind","type":"string"},{"name":"id","type":"string"},
		{"name":"n","type":"long"},{"name":"x","type":"double"},{"name":"even","type":"boolean"},
		{"name":"at","type":"timestamptz"},{"name":"no_text","type":"string"},{"name":"no_number","type":"double"}]`))
	return typed.NextColumns(nil, columns, 0)
}

// readCells returns the cells of a column chunk as text.
func readCells[T any](t *testing.T, rows int64, read func(int64, []T, []int16, []int16) (int64, int, error)) []string {
	values, levels := make([]T, rows), make([]int16, rows)
	if n, _, err := read(rows, values, levels, nil); n != rows || err != nil {
		t.Fatalf("read %d of %d rows: %v", n, rows, err)
	}
	cells := slices.Repeat([]string{"NULL"}, int(rows))
	for i, level := range levels {
		if level == 1 {
			cells[i] = fmt.Sprint(values[0])
			values = values[1:]
		}
	}
	return cells
}

func readColumn(t *testing.T, f *file.Reader, index int) (cells []string) {
	for g := range f.NumRowGroups() {
		column, err := f.RowGroup(g).Column(index)
		if err != nil {
			t.Fatal(err)
		}
		switch rows := f.RowGroup(g).NumRows(); c := column.(type) {
		case *file.ByteArrayColumnChunkReader:
			cells = append(cells, readCells[parquet.ByteArray](t, rows, c.ReadBatch)...)
		case *file.Int64ColumnChunkReader:
			cells = append(cells, readCells(t, rows, c.ReadBatch)...)
		case *file.Float64ColumnChunkReader:
			cells = append(cells, readCells(t, rows, c.ReadBatch)...)
		case *file.BooleanColumnChunkReader:
			cells = append(cells, readCells(t, rows, c.ReadBatch)...)
		}
	}
	return cells
}

// The first page has only NULLs, and each later page has further strings.
func TestBytesOfAGrowingDictionaryStayTheSame(t *testing.T) {
	w := &window{}
	all := repeatRecord(2*pageRows+1, "t", "{}")
	for i := range pageRows + 1 {
		all[pageRows+i].Payload = fmt.Appendf(nil, `{"kind":"%d"}`, 4*i/pageRows)
	}
	w.add("p", 1, 0, all...)
	r := w.rows(1)
	r.Columns = typedColumns()[:1]

	if got := crc32.ChecksumIEEE(mustEncode(t, zstd(), r)); got != 0x588afa23 {
		t.Errorf("the checksum is %#x: other bytes need another encoder id", got)
	}
}

// The window has two row groups, and the first group has several pages in each column.
func TestTypedColumnsHaveTheValuesOfThePayloads(t *testing.T) {
	const records = 70_000
	all := make([]record.Record, records)
	want := make([][]string, len(typedColumns()))
	for i := range all {
		kind := []string{"", "a", "b"}[i%3]
		payload := fmt.Sprintf(`{"kind":%q,"id":"%d","n":%d,"x":%d.5,"even":%t,"at":"1970-01-01T00:00:00.%06dZ",`+
			`"padding":%s}`, kind, i, -i, i, i%2 == 0, i, jsonString(60))
		cells := []any{kind, i, -i, float64(i) + 0.5, i%2 == 0, i, "NULL", "NULL"}
		if i%7 >= 5 {
			payload = []string{"", `{"kind":"\ud800","n":"01","x":null}`}[i%7-5]
			cells = slices.Repeat([]any{"NULL"}, len(cells))
		}

		all[i] = record.Record{TxID: []byte("t"), Payload: []byte(payload)}
		for c, cell := range cells {
			want[c] = append(want[c], fmt.Sprint(cell))
		}
	}

	w := &window{}
	w.add("p", 1, 0, all...)
	r := w.rows(1)
	r.Columns = typedColumns()
	var object bytes.Buffer
	stats, err := zstd().Encode(t.Context(), &object, r)
	if err != nil || !slices.Equal(stats.Mismatches, []int64{records / 7, 0, records / 7, 0, 0, 0, 0, 0}) {
		t.Fatalf("mismatches %d, error %v", stats.Mismatches, err)
	}

	const nulls, last = 2 * records / 7, records - 3
	bits := func(n int64) []byte { return binary.LittleEndian.AppendUint64(nil, uint64(n)) }
	double := func(f float64) []byte { return bits(int64(math.Float64bits(f))) }
	wantStats := []typed.ColumnStats{
		{Nulls: nulls, Min: []byte{}, Max: []byte("b")},
		{Nulls: nulls, Min: []byte("0"), Max: []byte("9999")},
		{Nulls: nulls, Min: bits(-last), Max: bits(0)},
		{Nulls: nulls, Min: double(0.5), Max: double(last + 0.5)},
		{Nulls: nulls, Min: bits(0), Max: bits(1)},
		{Nulls: nulls, Min: bits(0), Max: bits(last)},
		{Nulls: records},
		{Nulls: records},
	}
	if !reflect.DeepEqual(stats.Columns, wantStats) {
		t.Errorf("got the stats %v, want %v", stats.Columns, wantStats)
	}

	f := openObject(t, object.Bytes())
	if f.NumRowGroups() != 2 {
		t.Errorf("%d row groups", f.NumRowGroups())
	}

	for i, c := range r.Columns {
		index := payloadColumn + 1 + i
		if !slices.Equal(readColumn(t, f, index), want[i]) {
			t.Errorf("column %s has other values", c.Name)
		}
		chunk, _ := f.MetaData().RowGroup(0).ColumnChunk(index)
		id := f.MetaData().Schema.Column(index).SchemaNode().FieldID()
		if chunk.HasDictionaryPage() != (c.Name == "kind") || int(id) != c.ID {
			t.Errorf("column %s: dictionary %t, field id %d", c.Name, chunk.HasDictionaryPage(), id)
		}
	}

	r.Workers = 8
	if !bytes.Equal(mustEncode(t, zstd(), r), object.Bytes()) {
		t.Error("the bytes depend on the number of workers")
	}
}

// Each group begins with other shapes than the group before, and the last ones fill the parser's cache. A worker
// that has built other groups before must write the same bytes.
func TestBytesDoNotDependOnEarlierShapes(t *testing.T) {
	w := &window{}
	for group := range 6 {
		all := make([]record.Record, 300)
		for i := range all {
			var fields []string
			for n := range 3 * group {
				fields = append(fields, fmt.Sprintf(`"c%d":%*d`, (i*(n+1)+group)%200, n%3, i))
			}
			all[i] = record.Record{TxID: []byte("t"), Payload: []byte("{" + strings.Join(fields, ",") + "}")}
		}
		w.add("p", record.Micros(group+1), int64(group*len(all)), all...)
	}
	r := w.rows(1)
	r.Columns = numberedColumns(200, typed.String, typed.Long, typed.Double)
	for i := range r.Appends {
		r.Appends[i].Weight = groupWeight
	}

	f := zstd()
	object := mustEncode(t, f, r)
	checkCells(t, f, object, r.Columns)
	for _, r.Workers = range []int{1, 2, 4} {
		if !bytes.Equal(mustEncode(t, f, r), object) {
			t.Errorf("%d workers write other bytes", r.Workers)
		}
	}
}

// The window has two row groups, each with several arrays in a column. The strict reader checks the logical and
// the physical types, and the statistics of each chunk.
func TestDecimalsAndDatesHaveTheirParquetTypes(t *testing.T) {
	values := []string{
		"1.28", "-1.29", "9999999.99", "-9999999.99", "99999999.99", `"-9999999999999999.99"`, "null", `"n/a"`,
		`"0001-01-01"`, `"1969-12-31"`, `"9999-12-31"`,
	}
	w := &window{}
	for group := range 2 {
		all := make([]record.Record, 6000)
		for i := range all {
			payload := fmt.Appendf(nil, `{"c0":%s,"c1":%[1]s,"c2":%[1]s,"c3":%[1]s}`, values[i%(len(values)-group)])
			all[i] = record.Record{TxID: []byte("t"), Payload: payload}
		}
		w.add("p", record.Micros(group+1), int64(group*len(all)), all...)
	}
	r := w.rows(1)
	r.Columns = numberedColumns(4, typed.Decimal(9, 2), typed.Decimal(10, 2), typed.Decimal(18, 2), typed.Date)
	for i := range r.Appends {
		r.Appends[i].Weight = groupWeight
	}

	var object bytes.Buffer
	stats, err := zstd().Encode(t.Context(), &object, r)
	if err != nil {
		t.Fatal(err)
	}
	checkCells(t, zstd(), object.Bytes(), r.Columns)

	f := openObject(t, object.Bytes())
	for i, want := range []string{
		"INT32 Decimal(precision=9, scale=2) -999999999 999999999",
		"INT64 Decimal(precision=10, scale=2) -999999999 9999999999",
		"INT64 Decimal(precision=18, scale=2) -999999999999999999 9999999999",
		"INT32 Date -719162 2932896",
	} {
		c, s := f.MetaData().Schema.Column(payloadColumn+1+i), stats.Columns[i]
		got := fmt.Sprintf("%s %s %d %d", c.PhysicalType(), c.LogicalType(),
			int64(binary.LittleEndian.Uint64(s.Min)), int64(binary.LittleEndian.Uint64(s.Max)))
		if got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
	if got := crc32.ChecksumIEEE(object.Bytes()); got != 0xb199ec1e {
		t.Errorf("the checksum is %#x: other bytes need another encoder id", got)
	}
}

// numberedColumns returns the columns c0, c1 and so on. Their types repeat the given types.
func numberedColumns(n int, types ...typed.ColumnType) []typed.LakeColumn {
	var columns []typed.Column
	for i := range n {
		name := fmt.Sprintf("c%d", i)
		columns = append(columns, typed.Column{Name: name, Type: types[i%len(types)], Path: []string{name}})
	}
	return typed.NextColumns(nil, columns, 0)
}

// checkCells reads an object with the strict reader, which checks encodings and statistics, and
// compares each cell with what the writer has extracted.
func checkCells(t *testing.T, f Format, object []byte, columns []typed.LakeColumn) {
	t.Helper()
	opened, err := parquetfile.Open(bytes.NewReader(object), int64(len(object)), f.Compression())
	if err != nil || len(opened.Columns) != len(columns) {
		t.Fatalf("%+v, error %v", opened, err)
	}

	extractor := extract.New(columns)
	for row, err := range opened.RowsWithCells() {
		if err != nil {
			t.Fatal(err)
		}
		all := make([]extract.Value, len(columns))
		for _, v := range extractor.Extract(row.Payload) {
			all[v.Column] = v
		}
		for i, want := range all {
			got := row.Cells[i]
			same := got.Bits == want.Bits && bytes.Equal(got.Text, want.Text)
			if got.Present != (want.State == extract.Present) || (got.Present && !same) {
				t.Fatalf("offset %d, column %d: got %.200s", row.Offset, i, fmt.Sprint(got, ", want ", want))
			}
		}
	}
}

// Each case gives the same JSON value to a column of each type. The hash covers the zstd objects of
// the fast cases. If it changes, layoutVersion must change too.
func TestEdgeCasesOfTypedColumns(t *testing.T) {
	const golden = "38400be4615d06353423230566579d27f18d494dd3a5cc75ab131198feb5743b"
	cycle := func(values ...string) func(int) string {
		return func(i int) string { return values[i%len(values)] }
	}
	// nullPages makes the first and the third page of a chunk all NULL.
	nullPages := func(value func(int) string) func(int) string {
		return func(i int) string {
			if i/pageRows != 1 {
				return "null"
			}
			return value(i)
		}
	}
	const year1, year9999 = `"0001-01-01T00:00:00Z"`, `"9999-12-31T23:59:59.999999Z"`

	cases := []struct {
		name             string
		records, columns int // 5 columns by default
		value            func(row int) string
		slow             bool
	}{
		{name: "no records"},
		{name: "only NULL", records: 10, value: cycle("null")},
		{name: "only empty strings", records: 10, value: cycle(`""`)},
		{name: "one empty string", records: 1, value: cycle(`""`)},
		{name: "only -0", records: 2, value: cycle("-0", "-0.0")},
		{name: "only 0", records: 2, value: cycle("0")},
		{name: "both zeros", records: 3, value: cycle("0", "-0")},
		{name: "negative", records: 3, value: cycle("-1", "-2", "-5e-324")},
		{name: "positive", records: 3, value: cycle("1", "2", "5e-324")},
		{name: "largest long", records: 2, value: cycle("9223372036854775807")},
		{name: "smallest long", records: 2, value: cycle("-9223372036854775808")},
		{name: "largest double", records: 2, value: cycle("1.7976931348623157e308")},
		{name: "smallest double", records: 2, value: cycle("-1.7976931348623157e308")},
		{name: "extremes", records: 7, value: cycle("9223372036854775807", "-9223372036854775808",
			"1.7976931348623157e308", "-1.7976931348623157e308", "1e400", year1, year9999)},
		{name: "64 columns", records: 50, columns: 64, value: cycle("1", `"a"`, "true", year1, "2.5", "null")},
		{name: "booleans across batches", records: 3*batchRows + 5, value: cycle("true", "false", "null", "true", "1")},
		{name: "a string above a page", records: 3, columns: 1, value: cycle(`"a"`, jsonString(pageBytes+9), `""`)},
		{name: "booleans across pages", slow: true, records: 2*pageRows + 13,
			value: cycle("true", "false", "null", "true", "true", "false", "false")},
		{name: "NULL pages", slow: true, records: 2*pageRows + 13, value: nullPages(cycle(`"a"`, "7", "true", year1))},
		{name: "NULL pages without a dictionary", slow: true, records: 2*pageRows + 13,
			value: nullPages(func(i int) string { return fmt.Sprintf(`"%d"`, i) })},
		{name: "one string in several pages", slow: true, records: 2*pageRows + 13, value: cycle(`""`)},
		{name: "a dictionary that is too large", slow: true, records: 4400, columns: 1,
			value: func(i int) string { return fmt.Sprintf(`"%01000d"`, i/4) }},
		{name: "a dictionary only in the second group", slow: true, records: 120_000, columns: 1,
			value: func(i int) string { return fmt.Sprintf(`"%d"`, min(i, 100_000)) }},
	}

	hash := sha256.New()
	for _, c := range cases {
		if c.slow && !rounds.Long() {
			continue
		}

		t.Run(c.name, func(t *testing.T) {
			columns := numberedColumns(cmp.Or(c.columns, 5),
				typed.String, typed.Long, typed.Double, typed.Boolean, typed.Timestamp)
			w := &window{}
			for i := range c.records {
				var fields []string
				for _, column := range columns {
					fields = append(fields, `"`+column.Name+`":`+c.value(i))
				}
				w.add("p", record.Micros(i+1), int64(i), repeatRecord(1, "t", "{"+strings.Join(fields, ",")+"}")...)
			}
			for i := range columns {
				// The bytes of a column from an earlier build must not change.
				columns[i].Version = 0
				columns[i].LenientFlag = true
			}

			for _, f := range []Format{zstd(), snappy()} {
				r := w.rows(1)
				r.Columns = columns
				object := mustEncode(t, f, r)
				checkCells(t, f, object, columns)
				if !c.slow && f.Compression() == "zstd" {
					hash.Write(object)
				}

				for _, r.Workers = range []int{8, 2}[:rounds.Of(2, 1)] {
					if !bytes.Equal(mustEncode(t, f, r), object) {
						t.Errorf("%s: %d workers write other bytes", f.Compression(), r.Workers)
					}
				}
			}
		})
	}

	if got := fmt.Sprintf("%x", hash.Sum(nil)); got != golden {
		t.Errorf("the hash is %s, want %s: changed bytes need a new Encoder() id", got, golden)
	}
}
