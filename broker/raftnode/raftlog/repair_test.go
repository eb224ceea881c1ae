package raftlog

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/types"
	"github.com/rs/zerolog"
)

const smallFile = 4 << 10 // so that a few entries fill it

// singleSegmentFS is a file system on which no second file can be created. A full file stays the
// newest file, as if the power had failed before the next file was created.
type singleSegmentFS struct {
	types.VFS
	created int
}

func (b *singleSegmentFS) Create(dir, name string, size uint64) (types.WritableFile, error) {
	if strings.HasSuffix(name, ".wal") {
		b.created++
	}
	if b.created > 1 && strings.HasSuffix(name, ".wal") {
		return nil, errors.New("power is off")
	}
	return b.VFS.Create(dir, name, size)
}

// singleSegmentMetaStore is a meta store that fails to record a second log file.
type singleSegmentMetaStore struct{ types.MetaStore }

func (d singleSegmentMetaStore) CommitState(s types.PersistentState) error {
	if len(s.Segments) > 1 {
		return errors.New("power is off")
	}
	return d.MetaStore.CommitState(s)
}

func walEntry(i uint64) *raft.Log {
	return &raft.Log{Index: i, Term: 1, Type: raft.LogCommand, Data: bytes.Repeat([]byte{byte(i)}, 500)}
}

// writeLog creates a directory whose log has n entries in one file, and returns the file's path. No
// second file is created, even if the first file is full.
func writeLog(t *testing.T, dir string, n uint64) string {
	t.Helper()
	w, err := OpenWAL(dir, &singleSegmentFS{VFS: fs.New()}, singleSegmentMetaStore{&metaFile{fs: vfs.Default}},
		smallFile, zerolog.Nop())
	if err != nil {
		t.Fatal(err)
	}

	for i := uint64(1); i <= n; i++ {
		if err := w.StoreLog(walEntry(i)); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}

	names, err := filepath.Glob(filepath.Join(dir, "*.wal"))
	if err != nil || len(names) != 1 {
		t.Fatal(names, err)
	}
	return names[0]
}

func reopen(dir string) (Store, error) {
	return OpenWAL(dir, fs.New(), &metaFile{fs: vfs.Default}, smallFile, zerolog.Nop())
}

// checkLog checks that the log has entries 1..n, appends more across a file boundary, and checks
// all entries after reopening.
func checkLog(t *testing.T, dir string, n uint64) {
	t.Helper()
	w, err := reopen(dir)
	if err != nil {
		t.Fatal(err)
	}
	if last, _ := w.LastIndex(); last != n {
		t.Fatalf("the log ends at entry %d, want %d", last, n)
	}

	for i := n + 1; i <= n+20; i++ {
		if err := w.StoreLog(walEntry(i)); err != nil {
			t.Fatalf("entry %d: %v", i, err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}

	if w, err = reopen(dir); err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	for i := uint64(1); i <= n+20; i++ {
		var e raft.Log
		if err := w.GetLog(i, &e); err != nil || !bytes.Equal(e.Data, walEntry(i).Data) {
			t.Fatalf("entry %d: %v", i, err)
		}
	}
}

// entriesPerFile is the number of entries that fill a file. The batch of the last entry ends with
// the file's index, which seals the file.
const entriesPerFile = 8

func TestScanTailDetectsSealedFile(t *testing.T) {
	for n, full := range map[uint64]bool{entriesPerFile - 1: false, entriesPerFile: true} {
		f, err := os.Open(writeLog(t, t.TempDir(), n))
		if err != nil {
			t.Fatal(err)
		}
		tail, err := scanTail(f)
		if err := errors.Join(err, f.Close()); err != nil {
			t.Fatal(err)
		}
		if tail.entries != n || (tail.indexStart > 0) != full {
			t.Errorf("a file of %d entries scans as %+v", n, tail)
		}
	}
}

func TestInterruptedRotationIsRepaired(t *testing.T) {
	dir := t.TempDir()
	writeLog(t, dir, entriesPerFile)
	checkLog(t, dir, entriesPerFile)
}

// A damaged last batch counts as a torn write if its entry was never acknowledged. The same damage
// counts as corruption if the entry was acknowledged.
func TestMarkerTellsTornBatchFromCorruption(t *testing.T) {
	for _, where := range []string{"in the entry", "in the commit"} {
		t.Run(where, func(t *testing.T) {
			dir := t.TempDir()
			name := writeLog(t, dir, entriesPerFile)
			end, before := validEnd(t, name), validEnd(t, writeLog(t, t.TempDir(), entriesPerFile-1))
			offset := map[string]int64{"in the entry": before + 100, "in the commit": end - 2}[where]
			flipBit(t, name, offset)
			mustReject(t, dir, name, "ends with entry 7 but entry 8 was acknowledged")
			setMarker(t, dir, entriesPerFile-1)
			checkLog(t, dir, entriesPerFile-1)
		})
	}
}

func TestRestOfATornBatchIsCleared(t *testing.T) {
	dir := t.TempDir()
	name := writeLog(t, dir, 3)
	end := validEnd(t, name)
	f, err := os.OpenFile(name, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := f.WriteAt([]byte{frameIndex, 0, 0, 0, 4, 0, 0, 0, 9, 9, 9, 9, 0, 0, 0, 0}, end); err != nil {
		t.Fatal(err)
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
	checkLog(t, dir, 3)
}

func TestCorruptionBeforeIntactBatchIsReported(t *testing.T) {
	dir := t.TempDir()
	name := writeLog(t, dir, 4)
	flipBit(t, name, validEnd(t, writeLog(t, t.TempDir(), 1))+100) // in entry 2
	_, err := reopen(dir)
	if err == nil || !errors.Is(err, types.ErrCorrupt) || !strings.Contains(err.Error(), name) {
		t.Errorf("opened with %v", err)
	}
}

func TestEmptyLogAcceptsAppends(t *testing.T) {
	dir := t.TempDir()
	writeLog(t, dir, 0)
	checkLog(t, dir, 0)
	checkLog(t, t.TempDir(), 0)
}

func validEnd(t *testing.T, name string) int64 {
	t.Helper()
	f, err := os.Open(name)
	if err != nil {
		t.Fatal(err)
	}
	tail, err := scanTail(f)
	if err := errors.Join(err, f.Close()); err != nil {
		t.Fatal(err)
	}
	return tail.end
}

func flipBit(t *testing.T, name string, at int64) {
	t.Helper()
	data, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	data[at] ^= 0x10
	if err := os.WriteFile(name, data, 0o600); err != nil {
		t.Fatal(err)
	}
}

// FuzzScanTail checks that a scan ends on any content, and that the intact prefix lies within
// the file.
func FuzzScanTail(f *testing.F) {
	f.Add([]byte{})
	f.Add(append(make([]byte, walHeaderLen), frameCommit, 0, 0, 0, 1, 2, 3, 4))
	f.Add(append(make([]byte, walHeaderLen), frameEntry, 0, 0, 0, 0xff, 0xff, 0xff, 0xff))
	f.Fuzz(func(t *testing.T, file []byte) {
		tail, err := scanTail(bytes.NewReader(file))
		if err != nil && !errors.Is(err, types.ErrCorrupt) {
			t.Fatal(err)
		}
		if tail.end > int64(len(file)) || (tail.end == 0 && tail.entries != 0) || int64(tail.indexStart) > tail.end {
			t.Fatalf("%+v of %d bytes", tail, len(file))
		}
	})
}
