package snapshot

import (
	"errors"
	"io"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// ErrBackupRunning means that a node is already sending a backup. A backup is the stream that Send
// returns.
var ErrBackupRunning = errors.New("this node is already sending a backup")

// Verify reads a stream from Send to the end. If the stream is complete and all its checksums
// match, Verify returns the snapshot's manifest. Verify stores nothing.
func Verify(stream io.Reader) (*Manifest, error) {
	r := &Receiver{create: func(string) (syncWriter, error) { return discardFile{}, nil }}
	if _, err := io.Copy(r, stream); err != nil {
		return nil, err
	}
	return r.manifest, r.checkComplete()
}

// Import is like Verify, but stores the stream as a durable snapshot in root.
func Import(disk vfs.FS, root string, stream io.Reader) (Info, error) {
	r, err := Receive(disk, root, [16]byte{}, 0, 0)
	if err != nil {
		return Info{}, err
	}
	if _, err := io.Copy(r, stream); err != nil {
		return Info{}, errors.Join(err, r.Abort())
	}
	if _, err := r.Finish(); err != nil {
		return Info{}, err
	}
	return Describe(disk, root, r.manifest), r.Commit()
}

// discardFile is a file that stores nothing.
type discardFile struct{}

func (discardFile) Write(b []byte) (int, error) { return len(b), nil }
func (discardFile) Sync() error                 { return nil }
func (discardFile) Close() error                { return nil }
