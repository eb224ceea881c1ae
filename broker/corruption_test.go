package broker

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/rs/zerolog"
	"golang.org/x/sync/errgroup"

	"queen/broker/datadir"
	"queen/broker/raftnode/raftlog"
	"queen/broker/state"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// This test flips one bit in the data directory of a node that was closed or killed. The next
// startup must either return every record, KV entry and transaction ID unchanged, or fail with an
// error that names the file or the log entry. It must never return wrong bytes or silently drop
// records.
//
// By default it makes defaultFlips flips per kind of file, with a fixed seed.
// QUEEN_TEST_CORRUPTIONS sets another number; see `make corruption`.

const (
	defaultFlips      = 3
	workloadQueues    = 4
	workloadPushes    = 240
	recordsPerPush    = 12
	workloadEntries   = 60
	smallWALFileBytes = 64 << 10
	smallSegmentBytes = 32 << 10
)

// expectedData is the data that a directory must contain.
type expectedData struct {
	pushes  map[uint64]ackedPush // by the ID of the push's first record
	entries map[string]string    // key -> value
}

// dataDir is a data directory that is not in use, with its expected contents.
type dataDir struct {
	dir  string
	want expectedData
}

func smallFileOptions(dir string, log zerolog.Logger, fatal func(error)) Options {
	return Options{
		Dir: dir, NodeID: 1, Now: time.Now, Log: log, Fatal: fatal, SealBytes: smallSegmentBytes,
		NoBallast: true, // it holds no data, and only a slow run would last long enough to create it
		OpenStore: func(dir string) (raftlog.Store, error) { return raftlog.OpenDisk(dir, smallWALFileBytes, log) },
	}
}

// buildDataDirs runs a workload and returns two data directories: one as a kill would leave it, and
// one after a clean close.
func buildDataDirs(t *testing.T) map[string]dataDir {
	t.Helper()
	live, killed := filepath.Join(t.TempDir(), "live"), filepath.Join(t.TempDir(), "killed")
	b := startBroker(t, smallFileOptions(live, zerolog.Nop(), func(err error) { t.Error("fatal:", err) }))
	want := expectedData{pushes: make(map[uint64]ackedPush), entries: make(map[string]string)}
	var mu sync.Mutex

	for round := range 4 { // the last round is not flushed
		var group errgroup.Group
		for w := range 4 {
			group.Go(func() error {
				for i := range workloadPushes / 16 {
					n := (round*4+w)*workloadPushes/16 + i
					a := ackedPush{
						queue: fmt.Sprint("q", n%workloadQueues), partition: fmt.Sprint("p", n/workloadQueues%5),
						first: uint64(n) * 1000, count: recordsPerPush,
					}
					r, err := push(t.Context(), b, a.queue, a.partition, a.first, a.count, 10)
					if err != nil {
						return err
					}

					a.ts, a.base = r.TS, r.Appends[0].Base
					mu.Lock()
					want.pushes[a.first] = a
					mu.Unlock()
				}
				return nil
			})
		}
		if err := group.Wait(); err != nil {
			t.Fatal(err)
		}

		for i := range workloadEntries {
			if i%4 > round {
				continue // some KV entries are written once, some are overwritten
			}

			key, value := fmt.Sprint("doc", i), fmt.Sprintf(`{"doc":%d,"round":%d,"pad":"%0200d"}`, i, round, i)
			op := sinkapi.Op{Kind: sinkapi.OpPut, Key: key, Value: []byte(value), Forever: true}
			_, conflict, err := b.KV(record.DefaultTenant).Batch(t.Context(), []sinkapi.Op{op})
			if err != nil || conflict != nil {
				t.Fatal(conflict, err)
			}
			want.entries[key] = value
		}

		if round < 3 { // one round takes a snapshot, so that the log is truncated
			if err := [3]func() error{b.flush, b.takeSnapshot, b.flush}[round](); err != nil {
				t.Fatal(err)
			}
		}
	}

	copyWhenIdle(t, b, live, killed)
	if err := b.Close(); err != nil {
		t.Fatal(err)
	}
	return map[string]dataDir{"closed": {dir: live, want: want}, "killed": {dir: killed, want: want}}
}

// copyWhenIdle copies the directory of a running node, and retries until nothing changed during the
// copy. An idle node writes only every 500 ms. A renamed file counts as a change.
func copyWhenIdle(t *testing.T, b *Broker, from, to string) {
	t.Helper()
	for range 20 {
		before, flushed := b.Status().LastLog, b.State().Unflushed()
		err := os.CopyFS(to, os.DirFS(from))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			t.Fatal(err)
		}
		if err == nil && b.Status().LastLog == before && b.State().Unflushed() == flushed && flushed > 0 {
			return
		}
		if err := os.RemoveAll(to); err != nil {
			t.Fatal(err)
		}
	}
	t.Fatal("data directory changed during every copy attempt")
}

