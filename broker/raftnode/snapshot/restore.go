package snapshot

import (
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/broker/segment"
	"queen/internal/base/durable"
)

// Restore converts a snapshot to a state and segments in two empty directories, durably. Files that
// never change are hard-linked, the others are copied. The snapshot is not changed. After an error,
// the caller must remove what Restore has created.
func Restore(disk vfs.FS, f Info, stateDir, segmentsDir string) error {
	if f.Err != nil {
		return f.Err
	}

	var links []string
	for _, file := range f.Manifest.Files {
		subdir, name, _ := strings.Cut(file.Path, "/")
		from := disk.PathJoin(f.Dir, subdir, name)
		to := disk.PathJoin(stateDir, name)
		var err error
		switch {
		case subdir == segmentsName:
			links = append(links, name)
		case subdir != stateName: // the FORMAT file is not restored
		case isImmutable(name):
			err = disk.Link(from, to)
		default:
			err = copyFile(disk, from, to)
		}
		if err != nil {
			return fmt.Errorf("restore %s: %w", from, err)
		}
	}

	if err := durable.SyncDir(disk, stateDir); err != nil {
		return err
	}
	return segment.RestoreLinks(disk, disk.PathJoin(f.Dir, segmentsName), links, segmentsDir)
}

func copyFile(disk vfs.FS, from, to string) error {
	in, err := disk.Open(from)
	if err != nil {
		return err
	}
	out, err := disk.Create(to, vfs.WriteCategoryUnspecified)
	if err != nil {
		return errors.Join(err, in.Close())
	}
	_, err = io.Copy(out, in)
	if err == nil {
		err = out.Sync()
	}
	return errors.Join(err, out.Close(), in.Close())
}
