package push

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/klauspost/compress/zstd"

	"queen/internal/config"
	"queen/internal/testutil/rounds"
)

func TestInputBecomesRecordsOrIsRefused(t *testing.T) {
	z := string(zstd.EncodeTo(nil, []byte("[1,2]")))
	for _, c := range []struct{ file, input, records, err string }{
		{"", "", "", ""},
		{"", `[1.00, "],\"\\" ,[2,{"a":[]}]]`, `1.00|"],\"\\"|[2,{"a":[]}]|`, ""},
		{"", "\ufeff\r\n[\r\n {\n \"a\": 1e400},\r\n null\r\n]\r\n\n", "{\n \"a\": 1e400}|null|", ""},
		{"", "[ ]\n", "", ""},
		{"", "[1,2]\n\n[3]", "[1,2]|[3]|", ""},
		{"a.jsonl", "[1,2]\n", "[1,2]|", ""},
		{"", "[1][2]", "", "line 1: not one JSON value"},
		{"", "[1,]", "1|", "element 2: not one JSON value"},
		{"", "[,1]", "", "element 1: not one JSON value"},
		{"", "[1,23", "1|", "element 2: the input ends"},
		{"", "[\n1]\n[2]", "1|", "text follows the array"},
		{"", "[\n]2", "", "text follows the array"},
		{"", z, "1|2|", ""},
		{"a.ndjson.zst", z, "[1,2]|", ""},
		{"a.zst", z[:len(z)-1], "", "truncated"},
		{"a.zst", "", "", "truncated"},
		{"a b", `"id","name"`, "", "CSV. Convert it, and push the result:\n  duckdb -c \"COPY (FROM read_csv('a b',"},
		{"a.csv", "id\n1", "", "CSV"},
		{"", "id\tname", "", "TSV"},
		{"$(a)", "PAR1\x15\x00", "", "read_parquet('FILE')"},
		{"", "\xff\xfe[\x00]\x00", "", "iconv"},
		{"", "{\r\n}", "", "jq -c ."},
		{"", "{\"features\":[{},\n{}]}", "", ".data[]"},
		{"", "{},\n{}", "", "not one JSON value"},
		{"", "{a:1,b:2}", "", "not one JSON value"},
	} {
		for _, reader := range []func(io.Reader) io.Reader{iotest.OneByteReader, iotest.DataErrReader} {
			records := ""
			o := options{Queue: "q", File: c.file}
			err := o.scan(newDecompressor(reader(strings.NewReader(c.input)), c.file), func(l line) error {
				records += string(l.Payload) + "|"
				return nil
			})
			if records != c.records || (err == nil) != (c.err == "") || !strings.Contains(fmt.Sprint(err), c.err) {
				t.Errorf("%s %q: got %q, %v", c.file, c.input, records, err)
			}
		}
	}
}

func TestLargeArrayIsPushedBeforeItsEndIsRead(t *testing.T) {
	rounds.Slow(t)
	in := strings.NewReader("[" + strings.Repeat("1,", config.MaxBodyLimit/2+chunkSize))
	stop := errors.New("got an element")
	if err := (&options{Queue: "q"}).scan(in, func(line) error { return stop }); err != stop || in.Len() == 0 {
		t.Errorf("%v, with %d bytes unread", err, in.Len())
	}
}
