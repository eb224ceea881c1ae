package harness

import (
	"errors"
	"os"
	"path/filepath"
)

// FlipBit inverts one bit of a file in place, as a failing disk would. It returns the byte that was
// at the offset before.
func FlipBit(path string, offset int64) (was byte, err error) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return 0, err
	}
	var b [1]byte
	if _, err = f.ReadAt(b[:], offset); err == nil {
		_, err = f.WriteAt([]byte{b[0] ^ 0x10}, offset)
	}
	return b[0], errors.Join(err, f.Close())
}

// EmptyDir removes everything in a directory. The directory stays, because it may be a mount point.
func EmptyDir(dir string) error {
	entries, err := os.ReadDir(dir)
	for _, entry := range entries {
		err = errors.Join(err, os.RemoveAll(filepath.Join(dir, entry.Name())))
	}
	return err
}
