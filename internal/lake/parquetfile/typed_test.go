package parquetfile_test

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"iter"
	"math"
	"strings"
	"testing"

	"queen/internal/lake/parquetfile"
	"queen/stages/typed"
)

func typedColumn(id int, name string, t typed.ColumnType) typed.LakeColumn {
	return typed.LakeColumn{ID: id, Column: typed.Column{Name: name, Type: t, Path: []string{name}}}
}

func firstError(rows iter.Seq2[parquetfile.Row, error]) error {
	for _, err := range rows {
		if err != nil {
			return err
		}
	}
	return nil
}

func TestWrongStatisticsOfTypedColumnsAreDetected(t *testing.T) {
	columns := []typed.LakeColumn{typedColumn(6, "n", typed.Long), typedColumn(7, "x", typed.Double)}
	good := encodeColumns(t, "zstd", columns, []string{"p"}, `{"n":1234,"x":-2.5}`, "{}", `{"n":5678,"x":7.5}`)
	footer := len(good) - 8 - int(binary.LittleEndian.Uint32(good[len(good)-8:]))
	for _, bound := range []uint64{1234, 5678, math.Float64bits(-2.5), math.Float64bits(7.5)} {
		bad := append(good[:footer:footer], bytes.ReplaceAll(good[footer:],
			binary.LittleEndian.AppendUint64(nil, bound), binary.LittleEndian.AppendUint64(nil, bound+1))...)
		f, err := parquetfile.Open(bytes.NewReader(bad), int64(len(bad)), "zstd")
		if err != nil {
			t.Fatal(err)
		}
		if err := firstError(f.RowsWithCells()); !strings.Contains(fmt.Sprint(err), "has statistics from") {
			t.Errorf("bound %x: %v", bound, err)
		}
		if err := firstError(f.Rows()); err != nil {
			t.Errorf("Rows has read a typed column: %v", err)
		}
	}
}

func TestInvalidTypedColumnsAreRejected(t *testing.T) {
	first := typedColumn(7, "a", typed.Long)
	for want, second := range map[string]typed.LakeColumn{
		"ids must ascend":      typedColumn(7, "b", typed.Long),
		"in the schema twice":  typedColumn(8, "A", typed.Long),
		"already has a column": typedColumn(8, "dt", typed.Long),
	} {
		object := encodeColumns(t, "zstd", []typed.LakeColumn{first, second}, []string{"p"}, "{}")
		if _, err := countRows(object, "zstd"); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

// Each of the two columns fits into the limit, but a reader would hold both.
func TestTypedColumnsShareOneMemoryLimit(t *testing.T) {
	columns := []typed.LakeColumn{typedColumn(6, "a", typed.String), typedColumn(7, "b", typed.String)}
	text := strings.Repeat("x", 3000)
	object := encodeColumns(t, "zstd", columns, []string{"p"}, `{"a":"`+text+`","b":"`+text+`"}`)
	f, err := parquetfile.OpenLimited(bytes.NewReader(object), int64(len(object)), "zstd", 5000)
	if err != nil {
		t.Fatal(err)
	}
	if err := firstError(f.RowsWithCells()); !strings.Contains(fmt.Sprint(err), "more than 5000 bytes") {
		t.Error(err)
	}
}
