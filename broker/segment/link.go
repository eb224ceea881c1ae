package segment

import (
	"errors"
	"fmt"
	"io/fs"
	"strconv"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/stages/record"
)

// LinkedFile is a file of a queue's log that was hard-linked into a directory.
type LinkedFile struct {
	Name   string // name in that directory (docs/internals/formats.md section 6.1)
	Length int64  // bytes that belong to the log; the last segment's file may be longer
}

// Link hard-links the segments and indexes of an attached queue into an existing directory. tail
// says where the linked log ends, and may be earlier than the current end. Dropped segments are
// skipped. The caller must have synced everything up to the tail, must not call Drop meanwhile, and must
// sync the directory afterwards.
//
// Link may run concurrently with Append. Live appends before the tail never change, and bytes after
// the tail are truncated when the links are used (Attach, Reconcile).
//
// Index files can be rebuilt, so a missing index is left out. The last segment's index is also left
// out if the tail is open. That segment may have been sealed since, but its index may then cover
// appends after the tail, and may not be durable.
func (s *Store) Link(queue record.QueueID, tail Tail, dropped DroppedSet, linkDir string) ([]LinkedFile, error) {
	var links []LinkedFile
	dir := s.queueDir(queue)
	view := s.View(queue)

	for seg := uint32(1); seg <= tail.Seg; seg++ {
		if dropped.Has(seg) {
			continue
		}
		length := tail.Len
		if seg < tail.Seg {
			length = view.segmentSize(seg) // not the size of the file, which may have been cut
		}

		name := linkName(queue, segmentName(seg))
		err := s.link(dir, segmentName(seg), linkDir, name)
		if errors.Is(err, fs.ErrNotExist) {
			err = s.reportDamage(corruptionError(s.opts.FS.PathJoin(dir, segmentName(seg)), 0, err))
		}
		if err != nil {
			return nil, err
		}
		links = append(links, LinkedFile{Name: name, Length: length})

		if seg == tail.Seg && !tail.Sealed {
			break
		}
		index, err := s.linkIndex(queue, dir, seg, linkDir)
		if err != nil {
			return nil, err
		}
		links = append(links, index...)
	}
	return links, nil
}

// linkIndex links the index of a segment, if there is one.
func (s *Store) linkIndex(queue record.QueueID, dir string, seg uint32, linkDir string) ([]LinkedFile, error) {
	info, err := s.opts.FS.Stat(s.opts.FS.PathJoin(dir, indexName(seg)))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("link index: %w", err)
	}
	name := linkName(queue, indexName(seg))
	return []LinkedFile{{Name: name, Length: info.Size()}}, s.link(dir, indexName(seg), linkDir, name)
}

func (s *Store) link(dir, name, linkDir, newName string) error {
	from := s.opts.FS.PathJoin(dir, name)
	if err := s.opts.FS.Link(from, s.opts.FS.PathJoin(linkDir, newName)); err != nil {
		return fmt.Errorf("link %s: %w", from, err)
	}
	return nil
}

// linkName returns the name of a queue's file in a directory of links. All queues share one
// directory, because each directory costs a sync.
func linkName(queue record.QueueID, file string) string {
	return fmt.Sprintf("%016x-%s", uint64(queue), file)
}

// RestoreLinks is the inverse of Store.Link: it hard-links the named files of linkDir into one
// directory per queue under dir, which must exist. It syncs all directories.
func RestoreLinks(disk vfs.FS, linkDir string, names []string, dir string) error {
	s := &Store{opts: Options{FS: disk, Dir: dir}}
	var last string
	for _, name := range names {
		hexID, file, found := strings.Cut(name, "-")
		queue, err := strconv.ParseUint(hexID, 16, 64)
		if _, _, ok := parseName(file); !found || err != nil || !ok || name != linkName(record.QueueID(queue), file) {
			return fmt.Errorf("%s is not a valid segment or index file name", disk.PathJoin(linkDir, name))
		}

		to := s.queueDir(record.QueueID(queue))
		if to != last {
			if err := disk.MkdirAll(to, 0o755); err != nil {
				return fmt.Errorf("create directory %s: %w", to, err)
			}
			s.markDirDirty(to)
			last = to
		}
		if err := s.link(linkDir, name, to, file); err != nil {
			return err
		}
	}

	s.markDirDirty(dir)
	return s.Sync()
}

// LinkOrRemove hard-links some files of the store into linkDir, unless they are there already, and
// deletes all other segments and indexes. wanted gets a file's name in linkDir. No queue may be attached.
func (s *Store) LinkOrRemove(linkDir string, wanted func(name string) bool) error {
	queues, err := s.Queues()
	if err != nil {
		return err
	}

	for _, queue := range queues {
		dir := s.queueDir(queue)
		names, err := s.opts.FS.List(dir)
		if err != nil {
			return fmt.Errorf("list %s: %w", dir, err)
		}

		for _, name := range names {
			if wanted(linkName(queue, name)) {
				err = s.link(dir, name, linkDir, linkName(queue, name))
			} else {
				err = s.opts.FS.Remove(s.opts.FS.PathJoin(dir, name))
			}
			if err != nil && !errors.Is(err, fs.ErrExist) {
				return err
			}
		}
	}
	return nil
}
