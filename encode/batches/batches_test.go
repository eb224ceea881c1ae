package batches_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/apache/arrow-go/v18/arrow"
	"github.com/apache/arrow-go/v18/arrow/array"

	"queen/encode/batches"
	"queen/encode/parquet"
	"queen/encode/rows"
	"queen/internal/testutil/heaptest"
	"queen/internal/testutil/rounds"
	"queen/internal/testutil/rowstest"
	"queen/stages/record"
	"queen/stages/typed"
)

func newAppend(payloads ...string) rowstest.Append {
	a := rowstest.Append{H: record.Header{TS: 7, Partition: 1, Base: 10, Count: int32(len(payloads))}}
	for i, payload := range payloads {
		a.All = append(a.All, record.Record{Offset: int64(10 + i), TxID: []byte("t"), Payload: []byte(payload)})
		a.H.Weight += int32(record.Weight(1, 1, len(payload)))
	}
	return a
}

func rowsOf(a rowstest.Append) rows.Rows {
	return rows.Rows{
		Appends: []record.Append{{Weight: a.H.Weight}},
		List:    &record.Listing{Partitions: []record.Partition{{ID: 1, Name: "p"}}, Records: int64(a.H.Count)},
		Read:    rowstest.Read([]rowstest.Append{a}),
	}
}

func newRows(payloads ...string) rows.Rows { return rowsOf(newAppend(payloads...)) }

// columnsOf returns the columns c0, c1 and so on.
func columnsOf(types ...typed.ColumnType) []typed.LakeColumn {
	var columns []typed.Column
	for i, t := range types {
		columns = append(columns, typed.Column{Name: fmt.Sprint("c", i), Type: t, Path: []string{fmt.Sprint("c", i)}})
	}
	return typed.NextColumns(nil, columns, 0)
}

var allTypes = []typed.ColumnType{typed.String, typed.Long, typed.Double, typed.Boolean, typed.Timestamp}

