package broker

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/rs/zerolog"

	"queen/broker/datadir"
	"queen/internal/testutil/rounds"
)

// snapshotFixture is the directory of a node that got pushes, took a snapshot, got more pushes, and
// was closed.
type snapshotFixture struct {
	dataDir
	index    uint64 // index of the snapshot
	oldState string // copy of state/ from before the snapshot
}

// path returns a path in the directory.
func (f snapshotFixture) path(parts ...string) string {
	return filepath.Join(append([]string{f.dir}, parts...)...)
}

// snapshotPath returns a path in the directory's snapshot.
func (f snapshotFixture) snapshotPath(parts ...string) string {
	return f.path(append([]string{datadir.SnapshotsDir, fmt.Sprintf("%016x", f.index)}, parts...)...)
}

func pushWorkload(t *testing.T, b *Broker, want expectedData, from, to int) {
	t.Helper()
	for n := from; n < to; n++ {
		a := ackedPush{
			queue: fmt.Sprint("q", n%workloadQueues), partition: fmt.Sprint("p", n/workloadQueues%5),
			first: uint64(n) * 1000, count: recordsPerPush,
		}
		r, err := push(t.Context(), b, a.queue, a.partition, a.first, a.count, 10)
		if err != nil {
			t.Fatal(err)
		}
		a.ts, a.base = r.TS, r.Appends[0].Base
		want.pushes[a.first] = a
	}
}

func newSnapshotFixture(t *testing.T) snapshotFixture {
	t.Helper()
	f := snapshotFixture{dataDir: dataDir{
		dir:  filepath.Join(t.TempDir(), "data"),
		want: expectedData{pushes: make(map[uint64]ackedPush)},
	}}
	f.oldState = filepath.Join(t.TempDir(), "state")

	b := startBroker(t, smallFileOptions(f.dir, zerolog.Nop(), func(err error) { t.Error("fatal:", err) }))
	pushWorkload(t, b, f.want, 0, 40)
	if err := b.Close(); err != nil {
		t.Fatal(err)
	}
	if err := os.CopyFS(f.oldState, os.DirFS(f.path(datadir.StateDir))); err != nil {
		t.Fatal(err)
	}

	b = startBroker(t, smallFileOptions(f.dir, zerolog.Nop(), func(err error) { t.Error("fatal:", err) }))
	pushWorkload(t, b, f.want, 40, 120)
	if err := b.takeSnapshot(); err != nil {
		t.Fatal(err)
	}
	f.index = b.snapshots.index()
	if first := b.Status().FirstLog; first != f.index {
		t.Fatalf("the log begins at entry %d, the snapshot is at %d", first, f.index)
	}

	pushWorkload(t, b, f.want, 120, 160)
	if err := b.Close(); err != nil {
		t.Fatal(err)
	}
	return f
}

// reopen opens the directory, verifies all records and takes a snapshot. With repush it also checks
// deduplication. It returns the log output.
func (f snapshotFixture) reopen(t *testing.T, repush bool) (string, error) {
	t.Helper()
	var lines lockedBuffer
	var fatal firstError
	b, err := New(smallFileOptions(f.dir, zerolog.New(&lines), fatal.set))
	if err != nil {
		t.Fatal(err)
	}
	if err := b.Open(t.Context()); err != nil {
		return lines.String(), err
	}

	for _, unfinished := range []string{"new", "trial"} {
		if _, err := os.Stat(f.path(datadir.SnapshotsDir, unfinished)); err == nil {
			t.Errorf("snapshots/%s is still there", unfinished)
		}
	}

	err = verifyRecords(t.Context(), b, f.want.pushes)
	if repush {
		err = errors.Join(err, verifyDedup(t.Context(), b, f.want.pushes))
	}
	if err := b.takeSnapshot(); err != nil {
		t.Error(err)
	}

	if _, err := os.Stat(f.path(datadir.RestoreFile)); err == nil {
		t.Error("RESTORE is still there")
	}
	if names, _ := os.ReadDir(f.path(datadir.SnapshotsDir)); len(names) != 1 {
		t.Errorf("snapshots/ holds %v", names)
	}
	if err := errors.Join(err, b.Close(), fatal.get()); err != nil {
		t.Fatal(err)
	}
	return lines.String(), nil
}

