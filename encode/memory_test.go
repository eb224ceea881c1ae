package encode

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"hash"
	"io"
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"queen/encode/rows"
	"queen/internal/testutil/heaptest"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

// sizedWindow returns a window with the given number of appends and records per append. Each append
// has the stored length that it would have if it compressed a thousand times.
func sizedWindow(appends, records int, payload string) (*testWindow, []record.Append) {
	l := &testWindow{}
	for i := range appends {
		all := make([]record.Record, records)
		for j := range all {
			all[j] = record.Record{TxID: []byte("0192e4a0-0000-7000-8000-000000000000"), Payload: []byte(payload)}
		}
		l.add(1, "customer-000001", record.Micros(1791009457501942+i), int64(i*records), all...)
	}
	listed := l.listing().Appends
	for i := range listed {
		listed[i].Len = uint32(listed[i].Weight / 1000)
	}
	return l, listed
}

// memoryCases are windows that are hard to split into small tasks. In each case, "line" is an upper
// bound on the bytes in the window's longest JSONL line, or 0 if all lines are short.
var memoryCases = map[string]struct {
	appends, records int
	payload          string
	line             int64
}{
	"small records in small appends": {150_000, 1, "{}", 0},
	"small records in large appends": {6, 60_000, "{}", 0},
	"large records":                  {7, 1, `"` + string(bytes.Repeat([]byte("x"), 5<<20)) + `"`, 5<<20 + 1<<10},
	"large and small in one append":  {3, 4, `"` + string(bytes.Repeat([]byte("x"), 2<<20)) + `"`, 2<<20 + 1<<10},
}

// While writes are blocked, read-ahead holds at most rows.Memory plus one record.
func TestReadAheadMemory(t *testing.T) {
	rounds.Slow(t)
	for name, w := range memoryCases {
		t.Run(name, func(t *testing.T) {
			l, listed := sizedWindow(w.appends, w.records, w.payload)
			r := l.rows(4)
			r.Appends = listed
			synctest.Test(t, func(t *testing.T) { checkReadAhead(t, r, w.line) })
			runtime.KeepAlive(l)
		})
	}
}

func checkReadAhead(t *testing.T, r Rows, line int64) {
	f, _ := Lookup("jsonl", "none")
	release, done := make(chan struct{}), make(chan error, 1)
	before := heaptest.Live()
	go func() {
		_, err := f.Encode(t.Context(), &blockingWriter{release}, r)
		done <- err
	}()
	synctest.Wait()
	if allocated, limit := heaptest.Live()-before, rows.Memory(r.Workers)+line+128<<10; allocated > limit ||
		allocated < 1<<20 {
		t.Errorf("%d bytes are held, want at most %d", allocated, limit)
	}
	close(release)
	if err := <-done; err != nil {
		t.Error(err)
	}
}

// The buffers are allocated once per window, not once per task.
func TestReadAheadReusesBuffers(t *testing.T) {
	rounds.Slow(t)
	const readers = 2
	for name, w := range memoryCases {
		l, listed := sizedWindow(w.appends, w.records, w.payload)
		r := l.rows(readers)
		r.Appends = listed
		f, _ := Lookup("jsonl", "none")

		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		if _, err := f.Encode(t.Context(), io.Discard, r); err != nil {
			t.Fatal(name, err)
		}
		runtime.ReadMemStats(&after)

		perAppend := int64(256 * w.appends) // what the test's own reader allocates
		allocated := int64(after.TotalAlloc - before.TotalAlloc)
		if limit := rows.Memory(readers) + w.line + perAppend + 256<<10; allocated > limit {
			t.Errorf("%s: %d bytes were allocated, expected at most %d", name, allocated, limit)
		}
	}
}

// The lines are the same, no matter how the output is split into writes (pieces). The size of a
// piece is bounded, unless the piece is a single record.
func TestOutputIsIndependentOfBuffering(t *testing.T) {
	rounds.Slow(t)
	f, _ := Lookup("jsonl", "none")
	for name, w := range memoryCases {
		l, listed := sizedWindow(w.appends, w.records, w.payload)
		want := sha256.New()
		for _, b := range l.bodies {
			for _, rec := range b.All {
				fmt.Fprintf(want,
					`{"partition":"customer-000001","offset":%d,"transactionId":"%s","ts":"%s","payload":%s}`+"\n",
					rec.Offset, rec.TxID, b.H.TS.AppendISO(nil), rec.Payload)
			}
		}

		for _, readers := range []int{1, 3} {
			r := l.rows(readers)
			r.Appends = listed
			var runs atomic.Int32
			r.Read = func(ctx context.Context, as []record.Append, into func(int, record.Body) error) error {
				runs.Add(1)
				return l.read(ctx, as, into)
			}

			got := &hashingWriter{sum: sha256.New()}
			if _, err := f.Encode(t.Context(), got, r); err != nil {
				t.Errorf("%s: %v", name, err)
			}
			if !bytes.Equal(got.sum.Sum(nil), want.Sum(nil)) {
				t.Errorf("%s, %d readers: the lines differ", name, readers)
			}
			if limit := max(rows.Memory(0), w.line); got.longest > limit {
				t.Errorf("%s, %d readers: a piece of %d bytes, expected at most %d", name, readers, got.longest, limit)
			}
			// Each task must fit into one piece, or the readers would wait for each other.
			if w.records == 1 && got.n != runs.Load() {
				t.Errorf("%s, %d readers: %d pieces for %d tasks", name, readers, got.n, runs.Load())
			}
		}
	}
}

type hashingWriter struct {
	sum     hash.Hash
	longest int64
	n       int32
}

func (p *hashingWriter) Write(b []byte) (int, error) {
	p.longest = max(p.longest, int64(len(b)))
	p.n++
	return p.sum.Write(b)
}
