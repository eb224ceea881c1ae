package audit

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"

	"queen/encode"
	"queen/internal/base/human"
	"queen/internal/lake"
	"queen/internal/testutil/rowstest"
	"queen/stages/record"
	"queen/stages/typed"
)

// packParquet writes sorted rows as the sink does.
func packParquet(t testing.TB, codec, queue string, all []lake.Row, columns ...typed.LakeColumn) []byte {
	t.Helper()
	object, _ := packParquetWithStats(t, codec, queue, all, columns)
	return object
}

func packParquetWithStats(
	t testing.TB, codec, queue string, all []lake.Row, columns []typed.LakeColumn,
) ([]byte, []typed.ColumnStats) {
	t.Helper()
	f, err := encode.NewRegistry().Lookup("parquet", codec, 0)
	if err != nil {
		t.Fatal(err)
	}

	list := record.Listing{Records: int64(len(all))}
	bodies := make([]rowstest.Append, len(all))
	for i, row := range all {
		if i == 0 || row.Partition != all[i-1].Partition || row.Offset <= all[i-1].Offset {
			list.Partitions = append(list.Partitions, record.Partition{ID: record.PartitionID(i), Name: row.Partition})
		}
		bodies[i] = rowstest.Append{
			H: record.Header{
				TS: row.TS, Partition: list.Partitions[len(list.Partitions)-1].ID, Base: row.Offset, Count: 1,
			},
			All: []record.Record{{Offset: row.Offset, TxID: []byte(row.TxID), Payload: row.Payload}},
		}
		list.Appends = append(list.Appends, record.Append{
			Partition: uint32(len(list.Partitions) - 1), Off: uint32(i), Weight: 100,
		})
	}

	var out bytes.Buffer
	stats, err := f.Encode(t.Context(), &out, encode.Rows{
		Appends: list.Appends, List: &list, Workers: 1, Queue: queue, Tenant: tenant, Columns: columns,
		Read: rowstest.Read(bodies),
	})
	if err != nil {
		t.Fatal(err)
	}
	return out.Bytes(), stats.Columns
}

var parquetKey = strings.Replace(key1, "jsonl.zst", "parquet", 1)

// parquetLake returns a lake of one window in a Parquet file, with a matching manifest.
func parquetLake(t testing.TB, codec string, object []byte) memStore {
	t.Helper()
	m := memStore{parquetKey: object}
	text := manifest(1, "1791007200000000", "1791009458377855", codec, parquetKey, object, 4, 3, "1791009457501942",
		"1791009457501943", "")
	text = strings.Replace(text, `"format":"jsonl"`, `"format":"parquet"`, 1)
	i := strings.Index(text, `"writer":"queen-s3/2.0.0 `)
	text = text[:i] +
		fmt.Sprintf(`"writer":"queen-s3/2.0.0 parquet/18 %s","committedAt":"2026-10-03T06:37:44.741000Z"}`, codec)
	m[manifestDir+"0000000001.json"] = []byte(text)
	return m
}

// parquetRows returns records with difficult names and payloads. JSONL would change two of the
// payloads: the one with line breaks, and the missing one.
func parquetRows() []lake.Row {
	const ts = 1791009457501942
	return []lake.Row{
		{Partition: "a\n\"", Offset: 0, TxID: "t\x01", TS: ts, Payload: []byte("{\r\n \"a\":\r1\n}")},
		{Partition: "cust-1", Offset: 5, TxID: "t2", TS: ts, Payload: nil},
		{Partition: "cust-1", Offset: 6, TxID: "t3", TS: ts + 1, Payload: []byte("null")},
		{Partition: "ключ", Offset: 0, TxID: "😀", TS: ts, Payload: []byte(`{"n":9007199254740993123,"t":42.00}`)},
	}
}