// A directory still opens after the log was truncated at a snapshot. Missing or outdated state and
// segments are restored from the snapshot and the rest of the log.
func TestMissingDataIsRestoredFromSnapshot(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	cases := map[string]struct {
		do       func(t *testing.T, f snapshotFixture)
		replaced bool
	}{
		"nothing": {func(*testing.T, snapshotFixture) {}, false},
		"no state": {func(t *testing.T, f snapshotFixture) {
			must(t, os.RemoveAll(f.path(datadir.StateDir)))
		}, true},
		"no segments": {func(t *testing.T, f snapshotFixture) {
			must(t, os.RemoveAll(f.path(datadir.SegmentsDir)))
		}, true},
		"neither": {func(t *testing.T, f snapshotFixture) {
			must(t, os.RemoveAll(f.path(datadir.StateDir)))
			must(t, os.RemoveAll(f.path(datadir.SegmentsDir)))
		}, true},
		"no segment": {func(t *testing.T, f snapshotFixture) { must(t, os.Remove(f.segmentPath(t, 0))) }, true},
		"a short segment": {func(t *testing.T, f snapshotFixture) {
			must(t, os.Truncate(f.segmentPath(t, -1), f.lengthInSnapshot(t)+1))
		}, true},
		"an old state": {func(t *testing.T, f snapshotFixture) {
			must(t, os.RemoveAll(f.path(datadir.StateDir)))
			must(t, os.CopyFS(f.path(datadir.StateDir), os.DirFS(f.oldState)))
		}, true},
		"interrupted restore": {func(t *testing.T, f snapshotFixture) {
			must(t, os.WriteFile(f.path(datadir.RestoreFile), fmt.Appendf(nil, "%016x\n", f.index), 0o600))
			must(t, os.RemoveAll(f.path(datadir.SegmentsDir, "FORMAT")))
		}, true},
		"unfinished work": {func(t *testing.T, f snapshotFixture) {
			must(t, os.MkdirAll(f.path(datadir.SnapshotsDir, "new", "state"), 0o700))
			must(t, os.MkdirAll(f.path(datadir.SnapshotsDir, "trial", "state"), 0o700))
		}, false},
	}

	for _, name := range slices.Sorted(maps.Keys(cases)) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newSnapshotFixture(t)
			cases[name].do(t, f)
			lines, err := f.reopen(t, false)
			if err != nil {
				t.Fatal(err)
			}
			if got := strings.Contains(lines, "restoring state and segments"); got != cases[name].replaced {
				t.Errorf("restored = %v, want %v", got, cases[name].replaced)
			}

			if lines, err := f.reopen(t, true); err != nil || strings.Contains(lines, "restoring state and segments") {
				t.Errorf("next startup: %v, %s", err, lines)
			}
		})
	}
}

// Without the log, the snapshot would replace the segments that have the later records.
func TestSnapshotIsNotRestoredWithoutTheLog(t *testing.T) {
	t.Parallel()
	f := newSnapshotFixture(t)
	aside := filepath.Join(t.TempDir(), "raft")
	must(t, os.Rename(f.path(datadir.RaftDir), aside))
	must(t, os.RemoveAll(f.path(datadir.StateDir)))
	before := listFiles(t, f.dir)
	if _, err := f.reopen(t, false); err == nil || !strings.Contains(err.Error(), "is missing, with all entries") {
		t.Errorf("got %v, want a refusal", err)
	}
	if after := listFiles(t, f.dir); after != before {
		t.Fatalf("failed startup changed the directory from\n%s\nto\n%s", before, after)
	}
	must(t, os.Rename(aside, f.path(datadir.RaftDir)))
	_, err := f.reopen(t, true)
	must(t, err)
}

// segmentPath returns the path of the first queue's segment i, outside the snapshot. The index -1
// means the last segment.
func (f snapshotFixture) segmentPath(t *testing.T, i int) string {
	t.Helper()
	names, err := filepath.Glob(f.path(datadir.SegmentsDir, "0000000000000001", "*.seg"))
	if err != nil || len(names) < 2 {
		t.Fatal(names, err)
	}
	return names[(i+len(names))%len(names)]
}

