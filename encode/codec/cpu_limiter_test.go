package codec

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"sync/atomic"
	"testing"
)

// repeatedText returns n bytes of text, quickly.
func repeatedText(n int) []byte { return bytes.Repeat(sampleText(1<<16), n>>16+1)[:n] }

// recordingWriter records the writes of a compressor and the peak number of jobs in flight.
type recordingWriter struct {
	bytes.Buffer
	sizes        []int
	peakInFlight int
	failAt       int // number of the write that fails; 0 = none
	limiter      *CPULimiter
}

var errWriteFailed = errors.New("the bucket is gone")

func (s *recordingWriter) Write(b []byte) (int, error) {
	s.sizes = append(s.sizes, len(b))
	if s.limiter != nil {
		s.limiter.mu.Lock()
		s.peakInFlight = max(s.peakInFlight, s.limiter.inFlight)
		s.limiter.mu.Unlock()
	}
	if len(s.sizes) == s.failAt {
		return 0, errWriteFailed
	}
	return s.Buffer.Write(b)
}

// constantPushes returns a push counter that increases on every call.
func constantPushes() func() uint64 {
	var n atomic.Uint64
	return func() uint64 { return n.Add(1) }
}

func writeAndClose(w Writer, data []byte, size int) error {
	for piece := range slices.Chunk(data, size) {
		if _, err := w.Write(piece); err != nil {
			w.Abort()
			return err
		}
	}
	return w.Close()
}

// CPULimiter assumes that the library makes one write for the frame header and one per job of
// zstdJobBytes.
func TestZstdWritesOncePerJob(t *testing.T) {
	var out recordingWriter
	w, err := zstdCodec{pool: &encoderPool{}}.Writer(&out)
	if err != nil {
		t.Fatal(err)
	}
	if err := writeAndClose(w, repeatedText(5*zstdJobBytes+1), 1<<20); err != nil {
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

func twoCPUs() int { return 2 } // number of processors

// A limiter does not change the output for any write size, and leaves no job in flight.
func TestLimiterDoesNotChangeOutput(t *testing.T) {
	for _, n := range []int{0, 1, zstdJobBytes - 1, zstdJobBytes, zstdJobBytes + 1, 4*zstdJobBytes + 77} {
		data := repeatedText(n)
		want := compress(t, zstdCodec{pool: &encoderPool{}}, data, nil)
		for _, size := range []int{77_777, zstdJobBytes, 3 * zstdJobBytes} {
			p := NewCPULimiter(constantPushes(), twoCPUs)
			got := recordingWriter{limiter: p}
			w, err := zstdCodec{&encoderPool{}, p}.Writer(&got)
			if err != nil {
				t.Fatal(err)
			}
			if err := writeAndClose(w, data, size); err != nil {
				t.Fatal(err)
			}
			if !bytes.Equal(got.Bytes(), want) {
				t.Errorf("%d bytes in writes of %d differ with a limiter", n, size)
			}
			if p.inFlight != 0 {
				t.Errorf("%d bytes: %d jobs in flight at the end", n, p.inFlight)
			}
		}
	}
}

// TestLimiterReservesOneCPU checks that a compressor uses only one of two processors while there
// are pushes.
func TestLimiterReservesOneCPU(t *testing.T) {
	p := NewCPULimiter(constantPushes(), twoCPUs)
	got := recordingWriter{limiter: p}
	w, err := zstdCodec{&encoderPool{}, p}.Writer(&got)
	if err != nil {
		t.Fatal(err)
	}
	if err := writeAndClose(w, repeatedText(12*zstdJobBytes), 1<<20); err != nil {
		t.Fatal(err)
	}
	if got.peakInFlight != 1 { // besides the one that is being written
		t.Errorf("%d jobs in flight while there are pushes", got.peakInFlight)
	}
}

// stalledCompressor is a compressor that never finishes a job.
type stalledCompressor struct{}

func (stalledCompressor) Write(b []byte) (int, error) { return len(b), nil }
func (stalledCompressor) Close() error                { return nil }
func (stalledCompressor) Abort()                      {}

// TestLimiterIsInactiveWithoutPushes checks that a compressor uses all processors when there are no
// pushes. One without a job in flight may always start one, whatever the others do.
func TestLimiterIsInactiveWithoutPushes(t *testing.T) {
	data := repeatedText(zstdJobBytes)
	p := NewCPULimiter(func() uint64 { return 7 }, twoCPUs)
	s := &limitedWriter{Writer: stalledCompressor{}, limiter: p, w: io.Discard, jobBytes: zstdJobBytes, lastPushes: 7}
	for range 6 {
		if _, err := s.Write(data); err != nil {
			t.Fatal(err)
		}
	}
	if p.inFlight != 6 {
		t.Errorf("%d jobs in flight", p.inFlight)
	}
	p.pushes = constantPushes()
	other := &limitedWriter{Writer: stalledCompressor{}, limiter: p, w: io.Discard, jobBytes: zstdJobBytes}
	if _, err := other.Write(data); err != nil || other.inFlight != 1 {
		t.Errorf("%d jobs in flight, %v", other.inFlight, err)
	}
	s.Abort()
	if p.inFlight != 1 {
		t.Errorf("%d jobs in flight after Abort", p.inFlight)
	}
}

// TestFailedStreamReleasesJobs checks that a write error ends the object, even while it waits for
// its turn, and leaves no job in flight.
func TestFailedStreamReleasesJobs(t *testing.T) {
	for fail := range 8 {
		p := NewCPULimiter(constantPushes(), twoCPUs)
		w, err := zstdCodec{&encoderPool{}, p}.Writer(&recordingWriter{failAt: fail + 1})
		if err != nil {
			t.Fatal(err)
		}
		if err := writeAndClose(w, repeatedText(6*zstdJobBytes+1), 300_000); !errors.Is(err, errWriteFailed) {
			t.Errorf("write %d fails: %v", fail+1, err)
		}
		if p.inFlight != 0 {
			t.Errorf("write %d fails: %d jobs in flight", fail+1, p.inFlight)
		}
	}
}

// Readers leave a CPU free while there are pushes. All of them run when the pushes stop, or without
// a limiter.
func TestPushesLimitReaders(t *testing.T) {
	pushed, processors := uint64(0), 2
	readers := NewCPULimiter(func() uint64 { return pushed }, func() int { return processors }).Readers(4)
	for i, c := range []struct {
		pushes     uint64
		processors int
		want       int
	}{{0, 2, 4}, {3, 2, 1}, {1, 2, 1}, {0, 2, 4}, {1, 2, 1}, {1, 1, 1}, {1, 4, 3}, {1, 64, 4}} {
		pushed, processors = pushed+c.pushes, c.processors
		if got := readers(); got != c.want {
			t.Errorf("object %d after %d pushes, %d processors: %d readers, want %d",
				i, c.pushes, c.processors, got, c.want)
		}
	}
	if got := (*CPULimiter)(nil).Readers(4)(); got != 4 {
		t.Errorf("%d readers without a limiter", got)
	}
}
