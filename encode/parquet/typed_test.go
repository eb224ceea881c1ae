package parquet

import (
	"bytes"
	"fmt"
	"slices"
	"testing"

	"github.com/apache/arrow-go/v18/parquet"
	"github.com/apache/arrow-go/v18/parquet/file"

	"queen/stages/record"
	"queen/stages/sinkapi"
)

func typedColumns() []sinkapi.LakeColumn {
	columns, _ := sinkapi.ParseColumns([]byte(`[{"name":"kind","type":"string"},{"name":"id","type":"string"},
		{"name":"n","type":"long"},{"name":"x","type":"double"},{"name":"even","type":"boolean"},
		{"name":"at","type":"timestamptz"},{"name":"no_text","type":"string"},{"name":"no_number","type":"double"}]`))
	return sinkapi.NextColumns(nil, columns, 0)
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
			payload = []string{"", `{"kind":1,"n":"1","x":null}`}[i%7-5]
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