// lengthInSnapshot returns how many bytes of the first queue's last segment are in the snapshot.
func (f snapshotFixture) lengthInSnapshot(t *testing.T) int64 {
	t.Helper()
	text, err := os.ReadFile(f.snapshotPath("SNAPSHOT"))
	must(t, err)
	length := int64(0)
	for line := range strings.SplitSeq(string(text), "\n") {
		var n int64
		var word, name string
		if _, err := fmt.Sscanf(line, "file %d %s %s", &n, &word, &name); err == nil &&
			strings.HasSuffix(name, "0000000000000001-"+filepath.Base(f.segmentPath(t, -1))) {
			length = n
		}
	}
	return length
}

// A corrupt snapshot is reported with the file name. If state and log are intact, the node starts
// and takes a new snapshot. If the snapshot is needed, startup fails and changes nothing.
func TestCorruptSnapshotIsReportedAndNotUsed(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	cases := map[string]func(t *testing.T, f snapshotFixture) (file string){
		"truncated manifest": func(t *testing.T, f snapshotFixture) string {
			info, err := os.Stat(f.snapshotPath("SNAPSHOT"))
			must(t, err)
			must(t, os.Truncate(f.snapshotPath("SNAPSHOT"), info.Size()-20))
			return "SNAPSHOT"
		},
		"no manifest": func(t *testing.T, f snapshotFixture) string {
			must(t, os.Remove(f.snapshotPath("SNAPSHOT")))
			return "SNAPSHOT"
		},
		"manifest of another index": func(t *testing.T, f snapshotFixture) string {
			must(t, os.Rename(f.snapshotPath(), f.path(datadir.SnapshotsDir, "00000000000fffff")))
			return "SNAPSHOT"
		},
		"no segment": func(t *testing.T, f snapshotFixture) string {
			name := "0000000000000001-00000001.seg"
			must(t, os.Remove(f.snapshotPath(datadir.SegmentsDir, name)))
			return name
		},
		"a short segment": func(t *testing.T, f snapshotFixture) string {
			name := "0000000000000002-00000001.seg"
			text, err := os.ReadFile(f.snapshotPath(datadir.SegmentsDir, name))
			must(t, err)
			// Remove the hard link first, or the write would also change the live segment.
			must(t, os.Remove(f.snapshotPath(datadir.SegmentsDir, name)))
			must(t, os.WriteFile(f.snapshotPath(datadir.SegmentsDir, name), text[:len(text)-1], 0o600))
			return name
		},
		"no table": func(t *testing.T, f snapshotFixture) string {
			names, err := filepath.Glob(f.snapshotPath(datadir.StateDir, "*.sst"))
			must(t, err)
			must(t, os.Remove(names[0]))
			return filepath.Base(names[0])
		},
		"corrupt pebble manifest": func(t *testing.T, f snapshotFixture) string {
			names, err := filepath.Glob(f.snapshotPath(datadir.StateDir, "MANIFEST*"))
			must(t, err)
			text, err := os.ReadFile(names[0])
			must(t, err)
			text[len(text)/2] ^= 4
			must(t, os.WriteFile(names[0], text, 0o600))
			return filepath.Base(names[0])
		},
	}

	for _, name := range slices.Sorted(maps.Keys(cases)) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newSnapshotFixture(t)
			file := cases[name](t, f)

			aside := filepath.Join(t.TempDir(), "state")
			must(t, os.Rename(f.path(datadir.StateDir), aside)) // now the snapshot is needed
			before := listFiles(t, f.dir)
			_, err := f.reopen(t, false)
			if err == nil || strings.Contains(err.Error(), "\n") || !strings.Contains(err.Error(), file) ||
				!strings.Contains(err.Error(), "restore the directory from a backup") {
				t.Errorf("want a one-line startup error that names %s, got %v", file, err)
			}
			if after := listFiles(t, f.dir); after != before {
				t.Errorf("failed startup changed the directory from\n%s\nto\n%s", before, after)
			}

			must(t, os.Rename(aside, f.path(datadir.StateDir))) // now it is not needed
			lines, err := f.reopen(t, false)
			if err != nil || !strings.Contains(lines, "ignoring corrupt snapshot") ||
				!strings.Contains(lines, file) {
				t.Errorf("%v, log: %s", err, lines)
			}
			if lines, err = f.reopen(t, true); err != nil || strings.Contains(lines, "corrupt snapshot") {
				t.Errorf("after another was taken: %v, %s", err, lines)
			}
		})
	}
}