func TestParquetLake(t *testing.T) {
	for _, codec := range []string{"zstd", "snappy"} {
		m := parquetLake(t, codec, packParquet(t, codec, "orders", parquetRows()))
		for name, store := range stores(t, m) {
			s, problems := verify(t, store, Options{})
			size := int64(len(m[parquetKey]))
			want := fmt.Sprintf("1 queue, 1 window, 1 data object, 4 records, %s, 0 lost", human.Bytes(size))
			if len(problems) > 0 || s.Bytes != size || s.String() != want {
				t.Errorf("%s, %s: %s, %s", codec, name, s, strings.Join(problems, "\n"))
			}
		}

		var out strings.Builder
		want := `{"partition":"a\n\"","offset":0,"transactionId":"t\u0001","ts":"2026-10-03T06:37:37.501942Z","payload":{   "a": 1 }}
{"partition":"cust-1","offset":5,"transactionId":"t2","ts":"2026-10-03T06:37:37.501942Z","payload":null}
{"partition":"cust-1","offset":6,"transactionId":"t3","ts":"2026-10-03T06:37:37.501943Z","payload":null}
{"partition":"ключ","offset":0,"transactionId":"😀","ts":"2026-10-03T06:37:37.501942Z","payload":{"n":9007199254740993123,"t":42.00}}
`
		if _, err := lake.Cat(t.Context(), m, allQueues, lake.Filter{}, &out); err != nil || out.String() != want {
			t.Errorf("cat: %v, got\n%s", err, out.String())
		}

		out.Reset()
		filter := lake.Filter{Partition: "cust-1", To: new(record.Micros(1791009457501943))}
		_, err := lake.Cat(t.Context(), m, allQueues, filter, &out)
		if err != nil || out.String() != strings.SplitAfter(want, "\n")[1] {
			t.Errorf("cat with a filter: %v, got\n%s", err, out.String())
		}
	}
}

// Verify reports each kind of corruption in a Parquet object. If the problem is in a row, the
// report has the row's number.
func TestParquetCorruptionIsReported(t *testing.T) {
	good := packParquet(t, "zstd", "orders", parquetRows())
	changed := func(change func(rows []lake.Row)) []byte {
		rows := parquetRows()
		change(rows)
		return packParquet(t, "zstd", "orders", rows)
	}

	for name, c := range map[string]struct {
		codec  string
		object []byte
		want   string
	}{
		"another queue": {"zstd", packParquet(t, "zstd", "other", parquetRows()),
			`its footer names tenant "` + tenant + `", queue "other"`},
		"another codec":  {"snappy", good, "is compressed with ZSTD"},
		"cut":            {"zstd", good[:len(good)-1], "cannot be read"},
		"nothing":        {"zstd", nil, "cannot be read: 0 bytes are too few for a Parquet file"},
		"lines":          {"zstd", packZstd(t, lines1), "cannot be read"},
		"trailing bytes": {"zstd", append(slices.Clone(good), 0), "cannot be read"},
		"a hole": {"zstd", changed(func(r []lake.Row) { r[2].Offset = 9 }),
			"row 3 has offset 9 of partition \"cust-1\": 6 to 8 are missing and not listed as lost"},
		"a timestamp": {"zstd", changed(func(r []lake.Row) { r[3].TS = 1791009458377855 }),
			"row 4 has timestamp 2026-10-03T06:37:38.377855Z, outside its window"},
		"a partition": {"zstd", changed(func(r []lake.Row) { r[0].Partition = "cust-1" }),
			"has 2 partitions, its manifest says 3"},
		"no JSON": {"zstd", changed(func(r []lake.Row) { r[3].Payload = []byte("{") }),
			"row 4: payload is not one JSON value"},
		"no UTF-8":       {"zstd", changed(func(r []lake.Row) { r[3].TxID = "\xff" }), "row 4: a name is not UTF-8"},
		"below offset 0": {"zstd", changed(func(r []lake.Row) { r[0].Offset = -1 }), "row 1: has offset -1"},
		"a row too many": {"zstd", packParquet(t, "zstd", "orders",
			append(parquetRows(), lake.Row{Partition: "ы", TxID: "t", TS: 1791009457501942})),
			"has 5 records, its manifest says 4"},
		"a row too few": {"zstd", packParquet(t, "zstd", "orders", parquetRows()[:3]),
			"has 3 records, its manifest says 4"},
		"a byte of a row": {"zstd", flip(good, len(good)/4), "cannot be read"},
	} {
		if _, problems := verify(t, parquetLake(t, c.codec, c.object),
			Options{}); !strings.Contains(strings.Join(problems, "\n"), c.want) {
			t.Errorf("%s: %q is not among\n%s", name, c.want, strings.Join(problems, "\n"))
		}
	}

	m := parquetLake(t, "zstd", good)
	m[parquetKey] = packParquet(t, "snappy", "orders", parquetRows())
	if _, problems := verify(t, m, Options{}); len(problems) < 2 {
		t.Errorf("another object under the key: %q", problems)
	}
}

