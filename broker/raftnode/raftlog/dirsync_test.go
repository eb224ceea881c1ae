package raftlog

import (
	"errors"
	"strings"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/types"
	"github.com/rs/zerolog"

	"queen/internal/testutil/crashwal"
)

// A process stops after it has created a log file and before it has synced the directory. The next
// process stores entries in that file, and then the power fails. Plain raft-wal syncs only the
// file's content, and loses the file with its acknowledged entries.
func TestReopenedFileSurvivesPowerLoss(t *testing.T) {
	ours := func(disk *crashwal.FS) (Store, error) {
		return OpenWAL(crashwal.Dir, disk, disk.Meta(), smallFile, zerolog.Nop())
	}
	bare := func(disk *crashwal.FS) (Store, error) { return crashwal.Open(disk) }

	for _, tt := range []struct {
		name string
		open func(*crashwal.FS) (Store, error)
		want uint64
	}{{"plain raft-wal", bare, entriesPerFile}, {"OpenWAL", ours, entriesPerFile + 1}} {
		t.Run(tt.name, func(t *testing.T) {
			made := make(chan struct{})
			files := 0
			disk := crashwal.New(func(e crashwal.Event) {
				if e.Op == crashwal.Create && e.Done && strings.HasSuffix(e.Name, ".wal") {
					files++
					if files == 2 {
						close(made)
					}
				}
			})

			s, err := ours(disk)
			if err != nil {
				t.Fatal(err)
			}
			for i := uint64(1); i <= entriesPerFile; i++ {
				if err := s.StoreLog(walEntry(i)); err != nil {
					t.Fatal(err)
				}
			}
			<-made // the second file, which is still empty
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}

			if s, err = tt.open(disk); err != nil {
				t.Fatal(err)
			}
			if err := s.StoreLog(walEntry(entriesPerFile + 1)); err != nil {
				t.Fatal(err)
			}
			after := disk.CrashClone(0, nil, nil)
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}

			if s, err = bare(after); err != nil {
				t.Fatal(err)
			}
			if last, err := s.LastIndex(); err != nil || last != tt.want {
				t.Errorf("the log ends with entry %d, %v, want %d", last, err, tt.want)
			}
			var e raft.Log
			if err := s.GetLog(tt.want, &e); err != nil || string(e.Data) != string(walEntry(tt.want).Data) {
				t.Error(err)
			}
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
		})
	}
}

// A process that stops during a directory sync may leave a temporary file. That file does no harm.
func TestSyncDirToleratesLeftoverTempFile(t *testing.T) {
	disk := crashwal.New(nil)
	n := &dirSyncFS{VFS: disk}
	if _, err := disk.Create(crashwal.Dir, syncTempFile, 0); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if err := n.syncDir(crashwal.Dir); err != nil {
			t.Fatal(err)
		}
	}
	if names, err := disk.ListDir(crashwal.Dir); err != nil || len(names) != 0 {
		t.Error(names, err)
	}
}

// fullFS returns ENOSPC while enabled: from Create if failCreate is set, otherwise from Sync.
type fullFS struct {
	types.VFS
	failCreate bool
	enabled    *bool
}

func (d fullFS) Create(dir, name string, size uint64) (types.WritableFile, error) {
	if d.failCreate && *d.enabled {
		return nil, syscall.ENOSPC
	}
	f, err := d.VFS.Create(dir, name, size)
	return fullFile{WritableFile: f, disk: d}, err
}

func (d fullFS) OpenWriter(dir, name string) (types.WritableFile, error) {
	f, err := d.VFS.OpenWriter(dir, name)
	return fullFile{WritableFile: f, disk: d}, err
}

type fullFile struct {
	types.WritableFile
	disk fullFS
}

func (f fullFile) Sync() error {
	if *f.disk.enabled && !f.disk.failCreate {
		return syscall.ENOSPC
	}
	return f.WritableFile.Sync()
}

// A client may retry after ENOSPC, so an entry that failed with ENOSPC must not be in the log after
// a restart. If only the sync failed, the entry may be in the log, so that failure must give a
// different error.
func TestDiskFullMeansNothingWasStored(t *testing.T) {
	for _, failCreate := range []bool{true, false} {
		dir, on := t.TempDir(), false
		writeLog(t, dir, 1)
		disk := fullFS{VFS: fs.New(), failCreate: failCreate, enabled: &on}
		s, err := OpenWAL(dir, disk, &metaFile{fs: vfs.Default}, smallFile, zerolog.Nop())
		if err != nil {
			t.Fatal(err)
		}

		on = true
		err = s.StoreLog(walEntry(2))
		if err == nil {
			t.Error("StoreLog succeeded on a full disk")
		}
		diskFull := errors.Is(err, syscall.ENOSPC)

		on = false
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}

		if s, err = OpenDisk(dir, smallFile, zerolog.Nop()); err != nil {
			t.Fatal(err)
		}
		if last, err := s.LastIndex(); err != nil || (last > 1 && diskFull) {
			t.Errorf("failCreate=%v: last index is %d after ENOSPC, want 1: %v",
				failCreate, last, err)
		}
		if failCreate != diskFull {
			t.Errorf("failCreate=%v, but error matches ENOSPC: %v", failCreate, diskFull)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	}
}
