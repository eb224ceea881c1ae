package queue

import (
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"queen/internal/sinkstate"
	"queen/stages/record"
)

func TestEraseReadsRecordsAsTheToolsPrintThem(t *testing.T) {
	const line = `{"partition":"7","offset":5,"ts":"2026-01-12 10:00:00.12+00"}`
	var compressed bytes.Buffer
	w := gzip.NewWriter(&compressed)
	fmt.Fprintln(w, line)
	w.Close()

	ts := record.MicrosOf(time.Date(2026, 1, 12, 10, 0, 0, 120e6, time.UTC))
	want := record.Runs{{Partition: "7", TS: ts, From: 5, To: 5}}
	for name, text := range map[string]string{
		"DuckDB's COPY":      line + "\n",
		"DuckDB's ARRAY":     "[\n\t" + line + "\n]\n",
		"duckdb -json":       "[" + line + ",\n" + line + "]\n",
		"another zone":       `{"partition":"7","offset":5,"ts":"2026-01-12 15:30:00.12+05:30"}`,
		"no zone":            `{"partition":"7","offset":5,"ts":"2026-01-12 10:00:00.120"}`,
		"numeric partition":  `{"ts":"2026-01-12T10:00:00.12Z","offset":"5","partition":7}`,
		"saved on Windows":   "\ufeff" + line + "\r\n\r\n" + line + "\r\n",
		"UTF-16":             "\xff\xfe" + strings.Join(strings.Split(line, ""), "\x00") + "\x00",
		"gzip":               compressed.String(),
		"lake cat of queues": `{"queue":"orders","tenant":"t",` + line[1:],
		"lake cat": `{"partition":"7","offset":5,"transactionId":"a","ts":"2026-01-12T10:00:00.120000Z",` +
			`"payload":{"queue":"other","offset":9,"ts":null}}`,
	} {
		var in eraseInput
		err := in.parse(strings.NewReader(text), "orders", "")
		if diff := cmp.Diff(want, in.runs()); err != nil || diff != "" {
			t.Errorf("%s: %v\n%s", name, err, diff)
		}
	}
}

func TestEraseNamesABadLineWithoutQuotingIt(t *testing.T) {
	const good = `{"partition":"p","offset":0,"ts":"2026-01-12 10:00:00+00"}` + "\n"
	change := func(old, replacement string) string { return good + strings.Replace(good, old, replacement, 1) }
	for text, want := range map[string]string{
		"":                                    "names no record",
		"[\n\t\n]\n":                          "names no record",
		"name,card\nSECRET,1\n":               "line 1: the input looks like CSV",
		good + `"SECRET"`:                     "line 2: it is not an object",
		good + `{"payload":SECRET}`:           "line 2: not one JSON value",
		"[" + good + `,{"payload":"SECRET"}]`: "element 2: it must have the fields",
		change(`"p"`, `null`):                 "line 2: it must have the fields",
		change(`"p"`, `""`):                   "line 2: the partition is empty",
		change(`"p"`, `["SECRET"]`):           "line 2: the field partition is neither",
		change(`:0,`, `:-1,`):                 "line 2: the offset",
		change(`:0,`, `:1.5,`):                "line 2: the offset",
		change(`:0,`, `:"SECRET",`):           "line 2: the offset",
		change(`:0,`, `:0,"offset":1,`):       "line 2: the field offset is given twice",
		change("2026", "SECRET"):              "line 2: ts is not",
		change("2026", "1969"):                "line 2: ts is not",
		change("{", `{"queue":"clicks",`):     `line 2: it is a record of queue "clicks"`,
	} {
		err := new(eraseInput).parse(strings.NewReader(text), "orders", "")
		if got := fmt.Sprint(err); !strings.Contains(got, want) || strings.Contains(got, "SECRET") {
			t.Errorf("%s: got %q, want %q", text, got, want)
		}
	}
}

// endlessRecords is an input that names the offsets 0, 1, 2 and so on.
type endlessRecords struct {
	bytes.Buffer
	lines int
}

func (r *endlessRecords) Read(p []byte) (int, error) {
	if r.Len() == 0 {
		fmt.Fprintf(r, `{"partition":"p","offset":%d,"ts":"2026-01-12 10:00:00"}`+"\n", r.lines)
		r.lines++
	}
	return r.Buffer.Read(p)
}

func TestEraseStopsReadingAfterAMillionRecords(t *testing.T) {
	var input endlessRecords
	repeated := strings.NewReader(`{"partition":"p","offset":0,"ts":"2026-01-12 10:00:00"}` + "\n")
	err := new(eraseInput).parse(io.MultiReader(repeated, &input), "orders", "")
	if !errors.Is(err, errTooManyRecords) || input.lines != sinkstate.MaxErasedRecords+1 {
		t.Errorf("after %d lines: %v", input.lines, err)
	}
}
