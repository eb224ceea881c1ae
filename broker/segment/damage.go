package segment

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"sort"
	"strconv"

	"queen/stages/record"
)

// ID identifies a segment.
type ID struct {
	Queue record.QueueID
	Seg   uint32
}

// LinkName returns the name of the segment in a directory of links (Store.Link).
func (id ID) LinkName() string { return linkName(id.Queue, segmentName(id.Seg)) }

// CorruptError says where a file is corrupt. It matches record.ErrCorrupt.
type CorruptError struct {
	File  string
	Off   int64
	Cause error
}

func (e *CorruptError) Error() string {
	return fmt.Sprintf("%s at byte %d: %v: %v", e.File, e.Off, e.Cause, record.ErrCorrupt)
}

// Unwrap returns the cause and record.ErrCorrupt.
func (e *CorruptError) Unwrap() []error { return []error{e.Cause, record.ErrCorrupt} }

func corruptionError(file string, off int64, cause error) error {
	return &CorruptError{File: file, Off: off, Cause: cause}
}

// Paths returns where the store keeps a segment and its index.
func (s *Store) Paths(id ID) (segment, index string) {
	dir := s.queueDir(id.Queue)
	return s.opts.FS.PathJoin(dir, segmentName(id.Seg)), s.opts.FS.PathJoin(dir, indexName(id.Seg))
}

// Path returns the path of the segment's file, relative to the directory of its store.
func (id ID) Path() string { return filepath.Join(queueDirName(id.Queue), segmentName(id.Seg)) }

// IDOf is the inverse of Paths.
func (s *Store) IDOf(path string) (ID, bool) {
	queue, err := strconv.ParseUint(s.opts.FS.PathBase(s.opts.FS.PathDir(path)), 16, 64)
	seg, _, ok := parseName(s.opts.FS.PathBase(path))
	return ID{Queue: record.QueueID(queue), Seg: seg}, ok && err == nil
}

// Segments returns the segments of the view, in order.
func (v View) Segments() (ids []ID) {
	for _, sealed := range v.sealed {
		ids = append(ids, ID{Queue: v.queue, Seg: sealed.seg})
	}
	if len(v.entries) > 0 {
		ids = append(ids, ID{Queue: v.queue, Seg: v.tail.Seg})
	}
	return ids
}

// File describes a segment of the view. ok is false if the view has no such segment.
func (v View) File(seg uint32) (f File, ok bool) {
	f = File{FS: v.store.opts.FS, Queue: v.queue, Seg: seg, Length: v.segmentSize(seg)}
	f.Path, f.Index = v.store.Paths(ID{Queue: v.queue, Seg: seg})
	if seg == v.tail.Seg && !v.tail.Sealed {
		f.Index = ""
		f.entries = v.entries
	}
	return f, f.Length > 0
}

// UnattachedFile describes a segment of a queue that is not attached. tail and lengths are as in Attach. ok is
// false if the segment's length is unknown.
func (s *Store) UnattachedFile(id ID, tail Tail, lengths map[uint32]int64) (f File, ok bool) {
	f = File{FS: s.opts.FS, Queue: id.Queue, Seg: id.Seg, Length: lengths[id.Seg]}
	f.Path, f.Index = s.Paths(id)
	if id.Seg == tail.Seg && !tail.Sealed {
		f.Length = tail.Len
		f.Index = ""
	}
	return f, f.Length > 0
}

// reportDamage calls Options.Damaged if err names a damaged file. It returns err.
func (s *Store) reportDamage(err error) error {
	if corrupt, ok := errors.AsType[*CorruptError](err); ok && s.opts.Damaged != nil {
		if id, ok := s.IDOf(corrupt.File); ok {
			s.opts.Damaged(id)
		}
	}
	return err
}

// retryWithNewIndex calls read, which reads the index of a sealed segment. If that fails, it rebuilds
// the index from the segment, and tries once more. So a damaged index stops neither apply nor a reader.
func (v View) retryWithNewIndex(sealed *sealedSegment, read func() error) error {
	err := read()
	if err == nil || v.store.IsDropped(v.queue, sealed.seg) {
		return err
	}

	f, _ := v.File(sealed.seg)
	entries, scanErr := scanSegment(f.FS, f.Path, f.Length, f.Queue, f.Seg)
	if errors.Is(scanErr, fs.ErrNotExist) && !v.store.IsDropped(v.queue, sealed.seg) {
		scanErr = corruptionError(f.Path, 0, scanErr)
	}
	if scanErr != nil {
		return v.store.reportDamage(errors.Join(err, scanErr))
	}

	if _, writeErr := rewriteIndex(f, entries); writeErr != nil {
		return v.store.reportDamage(errors.Join(err, writeErr))
	}
	if v.store.opts.IndexRebuilt != nil {
		v.store.opts.IndexRebuilt(err)
	}
	return v.store.reportDamage(read())
}

// entryAtOffset returns the entry of the frame that begins at off, or nil.
func entryAtOffset(entries []byte, off int64) []byte {
	i, found := sort.Find(len(entries)/entryLen, func(i int) int {
		return cmp.Compare(off, int64(entryOff(entryAt(entries, i))))
	})
	if !found {
		return nil
	}
	return entryAt(entries, i)
}
