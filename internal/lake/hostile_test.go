package lake

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"reflect"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"

	"queen/internal/testutil/heaptest"
	"queen/internal/testutil/hostile"
	"queen/internal/testutil/rounds"
)

// These tests cover the readers that a broker runs on its own lake.

const (
	manifestKey1 = manifestDir + "0000000001.json"
	someUUID     = "0192f0c1-7a3e-7000-8000-000000000001"
)

// packStream compresses what write writes, as one frame that declares the given window.
func packStream(t *testing.T, window int, write func(io.Writer)) []byte {
	t.Helper()
	var object bytes.Buffer
	z, err := zstd.NewWriter(&object, zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(window),
		zstd.WithEncoderLevel(zstd.SpeedFastest))
	if err != nil {
		t.Fatal(err)
	}
	write(z)
	if err := z.Close(); err != nil {
		t.Fatal(err)
	}
	return object.Bytes()
}

func readStoredCheckpoint(ctx context.Context, object []byte, each PositionFunc) error {
	_, err := ReadCheckpoint(ctx, memStore{checkpointKey1: object}, checkpointKey1, 1, each)
	return err
}

// expectCheapDamage checks that read allocates at most 4 MiB, and fails with a short Damage.
func expectCheapDamage(t *testing.T, want string, read func() error) {
	t.Helper()
	var err error
	hostile.Bounded(t, 4<<20, 1, func() { err = read() })
	if !errors.As(err, new(Damage)) || !strings.Contains(err.Error(), want) || len(err.Error()) > 1000 {
		t.Errorf("want a short Damage with %q, got %d bytes: %.1000v", want, len(fmt.Sprint(err)), err)
	}
}

func TestHostileCheckpointIsDamagedAndTakesLittleMemory(t *testing.T) {
	const head = `{"k":1,"tEnd":2,"positions":[`
	for name, c := range map[string]struct {
		before, repeated, after string
		window                  int
		want                    string
	}{
		"an unknown field": {before: `{"x":"`, repeated: "x", after: `"}`, want: "too large"},
		"a field's name":   {before: `{"`, repeated: "x", after: `":1}`, want: "too large"},
		"a number":         {before: `{"k":`, repeated: "1", after: `}`, want: "too large"},
		"a partition":      {before: head + `["`, repeated: "x", after: `",1]]}`, want: "too large"},
		"a position":       {before: head + `["a",1`, repeated: ",0", after: `]]}`, want: "too large"},
		"white space":      {before: head + `]}`, repeated: " ", want: "too large"},
		"empty positions":  {before: head, repeated: "[],", after: `[]]}`, want: "position 0 has 0 elements"},
		"the zstd window":  {before: head, repeated: " ", window: 16 << 20, want: "window size exceeded"},
	} {
		t.Run(name, func(t *testing.T) {
			object := packStream(t, max(c.window, 512<<10), func(w io.Writer) {
				fmt.Fprint(w, c.before, strings.Repeat(c.repeated, 8<<20/len(c.repeated)), c.after)
			})
			expectCheapDamage(t, c.want, func() error {
				return readStoredCheckpoint(t.Context(), object, func(Position) error { return nil })
			})
		})
	}
}

// A caller keeps the positions, so what is ignored must not reach it.
func TestCheckpointMayHaveSmallUnknownValues(t *testing.T) {
	text := `{"new":{"k":[7]},"k":1,"tEnd":2,"positions":[["a",1,"` + someUUID + `",5,"new"],["b",2,{},{}],` +
		`["c",3,"` + strings.Repeat("x", 60_000) + `"]],"last":1e999}`
	var got []Position
	err := readStoredCheckpoint(t.Context(), packZstd(t, text), func(p Position) error {
		got = append(got, p)
		return nil
	})

	want := []Position{
		{Name: "a", Offset: 1, ID: someUUID, MaxTime: new(int64(5))}, {Name: "b", Offset: 2}, {Name: "c", Offset: 3},
	}
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %.40v: %v", got, err)
	}
}

func checkpointOf(t *testing.T, partitions int) []byte {
	return packStream(t, 512<<10, func(w io.Writer) {
		fmt.Fprint(w, `{"k":1,"tEnd":2,"positions":[["a",0]`)
		for i := 1; i < partitions; i++ {
			fmt.Fprintf(w, `,["customer-%08d",%d,"%s",1791007200000]`, i, i, someUUID)
		}
		fmt.Fprint(w, `]}`)
	})
}

func TestCheckpointOfManyPartitionsIsReadInConstantMemory(t *testing.T) {
	rounds.Slow(t)
	partitions := rounds.Of(5_000_000, 200_000)
	object := checkpointOf(t, partitions)

	before, n := heaptest.Live(), 0
	err := readStoredCheckpoint(t.Context(), object, func(Position) error {
		n++
		if n == partitions && heaptest.Live()-before > 4<<20 {
			t.Errorf("the reader holds %d bytes", heaptest.Live()-before)
		}
		return nil
	})
	if err != nil || n != partitions {
		t.Error(n, err)
	}
}

func TestCanceledReadOfACheckpointStopsAndIsNoDamage(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	err := readStoredCheckpoint(ctx, checkpointOf(t, 5000), func(Position) error {
		cancel()
		return nil
	})
	if !errors.Is(err, context.Canceled) || errors.As(err, new(Damage)) {
		t.Error(err)
	}
}

