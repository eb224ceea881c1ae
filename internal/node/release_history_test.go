package node

import (
	"archive/zip"
	"bytes"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"queen/broker"
	"queen/internal/testutil/rounds"
)

var (
	newHistory    = flag.String("write-history", "", "only write this fixture with a history, such as 0.2.0")
	historyBinary = flag.String("binary", "", "the queen binary for -write-history or -write-rules")
)

// historySettings returns the settings of the build that writes a fixture with a history, and of
// the build that opens it.
func historySettings(f *healthFixture) []string {
	return f.sink("QUEEN_S3_QUEUES=orders,held", "QUEEN_S3_INSTANCE=node-1", "QUEEN_S3_LEASE_TTL_MS=3000")
}

// Retention's rules have changed from build to build. A replay of a command must still remove the
// records that the command removed at first, and the lake must still serve them.
func TestOpensHistoriesAndRostersOfReleases(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(releasesDir, "history")
	if *newHistory != "" {
		writeHistory(t, *historyBinary, filepath.Join(dir, *newHistory+".zip"))
		return
	}
	archives, _ := filepath.Glob(filepath.Join(dir, "*.zip"))
	if len(archives) == 0 {
		t.Fatal("no fixtures in", dir)
	}

	for _, path := range archives {
		for _, source := range []string{"directory", "raft log", "backup", "roster"} {
			name := strings.TrimSuffix(filepath.Base(path), ".zip")
			if source == "roster" && name == "format-11" { // that build wrote none
				continue
			}
			t.Run(name+"/"+source, func(t *testing.T) {
				if source != "raft log" {
					rounds.Slow(t)
				}
				t.Parallel()
				checkHistoryFixture(t, path, source)
			})
		}
	}
}

// checkHistoryFixture starts a node from one part of a fixture, and from its bucket.
func checkHistoryFixture(t *testing.T, path, source string) {
	archive, err := zip.OpenReader(path)
	must(t, err)
	defer archive.Close()

	release := &releaseFixture{healthFixture: newHealthFixture(t)}
	f := &historyFixture{healthFixture: release.healthFixture}
	release.load(archive)
	unpackSource(t, archive, source, f.dir)
	f.skipped.Store(int64(time.Until(release.facts.Killed)))
	f.restart(append(historySettings(f.healthFixture), kafkaOn, "QUEEN_S3_WAIT_FOR_ROSTER=true")...)
	waitUntil(t, "the node serves clients", func() bool {
		status, _ := doRequest(t, "GET", f.node.URL()+"/health", "")
		return status == 200
	})

	if source != "roster" { // a roster brings back only the history, and adds a gap
		for _, a := range release.facts.Answers {
			release.expect(a.Method, a.Path, a.Body, a.Response)
		}
	}
	c := f.client()
	c.expect("partitions", c.partitions("orders", false), "2")
	c.expect("offsets", c.committed("billing"), "orders/0:1")

	next := f.next()
	f.send("7")
	if source == "directory" || source == "raft log" { // the others are unconfirmed
		f.awaitComplete("orders")
	}
	var got []string
	records := consumeRecords(t, f.node, "orders", 7)
	for _, r := range records {
		got = append(got, string(r.Value))
	}
	if fmt.Sprint(got) != "[1 2 3 4 5 6 7]" || records[6].Offset != next {
		t.Errorf("a consumer reads %v up to offset %d, want 1 to 7 up to offset %d", got, records[6].Offset, next)
	}
}

// unpackSource fills a data directory from one part of a fixture. For the roster, it stays empty.
func unpackSource(t *testing.T, archive fs.FS, source, dir string) {
	switch source {
	case "directory":
		unpackData(t, archive, dir)
	case "raft log":
		unpackData(t, archive, dir)
		must(t, os.RemoveAll(filepath.Join(dir, "state")))
		must(t, os.RemoveAll(filepath.Join(dir, "segments")))
	case "backup":
		backup, err := fs.ReadFile(archive, "backup")
		must(t, err)
		_, err = broker.Restore(t.Context(), dir, bytes.NewReader(backup))
		must(t, err)
	}
}
