package parquet

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"queen/encode/rows"
	"queen/internal/testutil/rounds"
	"queen/stages"
	"queen/stages/record"
)

// Each append is read once, unless it is divided among several row groups.
func TestAppendsAreReadOnce(t *testing.T) {
	w := &window{}
	for i, n := range []int{3, 3, 3, 20, 1} {
		w.add("p", record.Micros(i+1), int64(100*i), repeatRecord(n, "t", payloadOfWeight(1<<20))...)
	}

	r := w.rows(3)
	reads := make([]atomic.Int32, len(r.Appends))
	read := r.Read
	r.Read = func(ctx context.Context, as []record.Append, into func(int, record.Body) error) error {
		for _, a := range as {
			reads[a.Off].Add(1)
		}
		return read(ctx, as, into)
	}

	roundTrip(t, snappy(), w, mustEncode(t, snappy(), r))
	for i, want := range []int32{1, 1, 1, 3, 1} {
		if got := reads[i].Load(); got != want {
			t.Errorf("append %d was read %d times, want %d", i, got, want)
		}
	}
}

// All workers build row groups while the first group cannot be read, and no further group is begun.
func TestWorkersBuildGroupsAtTheSameTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const workers = 3
		w := &window{}
		for i := range 5 {
			w.add("p", record.Micros(i+1), int64(5*i), repeatRecord(5, "t", payloadOfWeight(1<<20))...)
		}

		r := w.rows(workers)
		release := make(chan struct{})
		var finished atomic.Int32
		read := r.Read
		r.Read = func(ctx context.Context, as []record.Append, into func(int, record.Body) error) error {
			if as[0].Off == 0 {
				<-release
			}
			defer finished.Add(1)
			return read(ctx, as, into)
		}

		go func() {
			synctest.Wait()
			if n := finished.Load(); n != workers-1 {
				t.Errorf("%d groups were read before the first, want %d", n, workers-1)
			}
			close(release)
		}()
		roundTrip(t, snappy(), w, mustEncode(t, snappy(), r))
	})
}

// A failure ends the workers that wait for their turn to add a large record.
func TestFailureEndsWaitingWorkers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &window{}
		for i := range 3 {
			w.add("p", record.Micros(i+1), int64(i), repeatRecord(1, "t", payloadOfWeight(5<<20))...)
		}
		w.bodies[0].Err = record.ErrCorrupt
		if _, err := snappy().Encode(t.Context(), io.Discard, w.rows(3)); !errors.Is(err, record.ErrCorrupt) {
			t.Error(err)
		}
	})
}

// Random windows are read back unchanged, and their bytes are the same for any number of readers.
func TestRandomWindows(t *testing.T) {
	rounds.Slow(t)
	for seed := range uint64(rounds.Of(24, 4)) {
		r := rand.New(rand.NewPCG(seed, 7))
		w := randomWindow(r)
		f := List()[int(seed)%len(List())]
		object := mustEncode(t, f, w.rows(1+r.IntN(5)))
		roundTrip(t, f, w, object)
		if again := mustEncode(t, f, w.rows(1+r.IntN(5))); !bytes.Equal(object, again) {
			t.Errorf("seed %d: output differs", seed)
		}
	}
}

var (
	oddNames = []string{
		"", "\x00", "\x01\n\"\\", " ", "%2F",
		"-", "0", "A", "a", "a\u0301", "cust-1", "tenant=x", "zz", "é", "ключ", "注文", "🛒",
	}
	oddPayloads = []string{
		"", "null", `""`, "{\r\n \"a\":\r1\n}", `{"a":1,"a":2}`, "42.00", "-0", "1E+400", `"\u0000"`, `"\ud800"`,
		"\"\u2028\x7f\"", `[[[[]]]]`, "9007199254740993123",
	}
)

// randomWindow returns a window with unusual names, transaction ids and payloads. Its appends have
// between 1 and 300 records.
func randomWindow(r *rand.Rand) *window {
	w := &window{}
	for _, name := range oddNames {
		if r.IntN(3) == 0 || (name == "" && r.IntN(2) == 0) {
			continue
		}

		ts, base := record.Micros(r.Int64N(1<<50)-1<<49), r.Int64N(1<<40)
		for range r.IntN(30) {
			records := make([]record.Record, 1+r.IntN(1+r.IntN(300)))
			for j := range records {
				rec := record.Record{
					TxID:    []byte(oddNames[r.IntN(len(oddNames))]),
					Payload: []byte(oddPayloads[r.IntN(len(oddPayloads))]),
				}
				switch r.IntN(200) {
				case 0:
					rec.Payload = []byte(jsonString(2 + r.IntN(1<<r.IntN(22))))
				case 1:
					rec.TxID = bytes.Repeat([]byte("x"), r.IntN(65_536))
				}
				records[j] = rec
			}

			w.add(name, ts, base, records...)
			ts, base = ts+1+record.Micros(r.IntN(1000)), base+int64(len(records))
		}
	}
	return w
}

