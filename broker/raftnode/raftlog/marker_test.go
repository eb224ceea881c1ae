package raftlog

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/types"
	"github.com/rs/zerolog"
)

// setMarker writes index to the marker, the file that records the last acknowledged index. This
// simulates a stale marker after a power loss.
func setMarker(t *testing.T, dir string, index uint64) {
	t.Helper()
	data := make([]byte, markerSlots*markerSpacing)
	for i := range markerSlots {
		copy(data[i*markerSpacing:], encodeMarker(index))
	}
	if err := os.WriteFile(filepath.Join(dir, markerFile), data, 0o600); err != nil {
		t.Fatal(err)
	}
}

// readFiles returns every file of a directory.
func readFiles(t *testing.T, dir string) map[string]string {
	t.Helper()
	all := make(map[string]string)
	names, err := filepath.Glob(filepath.Join(dir, "*"))
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		data, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		all[name] = string(data)
	}
	return all
}

// mustReject checks that a directory is rejected with a one-line error that contains all words, and
// that its files stay as they were.
func mustReject(t *testing.T, dir string, words ...string) {
	t.Helper()
	before := readFiles(t, dir)
	s, err := reopen(dir)
	if err == nil {
		t.Fatal("opened", s.Close())
	}
	for _, w := range words {
		if !strings.Contains(err.Error(), w) {
			t.Errorf("error %q does not contain %q", err, w)
		}
	}
	if strings.Contains(err.Error(), "\n") {
		t.Errorf("more than one line: %q", err)
	}

	after := readFiles(t, dir)
	if len(after) != len(before) {
		t.Errorf("the failed call left %d files of %d", len(after), len(before))
	}
	for name, data := range before {
		if after[name] != data {
			t.Errorf("the failed call changed %s", name)
		}
	}
}

func TestMarkerTracksLastIndex(t *testing.T) {
	dir := t.TempDir()
	s, err := reopen(dir)
	if err != nil {
		t.Fatal(err)
	}

	for i := uint64(1); i <= 30; i++ {
		if err := s.StoreLog(walEntry(i)); err != nil {
			t.Fatal(err)
		}

		// Read the marker as a kill would leave it: neither closed nor synced.
		data, err := os.ReadFile(filepath.Join(dir, markerFile))
		if err != nil {
			t.Fatal(err)
		}
		var got [markerSlots]uint64
		for k := range got {
			if got[k], err = decodeMarker(data[k*markerSpacing:][:markerLen]); err != nil {
				t.Fatal(err)
			}
		}
		if max(got[0], got[1]) != i || min(got[0], got[1]) != i-1 {
			t.Fatalf("after entry %d the slots hold %v", i, got)
		}
	}

	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	checkLog(t, dir, 30)
}

// A flipped bit in the last batch is either detected, so that the log is rejected, or does no harm.
func TestBitFlipInLastBatchIsDetected(t *testing.T) {
	dir := t.TempDir()
	name := writeLog(t, dir, 3)
	from, to := validEnd(t, writeLog(t, t.TempDir(), 2)), validEnd(t, name)
	intact, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}

	rejected := 0
	for at := from; at < to; at++ {
		if at > from+40 && at < to-40 && at%16 != 0 {
			continue // test only every 16th byte of the entry's data
		}

		bad := bytes.Clone(intact)
		bad[at] ^= 1 << (at % 8)
		if err := os.WriteFile(name, bad, 0o600); err != nil {
			t.Fatal(err)
		}

		s, err := reopen(dir)
		if err != nil {
			if !strings.Contains(err.Error(), name) ||
				!strings.Contains(err.Error(), "ends with entry 2 but entry 3 was acknowledged") {
				t.Fatalf("byte %d: %v", at, err)
			}
			rejected++
			continue
		}

		var e raft.Log
		if err := s.GetLog(3, &e); err != nil || !bytes.Equal(e.Data, walEntry(3).Data) {
			t.Fatalf("flip in byte %d went undetected and changed the entry: %v", at, err)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	}

	if rejected < 50 {
		t.Errorf("only %d bit flips were detected", rejected)
	}
}

func TestMissingFilesAreDetected(t *testing.T) {
	for _, lost := range []string{markerFile, metaName, "*.wal"} {
		t.Run(lost, func(t *testing.T) {
			dir := t.TempDir()
			writeLog(t, dir, 3)
			names, err := filepath.Glob(filepath.Join(dir, lost))
			if err != nil || len(names) != 1 {
				t.Fatal(names, err)
			}
			if err := os.Remove(names[0]); err != nil {
				t.Fatal(err)
			}
			mustReject(t, dir, names[0], " missing")
		})
	}
}

