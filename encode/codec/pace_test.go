package codec

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"sync/atomic"
	"testing"
)

// long returns n bytes of text, quickly.
func long(n int) []byte { return bytes.Repeat(text(1<<16), n>>16+1)[:n] }

// spy counts the writes of a compressor, and records the most jobs in flight.
type spy struct {
	bytes.Buffer
	sizes []int
	most  int
	fail  int // number of the write that fails; 0 = none
	pace  *CPULimiter
}

var errSpy = errors.New("the bucket is gone")

func (s *spy) Write(b []byte) (int, error) {
	s.sizes = append(s.sizes, len(b))
	if s.pace != nil {
		s.pace.mu.Lock()
		s.most = max(s.most, s.pace.flying)
		s.pace.mu.Unlock()
	}
	if len(s.sizes) == s.fail {
		return 0, errSpy
	}
	return s.Buffer.Write(b)
}

// always counts pushes that never pause.
func always() func() uint64 {
	var n atomic.Uint64
	return func() uint64 { return n.Add(1) }
}

func feed(w Writer, data []byte, size int) error {
	for piece := range slices.Chunk(data, size) {
		if _, err := w.Write(piece); err != nil {
			w.Abort()
			return err
		}
	}
	return w.Close()
}

// TestJobsAreSeen checks what Pace assumes about the library: one write starts the frame, and each
// job of zstdJob bytes is one write.
func TestJobsAreSeen(t *testing.T) {
	var out spy
	w, err := zstdCodec{spare: &encoderPool{}}.Writer(&out)
	if err != nil {
		t.Fatal(err)
	}
	if err := feed(w, long(5*zstdJob+1), 1<<20); err != nil {
		t.Fatal(err)
	}
	if len(out.sizes) != 1+6+1 { // and the checksum
		t.Errorf("%d writes: %d", len(out.sizes), out.sizes)
	}
	for i, n := range out.sizes {
		if small := n < 100; small != (i == 0 || i >= 6) {
			t.Errorf("write %d is of %d bytes", i, n)
		}
	}
}

func two() int { return 2 } // number of processors

// TestPacedBytes checks that a pace does not change the bytes, for writes of any size, and that no
// job stays in flight.
func TestPacedBytes(t *testing.T) {
	for _, n := range []int{0, 1, zstdJob - 1, zstdJob, zstdJob + 1, 4*zstdJob + 77} {
		data := long(n)
		want := compress(t, zstdCodec{spare: &encoderPool{}}, data, nil)
		for _, size := range []int{77_777, zstdJob, 3 * zstdJob} {
			p := NewPace(always(), two)
			got := spy{pace: p}
			w, err := zstdCodec{&encoderPool{}, p}.Writer(&got)
			if err != nil {
				t.Fatal(err)
			}
			if err := feed(w, data, size); err != nil {
				t.Fatal(err)
			}
			if !bytes.Equal(got.Bytes(), want) {
				t.Errorf("%d bytes in writes of %d differ with a pace", n, size)
			}
			if p.flying != 0 {
				t.Errorf("%d bytes: %d jobs in flight at the end", n, p.flying)
			}
		}
	}
}

// TestPaceLeavesAProcessor checks that a compressor uses only one of two processors while there are
// pushes.
func TestPaceLeavesAProcessor(t *testing.T) {
	p := NewPace(always(), two)
	got := spy{pace: p}
	w, err := zstdCodec{&encoderPool{}, p}.Writer(&got)
	if err != nil {
		t.Fatal(err)
	}
	if err := feed(w, long(12*zstdJob), 1<<20); err != nil {
		t.Fatal(err)
	}
	if got.most != 1 { // besides the one that is being written
		t.Errorf("%d jobs in flight while there are pushes", got.most)
	}
}

// sink is a compressor that never finishes a job.
type sink struct{}

func (sink) Write(b []byte) (int, error) { return len(b), nil }
func (sink) Close() error                { return nil }
func (sink) Abort()                      {}

// TestPaceWithoutPushes checks that a compressor uses all processors when there are no pushes. One
// without a job in flight may always start one, whatever the others do.
func TestPaceWithoutPushes(t *testing.T) {
	data := long(zstdJob)
	p := NewPace(func() uint64 { return 7 }, two)
	s := &paced{Writer: sink{}, p: p, w: io.Discard, job: zstdJob, seen: 7}
	for range 6 {
		if _, err := s.Write(data); err != nil {
			t.Fatal(err)
		}
	}
	if p.flying != 6 {
		t.Errorf("%d jobs in flight", p.flying)
	}
	p.pushes = always()
	other := &paced{Writer: sink{}, p: p, w: io.Discard, job: zstdJob}
	if _, err := other.Write(data); err != nil || other.flying != 1 {
		t.Errorf("%d jobs in flight, %v", other.flying, err)
	}
	s.Abort()
	if p.flying != 1 {
		t.Errorf("%d jobs in flight when a stream was given up", p.flying)
	}
}

// TestPaceOfAFailedStream checks that a write error ends the object, even while it waits for its
// turn, and leaves no job in flight.
func TestPaceOfAFailedStream(t *testing.T) {
	for fail := range 8 {
		p := NewPace(always(), two)
		w, err := zstdCodec{&encoderPool{}, p}.Writer(&spy{fail: fail + 1})
		if err != nil {
			t.Fatal(err)
		}
		if err := feed(w, long(6*zstdJob+1), 300_000); !errors.Is(err, errSpy) {
			t.Errorf("write %d fails: %v", fail+1, err)
		}
		if p.flying != 0 {
			t.Errorf("write %d fails: %d jobs in flight", fail+1, p.flying)
		}
	}
}

// TestReadersBesidePushes checks that the readers of an object leave a processor free while there
// are pushes. All of them read when the pushes end, or if nobody counts pushes.
func TestReadersBesidePushes(t *testing.T) {
	pushed, processors := uint64(0), 2
	readers := NewPace(func() uint64 { return pushed }, func() int { return processors }).Readers(4)
	for i, c := range []struct {
		pushes     uint64
		processors int
		want       int
	}{{0, 2, 4}, {3, 2, 1}, {1, 2, 1}, {0, 2, 4}, {1, 2, 1}, {1, 1, 1}, {1, 4, 3}, {1, 64, 4}} {
		pushed, processors = pushed+c.pushes, c.processors
		if got := readers(); got != c.want {
			t.Errorf("object %d behind %d pushes, %d processors: %d readers, want %d",
				i, c.pushes, c.processors, got, c.want)
		}
	}
	if got := (*CPULimiter)(nil).Readers(4)(); got != 4 {
		t.Errorf("%d readers where nobody counts pushes", got)
	}
}
