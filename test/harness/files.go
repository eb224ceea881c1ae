package harness

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"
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

// DamagePayload flips a bit in the first occurrence of a text in the node's segments.
func (b *Broker) DamagePayload(t testing.TB, text string) {
	t.Helper()
	paths, _ := filepath.Glob(filepath.Join(b.Dir, "segments", "*", "*"))
	for _, path := range paths {
		data, _ := os.ReadFile(path)
		if at := bytes.Index(data, []byte(text)); at >= 0 {
			if _, err := FlipBit(path, int64(at)); err != nil {
				t.Fatal(err)
			}
			return
		}
	}
	t.Fatalf("no segment has %q", text)
}

// EmptyDir removes everything in a directory. The directory stays, because it may be a mount point.
func EmptyDir(dir string) error {
	entries, err := os.ReadDir(dir)
	for _, entry := range entries {
		err = errors.Join(err, os.RemoveAll(filepath.Join(dir, entry.Name())))
	}
	return err
}
