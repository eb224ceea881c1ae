package encode

import (
	"bytes"
	"reflect"
	"slices"
	"strings"
	"testing"

	"queen/encode/rows"
	"queen/stages"
	"queen/stages/record"
	"queen/stages/typed"
)

func encodeWithColumns(t *testing.T, format string, r Rows, columns []typed.LakeColumn) ([]byte, stages.Stats) {
	t.Helper()
	f, err := Lookup(format, "zstd")
	if err != nil {
		t.Fatal(err)
	}

	var out bytes.Buffer
	r.Columns = columns
	stats, err := f.Encode(t.Context(), &out, r)
	if err != nil {
		t.Fatal(err)
	}
	return out.Bytes(), stats
}

// automaticStatus returns an automatic string column for the field status.
func automaticStatus() []typed.LakeColumn {
	status := typed.Column{Name: "status", Type: typed.String, Path: []string{"status"}}
	return typed.Schema{}.WithAutomatic([]typed.Column{status}, 0).Columns
}

func TestJSONLCountsAsParquetDoesAndKeepsItsBytes(t *testing.T) {
	l := largeWindow(1, 2000) // its totals have two places, and most are above 100
	l.add(9999, "z", 1791007200000000, 0,
		testRecord("no payload", ""),
		testRecord("line break", "{\n\"total\":\"n/a\"}"),
		testRecord("large", `{"text":"`+strings.Repeat("x", 2*rows.BufferBytes)+`","total":0.0042}`),
		testRecord("kafka", record.EnvelopePrefix+`1,"value":{"total":true}}`),
		record.Record{TxID: []byte("encrypted"), Payload: []byte(`{"total":"n/a"}`), Encrypted: true})
	columns := typed.NextColumns(automaticStatus(), []typed.Column{
		{Name: "total", Type: typed.Decimal(3, 1), Path: []string{"total"}},
		{Name: "status_code", Type: typed.Long, Path: []string{"status"}},
	}, 0)

	_, want := encodeWithColumns(t, "parquet", l.rows(1), columns)
	findings := []typed.Findings{{}, {NeededScale: 4}, {IsSplit: true}}
	if want.Mismatches[1] == 0 || !slices.Equal(want.Findings, findings) {
		t.Fatalf("Parquet has the mismatches %v and the findings %+v", want.Mismatches, want.Findings)
	}
	want.Columns = nil

	plain, _ := encodeWithColumns(t, "jsonl", l.rows(1), nil)
	for _, workers := range []int{1, 3, 16} {
		object, got := encodeWithColumns(t, "jsonl", l.rows(workers), columns)
		if !reflect.DeepEqual(got, want) {
			t.Errorf("%d workers: got %+v, want %+v", workers, got, want)
		}
		if !bytes.Equal(object, plain) {
			t.Errorf("%d workers: the columns have changed the object", workers)
		}
	}
}

func TestJSONLChecksNothingWithoutADeclaredColumn(t *testing.T) {
	f, err := Lookup("jsonl", "zstd")
	if err != nil {
		t.Fatal(err)
	}

	for _, columns := range [][]typed.LakeColumn{nil, automaticStatus()} {
		_, stats := encodeWithColumns(t, "jsonl", largeWindow(1, 40).rows(2), columns)
		memory := ColumnMemory(f, columns, 2, 1<<20)
		if stats.Mismatches != nil || stats.Findings != nil || memory != 0 {
			t.Errorf("%d columns: %+v, with %d bytes of memory", len(columns), stats, memory)
		}
	}
}