// fileKind returns the kind of a file, given its path in the data directory.
func fileKind(path string) string {
	dir, name := filepath.Split(path)
	top, _, _ := strings.Cut(dir, "/")
	if top == datadir.SnapshotsDir {
		parts := strings.SplitN(path, "/", 3)
		if parts[2] == "SNAPSHOT" || parts[2] == "FORMAT" {
			return "snapshots/" + parts[2]
		}
		return "snapshots/" + fileKind(parts[2])
	}

	switch ext := filepath.Ext(name); {
	case path == "FORMAT", path == "raft/FORMAT", path == "segments/FORMAT", path == "raft/meta", path == "raft/acked":
		return path
	case top == "raft" && ext == ".wal":
		return "raft/*.wal"
	case top == "segments" && (ext == ".seg" || ext == ".idx" || ext == ".sum"):
		return "segments/*" + ext
	case top == "state" && ext == ".sst":
		return "state/*.sst"
	case top == "state" && ext == ".log": // unused, but pebble writes a trailer on close
		return "state/*.log"
	case top == "state" && ext == "" && strings.Contains(name, "-"):
		return "state/" + strings.TrimRight(name, "-0123456789") // MANIFEST, OPTIONS
	}
	return "unknown: " + path
}

// byteRange is a byte range of a file in which bits are flipped.
type byteRange struct {
	path     string
	from, to int64
}

// rangesByKind returns the byte ranges in which to flip bits, for each kind of file in a directory.
// It leaves out the unwritten zeros at the end of the newest raft log file, and the gap between the
// two slots of raft/acked.
func rangesByKind(t *testing.T, dir string) map[string][]byteRange {
	t.Helper()
	kinds := make(map[string][]byteRange)
	err := fs.WalkDir(os.DirFS(dir), ".", func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}

		text, err := os.ReadFile(filepath.Join(dir, path))
		if err != nil || len(text) == 0 { // lock files and pebble's marker files are empty
			return err
		}

		kind := fileKind(path)
		switch end := int64(len(bytes.TrimRight(text, "\x00"))); kind {
		case "raft/acked":
			kinds[kind] = append(kinds[kind], byteRange{path: path, to: 20}, byteRange{path: path, from: 512, to: 532})
		case "raft/*.wal":
			kinds[kind] = append(kinds[kind], byteRange{path: path, to: end})
		default:
			kinds[kind] = append(kinds[kind], byteRange{path: path, to: int64(len(text))})
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}

	// The end of the newest raft log file may be torn, so that file counts as a separate kind. Its
	// last 120 written bytes are another kind.
	logs := kinds["raft/*.wal"]
	slices.SortFunc(logs, func(a, b byteRange) int { return strings.Compare(a.path, b.path) })
	newest := len(logs) - 1
	for newest > 0 && logs[newest].to == 0 {
		newest--
	}

	kinds["raft/*.wal, newest"] = logs[newest:][:1]
	last := logs[newest]
	kinds["raft/*.wal, last bytes"] = []byteRange{{path: last.path, from: max(0, last.to-120), to: last.to}}
	kinds["raft/*.wal"] = logs[:newest]
	return kinds
}

// pickBit returns a random bit within the ranges, as a byte offset and a mask.
func pickBit(rng *rand.Rand, ranges []byteRange) (path string, at int64, mask byte) {
	total := int64(0)
	for _, p := range ranges {
		total += p.to - p.from
	}
	n := rng.Int64N(total)
	for _, p := range ranges {
		size := p.to - p.from
		if n < size {
			return p.path, p.from + n, 1 << rng.IntN(8)
		}
		n -= size
	}
	panic("unreachable")
}

// flipOutcome is the outcome of a flip.
type flipOutcome int

const (
	dataIntact flipOutcome = iota
	failedAtStartup
	failedAtRead
	numOutcomes
)

