package codec

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"

	"go.uber.org/goleak"

	"queen/internal/lake"
	"queen/internal/testutil/rounds"
	"queen/stages"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// sampleText returns n bytes that compress about as well as JSON lines.
func sampleText(n int) []byte {
	r := rand.New(rand.NewPCG(1, 2))
	var b bytes.Buffer
	for b.Len() < n {
		fmt.Fprintf(&b, `{"id":%d,"name":"user %d","v":%f}`+"\n", b.Len(), r.IntN(1000), r.Float64())
	}
	return b.Bytes()[:n]
}

// defaults returns each codec at its default level.
func defaults() []Codec {
	return slices.CompactFunc(List(), func(a, b Codec) bool { return a.Name() == b.Name() })
}

func compress(t testing.TB, c Codec, data []byte, write func(w io.Writer) error) []byte {
	t.Helper()
	return compressWith(t, c, 2, data, write)
}

func compressWith(t testing.TB, c Codec, workers int, data []byte, write func(w io.Writer) error) []byte {
	t.Helper()
	var out bytes.Buffer
	w, err := c.Writer(&out, workers)
	if err != nil {
		t.Fatal(err)
	}
	if write == nil {
		write = func(w io.Writer) error { _, err := w.Write(data); return err }
	}
	if err := write(w); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return out.Bytes()
}

func decompress(c Codec, data []byte) ([]byte, error) {
	r, err := lake.Decompress(bytes.NewReader(data), c.Name())
	if err != nil {
		return nil, err
	}
	defer r.Close()
	return io.ReadAll(r)
}

// The output does not depend on the size of the writes, on the number of workers, or on whether the
// caller uses io.Copy.
func TestOutputIsIndependentOfWriteSizes(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(0))
	for _, n := range []int{0, 1, 1000, 128 << 10, 128<<10 + 1, 2 << 20, 5<<20 + 77}[:rounds.Of(7, 6)] {
		data := sampleText(n)
		for _, c := range defaults() {
			want := compress(t, c, data, nil)
			for i := range 9 {
				size, procs := []int{777, 1 << 20, 5_000_000}[i%3], []int{1, 8, 2}[i/3]
				runtime.GOMAXPROCS(procs)
				got := compressWith(t, c, procs, data, func(w io.Writer) error {
					for rest := data; len(rest) > 0; {
						m := min(size, len(rest))
						if _, err := w.Write(rest[:m]); err != nil {
							return err
						}
						rest = rest[m:]
					}
					return nil
				})
				if !bytes.Equal(got, want) {
					t.Errorf("%s: %d bytes in writes of %d differ, GOMAXPROCS %d", c.Name(), n, size, procs)
				}
			}

			copied := compress(t, c, data, func(w io.Writer) error {
				_, err := io.Copy(w, bytes.NewReader(data))
				return err
			})
			if !bytes.Equal(copied, want) {
				t.Errorf("%s: %d bytes by io.Copy differ", c.Name(), n)
			}
			if back, err := decompress(c, want); err != nil || !bytes.Equal(back, data) {
				t.Errorf("%s: %d bytes came back as %d, %v", c.Name(), n, len(back), err)
			}
		}
	}
}

// Strict readers reject a second frame or member, a truncated object and a flipped bit.
func TestStrictReaders(t *testing.T) {
	data := sampleText(300_000)
	for _, c := range defaults() {
		if c.Name() == "none" {
			continue
		}

		whole := compress(t, c, data, nil)
		if _, err := decompress(c, append(bytes.Clone(whole), whole...)); err == nil {
			t.Errorf("%s twice: %v", c.Name(), err)
		}
		if _, err := decompress(c, append(bytes.Clone(whole), 0)); err == nil {
			t.Errorf("%s and a byte: %v", c.Name(), err)
		}

		for _, n := range []int{0, 3, 10, len(whole) / 2, len(whole) - 1} {
			if _, err := decompress(c, whole[:n]); err == nil {
				t.Errorf("%s cut at %d of %d: accepted", c.Name(), n, len(whole))
			}
		}
		for _, at := range []int{len(whole) / 3, len(whole) - 2} {
			bad := bytes.Clone(whole)
			bad[at] ^= 1
			if back, err := decompress(c, bad); err == nil && bytes.Equal(back, data) {
				t.Errorf("%s with a bit flipped at %d: accepted", c.Name(), at)
			} else if err == nil {
				t.Errorf("%s with a bit flipped at %d: other data, no error", c.Name(), at)
			}
		}
	}
}

