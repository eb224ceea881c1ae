package state

import (
	"bytes"
	"io"
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2"
)

// mergeParts merges the parts with add, which is MergeOlder or MergeNewer. Like pebble, mergeParts
// overwrites each part once the merger has seen the part.
func mergeParts(
	t *testing.T, m *pebble.Merger, parts [][]byte, add func(pebble.ValueMerger, []byte) error,
) ([]byte, io.Closer) {
	t.Helper()
	buf := bytes.Clone(parts[0])
	v, err := m.Merge(nil, buf)
	if err != nil {
		t.Fatal(err)
	}

	for _, p := range parts[1:] {
		clear(buf)
		buf = bytes.Clone(p)
		if err := add(v, buf); err != nil {
			t.Fatal(err)
		}
	}

	clear(buf)
	value, done, err := v.Finish(true)
	if err != nil {
		t.Fatal(err)
	}
	return value, done
}

// The merger produces the same values as pebble's default merger. The test covers MergeOlder and
// MergeNewer, reused buffers, and several merges that are open at once.
func TestMergerAgreesWithTheDefault(t *testing.T) {
	noise := rand.NewChaCha8([32]byte{})
	random, ours := rand.New(noise), newMerger()
	directions := []func(pebble.ValueMerger, []byte) error{pebble.ValueMerger.MergeOlder, pebble.ValueMerger.MergeNewer}

	for round := range 300 {
		var values [3]struct {
			got, want []byte
			done      io.Closer
		}
		for i := range values {
			parts := make([][]byte, 1+random.IntN(20))
			for j := range parts {
				parts[j] = make([]byte, random.IntN(1<<random.IntN(16)))
				_, _ = noise.Read(parts[j]) // never fails
			}
			add := directions[random.IntN(2)]
			values[i].want, _ = mergeParts(t, pebble.DefaultMerger, parts, add)
			values[i].got, values[i].done = mergeParts(t, ours, parts, add)
		}

		for i, r := range values {
			if !bytes.Equal(r.got, r.want) {
				t.Fatalf("round %d, entry %d: %d bytes differ from the %d of the default",
					round, i, len(r.got), len(r.want))
			}
			if err := r.done.Close(); err != nil {
				t.Fatal(err)
			}
		}
	}
}