func readAll(t *testing.T, r rows.Rows) (all []arrow.RecordBatch) {
	t.Helper()
	_, err := batches.Read(t.Context(), r, func(batch arrow.RecordBatch) error {
		all = append(all, batch)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

func TestBatchHasTheRecordsAndTheirColumns(t *testing.T) {
	a := newAppend(`{"c0":"a","c1":-1,"c2":2.5,"c3":true,"c4":"1970-01-01T00:00:00.000009Z"}`, "",
		`{"c0":[1],"c1":"x","c3":false}`, "{\"c1\":5}\xff", `{"c0":"","c1":3,"c2":0}`)
	a.All[3].Encrypted = true
	r := rowsOf(a)
	r.Columns = columnsOf(allTypes...)

	batch := readAll(t, r)[0]
	for i, want := range []string{
		`["p" "p" "p" "p" "p"]`, "[10 11 12 13 14]", `["t" "t" "t" "t" "t"]`, "[7 7 7 7 7]", "",
		`["a" (null) "[1]" (null) ""]`, "[-1 (null) (null) (null) 3]", "[2.5 (null) (null) (null) 0]",
		"[true (null) false (null) (null)]", "[9 (null) (null) (null) (null)]",
	} {
		if got := batch.Column(i).String(); got != want && want != "" {
			t.Errorf("%s is %s, want %s", batch.ColumnName(i), got, want)
		}
	}

	payloads := batch.Column(4).(*array.String)
	if payloads.Value(0) != string(a.All[0].Payload) || !payloads.IsNull(1) || payloads.Value(3) != `"{\"c1\":5}�"` {
		t.Errorf("the payloads are %s", payloads)
	}
	if slots := batch.Column(6).(*array.Int64).Int64Values(); !slices.Equal(slots, []int64{-1, 0, 0, 0, 3}) {
		t.Errorf("the slots of NULLs are not zero: %d", slots)
	}
}

func TestBatchHasArrowsDecimalsAndDates(t *testing.T) {
	r := newRows(`{"c0":-1.29,"c1":"1965-03-01"}`, `{"c0":"x","c1":5}`, `{"c0":"9999999999999999.99"}`)
	r.Columns = columnsOf(typed.Decimal(18, 2), typed.Date)

	batch := readAll(t, r)[0]
	for i, want := range []string{
		"decimal(18, 2) -1.29 (null) 9999999999999999.99", "date32 1965-03-01 (null) (null)",
	} {
		c := batch.Column(5 + i)
		if got := fmt.Sprint(c.DataType(), " ", c.ValueStr(0), " ", c.ValueStr(1), " ", c.ValueStr(2)); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func TestBatchesEndByRowsOrWeightAndStayValid(t *testing.T) {
	large := `{"c0":"` + strings.Repeat("x", 600_000) + `"}`
	r := newRows(slices.Concat(slices.Repeat([]string{`{"c0":"a"}`}, 1030), []string{large, large, "{}"})...)
	r.Columns = columnsOf(typed.String)

	var got []string
	for _, batch := range readAll(t, r) {
		values := batch.Column(5).(*array.String)
		got = append(got, fmt.Sprintf("%d %.2s %d", batch.NumRows(), values.Value(0), len(values.ValueBytes())))
	}
	if want := []string{"1024 a 1024", "7 a 600006", "2 xx 600000"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestStatisticsEqualThoseOfParquet(t *testing.T) {
	var payloads []string
	for i := range 3000 {
		value := []string{fmt.Sprint(i - 7), "true", `"2026-01-12T10:00:00Z"`, "null", "0.5"}[i%5]
		payloads = append(payloads, fmt.Sprintf(`{"c0":%s,"c1":%[1]s,"c2":%[1]s,"c3":%[1]s,"c4":%[1]s}`, value))
	}
	r := newRows(payloads...)
	r.Columns = columnsOf(allTypes...)

	got, err := batches.Read(t.Context(), r, func(arrow.RecordBatch) error { return nil })
	want, parquetErr := parquet.List()[0].Encode(t.Context(), &bytes.Buffer{}, r)
	if err != nil || parquetErr != nil || !reflect.DeepEqual(got, want) || got.Mismatches[1] != 1800 {
		t.Errorf("got %+v and %v, want %+v and %v", got, err, want, parquetErr)
	}
}

func TestReadFailsUnlessEveryRecordIsWritten(t *testing.T) {
	for name, c := range map[string]struct {
		change         func(*rowstest.Append)
		writeErr, want error
	}{
		"a missing record": {change: func(a *rowstest.Append) { a.All = a.All[:1] }, want: record.ErrCorrupt},
		"another offset":   {change: func(a *rowstest.Append) { a.All[1].Offset++ }, want: record.ErrCorrupt},
		"a failed read":    {change: func(a *rowstest.Append) { a.Err = io.ErrNoProgress }, want: io.ErrNoProgress},
		"a failed write":   {change: func(*rowstest.Append) {}, writeErr: io.ErrShortWrite, want: io.ErrShortWrite},
	} {
		a := newAppend("1", "2")
		c.change(&a)
		_, err := batches.Read(t.Context(), rowsOf(a), func(arrow.RecordBatch) error { return c.writeErr })
		if !errors.Is(err, c.want) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestMemoryOfRead(t *testing.T) {
	rounds.Slow(t)
	heavy := `"` + strings.Repeat("x", 500_000) + `"`
	for name, payload := range map[string]func(i int) string{
		"sparse columns":              func(i int) string { return fmt.Sprintf(`{"c%d":1}`, i%256) },
		"a heavy column that changes": func(i int) string { return fmt.Sprintf(`{"c%d":%s}`, i/2*2%256, heavy) },
		"fewer and fewer fields": func(i int) string { // a string with an escape is a copy
			fields := ""
			for n := range 100 - i {
				fields += fmt.Sprintf(`"c%d":1,`, n)
			}
			return "{" + fields + `"c200":"\n` + heavy[1:] + "}"
		},
	} {
		var payloads []string
		for size := 0; size < 40<<20 && len(payloads) < 5000; size += len(payloads[len(payloads)-1]) {
			payloads = append(payloads, payload(len(payloads)))
		}
		r := newRows(payloads...)
		r.Columns = columnsOf(slices.Repeat([]typed.ColumnType{
			typed.String, typed.Long, typed.String, typed.Decimal(18, 2),
		}, 64)...)

		var peak int64
		before := heaptest.Live()
		_, err := batches.Read(t.Context(), r, func(batch arrow.RecordBatch) error {
			peak = max(peak, heaptest.Live()-before)
			runtime.KeepAlive(batch)
			return nil
		})
		runtime.KeepAlive(r)
		if limit := batches.Memory(r.Columns); err != nil || peak > limit || peak < 1<<20 {
			t.Errorf("%s: %d bytes are held, the limit is %d: %v", name, peak, limit, err)
		}
	}
}