func TestCorruptionIsDetected(t *testing.T) {
	rounds.Slow(t)
	flips := defaultFlips
	if text := os.Getenv("QUEEN_TEST_CORRUPTIONS"); text != "" {
		n, err := strconv.Atoi(text)
		if err != nil {
			t.Fatal(err)
		}
		flips = n
	}
	flips = min(flips, rounds.Of(flips, 1))

	rng := rand.New(rand.NewPCG(testSeed(t), 7))
	var table strings.Builder
	fmt.Fprintf(&table, "\n%-32s %7s %12s %16s %16s\n",
		"kind", "flips", "intact", "startup error", "read error")

	dirs := buildDataDirs(t)
	dirs["no state"] = withoutState(t, dirs["killed"])
	for _, variant := range []string{"closed", "killed", "no state"} {
		f := dirs[variant]
		if v, err := openWithFlippedBit(t.TempDir(), f, "FORMAT", 0, 0); v != dataIntact || err != nil {
			t.Fatalf("%s, without corruption: %v", variant, err)
		}

		kinds := rangesByKind(t, f.dir)
		for _, kind := range slices.Sorted(maps.Keys(kinds)) {
			if strings.Contains(kind, "unknown") {
				t.Errorf("unclassified file: %s", kind)
			}
			if variant == "no state" && !strings.HasPrefix(kind, datadir.SnapshotsDir) {
				continue // already covered by "killed"
			}

			var count [numOutcomes]int
			var mu sync.Mutex
			var group errgroup.Group
			group.SetLimit(8)

			for range flips {
				path, at, mask := pickBit(rng, kinds[kind])
				group.Go(func() error {
					v, err := openWithFlippedBit(t.TempDir(), f, path, at, mask)
					if err != nil {
						t.Errorf("%s, %s, byte %d, mask %#x: %v", variant, path, at, mask, err)
					}
					mu.Lock()
					defer mu.Unlock()
					count[v]++
					return nil
				})
			}
			if err := group.Wait(); err != nil {
				t.Fatal(err)
			}

			fmt.Fprintf(&table, "%-32s %7d %12d %16d %16d\n",
				variant+": "+kind, flips, count[dataIntact], count[failedAtStartup], count[failedAtRead])
		}
	}
	t.Log(table.String())
}

// openWithFlippedBit opens a copy of a directory with one byte changed, and reads everything. It
// returns a nil error if all data is correct, or if the broker's error locates the corruption.
func openWithFlippedBit(dir string, f dataDir, path string, at int64, mask byte) (v flipOutcome, err error) {
	defer os.RemoveAll(dir)
	if err := errors.Join(os.RemoveAll(dir), os.CopyFS(dir, os.DirFS(f.dir))); err != nil {
		return dataIntact, err
	}

	name := filepath.Join(dir, path)
	text, err := os.ReadFile(name)
	if err != nil {
		return dataIntact, err
	}
	text[at] ^= mask
	if err := os.WriteFile(name, text, 0o600); err != nil {
		return dataIntact, err
	}

	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	var fatal firstError
	var lines lockedBuffer
	b, err := New(smallFileOptions(dir, zerolog.New(&lines), fatal.set))
	if err != nil {
		return dataIntact, err
	}

	if err := b.Open(ctx); err != nil {
		if strings.Contains(err.Error(), "\n") {
			return failedAtStartup, fmt.Errorf("multi-line startup error: %w", err)
		}
		return failedAtStartup, checkErrorNamesFile(err, path)
	}

	err = verifyAll(ctx, b, f.want)
	err = errors.Join(err, b.Close(), fatal.get())
	var wrong *wrongDataError
	switch {
	case errors.As(err, &wrong):
		return dataIntact, err
	case err != nil:
		return failedAtRead, checkErrorNamesFile(err, path)
	case path == "raft/acked" && mask != 0 && !strings.Contains(lines.String(), path),
		checksummedInSnapshot(path) && !strings.Contains(lines.String(), path):
		return dataIntact, errors.New("corruption was not logged")
	}
	return dataIntact, nil
}

// checksummedInSnapshot reports whether startup detects any change of the file, even if the file is
// not needed.
func checksummedInSnapshot(path string) bool {
	kind := strings.TrimPrefix(fileKind(path), "snapshots/")
	return strings.HasPrefix(path, datadir.SnapshotsDir) && (kind == "SNAPSHOT" || kind == "FORMAT" ||
		(strings.HasPrefix(kind, "state/") && kind != "state/*.sst"))
}

// withoutState returns a copy of a data directory without its state. Only the snapshot can repair
// that copy.
func withoutState(t *testing.T, f dataDir) dataDir {
	t.Helper()
	without := dataDir{dir: filepath.Join(t.TempDir(), "without"), want: f.want}
	must(t, os.CopyFS(without.dir, os.DirFS(f.dir)))
	must(t, os.RemoveAll(filepath.Join(without.dir, datadir.StateDir)))
	return without
}

