package upload

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"queen/internal/base/jsonstream"
	"queen/stages"
	"queen/stages/record"
	"queen/stages/typed"
)

func goldenManifest() *Manifest {
	ts := record.Micros(1791009457501942)
	return &Manifest{
		Sink: "default", Tenant: testTenant.String(), Queue: "orders", K: 1,
		Start: 1791007200000000, End: 1791009458377855,
		Format: "jsonl", Compression: "zstd", Layout: "merged",
		Objects: []Object{
			{
				Key: testDataKey, Bytes: 207, Records: 3,
				SHA256: "5f2ac4baa20940c6c33a5e3c7207ef7d1087db6538fea0cce88cb16ff43def78",
			},
		},
		Records: 3, Bytes: 207, Partitions: 2, MinTS: &ts, MaxTS: &ts, Lost: []LostRange{},
		Writer: "queen-s3/2.0.0 jsonl+zstd", CommittedAt: "2026-10-03T06:37:44.741000Z",
	}
}

// The manifest of the published example is written byte for byte, and read back.
func TestManifestGolden(t *testing.T) {
	want, err := os.ReadFile("testdata/manifest.golden")
	if err != nil {
		t.Fatal(err)
	}
	if got := goldenManifest().Append(nil); string(got) != string(want) {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
	m, err := ParseManifest(want)
	if err != nil {
		t.Fatal(err)
	}
	if d := cmp.Diff(goldenManifest(), m); d != "" {
		t.Error(d)
	}
}

func TestManifestWithColumnsGolden(t *testing.T) {
	want, err := os.ReadFile("testdata/columns.golden")
	if err != nil {
		t.Fatal(err)
	}

	m := goldenManifest()
	total := typed.Column{Name: "total", Type: typed.Double, Path: []string{"order", `"é" <\>`}}
	paid := typed.Column{Name: "Paid", Type: typed.Boolean, Path: []string{""}}
	at := typed.Column{Name: "at", Type: typed.Timestamp, Unit: typed.Seconds, Path: []string{"at"}}
	text := typed.Column{Name: "text", Type: typed.String, Path: []string{"text"}}
	textStats := typed.ColumnStats{Min: []byte{}, Max: []byte("z")}
	m.Columns = []Column{
		{LakeColumn: typed.LakeColumn{ID: 6, Column: total, Since: m.Start - 1}, Mismatches: 2},
		{LakeColumn: typed.LakeColumn{ID: 9, Column: paid, Since: m.Start}},
		{LakeColumn: typed.LakeColumn{ID: 10, Column: at, LenientFlag: true}, Stats: &typed.ColumnStats{Nulls: 3}},
		{LakeColumn: typed.LakeColumn{ID: 11, Column: text}, Stats: &textStats},
	}

	if got := m.Append(nil); string(got) != string(want) {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
	parsed, err := ParseManifest(want)
	if err != nil {
		t.Fatal(err)
	}
	if d := cmp.Diff(m.LakeColumns(), parsed.LakeColumns()); d != "" || !bytes.Equal(parsed.Append(nil), want) {
		t.Errorf("read back as %s\n%s", parsed.Append(nil), d)
	}
}

// Every string in a manifest is read back unchanged, and escaped only where the format requires it.
func TestManifestStringsRoundTrip(t *testing.T) {
	m := goldenManifest()
	m.Queue = "a\"\\/\b\f\n\r\t\x00\x1f\x7f<&>\u2028é😀"
	m.MinTS, m.MaxTS = nil, nil
	m.Lost = []LostRange{{Partition: m.Queue, From: 9007199254740993, To: 1<<63 - 1}, {Partition: "p", From: 0, To: 0}}
	m.Objects = append(m.Objects, Object{Key: "z"})
	text := m.Append(nil)
	want := `"queue":"a\"\\/\b\f\n\r\t\u0000\u001f` + "\x7f<&>\u2028é😀" + `","k":1`
	if !strings.Contains(string(text), want) {
		t.Errorf("no %s in\n%s", want, text)
	}
	got, err := ParseManifest(text)
	if err != nil {
		t.Fatal(err)
	}
	if d := cmp.Diff(m, got); d != "" {
		t.Error(d)
	}
}

// parseCanonical parses a manifest that must be exactly what Append writes.
func parseCanonical(text []byte) (*Manifest, error) {
	m, err := ParseManifest(text)
	if err == nil && !bytes.Equal(m.Append(nil), text) {
		return nil, fmt.Errorf("not in canonical form: %.200s", text)
	}
	return m, err
}

// A later version may add a field of any type and length, at any place.
func TestUnknownManifestFieldsAreIgnored(t *testing.T) {
	want := goldenManifest()
	want.Lost = []LostRange{{Partition: "p", From: 1, To: 2}}
	good := string(want.Append(nil))
	for _, value := range []string{`1e999`, `null`, `"\"]}"`, `[]`, `{"k":[{"objects":7}],"lost":{}}`} {
		text := strings.NewReplacer(`{`, `{"first":`+value+`,`, `}`, `,"last":`+value+`}`).Replace(good)
		got, err := ParseManifest([]byte(text))
		if d := cmp.Diff(want, got); d != "" {
			t.Errorf("with %s: %v\n%s", value, err, d)
		}
	}
	long := `{"long":[` + strings.Repeat(`"partition",`, maxValueBytes/4) + `0],` + good[1:]
	if _, err := ParseManifest([]byte(long)); err != nil {
		t.Error(err)
	}
}

func TestMalformedManifestIsRejected(t *testing.T) {
	good := string(goldenManifest().Append(nil))
	with := func(from, to string) string { return strings.Replace(good, from, to, 1) }
	withStats := func(columnType, stats string) string {
		return with(`"lost":[]`, `"lost":[],"columns":[{"id":6,"name":"a","type":"`+columnType+`","path":["a"],`+
			`"since":0,"stats":`+stats+`}]`)
	}
	if _, err := ParseManifest([]byte(withStats("string", `{"nulls":0,"min":"","max":""}`))); err != nil {
		t.Error(err)
	}

	bad := map[string]string{
		"a short number in stats": withStats("double", `{"nulls":0,"min":"","max":""}`),
		"a long string in stats":  withStats("string", `{"nulls":0,"min":"","max":"`+strings.Repeat("A", 24)+`"}`),
		"stats without max":       withStats("string", `{"nulls":0,"min":""}`),
		"an array":                "[" + good + "]",
		"text after the end":      good + "{}",
		"a repeated field":        with(`"k":1`, `"k":2,"k":1`),
		"a fraction":              with(`"k":1`, `"k":1.5`),
		"null for a list":         with(`"lost":[]`, `"lost":null`),
		"no lost ranges":          with(`"lost":[],`, ``),
		"an empty lost range":     with(`"lost":[]`, `"lost":[{}]`),
		"an object without key":   with(`"key"`, `"name"`),
		"only one timestamp":      with(`"maxTs"`, `"other"`),
		"an endless string":       with(`"k":1`, `"k":1,"x":"`+strings.Repeat("x", maxValueBytes+1)+`"`),
		"text after much space":   good + strings.Repeat(" ", 4*maxValueBytes) + "{}",
		"endless nesting":         with(`"k":1`, `"k":1,"x":`+strings.Repeat("[", 40)+strings.Repeat("]", 40)),
	}
	for n := range len(good) {
		bad[fmt.Sprint("cut after byte ", n)] = good[:n]
	}
	for name, text := range bad {
		if _, err := ParseManifest([]byte(text)); err == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}

// FuzzParseManifest checks that an accepted manifest is valid JSON, and survives a round trip.
func FuzzParseManifest(f *testing.F) {
	f.Add(goldenManifest().Append(nil))
	f.Add(append([]byte(`{"new":[{"a":1}],`), goldenManifest().Append(nil)[1:]...))
	f.Add([]byte(`{"sink":""}`))
	f.Fuzz(func(t *testing.T, text []byte) {
		m, err := ParseManifest(text)
		if err != nil {
			return
		}
		again, err := ParseManifest(m.Append(nil))
		if errors.Is(err, jsonstream.ErrTooLarge) { // each invalid byte of a string has become three
			return
		}
		if !json.Valid(text) || !cmp.Equal(m, again) {
			t.Errorf("%q became %+v, and then %+v: %v", text, m, again, err)
		}
	})
}

// A very long manifest is read without keeping its objects in memory, and is checked like a short
// manifest.
func TestLongManifestIsRead(t *testing.T) {
	m := goldenManifest()
	m.Layout, m.Objects = "per-partition", nil
	for i := range 20_000 {
		m.Objects = append(m.Objects, Object{
			Key: fmt.Sprint("k", i), Bytes: int64(i), SHA256: "x", Range: &stages.Object{
				Partition: fmt.Sprint("p\"", i), Last: int64(i),
			},
		})
	}
	text := m.Append(nil)

	n := 0
	got, err := newManifestParser(bytes.NewReader(text)).manifest(func(o Object) {
		if want := m.Objects[n]; o.Key != want.Key || *o.Range != *want.Range || o.Bytes != want.Bytes {
			t.Fatalf("object %d is %+v", n, o)
		}
		n++
	}, func(LostRange) {}, nil)
	if err != nil || n != len(m.Objects) || got.Objects != nil || got.Writer != m.Writer {
		t.Error(n, got, err)
	}

	for _, c := range [][2]string{
		{`"lastOffset":7}`, `"lastOffset":07}`}, {`"lastOffset":7}`, `"lastOffset":7},`}, {`,"firstOffset":0`, ``},
		{`},{`, `}{`},
	} {
		if !bytes.Contains(text, []byte(c[0])) {
			t.Fatal(c)
		}
		if _, err := ParseManifest(bytes.Replace(text, []byte(c[0]), []byte(c[1]), 1)); err == nil {
			t.Errorf("accepted: %s", c[1])
		}
	}
}
