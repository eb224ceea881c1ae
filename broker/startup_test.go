package broker

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/rs/zerolog"
	"golang.org/x/sync/errgroup"

	"queen/broker/datadir"
	"queen/internal/testutil/rounds"
)

// The cluster from which a part of a data directory is taken.
const (
	partMissing = iota
	partMine
	partOther
)

// buildTwoClusters makes the directories of two clusters from the same workload, so that their
// files have the same names and lengths. It returns two pairs of directories: "killed" as a kill
// leaves them, and "closed" after a clean close.
func buildTwoClusters(t *testing.T) map[string][2]dataDir {
	t.Helper()
	out := make(map[string][2]dataDir)
	for which := range 2 {
		live, killed := filepath.Join(t.TempDir(), "live"), filepath.Join(t.TempDir(), "killed")
		b := startBroker(t, smallFileOptions(live, zerolog.Nop(), func(err error) { t.Error("fatal:", err) }))

		want := expectedData{pushes: make(map[uint64]ackedPush)}
		for n := range 40 {
			a := ackedPush{queue: fmt.Sprint("q", n%2), partition: "p", first: uint64(n) * 1000, count: recordsPerPush}
			r := mustPush(t, b, a.queue, a.partition, a.first, a.count)
			a.ts, a.base = r.TS, r.Appends[0].Base
			want.pushes[a.first] = a
			if n%13 == 12 {
				if err := b.flush(); err != nil {
					t.Fatal(err)
				}
			}
		}

		copyWhenIdle(t, b, live, killed)
		if err := b.Close(); err != nil {
			t.Fatal(err)
		}
		for name, dir := range map[string]string{"closed": live, "killed": killed} {
			pair := out[name]
			pair[which] = dataDir{dir: dir, want: want}
			out[name] = pair
		}
	}
	return out
}

// assembleDataDir makes a data directory from parts of two others.
func assembleDataDir(dir string, pair [2]dataDir, from map[string]int) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(dir, datadir.LockFile), nil, 0o600); err != nil {
		return err
	}

	for part, which := range from {
		if which == partMissing {
			continue
		}

		source := filepath.Join(pair[which-partMine].dir, part)
		if part == datadir.FormatFile {
			text, err := os.ReadFile(source)
			if err == nil {
				err = os.WriteFile(filepath.Join(dir, part), text, 0o600)
			}
			if err != nil {
				return err
			}
			continue
		}
		if err := os.CopyFS(filepath.Join(dir, part), os.DirFS(source)); err != nil {
			return err
		}
	}
	return nil
}

// fingerprint returns the size and hash of every file under dir.
func fingerprint(dir string) (map[string]string, error) {
	files := make(map[string]string)
	return files, fs.WalkDir(os.DirFS(dir), ".", func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			files[path] = "directory"
			return err
		}
		text, err := os.ReadFile(filepath.Join(dir, path))
		files[path] = fmt.Sprintf("%d bytes, %x", len(text), sha256.Sum256(text))
		return err
	})
}

// openOrFailCleanly starts a node in dir. The node must either fail with a one-line error and leave
// the disk unchanged, or contain the expected pushes.
func openOrFailCleanly(dir string, want map[uint64]ackedPush) (startupErr string, err error) {
	before, err := fingerprint(dir)
	if err != nil {
		return "", err
	}

	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	var fatal firstError
	b, err := New(smallFileOptions(dir, zerolog.Nop(), fatal.set))
	if err != nil {
		return "", err
	}

	if err := b.Open(ctx); err != nil {
		after, walkErr := fingerprint(dir)
		switch {
		case walkErr != nil:
			return "", walkErr
		case !maps.Equal(before, after):
			return "", fmt.Errorf("Open failed (%w) but modified the directory: before\n%v\nafter\n%v",
				err, before, after)
		case strings.Contains(err.Error(), "\n") || !strings.Contains(err.Error(), dir):
			return "", fmt.Errorf("error has several lines or does not name the directory: %w", err)
		}
		return err.Error(), nil
	}

	err = verifyRecords(ctx, b, want)
	if err == nil {
		_, err = push(ctx, b, "q0", "p", 77_000_000, 1, 10)
	}
	return "", errors.Join(err, b.Close(), fatal.get())
}

