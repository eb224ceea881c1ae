package upload

import (
	"bytes"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"queen/stages"
	"queen/stages/record"
)

func goldenManifest() *Manifest {
	ts := record.Micros(1791009457501942)
	return &Manifest{
		Sink: "default", Tenant: testTenant, Queue: "orders", K: 1, Start: 1791007200000000, End: 1791009458377855,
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

// Only the exact bytes that the writer produces are accepted as a manifest.
func TestManifestIsStrict(t *testing.T) {
	good := string(goldenManifest().Append(nil))
	for name, bad := range map[string]string{
		"empty": "", "newline": good + "\n", "cut": good[:len(good)-1],
		"space":    strings.Replace(good, ":1,", ": 1,", 1),
		"more":     strings.Replace(good, `"k":1`, `"k":1,"x":2`, 1),
		"order":    strings.Replace(good, `"k":1,"tStart":1791007200000000`, `"tStart":1791007200000000,"k":1`, 1),
		"twice":    strings.Replace(good, `"k":1`, `"k":2,"k":1`, 1),
		"fraction": strings.Replace(good, `"k":1`, `"k":1.0`, 1),
		"null":     strings.Replace(good, `"lost":[]`, `"lost":null`, 1),
		"escape":   strings.Replace(good, "orders", `\u006frders`, 1), "array": "[" + good + "]",
	} {
		if m, err := ParseManifest([]byte(bad)); err == nil {
			t.Errorf("%s: accepted as %+v", name, m)
		}
	}
}

// FuzzParseManifest checks that Append writes back exactly what ParseManifest accepts.
func FuzzParseManifest(f *testing.F) {
	f.Add(goldenManifest().Append(nil))
	f.Add([]byte(`{"sink":""}`))
	f.Fuzz(func(t *testing.T, text []byte) {
		m, err := ParseManifest(text)
		if err != nil {
			return
		}
		if got := m.Append(nil); string(got) != string(text) {
			t.Errorf("%q became %q", text, got)
		}
	})
}

// A very long manifest is read without keeping its objects in memory, and as strictly as a short
// one.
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
	}, func(LostRange) {})
	if err != nil || n != len(m.Objects) || got.Objects != nil || got.Writer != m.Writer {
		t.Error(n, got, err)
	}
	for _, c := range [][2]string{
		{`"lastOffset":7}`, `"lastOffset":07}`}, {`"lastOffset":7}`, `"lastOffset":7},`}, {`,"firstOffset":0`, ``},
		{`"partition":"p\"7"`, `"partition":"p\u00227"`}, {`},{`, `}{`},
	} {
		if !bytes.Contains(text, []byte(c[0])) {
			t.Fatal(c)
		}
		if _, err := ParseManifest(bytes.Replace(text, []byte(c[0]), []byte(c[1]), 1)); err == nil {
			t.Errorf("accepted: %s", c[1])
		}
	}
}
