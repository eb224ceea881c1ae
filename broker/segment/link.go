package segment

import (
	"errors"
	"fmt"
	"io/fs"
	"strconv"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/internal/record"
)

// Linked is a file of a queue's log that was hard-linked into a folder.
type Linked struct {
	Name   string // name in that folder (docs/formats.md section 6.1)
	Length int64  // bytes that belong to the log; the file of an open segment may be longer
}

// Link hard-links the segments of an attached queue, up to a tail that it had, into an existing
// folder, together with their index files. It leaves out segments that were dropped by then. It
// copies nothing and may run concurrently with Append: bytes below the tail never change, and bytes
// after it are cut off when the links are used (Attach, Settle). The caller must have synced
// everything below the tail, and syncs the folder afterwards.
//
// Index files can be rebuilt, so a missing one is left out. So is the index of a segment that was
// sealed after the tail: it may not be durable, and covers more frames.
func (s *Store) Link(queue record.QueueID, to Tail, dropped Dropped, folder string) ([]Linked, error) {
	var links []Linked
	dir := s.queueDir(queue)
	for seg := uint32(1); seg <= to.Seg; seg++ {
		if dropped.Has(seg) {
			continue
		}
		length := to.Len
		if seg < to.Seg {
			info, err := s.o.FS.Stat(s.o.FS.PathJoin(dir, segmentName(seg)))
			if err != nil {
				return nil, fmt.Errorf("link segment: %w", err)
			}
			length = info.Size()
		}
		name := linkName(queue, segmentName(seg))
		if err := s.link(dir, segmentName(seg), folder, name); err != nil {
			return nil, err
		}
		links = append(links, Linked{Name: name, Length: length})
		if seg == to.Seg && to.Len < s.o.SealBytes {
			break
		}
		index, err := s.linkIndex(queue, dir, seg, folder)
		if err != nil {
			return nil, err
		}
		links = append(links, index...)
	}
	return links, nil
}

// linkIndex links the index of a segment, if there is one.
func (s *Store) linkIndex(queue record.QueueID, dir string, seg uint32, folder string) ([]Linked, error) {
	info, err := s.o.FS.Stat(s.o.FS.PathJoin(dir, indexName(seg)))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("link index: %w", err)
	}
	name := linkName(queue, indexName(seg))
	return []Linked{{name, info.Size()}}, s.link(dir, indexName(seg), folder, name)
}

func (s *Store) link(dir, name, folder, as string) error {
	from := s.o.FS.PathJoin(dir, name)
	if err := s.o.FS.Link(from, s.o.FS.PathJoin(folder, as)); err != nil {
		return fmt.Errorf("link %s: %w", from, err)
	}
	return nil
}

// linkName returns the name of a queue's file in a folder of links. All queues share one folder,
// because each folder costs a sync.
func linkName(queue record.QueueID, file string) string {
	return fmt.Sprintf("%016x-%s", uint64(queue), file)
}

// Unlink arranges the files of a folder of links as a store expects them: as hard links in one
// folder per queue below dir, which must exist. It syncs all folders.
func Unlink(disk vfs.FS, folder string, names []string, dir string) error {
	s := &Store{o: Options{FS: disk, Dir: dir}}
	var last string
	for _, name := range names {
		word, file, found := strings.Cut(name, "-")
		queue, err := strconv.ParseUint(word, 16, 64)
		if _, _, ok := parseName(file); !found || err != nil || !ok || name != linkName(record.QueueID(queue), file) {
			return fmt.Errorf("%s is not the name of a queue's file", disk.PathJoin(folder, name))
		}
		to := s.queueDir(record.QueueID(queue))
		if to != last {
			if err := disk.MkdirAll(to, 0o755); err != nil {
				return fmt.Errorf("make %s: %w", to, err)
			}
			s.markDir(to)
			last = to
		}
		if err := s.link(folder, name, to, file); err != nil {
			return err
		}
	}
	s.markDir(dir)
	return s.Sync()
}
