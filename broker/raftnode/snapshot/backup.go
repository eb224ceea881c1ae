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
	r := &receiver{create: func(string) (syncWriter, error) { return discardFile{}, nil }}
	if err := r.readAll(stream); err != nil {
		return nil, err
	}
	return r.manifest, nil
}

// Import is like Verify, but stores the stream as a durable snapshot in root. After an error, no snapshot
// was added.
func Import(disk vfs.FS, root string, stream io.Reader) (Info, error) {
	if err := createIncoming(disk, root); err != nil {
		return Info{}, err
	}

	r := &receiver{
		admit: func(m *Manifest) error { return checkFits(disk, root, StreamSize(m)) },
		create: func(path string) (syncWriter, error) {
			return disk.Create(incomingPath(disk, root, path), vfs.WriteCategoryUnspecified)
		},
	}
	if err := r.readAll(stream); err != nil {
		return Info{}, errors.Join(err, CleanIncoming(disk, root))
	}

	received, err := finishIncoming(disk, root, r.manifest)
	if err != nil {
		return Info{}, err
	}
	return Describe(disk, root, r.manifest), Commit(disk, received)
}

// discardFile is a file that stores nothing.
type discardFile struct{}

func (discardFile) Write(b []byte) (int, error) { return len(b), nil }
func (discardFile) Sync() error                 { return nil }
func (discardFile) Close() error                { return nil }
