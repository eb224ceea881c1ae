package e2e

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/internal/testutil/rounds"
	"queen/test/harness"
)

// repairFixture is three nodes whose queue "orders" has two sealed segments and an open one, all
// mirrored.
type repairFixture struct {
	*harness.Cluster
	t      *testing.T
	lake   *lakeFixture
	intact map[string]string // the hash of each segment before any damage, by name
}

func newRepairFixture(t *testing.T, settings ...string) *repairFixture {
	rounds.SkipUnlessLong(t, "writes a gigabyte")
	lake := newLakeFixture(t)
	f := &repairFixture{Cluster: harness.StartCluster(t, lake.env.With(settings...)), t: t, lake: lake}
	for range 140 {
		payload := randomString(1 << 20)
		if err := f.Nodes[1].Push(harness.Item{Queue: "orders", Partition: "p", Payload: payload}); err != nil {
			t.Fatal(err)
		}
	}
	f.intact = hashSegments(t, f.Dir(f.Nodes[1].Membership(t).Leader))
	if len(f.intact) != 3 {
		t.Fatalf("got the segments %v, want three", f.intact)
	}
	f.waitIntact()
	f.verifyLake(1)
	return f
}

// hashSegments returns the hash of each segment file, by its name in the data directory.
func hashSegments(t *testing.T, dir string) map[string]string {
	t.Helper()
	hashes := map[string]string{}
	for _, path := range glob(t, dir, "segments/*/*.seg") {
		data, err := os.ReadFile(path)
		if err != nil && !os.IsNotExist(err) { // a repair or a snapshot may just be replacing the file
			t.Fatal(err)
		}
		hashes[strings.TrimPrefix(path, dir)] = fmt.Sprintf("%.8x", sha256.Sum256(data))
	}
	return hashes
}

// glob returns the files in dir that match the pattern, in order.
func glob(t *testing.T, dir, pattern string) []string {
	t.Helper()
	paths, err := filepath.Glob(filepath.Join(dir, pattern))
	if err != nil {
		t.Fatal(err)
	}
	return paths
}

// damage flips a bit in a payload of a node's segment 0, 1 or 2.
func (f *repairFixture) damage(id, segment int) {
	f.t.Helper()
	name := slices.Sorted(maps.Keys(f.intact))[segment]
	if _, err := harness.FlipBit(f.Dir(id)+name, 5_000_000); err != nil {
		f.t.Fatal(err)
	}
}

// waitIntact waits until every node has the original segments. It reads the files, because a read
// through a node would help that node to find the damage.
func (f *repairFixture) waitIntact() {
	f.t.Helper()
	for id := range f.Nodes {
		harness.Eventually(f.t, time.Minute, func() (bool, string) {
			got := hashSegments(f.t, f.Dir(id))
			return maps.Equal(got, f.intact), fmt.Sprintf("node %d has %v, want %v", id, got, f.intact)
		})
	}
}

func (f *repairFixture) verifyLake(id int) {
	f.t.Helper()
	f.lake.run(" 0 lost", "verify", "--broker", f.Nodes[id].URL, "--wait", "1m", f.lake.dir)
}

// checkRepaired checks that all copies become intact, that the status stops reporting the damage,
// and that the log of every node, with a new record, equals the lake.
func (f *repairFixture) checkRepaired() {
	f.t.Helper()
	start := time.Now()
	f.waitIntact()
	f.t.Logf("all copies are intact after %.1f s", time.Since(start).Seconds())
	pushIDs(f.t, f.Nodes[1], "after the repair")
	for id, b := range f.Nodes {
		harness.Eventually(f.t, time.Minute, func() (bool, string) {
			status, out, err := b.Do("GET", "/api/v1/console/overview", nil)
			text := string(out)
			reported := regexp.MustCompile(`_damaged"|"records_unreadable"|"rebuild_needed"`).MatchString(text)
			return status == 200 && !reported, fmt.Sprint(status, text, err)
		})
		f.verifyLake(id)
	}
}

// No node has an intact copy of everything, so each must repair its file from a peer that is damaged too.
func TestNodesRepairEachOther(t *testing.T) {
	t.Parallel()
	for _, stopped := range []bool{false, true} {
		t.Run(fmt.Sprint("stopped=", stopped), func(t *testing.T) {
			f := newRepairFixture(t, "QUEEN_SCRUB_INTERVAL_SECONDS", "10")
			for id := 1; stopped && id <= 3; id++ {
				f.Stop(id)
			}
			for id := 1; id <= 3; id++ {
				f.damage(id, id-1)
			}
			for id := 1; stopped && id <= 3; id++ {
				f.Launch(id)
			}

			f.checkRepaired()
			for id, b := range f.Nodes {
				if b.Count("damaged file repaired") == 0 {
					t.Errorf("node %d has not logged the repair", id)
				}
			}
		})
	}
}

// The leader has damage that nobody has read, and sends its files to two new disks in turn. The scrub
// keeps its slow default, so only the transfer can find the damage.
func TestReplacingDisksDoesNotSpreadDamage(t *testing.T) {
	t.Parallel()
	// A short deadline truncates the raft log, from which a new disk would get intact records.
	f := newRepairFixture(t, "QUEEN_ERASE_DEADLINE_SECONDS", "120")
	for id := range f.Nodes {
		waitRemoved(t, glob(t, f.Dir(id), "raft/*.wal")[0])
	}
	leader := f.Nodes[1].Membership(t).Leader
	f.damage(leader, 0)
	for _, id := range []int{leader%3 + 1, (leader+1)%3 + 1} {
		f.Nodes[id].Kill()
		removeDataDir(t, f.Dir(id))
		f.Launch(id).WaitHealthy(t)
		if f.Nodes[id].Count("snapshot received") == 0 {
			t.Fatalf("node %d has received no snapshot: the test proves nothing", id)
		}
	}
	f.checkRepaired()
}

// waitRemoved waits until a node has removed a file of its raft log.
func waitRemoved(t *testing.T, file string) {
	t.Helper()
	harness.Eventually(t, 5*time.Minute, func() (bool, string) {
		_, err := os.Stat(file)
		return os.IsNotExist(err), file + " still exists"
	})
}
