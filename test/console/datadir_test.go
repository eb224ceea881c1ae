package console

import (
	"os"
	"syscall"
	"testing"
)

// dataDir returns a directory for a broker. The tests expect exact lists of problems, and a broker warns
// of a nearly full disk. So the directory is in memory if there is room, whatever the machine's disk holds.
func dataDir(t *testing.T) string {
	t.Helper()
	const memory, room = "/dev/shm", 4 << 30
	var fs syscall.Statfs_t
	if err := syscall.Statfs(memory, &fs); err != nil || fs.Bavail*uint64(fs.Bsize) < room {
		return t.TempDir()
	}
	dir, err := os.MkdirTemp(memory, "queen-console-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	return dir
}
