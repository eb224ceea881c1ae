package parquet

import (
	"bytes"
	"errors"
	"fmt"
	"reflect"
	"testing"

	"queen/internal/lake/parquetfile"
	"queen/stages/record"
	"queen/stages/typed"
)

func TestCompactedFileHasItsRowsInOrder(t *testing.T) {
	rows := make([]Row, 30)
	for i := range rows {
		rows[i] = Row{Partition: fmt.Sprint("p", i/2%3), Offset: int64(100 - i), TS: record.Micros(i)}
		if i%5 > 0 {
			rows[i].TxID = fmt.Sprint("tx", i)
			rows[i].Payload = fmt.Appendf(nil, `{"n":%d,"pad":%s}`, i, jsonString(groupWeight/20))
		}
	}

	var object bytes.Buffer
	options := CompactedOptions{Tenant: "t", Queue: "q", Columns: typedColumns()}
	stats, err := snappy().EncodeCompacted(&object, options, func(add func(Row) error) error {
		for _, row := range rows {
			if err := add(row); err != nil {
				return err
			}
		}
		if add(Row{Partition: ""}) == nil {
			t.Error("a record that a compacted file cannot take was accepted")
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}

	file, err := parquetfile.Open(bytes.NewReader(object.Bytes()), int64(object.Len()), "snappy")
	if err != nil {
		t.Fatal(err)
	}
	var got []Row
	for r, err := range file.RowsWithCells() {
		if err != nil {
			t.Fatal(err)
		}
		payload := bytes.Clone(r.Payload)
		got = append(got, Row{Partition: r.Partition, Offset: r.Offset, TxID: r.TxID, TS: r.TS, Payload: payload})
	}
	if groups := groupsOf(t, object.Bytes()); !reflect.DeepEqual(got, rows) || len(groups) != 2 {
		t.Errorf("read %d rows in groups of %v, which differ from the %d rows written", len(got), groups, len(rows))
	}

	n := readColumn(t, openObject(t, object.Bytes()), payloadColumn+3)
	if n[0] != "NULL" || n[1] != "1" || n[29] != "29" {
		t.Errorf("the column n has %v", n)
	}
	if got := fmt.Sprint(stats[2]); got != "{6 [1 0 0 0 0 0 0 0] [29 0 0 0 0 0 0 0]}" {
		t.Errorf("the column n has the stats %s", got)
	}
}

// Each row group takes memory in the footer, so NULLs must not end a group early.
func TestCompactedFileOfTinyRecordsHasFewRowGroups(t *testing.T) {
	var object bytes.Buffer
	options := CompactedOptions{Columns: numberedColumns(typed.MaxColumns, typed.Long)}
	_, err := snappy().EncodeCompacted(&object, options, func(add func(Row) error) (err error) {
		for range 5000 {
			err = errors.Join(err, add(Row{Partition: "p"}))
		}
		return err
	})
	if groups := groupsOf(t, object.Bytes()); err != nil || len(groups) != 1 {
		t.Errorf("the groups have %v rows: %v", groups, err)
	}
}