// Corruption that the snapshot's manifest cannot reveal is found before the restore changes
// anything.
func TestSnapshotIsVerifiedBeforeRestore(t *testing.T) {
	t.Parallel()
	f := newSnapshotFixture(t)
	names, err := filepath.Glob(f.snapshotPath(datadir.StateDir, "*.sst"))
	must(t, err)
	for _, name := range names {
		info, err := os.Stat(name)
		must(t, err)
		// Remove the hard link first, or the write would also change the live table.
		must(t, os.Remove(name))
		must(t, os.WriteFile(name, make([]byte, info.Size()), 0o600))
	}

	must(t, os.RemoveAll(f.path(datadir.StateDir)))
	must(t, os.CopyFS(f.path(datadir.StateDir), os.DirFS(f.oldState)))

	before := listFiles(t, f.dir)
	if _, err := f.reopen(t, false); err == nil || strings.Contains(err.Error(), "\n") ||
		!strings.Contains(err.Error(), ".sst") || !strings.Contains(err.Error(), f.snapshotPath()) {
		t.Errorf("want a one-line startup error that names the table and the snapshot, got %v", err)
	}
	if after := listFiles(t, f.dir); after != before {
		t.Errorf("failed startup changed the directory from\n%s\nto\n%s", before, after)
	}
}

func listFiles(t *testing.T, dir string) string {
	t.Helper()
	var b strings.Builder
	must(t, filepath.WalkDir(dir, func(path string, e os.DirEntry, err error) error {
		if err == nil && !e.IsDir() {
			info, err := e.Info()
			must(t, err)
			fmt.Fprintln(&b, path, info.Size())
		}
		return err
	}))
	return b.String()
}

// The size of the raft log decides when a snapshot is due, and bytes from before a restart count
// too. After the snapshot, the full log files are removed.
func TestSnapshotsBoundTheLog(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "data")
	opts := smallFileOptions(dir, zerolog.Nop(), func(err error) { t.Error("fatal:", err) })
	opts.SnapshotBytes = 4 * smallWALFileBytes
	b := startBroker(t, opts)

	want := expectedData{pushes: make(map[uint64]ackedPush)}
	for n := 0; b.Node().LogBytes(0) < opts.SnapshotBytes; n++ {
		if due, err := b.snapshotDue(true); due || err != nil {
			t.Fatalf("due %v, %v, with %d bytes", due, err, b.Node().LogBytes(0))
		}
		pushWorkload(t, b, want, n, n+1)
	}

	must(t, b.Close())
	b = startBroker(t, opts)
	if due, err := b.snapshotDue(true); !due || err != nil {
		t.Fatalf("after a restart: due %v, %v, with %d bytes", due, err, b.Node().LogBytes(0))
	}

	b.trySnapshot(true)
	// The snapshot's own entry stays. It may be in a full file, which exceeds the limit by its last append.
	if left := b.Node().LogBytes(0); left >= 2*smallWALFileBytes {
		t.Errorf("%d bytes of the log are left", left)
	}

	must(t, b.Close())
	// The files are removed in the background, so check after Close.
	if names, err := filepath.Glob(filepath.Join(dir, datadir.RaftDir, "*.wal")); err != nil || len(names) > 2 {
		t.Errorf("files of the log: %v, %v", names, err)
	}

	b = startBroker(t, opts)
	must(t, verifyAll(t.Context(), b, want))
	must(t, b.Close())
}

// Without hard links, no snapshot is taken, the log is not truncated, and the node keeps running.
func TestNodeRunsWithoutHardLinks(t *testing.T) {
	c := newCrashRecorder(testSeed(t))
	c.enabled = false
	b := startBroker(t, memoryOptions(noLinkFS{FS: c.disk}, c.wal, func(err error) { t.Error("fatal:", err) }))
	mustPush(t, b, "q", "p", 0, 5)
	if err := b.takeSnapshot(); err == nil || !strings.Contains(err.Error(), "does not support hard links") {
		t.Errorf("%v", err)
	}
	if first := b.Status().FirstLog; first != 1 {
		t.Errorf("the log begins at entry %d", first)
	}
	b.snapshots.forced = true
	b.trySnapshot(true)
	if due, err := b.snapshotDue(true); due || err != nil {
		t.Errorf("tried again at once: %v, %v", due, err)
	}
	mustPush(t, b, "q", "p", 100, 5)
}