// checkErrorNamesFile checks that err names the corrupt file or an entry of the raft log. For
// pebble's MANIFEST and OPTIONS the directory is enough, because the error may be about a file that
// these files list.
func checkErrorNamesFile(err error, path string) error {
	text, base := err.Error(), filepath.Base(path)
	if _, file, linked := strings.Cut(base, "-"); linked && strings.HasPrefix(path, datadir.SnapshotsDir) &&
		strings.HasSuffix(base, ".seg") {
		// A snapshot prefixes each segment's name with its queue directory. The error may name the
		// segment without that prefix.
		base = file
	}
	listed := strings.HasPrefix(base, "MANIFEST") || strings.HasPrefix(base, "OPTIONS")
	switch {
	case strings.Contains(text, base),
		strings.HasPrefix(path, "raft/") && strings.Contains(text, "entry "),
		listed && strings.Contains(text, filepath.Dir(path)+":"):
		return nil
	}
	return fmt.Errorf("error does not name the file: %w", err)
}

// wrongDataError is the forbidden outcome: wrong or missing content without an error.
type wrongDataError struct{ detail string }

func (w *wrongDataError) Error() string { return "wrong data: " + w.detail }

func wrongDataf(format string, args ...any) error {
	return &wrongDataError{detail: fmt.Sprintf(format, args...)}
}

// verifyAll reads everything in every possible way. It joins the errors, so that none hides
// another.
func verifyAll(ctx context.Context, b *Broker, want expectedData) error {
	return errors.Join(verifyRecords(ctx, b, want.pushes), verifyKV(b, want.entries), verifyDedup(ctx, b, want.pushes))
}

func verifyRecords(ctx context.Context, b *Broker, want map[uint64]ackedPush) error {
	stored, err := readAll(ctx, b)
	if err != nil {
		if errors.Is(err, record.ErrCorrupt) {
			return err
		}
		return wrongDataf("records: %v", err)
	}
	if len(stored) != len(want) {
		return wrongDataf("%d pushes are stored, want %d", len(stored), len(want))
	}
	for first, a := range want {
		if stored[first] != a {
			return wrongDataf("push acknowledged as %+v is stored as %+v", a, stored[first])
		}
	}
	return nil
}

func verifyKV(b *Broker, want map[string]string) error {
	tenant := record.DefaultTenant

	return b.State().Read(func(r *state.Reader) error {
		for key, value := range want {
			entry, found, err := r.Document(tenant, sinkNamespace, key)
			if err != nil {
				return err
			}
			if !found || string(entry.Value) != value {
				return wrongDataf("KV entry %s is %q (%v), want %q", key, entry.Value, found, value)
			}
		}

		entries, more, err := r.Documents(tenant, sinkNamespace, "", 1000)
		if err == nil && (more || len(entries) != len(want)) {
			return wrongDataf("%d KV entries are listed, more %v, want %d", len(entries), more, len(want))
		}
		return err
	})
}

// verifyDedup pushes all records again: each must be reported as a duplicate, with its old offset.
// A new record must then get the next free offset.
func verifyDedup(ctx context.Context, b *Broker, want map[uint64]ackedPush) error {
	next := make(map[string]int64)
	for _, first := range slices.Sorted(maps.Keys(want)) {
		a := want[first]
		next[a.queue+a.partition] = max(next[a.queue+a.partition], a.base+int64(a.count))
	}

	var group errgroup.Group
	for _, a := range want {
		group.Go(func() error {
			r, err := push(ctx, b, a.queue, a.partition, a.first, a.count, 10)
			if err != nil {
				return err
			}

			got := r.Appends[0]
			if got.Base != -1 || len(got.Duplicates) != a.count {
				return wrongDataf("repeated push of %+v returned %+v", a, got)
			}
			for i, d := range got.Duplicates {
				if d.Index != i || d.Offset != a.base+int64(i) || d.ID != testMessage(a.first+uint64(i), 10).ID {
					return wrongDataf("a repeated push of %+v has duplicate %+v at %d", a, d, i)
				}
			}
			return nil
		})
	}
	if err := group.Wait(); err != nil {
		return err
	}

	r, err := push(ctx, b, "q1", "p1", 77_000_000, 1, 10)
	if err == nil && r.Appends[0].Base != next["q1p1"] {
		return wrongDataf("a new record is at offset %d, want %d", r.Appends[0].Base, next["q1p1"])
	}
	return err
}

// testSeed returns QUEEN_TEST_SEED, by default 1. `make corruption` sets a new seed for each run.
func testSeed(t *testing.T) uint64 {
	t.Helper()
	seed, err := strconv.ParseUint(cmp.Or(os.Getenv("QUEEN_TEST_SEED"), "1"), 10, 64)
	if err != nil {
		t.Fatalf("QUEEN_TEST_SEED: %v", err)
	}
	t.Logf("seed %d", seed)
	return seed
}
