package state

import (
	"bytes"
	"io"
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2"
)

// merged joins the parts in one direction. Like pebble, it overwrites each part after it has passed
// it.
func merged(
	t *testing.T, m *pebble.Merger, parts [][]byte, add func(pebble.ValueMerger, []byte) error,
) ([]byte, io.Closer) {
	t.Helper()
	lent := bytes.Clone(parts[0])
	v, err := m.Merge(nil, lent)
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range parts[1:] {
		clear(lent)
		lent = bytes.Clone(p)
		if err := add(v, lent); err != nil {
			t.Fatal(err)
		}
	}
	clear(lent)
	row, done, err := v.Finish(true)
	if err != nil {
		t.Fatal(err)
	}
	return row, done
}

// Rows are those of pebble's default merger, in both directions, with reused buffers, and while
// other rows are open.
func TestMergerAgreesWithTheDefault(t *testing.T) {
	noise := rand.NewChaCha8([32]byte{})
	random, ours := rand.New(noise), newMerger()
	directions := []func(pebble.ValueMerger, []byte) error{pebble.ValueMerger.MergeOlder, pebble.ValueMerger.MergeNewer}
	for round := range 300 {
		var rows [3]struct {
			got, want []byte
			done      io.Closer
		}
		for i := range rows {
			parts := make([][]byte, 1+random.IntN(20))
			for j := range parts {
				parts[j] = make([]byte, random.IntN(1<<random.IntN(16)))
				noise.Read(parts[j])
			}
			add := directions[random.IntN(2)]
			rows[i].want, _ = merged(t, pebble.DefaultMerger, parts, add)
			rows[i].got, rows[i].done = merged(t, ours, parts, add)
		}
		for i, r := range rows {
			if !bytes.Equal(r.got, r.want) {
				t.Fatalf("round %d, row %d: %d bytes differ from the %d of the default",
					round, i, len(r.got), len(r.want))
			}
			if err := r.done.Close(); err != nil {
				t.Fatal(err)
			}
		}
	}
}