func TestCorruptSegmentHeaderIsDetected(t *testing.T) {
	dir := t.TempDir()
	writeLog(t, dir, entriesPerFile)
	checkLog(t, dir, entriesPerFile) // creates the next files
	names, err := filepath.Glob(filepath.Join(dir, "*.wal"))
	if err != nil || len(names) < 2 {
		t.Fatal(names, err)
	}
	for at := range int64(walHeaderLen) {
		flipBit(t, names[0], at)
		mustReject(t, dir, names[0], "header does not match the meta file")
		flipBit(t, names[0], at)
	}
}

func TestMarkerToleratesOneCorruptSlot(t *testing.T) {
	dir := t.TempDir()
	writeLog(t, dir, 3)
	name := filepath.Join(dir, markerFile)

	for slot := range int64(markerSlots) {
		for at := range int64(markerLen) {
			flipBit(t, name, slot*markerSpacing+at)
			var lines bytes.Buffer
			s, err := OpenWAL(dir, fs.New(), &metaFile{fs: vfs.Default}, smallFile, zerolog.New(&lines))
			if err != nil {
				t.Fatal(err)
			}
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
			if !strings.Contains(lines.String(), name) || !strings.Contains(lines.String(), "is corrupt") {
				t.Fatalf("slot %d, byte %d: not named in %q", slot, at, lines.String())
			}

			data, err := os.ReadFile(name)
			if err != nil {
				t.Fatal(err)
			}
			for k := range markerSlots {
				if _, err := decodeMarker(data[k*markerSpacing:][:markerLen]); err != nil {
					t.Fatalf("slot %d was not repaired: %v", k, err)
				}
			}
		}
	}

	flipBit(t, name, 9)
	flipBit(t, name, markerSpacing+9)
	mustReject(t, dir, name, "slot 0", "2 corrupt", "restore the directory from a backup")
	checkLog(t, func() string { d := t.TempDir(); writeLog(t, d, 3); return d }(), 3)
}

// A power loss while the directory is created leaves an empty marker and an empty log. That counts
// as a new log, not as corruption.
func TestEmptyLogOpensWithBlankMarker(t *testing.T) {
	for _, size := range []int{0, markerSlots * markerSpacing} {
		dir := t.TempDir()
		writeLog(t, dir, 0)
		if err := os.WriteFile(filepath.Join(dir, markerFile), make([]byte, size), 0o600); err != nil {
			t.Fatal(err)
		}
		checkLog(t, dir, 0)
	}
}

func TestAcknowledgedEntriesAreNotRemoved(t *testing.T) {
	s, err := reopen(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	for i := uint64(1); i <= 5; i++ {
		if err := s.StoreLog(walEntry(i)); err != nil {
			t.Fatal(err)
		}
	}

	for _, r := range [][2]uint64{{5, 5}, {4, 9}, {1, 5}} {
		if err := s.DeleteRange(r[0], r[1]); err == nil || !strings.Contains(err.Error(), "entry 5 was acknowledged") {
			t.Errorf("entries %v: %v", r, err)
		}
	}

	if err := s.DeleteRange(1, 2); err != nil {
		t.Error(err)
	}
	if first, err := s.FirstIndex(); first != 3 || err != nil {
		t.Error(first, err)
	}
}

// readOnlyMarkerFS is a file system on which the marker cannot be written.
type readOnlyMarkerFS struct{ types.VFS }

func (n readOnlyMarkerFS) OpenWriter(dir, name string) (types.WritableFile, error) {
	f, err := n.VFS.OpenWriter(dir, name)
	if err == nil && name == markerFile {
		f = readOnlyFile{f}
	}
	return f, err
}

type readOnlyFile struct{ types.WritableFile }

func (readOnlyFile) WriteAt([]byte, int64) (int, error) { return 0, syscall.ENOSPC }

// If entries are stored but the marker cannot be written, the entries are not acknowledged. The
// error must not match ENOSPC, which would allow a retry, because the entries are in the log.
func TestMarkerWriteFailureIsNotRetryable(t *testing.T) {
	dir := t.TempDir()
	writeLog(t, dir, 1)
	s, err := OpenWAL(dir, readOnlyMarkerFS{fs.New()}, &metaFile{fs: vfs.Default}, smallFile, zerolog.Nop())
	if err != nil {
		t.Fatal(err)
	}
	if err := s.StoreLog(walEntry(2)); err == nil || errors.Is(err, syscall.ENOSPC) ||
		!strings.Contains(err.Error(), markerFile) {
		t.Errorf("StoreLog: %v, want a marker error that is not ENOSPC", err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	checkLog(t, dir, 2)
}