func TestHostileManifestIsDamagedAndTakesLittleMemory(t *testing.T) {
	good := string(validLake(t)[manifestKey1])
	_, object, _ := strings.Cut(good, `"objects":[`)
	object, _, _ = strings.Cut(object, `]`)
	many := func(entry string) string { return strings.Repeat(entry+",", 6<<20/(len(entry)+1)) + entry }

	for name, c := range map[string]struct{ after, added, want string }{
		"empty objects":       {`"objects":[`, many(`{}`) + ",", "object 0 has no key"},
		"objects without sum": {`"objects":[`, many(`{"key":"a"}`) + ",", "sha256 is"},
		"repeated objects":    {`"objects":[`, many(object) + ",", "a merged window has one"},
		"empty lost ranges":   {`"lost":[`, many(`{}`), "lost range 0 needs"},
		"invalid lost ranges": {`"lost":[`, many(`{"partition":"","from":1,"to":0}`), "lost range 1 to 0"},
		"empty columns":       {`{`, `"columns":[` + many(`{}`) + `],`, "name"},
		"an endless path":     {`{`, `"columns":[{"path":[` + many(`""`) + `]}],`, "too large"},
		"an endless string":   {`"sink":"`, many("x"), "too large"},
		"a long string":       {`"queue":"`, strings.Repeat("x", 16_000), "names tenant"},
	} {
		t.Run(name, func(t *testing.T) {
			store := memStore{manifestKey1: []byte(strings.Replace(good, c.after, c.after+c.added, 1))}
			expectCheapDamage(t, c.want, func() error {
				_, err := ReadManifest(t.Context(), store, "queen", manifestKey1)
				return err
			})
		})
	}
}

func TestDamagedObjectGetsAShortError(t *testing.T) {
	line := `{"partition":"a","offset":0,"transactionId":"t","ts":"` + strings.Repeat("9", 100_000) + `","payload":1}`
	store := memStore{"object": []byte(line + "\n")}
	object := DataObject{Key: "object", Bytes: 1 << 20, SHA256: fmt.Sprintf("%x", sha256.Sum256(store["object"]))}
	m := Manifest{Format: "jsonl", Compression: "none", Objects: []DataObject{object}}
	expectCheapDamage(t, "line 1", func() error {
		return ReadObjects(t.Context(), store, &m, t.TempDir(), Visitor{Row: func(Row) error { return nil }})
	})
}

func TestManifestMayHaveManyEntriesAndSmallUnknownFields(t *testing.T) {
	var texts []string
	for i := range 300 {
		texts = append(texts, fmt.Sprintf(`{"partition":"%03d%s","offset":0,"transactionId":"t",`+
			`"ts":"2026-10-03T06:00:00.000000Z","payload":1}`+"\n", i, strings.Repeat(`\u0001`, 408)))
	}
	store := memStore{}
	store.addWindow(t, Manifest{
		K: 1, Start: 1791007200000000, End: 1791010800000000, Compression: "none", Layout: "per-partition",
		Lost: make([]LostRange, 1000),
	}, texts...)
	store[manifestKey1] = bytes.ReplaceAll(store[manifestKey1], []byte(`{`), []byte(`{"new":[{"k":1e999}],`))

	m, err := ReadManifest(t.Context(), store, "queen", manifestKey1)
	if err != nil || len(m.Objects) != 300 || len(m.Lost) != 1000 {
		t.Error(len(m.Objects), len(m.Lost), err)
	}
}

// FuzzReadCheckpoint checks that only valid JSON with sorted positions is accepted, and that all
// else is a short Damage.
func FuzzReadCheckpoint(f *testing.F) {
	f.Add(`{"k":1,"tEnd":2,"positions":[["a",1],["b",2,"` + someUUID + `",5]]}`)
	f.Add(`{"x":[{"k":1e999}],"positions":[["\u0001",0,7,{}]],"tEnd":2,"k":1} `)
	z, err := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(1<<16))
	if err != nil {
		f.Fatal(err)
	}

	f.Fuzz(func(t *testing.T, text string) {
		last := ""
		err := readStoredCheckpoint(t.Context(), z.EncodeAll([]byte(text), nil), func(p Position) error {
			if p.Name < last || p.Offset < 0 || len(p.ID) > len(someUUID) {
				t.Errorf("%+v follows %q", p, last)
			}
			last = p.Name
			return nil
		})
		if err == nil && !json.Valid([]byte(text)) {
			t.Errorf("accepted %q", text)
		}
		if err != nil && (!errors.As(err, new(Damage)) || len(err.Error()) > 3000) {
			t.Errorf("%q fails with %v", text, err)
		}
	})
}

// FuzzReadManifest checks that the broker's reader accepts nothing that the audit's checks reject,
// and that all else is a short Damage.
func FuzzReadManifest(f *testing.F) {
	good := validLake(f)[manifestKey1]
	f.Add(good)
	f.Add(bytes.Replace(good, []byte(`"lost":[]`), []byte(`"lost":[{"partition":"a","from":1,"to":2}],"x":[{}],`+
		`"columns":[{"id":6,"name":"a","type":"long","path":["a"],"since":0}]`), 1))

	f.Fuzz(func(t *testing.T, text []byte) {
		var m Manifest
		var err error
		r := NewReader(memStore{manifestKey1: text}, Options{Prefix: "queen"})
		hostile.Bounded(t, len(text), 64, func() { m, err = r.ReadManifest(t.Context(), manifestKey1) })
		if err != nil {
			if !errors.As(err, new(Damage)) || len(err.Error()) > 3000 {
				t.Errorf("%q fails with %v", text, err)
			}
			return
		}

		audited, err := ParseManifest(text)
		bad := audited.Check(r.options.ParseKey(manifestKey1))
		if err != nil || len(bad) > 0 || !json.Valid(text) || !reflect.DeepEqual(m, audited) {
			t.Errorf("accepted %q, but the audit finds %q: %v", text, bad, err)
		}
	})
}
