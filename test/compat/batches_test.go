package compat

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/apache/arrow-go/v18/arrow/ipc"

	"queen/encode/batches"
	"queen/encode/parquet"
	"queen/encode/rows"
	"queen/internal/testutil/rowstest"
	stored "queen/stages/record"
	"queen/stages/typed"
	"queen/test/harness"
)

const compareBatches = `
import sys, pyarrow as pa, pyarrow.parquet as pq
batches = list(pa.ipc.open_stream(sys.argv[1] + "/batches.arrows"))
for batch in batches:
    batch.validate(full=True)
got, want = pa.Table.from_batches(batches), pq.read_table(sys.argv[1] + "/object.parquet")
assert got.schema.equals(want.schema), (got.schema, want.schema)
print(len(batches), got.num_rows, [name for name in want.column_names if not got[name].equals(want[name])],
      [name for name in want.column_names if got[name].null_count == got.num_rows])
`

// Each value goes to a column of each type, so every column has values, NULLs and mismatches.
func TestPyArrowValidatesRecordBatchesAndFindsTheValuesOfParquet(t *testing.T) {
	t.Parallel()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	values := []string{`"é\n😀"`, `""`, "-7", "2.50", "true", "false", `"2026-01-12T10:00:00.5+01:00"`, "[1, {}]", "null"}
	a := rowstest.Append{H: stored.Header{TS: 1_768_212_000_000_001, Partition: 1, Count: 30_000}}
	for i := range int(a.H.Count) {
		rec := stored.Record{Offset: int64(i), TxID: fmt.Append(nil, "id-", i), Encrypted: i%101 == 1}
		if i%13 != 0 && (i < 3000 || i > 6000) { // some batches have only NULLs
			rec.Payload = fmt.Appendf(nil, `{"s":%s,"l":%[1]s,"d":%[1]s,"b":%[1]s,"t":%[1]s,"unique":"%d"}`,
				values[i%len(values)], i)
		}
		if rec.Encrypted {
			rec.Payload = []byte("\xff\x00")
		}
		a.All = append(a.All, rec)
		a.H.Weight += int32(stored.Weight(len(rec.TxID), 1, len(rec.Payload)))
	}

	columns, err := typed.ParseColumns([]byte(`[{"name":"s","type":"string"},{"name":"l","type":"long"},
		{"name":"d","type":"double"},{"name":"b","type":"boolean"},{"name":"t","type":"timestamptz"},
		{"name":"unique","type":"string"},{"name":"absent","type":"string"}]`))
	must(err)
	r := rows.Rows{
		Appends: []stored.Append{{Weight: a.H.Weight}},
		List:    &stored.Listing{Partitions: []stored.Partition{{ID: 1, Name: "p"}}, Records: int64(a.H.Count)},
		Read:    rowstest.Read([]rowstest.Append{a}),
		Columns: typed.NextColumns(nil, columns, 0),
	}

	var stream, object bytes.Buffer
	w := ipc.NewWriter(&stream, ipc.WithSchema(batches.Schema(r.Columns)))
	_, err = batches.Read(t.Context(), r, w.Write)
	must(err)
	must(w.Close())
	_, err = parquet.List()[0].Encode(t.Context(), &object, r)
	must(err)

	dir := t.TempDir()
	must(os.WriteFile(filepath.Join(dir, "batches.arrows"), stream.Bytes(), 0o600))
	must(os.WriteFile(filepath.Join(dir, "object.parquet"), object.Bytes(), 0o600))
	bins, err := harness.Build()
	must(err)
	out, err := exec.Command(bins.Python, "-c", compareBatches, dir).CombinedOutput()
	if string(out) != "30 30000 [] ['absent']\n" {
		t.Errorf("%s%v", out, err)
	}
}
