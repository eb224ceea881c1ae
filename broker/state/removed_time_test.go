package state_test

import (
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/broker/command"
	"queen/broker/state"
	"queen/internal/testutil/crashdisk"
	"queen/stages/record"
)

// upgradeWorkload is like removalWorkload. Its first third is from a build that kept no event times.
func upgradeWorkload(t *testing.T, seed uint64, n int) (entries [][]byte) {
	rng := rand.New(rand.NewPCG(seed, 3))
	at := record.Micros(1_000_000)
	entries = append(entries, entry(at, bootstrapCmd([16]byte{1}), registerCmd("s0", "s1")))
	var next uint32
	windows := map[string]uint64{}
	for i := range n {
		at += record.Micros(rng.IntN(2_000_000))
		commands := []command.Command{randomRemoval(rng, &next, at, windows), randomRemoval(rng, &next, at, windows)}
		for j, c := range commands {
			if c.Kind != command.KindRetain || i < n/3 {
				continue
			}
			retain, err := command.DecodeRetain(c.Body)
			if err != nil {
				t.Fatal(err)
			}
			retain.Flags = command.RetainEventTimes
			commands[j].Body = retain.Append(nil)
		}
		entries = append(entries, entry(at, commands...))
	}
	return entries
}

// One node never restarts. The other loses its unflushed heads again and again, so its startup removes the
// appends of old and new commands in one pass.
func TestEventTimesOfRemovedRecordsMatchAcrossNodes(t *testing.T) {
	timed := map[bool]int{}
	for seed := range uint64(3) {
		one, other := newNode(t), openNode(t, crashdisk.New(), 1)
		for i, e := range upgradeWorkload(t, seed, 150) {
			for _, n := range []*node{one, other} {
				if _, err := n.Apply(uint64(i+1), e); err != nil {
					t.Fatal(err)
				}
			}
			if i%20 != 19 {
				continue
			}

			if err := other.FlushDB(); err != nil {
				t.Fatal(err)
			}
			image := other.fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: rand.New(rand.NewPCG(1, 1))})
			other.close()
			other = openNode(t, image, uint32(i+2))

			want, _ := one.DumpReplicated()
			if got, err := other.DumpReplicated(); got != want || err != nil {
				t.Fatalf("%v, seed %d, after entry %d:\n%s\nwant\n%s", err, seed, i+1, got, want)
			}
			countTimed(t, one, timed)
		}
		other.close()
	}

	if timed[true] == 0 || timed[false] == 0 {
		t.Errorf("the test is vacuous: %d partitions have the time, and %d lack it", timed[true], timed[false])
	}
}

// countTimed counts the partitions with removed records, by whether they have the time of those.
func countTimed(t *testing.T, n *node, counts map[bool]int) {
	err := n.Read(func(r *state.Reader) error {
		for _, q := range r.Queues(tenantOne) {
			partitions, _ := r.Partitions(q.ID, 0, record.Beginning, 100)
			for _, p := range partitions {
				if p.Start > 0 {
					counts[p.HasRemovedTime]++
				}
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}
