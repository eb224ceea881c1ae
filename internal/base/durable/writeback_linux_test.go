package durable_test

import (
	"path/filepath"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/internal/base/durable"
)

// TestStartWritebackAcceptsAnyFile checks that StartWriteback does no harm, even to a file for
// which the system call fails. The file can still be written and synced afterwards.
func TestStartWritebackAcceptsAnyFile(t *testing.T) {
	disk, err := vfs.Default.Create(filepath.Join(t.TempDir(), "file"), vfs.WriteCategoryUnspecified)
	if err != nil {
		t.Fatal(err)
	}
	memory, err := vfs.NewMem().Create("file", vfs.WriteCategoryUnspecified)
	if err != nil {
		t.Fatal(err)
	}

	// The system call fails with EBADF for badFdFile.
	for name, f := range map[string]vfs.File{
		"on disk": disk, "in memory": memory, "that is not open": badFdFile{disk},
	} {
		for range 2 {
			if _, err := f.Write([]byte("some bytes")); err != nil {
				t.Errorf("a file %s: %v", name, err)
			}
			durable.StartWriteback(f, 0, 10)
		}
		if err := f.Sync(); err != nil {
			t.Errorf("a file %s: %v", name, err)
		}
	}

	for _, f := range []vfs.File{disk, memory} {
		if err := f.Close(); err != nil {
			t.Error(err)
		}
	}
}

// badFdFile is a file whose descriptor is not open.
type badFdFile struct{ vfs.File }

func (badFdFile) Fd() uintptr { return 1 << 20 }
