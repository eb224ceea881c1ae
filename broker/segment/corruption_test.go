package segment

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

func lastFrameByPartition(frames []Frame) map[record.PartitionID]Frame {
	last := make(map[record.PartitionID]Frame)
	for _, f := range frames {
		last[f.Partition] = f
	}
	return last
}

// The test flips one bit in a file, either before startup or while the store is open. Every read
// must then be correct, or fail with an error that names the file. A read must never return wrong
// data, or silently leave data out.
func TestBitFlipNeverReturnsWrongData(t *testing.T) {
	fsys := vfs.NewMem()
	s := openStore(t, fsys, 8_000)
	gen := newFrameGenerator(4, 5)
	var want []Frame
	var tail Tail
	for range 120 {
		fs := gen.batch(30)
		want = append(want, fs...)
		tail = mustAppend(t, s, 1, fs)
	}
	mustSync(t, s)
	if tail.Seg < 3 {
		t.Fatal(tail)
	}

	flips := rounds.Of(200, 20) // flips per file, enough to hit every kind of field
	files := []string{"00000001.seg", "00000002.idx", "00000001.idx", segmentName(tail.Seg)}
	for _, name := range files {
		t.Run(name, func(t *testing.T) {
			rng := rand.New(rand.NewPCG(11, 12))
			original := readFile(t, fsys, queue1Dir+name)
			defer putFile(t, fsys, queue1Dir+name, original)

			found := 0
			for range flips {
				bit := rng.IntN(8 * len(original))
				bad := slices.Clone(original)
				bad[bit/8] ^= 1 << (bit % 8)
				for _, when := range []string{"before startup", "while open"} {
					err := readFlipped(t, fsys, name, original, bad, when == "while open", tail, want)
					if errors.Is(err, errWrongData) {
						t.Fatalf("bit %d %s: %v", bit, when, err)
					}
					if err == nil {
						continue
					}
					found++
					if (!errors.Is(err, record.ErrCorrupt) && !errors.Is(err, ErrShort)) ||
						!strings.Contains(err.Error(), name) {
						t.Fatalf("bit %d %s: the error does not name the file: %v", bit, when, err)
					}
				}
			}

			t.Logf("%d of %d flips caused an error, the others were harmless", found, 2*flips)
			if strings.HasSuffix(name, segmentExt) && found < flips {
				t.Errorf("only %d of %d flips in a segment were detected", found, 2*flips)
			}
		})
	}
}

func readFlipped(
	t *testing.T, fsys *vfs.MemFS, name string, original, bad []byte, whileOpen bool, tail Tail, want []Frame,
) error {
	t.Helper()
	first := bad
	if whileOpen {
		first = original
	}
	idx := readFile(t, fsys, queue1Dir+"00000001.idx")
	putFile(t, fsys, queue1Dir+name, first)

	s := openStore(t, fsys, 8_000)
	err := s.recoverQueue(1, tail)
	if whileOpen {
		putFile(t, fsys, queue1Dir+name, bad)
	}
	if err == nil {
		err = readEachWay(s.View(1), want)
	}

	putFile(t, fsys, queue1Dir+name, original)
	if name != "00000001.idx" {
		putFile(t, fsys, queue1Dir+"00000001.idx", idx)
	}
	return err
}

// readEachWay checks each read method separately, so that an error from one method does not hide a
// wrong result from another.
func readEachWay(v View, want []Frame) error {
	var errs []error
	for i, f := range want {
		h, ok, err := v.Find(f.Partition, f.Base)
		switch {
		case err != nil:
			errs = append(errs, err)
		case !ok:
			errs = append(errs, fmt.Errorf("%w: %d/%d not found", errWrongData, f.Partition, f.Base))
		default:
			errs = append(errs, compareHeader(h, f))
		}

		if i%3 > 0 {
			continue // sample First, because it reads the same bytes as Find
		}
		h, ok, err = v.First(f.Partition, record.Beginning, f.Base)
		switch {
		case err != nil:
			errs = append(errs, err)
		case !ok:
			errs = append(errs, fmt.Errorf("%w: no first append of %d at %d", errWrongData, f.Partition, f.Base))
		default:
			errs = append(errs, compareHeader(h, f))
		}
	}

	half := want[len(want)/2].TS
	i := slices.IndexFunc(want, func(f Frame) bool { return f.TS >= half })
	for h, err := range v.Headers(half, maxMicros) {
		if err != nil {
			errs = append(errs, err)
			i = len(want)
			break
		}
		errs = append(errs, compareHeader(h, want[i]))
		i++
	}
	if i != len(want) {
		errs = append(errs, fmt.Errorf("%w: headers end early", errWrongData))
	}

	return errors.Join(append(errs, verifyView(v, 1, want))...)
}