// The test tries every combination in which FORMAT, raft, state and segments are present, missing,
// or from another cluster. Startup either recovers everything, or fails and leaves the directory
// unchanged.
func TestMixedDataDirRecoversOrFailsUnchanged(t *testing.T) {
	rounds.Slow(t)
	parts := []string{datadir.FormatFile, datadir.RaftDir, datadir.StateDir, datadir.SegmentsDir}
	for variant, pair := range buildTwoClusters(t) {
		var group errgroup.Group
		group.SetLimit(4)
		for n := range 81 {
			from, name := make(map[string]int), variant+":"
			for i, k := 0, n; i < len(parts); i, k = i+1, k/3 {
				from[parts[i]] = k % 3
				name += " " + parts[i] + []string{" missing", "", " of another cluster"}[k%3] + ","
			}

			group.Go(func() error {
				dir := t.TempDir()
				if err := assembleDataDir(dir, pair, from); err != nil {
					return err
				}

				owner := from[datadir.FormatFile]
				same := func(part string, orMissing bool) bool {
					return from[part] == owner || (orMissing && from[part] == partMissing)
				}
				none := from[datadir.RaftDir]+from[datadir.StateDir]+from[datadir.SegmentsDir] == 0
				// A missing state is rebuilt from the raft log. That also rebuilds the segments, so
				// the segments may be missing if the state is missing too.
				recoverable := owner != partMissing && same(datadir.RaftDir, false) && same(datadir.StateDir, true) &&
					same(datadir.SegmentsDir, from[datadir.StateDir] == partMissing)
				want := map[uint64]ackedPush{}
				if recoverable && !none {
					want = pair[owner-partMine].want.pushes
				}

				startupErr, err := openOrFailCleanly(dir, want)
				switch {
				case err != nil:
					t.Errorf("%s %v", name, err)
				case (startupErr == "") != (none || recoverable):
					t.Errorf("%s %q", name, startupErr)
				}
				return nil
			})
		}

		if err := group.Wait(); err != nil {
			t.Fatal(err)
		}
	}
}

// Individual files or queue directories are missing, or come from another queue or cluster.
func TestMissingOrForeignFilesAreDetected(t *testing.T) {
	const one, two = "segments/0000000000000001", "segments/0000000000000002"
	pair := buildTwoClusters(t)["closed"]
	replace := func(dir, part, by string) error {
		return errors.Join(os.RemoveAll(filepath.Join(dir, part)), os.CopyFS(filepath.Join(dir, part), os.DirFS(by)))
	}

	for name, c := range map[string]struct {
		change func(dir string) error
		want   string // substring of the startup error; "" if startup must succeed
	}{
		"a queue of another cluster": {func(dir string) error {
			return replace(dir, one, filepath.Join(pair[1].dir, one))
		}, "queue 1"},
		"another queue": {func(dir string) error {
			return replace(dir, one, filepath.Join(pair[0].dir, two))
		}, "queue 1"},
		"no queue": {func(dir string) error {
			return os.RemoveAll(filepath.Join(dir, two))
		}, "queue 2"},
		"no raft/FORMAT": {func(dir string) error {
			return os.Remove(filepath.Join(dir, "raft/FORMAT"))
		}, "raft contains"},
		"no segments/FORMAT": {func(dir string) error {
			return os.Remove(filepath.Join(dir, "segments/FORMAT"))
		}, "segments contains"},
		"empty state directory": {func(dir string) error {
			return errors.Join(os.RemoveAll(filepath.Join(dir, "state")), os.Mkdir(filepath.Join(dir, "state"), 0o755))
		}, ""},
		"directory of an unknown queue": {func(dir string) error {
			return os.Mkdir(filepath.Join(dir, "segments", "0000000000000077"), 0o755)
		}, ""},
	} {
		dir := t.TempDir()
		if err := assembleDataDir(dir, pair, map[string]int{
			datadir.FormatFile: partMine, datadir.RaftDir: partMine,
			datadir.StateDir: partMine, datadir.SegmentsDir: partMine,
		}); err != nil {
			t.Fatal(err)
		}
		if err := c.change(dir); err != nil {
			t.Fatal(err)
		}

		startupErr, err := openOrFailCleanly(dir, pair[0].want.pushes)
		if err != nil || (startupErr == "") != (c.want == "") || !strings.Contains(startupErr, c.want) {
			t.Errorf("%s: startup error %q, %v", name, startupErr, err)
		}
		t.Logf("%s: %q", name, startupErr)
	}
}

// Segments whose raft log and state are missing are never removed: startup fails every time. An
// empty directory starts a new log and reports that.
func TestSegmentsWithoutLogAreNeverRemoved(t *testing.T) {
	pair := buildTwoClusters(t)["closed"]
	dir := t.TempDir()
	parts := map[string]int{datadir.FormatFile: partMine, datadir.SegmentsDir: partMine}
	if err := assembleDataDir(dir, pair, parts); err != nil {
		t.Fatal(err)
	}

	for range 2 {
		startupErr, err := openOrFailCleanly(dir, nil)
		if err != nil ||
			!strings.Contains(startupErr, "segments contains records of 2 queues but raft and state are empty") {
			t.Errorf("%q, %v", startupErr, err)
		}
	}

	var lines lockedBuffer
	b := startBroker(t, smallFileOptions(t.TempDir(), zerolog.New(&lines), func(err error) { t.Error(err) }))
	mustPush(t, b, "q", "p", 0, 1)
	if !bytes.Contains([]byte(lines.String()), []byte("starting a new log")) {
		t.Errorf("the new log was not reported:\n%s", lines.String())
	}
}
