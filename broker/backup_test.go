package broker

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"queen/broker/datadir"
	"queen/broker/raftnode/snapshot"
	"queen/stages/record"
)

func readBackup(t *testing.T, b *Broker) []byte {
	t.Helper()
	stream, _, err := b.Backup()
	must(t, err)
	data, err := io.ReadAll(stream)
	must(t, errors.Join(err, stream.Close()))
	return data
}

// While a backup is being read, the node takes pushes and snapshots, and the backup stays the same.
func TestBackupIsIndependentOfLaterWrites(t *testing.T) {
	t.Parallel()
	b := startBroker(t, diskOptions(t, t.TempDir()))
	mustPush(t, b, "orders", "p", 0, 3)
	stream, _, err := b.Backup()
	must(t, err)
	defer stream.Close()
	if _, _, err := b.Backup(); !errors.Is(err, snapshot.ErrBackupRunning) {
		t.Errorf("second backup: %v", err)
	}
	mustPush(t, b, "orders", "p", 3, 3)
	must(t, b.takeSnapshot())
	if b.Status().FirstLog == 1 {
		t.Error("the backup prevents the truncation of the log")
	}

	opts := diskOptions(t, t.TempDir())
	opts.NodeID = 5
	_, err = Restore(t.Context(), opts.Dir, stream)
	must(t, err)
	if base := mustPush(t, startBroker(t, opts), "orders", "p", 3, 1).Appends[0].Base; base != 3 {
		t.Errorf("the restored partition continues at offset %d, want 3", base)
	}
	if left, _ := os.ReadDir(filepath.Join(b.opts.Dir, datadir.OutgoingDir)); len(left) > 0 {
		t.Error("the snapshot of the backup was not removed")
	}
}

func TestRestoreRejectsBackupOfADevelopmentBuild(t *testing.T) {
	t.Parallel()
	b := startBroker(t, diskOptions(t, t.TempDir()))
	old := bytes.Replace(readBackup(t, b), []byte("queen snapshot 10"), []byte("queen snapshot 3"), 1)
	dir := t.TempDir()
	_, err := Restore(t.Context(), dir, bytes.NewReader(old))
	if err == nil || !strings.Contains(err.Error(), "written by a development build") {
		t.Errorf("got %v", err)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("left %v (%v)", left, err)
	}
}

func TestRestoreRejectsDamagedBackup(t *testing.T) {
	t.Parallel()
	opts := diskOptions(t, t.TempDir())
	opts.SealBytes = 1 << 10
	b := startBroker(t, opts)
	for i := range uint64(3) {
		mustPush(t, b, "orders", "p", 10*i, 10)
	}

	intact := readBackup(t, b)
	for i := 0; i < len(intact); i += 7 {
		flipped := slices.Clone(intact)
		flipped[i] ^= 1
		for _, data := range [][]byte{flipped, intact[:i]} {
			if _, err := snapshot.Verify(bytes.NewReader(data)); err == nil {
				t.Fatalf("damage at byte %d of %d was not noticed", i, len(data))
			}
		}
	}

	_, err := Restore(t.Context(), t.TempDir(), bytes.NewReader(intact))
	must(t, err)

	// Corrupt a record on the sender's disk. If the sender misses that, the checksums of the stream are
	// still right, so only Restore's check of each record finds the damage.
	files, err := filepath.Glob(filepath.Join(opts.Dir, datadir.SegmentsDir, "*", "*.seg"))
	must(t, err)
	content, err := os.ReadFile(files[0])
	must(t, err)
	must(t, os.WriteFile(files[0], bytes.Replace(content, []byte(`"pad"`), []byte(`"bad"`), 1), 0o644))

	must(t, b.takeSnapshot())
	info := snapshot.Describe(b.disk, b.path(datadir.SnapshotsDir), b.snapshots.newest.Load())
	stream, err := snapshot.Send(b.disk, info,
		func(snapshot.File) error { return nil })
	must(t, err)
	unverified, err := io.ReadAll(stream)
	must(t, err)

	for name, data := range map[string][]byte{
		"empty":          nil,
		"truncated":      intact[:len(intact)/2],
		"too long":       append(slices.Clone(intact), 0),
		"corrupt record": unverified,
	} {
		parent := t.TempDir()
		for _, dir := range []string{parent, filepath.Join(parent, "new")} {
			_, err := Restore(t.Context(), dir, bytes.NewReader(data))
			if err == nil || (name == "corrupt record" && !errors.Is(err, record.ErrCorrupt)) {
				t.Errorf("%s: got %v", name, err)
			}
			if left, err := os.ReadDir(parent); err != nil || len(left) > 0 {
				t.Errorf("%s: left %v (%v)", name, left, err)
			}
		}
	}
}
