package datadir

import (
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func TestExistingDataDirIsClosedToOtherUsers(t *testing.T) {
	for name, c := range map[string]struct {
		mode, want fs.FileMode
		neighbor   string
	}{
		"own disk":            {mode: 0o755, want: 0o700, neighbor: "lost+found"},
		"volume with fsGroup": {mode: fs.ModeSetgid | 0o775, want: fs.ModeSetgid | 0o770, neighbor: "lost+found"},
		"like /tmp":           {mode: fs.ModeSticky | 0o777, want: fs.ModeSticky | 0o777, neighbor: "lost+found"},
		"like /var/lib":       {mode: 0o755, want: 0o755, neighbor: "postgresql"},
	} {
		dir := t.TempDir()
		must(t, os.Mkdir(filepath.Join(dir, SegmentsDir), 0o755))
		must(t, os.Mkdir(filepath.Join(dir, c.neighbor), 0o755))
		must(t, os.Chmod(filepath.Join(dir, c.neighbor), 0o755))
		must(t, os.Chmod(dir, c.mode))

		must(t, Restrict(dir))
		for path, want := range map[string]fs.FileMode{".": c.want, SegmentsDir: 0o700, c.neighbor: 0o755} {
			info, err := os.Stat(filepath.Join(dir, path))
			must(t, err)
			if got := info.Mode() &^ fs.ModeDir; got != want {
				t.Errorf("%s: %s has mode %v, want %v", name, path, got, want)
			}
		}
	}
}

func TestChownDataDirChangesOnlyTheFilesOfQueen(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}

	const user = 4321
	dir, outside := t.TempDir(), t.TempDir()
	for _, name := range []string{"segments/1", "photos"} {
		must(t, os.MkdirAll(filepath.Join(dir, name), 0o700))
	}
	must(t, os.Symlink(outside, filepath.Join(dir, RaftDir)))
	must(t, os.Symlink(outside, filepath.Join(dir, SegmentsDir, "link")))

	expectOwner := func(want int, paths ...string) {
		t.Helper()
		for _, path := range paths {
			info, err := os.Stat(path)
			must(t, err)
			if ownerOf(info) != want {
				t.Errorf("%s belongs to user %d, want %d", path, ownerOf(info), want)
			}
		}
	}

	expectRefusal := func(path, what string) {
		t.Helper()
		if Chown(path, user, user) == nil {
			t.Errorf("%s was accepted", what)
		}
		expectOwner(0, dir, dir+"/segments/1", outside)
	}

	expectRefusal(dir, "a directory of another program")
	must(t, WriteFormat(vfs.Default, dir, [16]byte{1}))
	expectRefusal(dir+"/raft", "the level below the data")

	link := filepath.Join(t.TempDir(), "link")
	must(t, os.Symlink(outside, link))
	expectRefusal(link, "a link")

	must(t, os.Symlink(outside+"/planted", filepath.Join(dir, LockFile)))
	expectRefusal(dir, "a link in place of LOCK")
	must(t, os.Remove(filepath.Join(dir, LockFile)))

	lock, err := AcquireLock(dir)
	must(t, err)
	expectRefusal(dir, "the directory of a running node")
	must(t, lock.Release())

	must(t, Chown(dir, user, user))
	expectOwner(user, dir, dir+"/segments/1", dir+"/"+LockFile)
	expectOwner(0, dir+"/photos", outside)

	// A node that ran as root has added a file.
	must(t, os.WriteFile(dir+"/segments/1/new", nil, 0o600))
	must(t, Chown(dir+"/", user, user))
	expectOwner(user, dir+"/segments/1/new")
}