// An aborted writer writes nothing more and leaves no goroutine behind, however much input it had
// received.
func TestAbort(t *testing.T) {
	for _, c := range defaults() {
		for _, n := range []int{0, 1000, 3 << 20} {
			var out bytes.Buffer
			w, err := c.Writer(&out, 2)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := w.Write(sampleText(n)); err != nil {
				t.Fatal(err)
			}

			w.Abort()
			before := out.Len()
			_, _ = w.Write(sampleText(100))
			if out.Len() != before {
				t.Errorf("%s writes after Abort", c.Name())
			}
		}
	}
}

// The gzip header has no time, file name or operating system.
func TestGzipHeader(t *testing.T) {
	all := defaults()
	c := all[slices.IndexFunc(all, func(c Codec) bool { return c.Name() == "gzip" })]
	if got := compress(t, c, []byte("x"), nil)[:10]; !bytes.Equal(got, []byte{0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 255}) {
		t.Errorf("header % x", got)
	}
}

// FuzzChunks checks that the output does not depend on how the data is split into writes. The
// output must also be a single frame, and must decompress to the data.
func FuzzChunks(f *testing.F) {
	f.Add(sampleText(1000), []byte{1, 200, 7})
	f.Add([]byte{}, []byte{0})
	f.Add(bytes.Repeat([]byte("a"), 5000), []byte{255})

	f.Fuzz(func(t *testing.T, piece, sizes []byte) {
		// Repeat the piece, so that the data can fill a few of the encoders' blocks.
		data := bytes.Repeat(piece, 1+min(len(sizes)*len(sizes), 1<<20/(1+len(piece))))
		for _, c := range defaults() {
			want := compress(t, c, data, nil)
			got := compress(t, c, data, func(w io.Writer) error {
				for i, rest := 0, data; len(rest) > 0; i++ {
					n := len(rest)
					if i < len(sizes) {
						n = min(n, int(sizes[i])*int(sizes[i]))
					}
					if _, err := w.Write(rest[:n]); err != nil {
						return err
					}
					rest = rest[n:]
				}
				return nil
			})

			if !bytes.Equal(got, want) {
				t.Fatalf("%s: %d bytes in pieces of %v differ", c.Name(), len(data), sizes)
			}
			if back, err := decompress(c, got); err != nil || !bytes.Equal(back, data) {
				t.Fatalf("%s: %d bytes came back as %d, %v", c.Name(), len(data), len(back), err)
			}
		}
	})
}

// FuzzReaders checks that a reader terminates on any input, with data or an error. If the reader
// accepts an input, it must reject the same input with an extra byte at the end.
func FuzzReaders(f *testing.F) {
	for i, c := range defaults() {
		f.Add(i, compress(f, c, sampleText(1000), nil))
	}

	f.Fuzz(func(t *testing.T, which int, data []byte) {
		all := defaults()
		c := all[uint(which)%uint(len(all))]
		r, err := lake.Decompress(bytes.NewReader(data), c.Name())
		if err != nil {
			return
		}
		defer r.Close()

		if n, err := io.Copy(io.Discard, io.LimitReader(r, 8<<20)); err != nil || n == 8<<20 || c.Name() == "none" {
			return
		}
		if _, err := decompress(c, append(bytes.Clone(data), 'x')); err == nil {
			t.Errorf("%s: a byte after the end was accepted", c.Name())
		}
	})
}

// A panic in the underlying writer becomes an error, even on the compressor's own goroutine.
func TestWriterPanicBecomesError(t *testing.T) {
	data := sampleText(9 << 20)
	for _, c := range defaults() {
		w, err := c.Writer(panickingWriter{}, 2)
		if err != nil {
			t.Fatal(err)
		}
		if _, err = w.Write(data); err == nil {
			err = w.Close()
		} else {
			w.Abort()
		}
		if _, ok := errors.AsType[*stages.PanicError](err); !ok {
			t.Errorf("%s: %v", c.Name(), err)
		}
	}
}

type panickingWriter struct{}

func (panickingWriter) Write(p []byte) (int, error) {
	// Let the short gzip header pass, so that the panic happens in a later write.
	if len(p) > 100 {
		panic("in the object")
	}
	return len(p), nil
}