// failingWriter is a writer that fails at a given byte.
type failingWriter struct {
	left  int
	err   error // nil means a short write without an error
	panic bool
}

func (f *failingWriter) Write(p []byte) (int, error) {
	f.left -= len(p)
	if f.left >= 0 {
		return len(p), nil
	}
	if f.panic {
		panic("in the writer")
	}
	return len(p) + f.left, f.err
}

// Encode returns every error of the writer, at whatever byte it occurs. The Parquet library must
// not hide the error.
func TestWriterErrors(t *testing.T) {
	rounds.Slow(t)
	w := &window{}
	for i := range 21 {
		w.add("p", record.Micros(i+1), int64(5_000*i), repeatRecord(5_000, "tx", "1")...)
	}

	boom := errors.New("boom")
	size := len(mustEncode(t, zstd(), w.rows(2)))
	offsets := []int{0, 1, 3, 4, 5, 1000, size / 2, size - 9, size - 8, size - 4, size - 1}
	for step := size / 11; step < size; step += size / rounds.Of(11, 2) {
		offsets = append(offsets, step)
	}

	for _, at := range offsets {
		if _, err := zstd().Encode(t.Context(), &failingWriter{left: at, err: boom}, w.rows(2)); !errors.Is(err, boom) {
			t.Errorf("byte %d of %d: %v", at, size, err)
		}
		if _, err := zstd().Encode(t.Context(), &failingWriter{left: at}, w.rows(2)); !errors.Is(err,
			io.ErrShortWrite) {
			t.Errorf("short at byte %d of %d: %v", at, size, err)
		}
		var p *stages.PanicError
		if _, err := zstd().Encode(t.Context(), &failingWriter{left: at, panic: true}, w.rows(2)); !errors.As(err,
			&p) &&
			(err == nil || !strings.Contains(err.Error(), "in the writer")) {
			t.Errorf("a panic at byte %d of %d: %v", at, size, err)
		}
	}

	if _, err := zstd().Encode(t.Context(), &failingWriter{left: size, err: boom}, w.rows(2)); err != nil {
		t.Errorf("after the last byte: %v", err)
	}
}

// The window fails before its footer is written if the records differ from the listing or from
// their header, also in an append that is divided among row groups.
func TestRecordsAreCounted(t *testing.T) {
	newWindow := func() *window {
		w := &window{}
		for i := range 3 {
			w.add("p", record.Micros(i+1), int64(10*i), repeatRecord(10, "tx", "1")...)
		}
		w.add("p", 4, 30, repeatRecord(10, "t", payloadOfWeight(1<<20))...)
		return w
	}

	whole := mustEncode(t, zstd(), newWindow().rows(1))
	for name, change := range map[string]func(w *window, r *rows.Rows){
		"one more is listed":  func(_ *window, r *rows.Rows) { r.List.Records++ },
		"one less is listed":  func(_ *window, r *rows.Rows) { r.List.Records-- },
		"an append is listed": func(_ *window, r *rows.Rows) { r.Appends = r.Appends[:2] },
		"the last is gone":    func(w *window, _ *rows.Rows) { w.bodies[3].All = w.bodies[3].All[:9] },
		"a hole between groups": func(w *window, r *rows.Rows) {
			w.bodies[3].All = slices.Delete(w.bodies[3].All, 5, 6)
			r.List.Records--
		},
	} {
		w := newWindow()
		r := w.rows(1)
		change(w, &r)

		var out bytes.Buffer
		if _, err := zstd().Encode(t.Context(), &out, r); !errors.Is(err, record.ErrCorrupt) {
			t.Errorf("%s: %v", name, err)
		}
		if bytes.HasSuffix(out.Bytes(), whole[len(whole)-4:]) && out.Len() > 4 {
			t.Errorf("%s: there is a footer", name)
		}
	}
}

// Rows out of order are rejected before the first byte is written.
func TestUnsortedAppendsAreRejected(t *testing.T) {
	w := &window{}
	w.add("a", 1, 0, repeatRecord(1, "t", "1")...)
	w.add("b", 1, 0, repeatRecord(1, "t", "1")...)
	r := w.rows(1)
	r.Appends[0], r.Appends[1] = r.Appends[1], r.Appends[0]
	var out bytes.Buffer
	if _, err := zstd().Encode(t.Context(), &out, r); !errors.Is(err, rows.ErrOrder) || out.Len() != 0 {
		t.Errorf("%v after %d bytes", err, out.Len())
	}
}