func flip(b []byte, at int) []byte {
	b = slices.Clone(b)
	b[at] ^= 1
	return b
}

// Verify rejects a Parquet manifest whose compression or writer does not fit the format.
func TestParquetManifest(t *testing.T) {
	for _, change := range [][2]string{
		{`"compression":"zstd"`, `"compression":"gzip"`}, {`"compression":"zstd"`, `"compression":"none"`},
		{"parquet/18 zstd", "parquet/59 zstd"}, {"parquet/18 zstd", "parquet+zstd"},
		{`"format":"parquet"`, `"format":"jsonl"`},
	} {
		m := parquetLake(t, "zstd", packParquet(t, "zstd", "orders", parquetRows()))
		metaKey := manifestDir + "0000000001.json"
		m[metaKey] = bytes.Replace(m[metaKey], []byte(change[0]), []byte(change[1]), 1)
		if _, problems := verify(t, m, Options{}); len(problems) == 0 {
			t.Errorf("%s is fine", change[1])
		}
	}
}

// Parquet cells are compared with the log byte for byte, line breaks included. A missing payload
// and the payload null count as equal, because the log's API does not distinguish them.
func TestParquetAgainstTheLog(t *testing.T) {
	const ts = `"ts":"2026-10-03T06:37:37.501942Z"`
	log := broker{
		"a\n\"": {`{"partition":"p","offset":0,"transactionId":"t\u0001",` + ts + ",\"payload\":{\r\n \"a\":\r1\n}}"},
		"cust-1": {"", "", "", "", "", `{"partition":"p","offset":5,"transactionId":"t2",` + ts + `,"payload":null}`,
			`{"partition":"p","offset":6,"transactionId":"t3","ts":"2026-10-03T06:37:37.501943Z","payload":null}`},
		"ключ": {`{"partition":"p","offset":0,"transactionId":"😀",` + ts +
			`,"payload":{"n":9007199254740993123,"t":42.00}}`},
	}

	for name, change := range map[string]struct {
		do   func(rows []lake.Row)
		want string
	}{
		"as it is":    {func([]lake.Row) {}, ""},
		"flattened":   {func(r []lake.Row) { r[0].Payload = lake.SingleLine(r[0].Payload) }, "row 1 has payload"},
		"not null":    {func(r []lake.Row) { r[1].Payload = []byte("1") }, "row 2 has payload"},
		"null at all": {func(r []lake.Row) { r[3].Payload = nil }, "row 4 has payload"},
	} {
		rows := parquetRows()
		change.do(rows)
		object := packParquet(t, "zstd", "orders", rows)

		s, problems := verify(t, parquetLake(t, "zstd", object), Options{Log: log.log()})
		if text := strings.Join(problems, "\n"); s.Compared != 4 || (change.want == "") != (text == "") ||
			!strings.Contains(text, change.want) {
			t.Errorf("%s: %d compared, %s", name, s.Compared, text)
		}
	}
}
