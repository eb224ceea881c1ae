package raftlog

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/types"
	"github.com/rs/zerolog"
)

// blockedDeleteFS is a disk that removes no log file until unblock is closed.
type blockedDeleteFS struct {
	types.VFS
	unblock chan struct{}
}

func (s blockedDeleteFS) Delete(dir, name string) error {
	if filepath.Ext(name) == ".wal" {
		<-s.unblock
	}
	return s.VFS.Delete(dir, name)
}

// TestFileRemovalDoesNotBlockAppends checks that entries can be stored while files that are no
// longer needed are removed, and that a close waits for the removal.
func TestFileRemovalDoesNotBlockAppends(t *testing.T) {
	dir, disk := t.TempDir(), blockedDeleteFS{VFS: fs.New(), unblock: make(chan struct{})}
	s, err := OpenWAL(dir, disk, &metaFile{fs: vfs.Default}, 64<<10, zerolog.Nop())
	if err != nil {
		t.Fatal(err)
	}

	store := func(from, end uint64) {
		t.Helper()
		for i := from; i < end; i++ {
			if err := s.StoreLogs([]*raft.Log{{Index: i, Data: bytes.Repeat([]byte("x"), 8<<10)}}); err != nil {
				t.Fatal(err)
			}
		}
	}

	store(1, 40)
	done := make(chan error, 1)
	go func() { done <- s.DeleteRange(1, 38) }()
	select {
	case err = <-done:
	case <-time.After(30 * time.Second):
		close(disk.unblock)
		t.Fatal("DeleteRange blocked on file removal")
	}
	if err != nil {
		t.Fatal(err)
	}

	store(40, 42)
	close(disk.unblock)
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}

	// Two files must be left: the file with entry 39, and the file that takes new entries.
	if names, err := filepath.Glob(filepath.Join(dir, "*.wal")); err != nil || len(names) != 2 {
		t.Errorf("%q are left, %v", names, err)
	}
}

// TestOpenRemovesPartlyDeletedFile checks that the next startup removes a file that a process had
// truncated and was about to remove.
func TestOpenRemovesPartlyDeletedFile(t *testing.T) {
	dir := t.TempDir()
	left := filepath.Join(dir, fmt.Sprintf("%020d-%016x.wal", 1, 99))
	for range 2 {
		s, err := OpenDisk(dir, 64<<10, zerolog.Nop())
		if err != nil {
			t.Fatal(err)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		if _, err := os.Stat(left); !os.IsNotExist(err) {
			t.Errorf("leftover file still exists: %v", err)
		}
		if err := os.WriteFile(left, []byte("half a header"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}
