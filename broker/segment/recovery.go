package segment

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"runtime"
	"slices"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sync/errgroup"

	"queen/stages/record"
)

// A frame is one append as a segment file stores it: a header and the records. The tail is the
// position at which a queue's log ends. The replicated state stores each tail. A sealed segment is
// complete and has an index file. The open segment still receives appends.

// queueRecovery recovers one queue at startup. Attach verifies everything up to the tail without
// modifying the disk. Reconcile makes the changes below, once the caller knows that the raft log
// can replay everything after the tail. After a crash between any two steps, a restart with the
// same tail reaches the same result.
//
//  1. Remove temporary files and obsolete summaries.
//  2. Rebuild missing indexes: write to a temporary name, sync, rename. Write missing summaries.
//  3. Remove indexes after the tail and sync the directory, so that no index outlives its frames.
//  4. Remove later segments, sync the directory and truncate the last segment.
type queueRecovery struct {
	store          *Store
	log            *queueLog
	tail           Tail
	dropped        DroppedSet
	lengths        map[uint32]int64 // see Attach
	segments       map[uint32]int64 // length of each .seg file, by segment number
	indexes        map[uint32]bool
	tempFiles      []string       // names of temporary files and obsolete summaries
	missingIndexes []missingIndex // indexes that must be rebuilt
	obsolete       []string       // names of files that will be removed
	buffers        sync.Pool      // buffers for reading index files
}

// missingIndex identifies a sealed segment without a usable index.
type missingIndex struct {
	seg uint32
	end int64 // file offset at which the segment's frames end
}

// Attach loads and verifies the files of a queue at startup, without modifying them. The arguments
// come from the state. lengths has the bytes of the sealed segments, by number: a segment that was cut
// between two frames and has lost its index would otherwise look complete. Until Reconcile, only the
// queue's last timestamp can be read.
//   - If the files go on after the tail, Reconcile removes the rest, along with dropped segments.
//   - If the files end before the tail, the error is ErrShort. The exception is a sealed segment whose
//     index is intact: it is reported to Options.Damaged, and only reads of the missing appends fail.
//   - If the scanned data is corrupt, or the tail is inside a frame, the error wraps
//     record.ErrCorrupt and names the file and offset.
func (s *Store) Attach(queue record.QueueID, tail Tail, dropped DroppedSet, lengths map[uint32]int64) error {
	s.mu.Lock()
	known := s.queues[queue]
	err := s.checkUsable()
	s.mu.Unlock()
	if err != nil {
		return err
	}
	if known != nil {
		return fmt.Errorf("attach queue %d: already attached", queue)
	}

	r := &queueRecovery{
		store:    s,
		log:      s.newLog(queue),
		tail:     tail,
		dropped:  dropped,
		lengths:  lengths,
		segments: make(map[uint32]int64),
		indexes:  make(map[uint32]bool),
	}
	if err := r.listFiles(); err != nil {
		return fmt.Errorf("attach queue %d: %w", queue, err)
	}
	if err := r.verify(); err != nil {
		return fmt.Errorf("attach queue %d: %w", queue, err)
	}

	r.log.tail = tail
	r.log.dropped = dropped
	s.mu.Lock()
	defer s.mu.Unlock()
	s.queues[queue] = r.log
	s.recovering = append(s.recovering, r)
	return nil
}

// LastTimestamp returns the timestamp of the last frame of an attached queue, or record.Beginning
// if it has none.
func (s *Store) LastTimestamp(queue record.QueueID) record.Micros {
	s.mu.Lock()
	defer s.mu.Unlock()
	if q := s.queues[queue]; q != nil {
		return q.lastTS
	}
	return record.Beginning
}

// Reconcile makes the disk match what was attached. In each attached queue it removes everything
// after the tail and writes missing indexes. The directories of all other queues are removed: these
// queues were created by raft entries that the state will apply again. Call Reconcile once, after
// the last Attach and before the first Append.
func (s *Store) Reconcile() error {
	if err := s.makeDir(s.opts.Dir); err != nil {
		return err
	}
	for _, r := range s.recovering {
		if err := r.reconcile(); err != nil {
			return fmt.Errorf("recover queue %d: %w", r.log.id, err)
		}
	}
	s.recovering = nil
	return s.removeUnattached()
}

func (r *queueRecovery) reconcile() error {
	if !r.log.dirExists {
		return nil
	}

	r.store.markDirDirty(r.store.opts.Dir)
	for _, name := range r.tempFiles {
		if err := r.store.opts.FS.Remove(r.path(name)); err != nil {
			return fmt.Errorf("remove %s: %w", name, err)
		}
		r.store.markDirDirty(r.log.dir)
	}

	for _, missing := range r.missingIndexes {
		if err := r.rebuildIndex(missing); err != nil {
			return err
		}
	}
	for _, sealed := range r.log.sealed {
		if sealed.tables.Load() != nil { // they come from the index or from a scan
			r.store.writeSummary(r.log.id, sealed)
		}
	}
	return r.truncateToTail()
}

// listFiles classifies the files in the queue's directory.
func (r *queueRecovery) listFiles() error {
	fsys := r.store.opts.FS
	dir := r.log.dir
	names, err := fsys.List(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("list %s: %w", dir, err)
	}

	r.log.dirExists = true
	slices.Sort(names)
	for _, name := range names {
		seg, ext, ok := parseName(name)
		switch {
		case !ok:
		case ext == summaryExt:
			if r.dropped.Has(seg) || seg > r.tail.Seg || (seg == r.tail.Seg && !r.tail.Sealed) {
				r.tempFiles = append(r.tempFiles, name)
			}
		case r.dropped.Has(seg) && (ext == segmentExt || ext == indexExt):
			r.obsolete = append(r.obsolete, name)
		case ext == segmentExt && seg <= r.tail.Seg:
			info, err := fsys.Stat(fsys.PathJoin(dir, name))
			if err != nil {
				return fmt.Errorf("stat %s: %w", name, err)
			}
			r.segments[seg] = info.Size()
		case ext == indexExt && seg <= r.tail.Seg:
			r.indexes[seg] = true
		case ext == segmentExt || ext == indexExt:
			r.obsolete = append(r.obsolete, name)
		case ext == segmentExt+tempExt || ext == indexExt+tempExt:
			r.tempFiles = append(r.tempFiles, name)
		}
	}
	return nil
}

func (r *queueRecovery) path(name string) string { return r.store.opts.FS.PathJoin(r.log.dir, name) }

// verify reads the log up to the tail. Segments are read in parallel, because there may be
// thousands and startup waits for them.
func (r *queueRecovery) verify() error {
	found := make([]loadedSegment, r.tail.Seg)
	var group errgroup.Group
	group.SetLimit(runtime.GOMAXPROCS(0))
	for seg := uint32(1); seg <= r.tail.Seg; seg++ {
		if r.dropped.Has(seg) {
			continue
		}
		group.Go(func() (err error) {
			found[seg-1], err = r.loadSegment(seg)
			return err
		})
	}
	if err := group.Wait(); err != nil {
		return err
	}

	for _, loaded := range found {
		if loaded.seg == 0 { // the segment was dropped
			continue
		}
		if loaded.firstTS < r.log.lastTS {
			return corruptionError(r.path(segmentName(loaded.seg)), segmentHeaderLen,
				fmt.Errorf("timestamp %d is before the previous timestamp %d", loaded.firstTS, r.log.lastTS))
		}
		r.addSegment(loaded)
	}
	return nil
}

// loadedSegment is the result of loadSegment.
type loadedSegment struct {
	seg             uint32
	firstTS, lastTS record.Micros
	sealed          *sealedSegment // nil if the segment is open
	needsIndex      bool           // the segment's index must be rebuilt
	cut             bool           // the file ends before its last frame does
	end             int64          // file offset at which the segment's frames end
	entries         []byte         // index entries; set only for the open segment
}

// addSegment adds a segment to the log. Segments must be added in ascending order.
func (r *queueRecovery) addSegment(loaded loadedSegment) {
	r.log.lastTS = loaded.lastTS
	if loaded.sealed == nil {
		r.log.entries = loaded.entries
		r.log.maxWeight = max(r.log.maxWeight, maxWeight(loaded.entries))
		r.log.sorted = sortBlocks(nil, loaded.entries)
		if r.indexes[loaded.seg] {
			r.obsolete = append(r.obsolete, indexName(loaded.seg))
		}
		return
	}

	r.log.sealed = append(r.log.sealed, loaded.sealed)
	r.log.maxWeight = max(r.log.maxWeight, loaded.sealed.maxWeight)
	if damaged := r.store.opts.Damaged; loaded.cut && damaged != nil {
		damaged(ID{Queue: r.log.id, Seg: loaded.seg})
	}
	if loaded.needsIndex {
		r.missingIndexes = append(r.missingIndexes, missingIndex{seg: loaded.seg, end: loaded.end})
	}
}

// loadSegment reads one segment. Calls run concurrently, so loadSegment must not modify r.
func (r *queueRecovery) loadSegment(seg uint32) (loadedSegment, error) {
	size, ok := r.segments[seg]
	minSize := max(segmentHeaderLen+frameHeaderLen, r.lengths[seg])
	if seg == r.tail.Seg {
		minSize = max(minSize, r.tail.Len)
	}

	isSealed := seg < r.tail.Seg || r.tail.Sealed
	switch {
	case size >= minSize && isSealed:
		return r.loadSealed(seg, size)
	case size >= minSize:
		return r.loadOpen(seg)
	case ok && isSealed && size >= segmentHeaderLen:
		if s, _ := r.readIndex(seg); s != nil && s.size == minSize {
			return loadedSegment{seg: seg, firstTS: s.firstTS, lastTS: s.lastTS, sealed: s, cut: true}, nil
		}
	}
	return loadedSegment{}, &ShortError{File: r.path(segmentName(seg)), Wanted: minSize, Found: size}
}

// loadSealed reads the index of a sealed segment, or scans the segment if the index is missing or
// unusable.
func (r *queueRecovery) loadSealed(seg uint32, size int64) (loadedSegment, error) {
	end := r.lengths[seg]
	if seg == r.tail.Seg {
		end = r.tail.Len
	}

	sealed, err := r.readIndex(seg)
	if err != nil {
		return loadedSegment{}, err
	}
	if sealed != nil && sealed.size > size {
		return loadedSegment{}, &ShortError{File: r.path(segmentName(seg)), Wanted: sealed.size, Found: size}
	}

	missing := sealed == nil || sealed.size != end || end != size
	if missing {
		entries, err := r.scan(seg, end)
		if err != nil {
			return loadedSegment{}, err
		}
		sealed = newSealedSegment(r.buildIndex(seg, entries))
	} else if err := r.checkHeader(seg); err != nil {
		return loadedSegment{}, err
	}

	return loadedSegment{
		seg:        seg,
		firstTS:    sealed.firstTS,
		lastTS:     sealed.lastTS,
		sealed:     sealed,
		needsIndex: missing,
		end:        end,
	}, nil
}

// readIndex returns nil if there is no usable index. If the index has a summary, only its header is
// read. Damage to the rest is then found by a reader or the scrub.
func (r *queueRecovery) readIndex(seg uint32) (*sealedSegment, error) {
	if !r.indexes[seg] {
		return nil, nil
	}
	if sealed := r.store.readBounds(ID{Queue: r.log.id, Seg: seg}); sealed != nil {
		return sealed, nil
	}

	path := r.path(indexName(seg))
	f, err := r.store.opts.FS.Open(path)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", path, err)
	}
	b, readErr := r.readFile(f)
	defer r.buffers.Put(&b)
	if err := f.Close(); err != nil {
		return nil, fmt.Errorf("close %s: %w", path, err)
	}
	if readErr != nil {
		return nil, nil // an unreadable index counts as missing
	}

	sealed, err := decodeIndex(b, r.log.id, seg)
	if err != nil {
		return nil, nil
	}
	return sealed, nil
}

// readFile reads a whole file into a reused buffer, because there may be thousands of index files
// of several megabytes each.
func (r *queueRecovery) readFile(f vfs.File) ([]byte, error) {
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}

	var b []byte
	if old, ok := r.buffers.Get().(*[]byte); ok {
		b = *old
	}
	if n := int(info.Size()); cap(b) < n {
		b = make([]byte, n)
	} else {
		b = b[:n]
	}

	_, err = io.ReadFull(io.NewSectionReader(f, 0, info.Size()), b)
	return b, err
}

func (r *queueRecovery) checkHeader(seg uint32) error {
	path := r.path(segmentName(seg))
	f, err := r.store.opts.FS.Open(path)
	if err != nil {
		return fmt.Errorf("open %s: %w", path, err)
	}
	b := make([]byte, segmentHeaderLen)
	if err := errors.Join(readFull(f, path, b, 0), f.Close()); err != nil {
		return err
	}
	if err := checkSegmentHeader(b, r.log.id, seg); err != nil {
		return corruptionError(path, 0, err)
	}
	return nil
}

func (r *queueRecovery) scan(seg uint32, end int64) ([]byte, error) {
	return scanSegment(r.store.opts.FS, r.path(segmentName(seg)), end, r.log.id, seg)
}

func (r *queueRecovery) buildIndex(seg uint32, entries []byte) []byte {
	return encodeIndex(r.log.id, seg, entries)
}

// rebuildIndex rewrites the index of a sealed segment. It scans the segment a second time, because
// keeping all indexes from Attach's scan would take too much memory.
func (r *queueRecovery) rebuildIndex(missing missingIndex) error {
	entries, err := r.scan(missing.seg, missing.end)
	if err != nil {
		return err
	}
	return r.store.writeFile(r.log, indexName(missing.seg), r.buildIndex(missing.seg, entries))
}

// loadOpen scans the open segment up to the tail.
func (r *queueRecovery) loadOpen(seg uint32) (loadedSegment, error) {
	path := r.path(segmentName(seg))
	entries, err := r.scan(seg, r.tail.Len)
	if err != nil {
		var short *ShortError
		if errors.As(err, &short) { // the file is long enough, so the tail is not the end of a frame
			return loadedSegment{}, corruptionError(path, r.tail.Len,
				errors.New("the tail recorded in the state is inside a frame"))
		}
		return loadedSegment{}, err
	}

	return loadedSegment{
		seg:     seg,
		firstTS: entryTS(entries),
		lastTS:  entryTS(entryAt(entries, len(entries)/entryLen-1)),
		entries: entries,
	}, nil
}

// truncateToTail removes everything after the tail, and makes the removals and the rebuilt indexes
// durable.
func (r *queueRecovery) truncateToTail() error {
	// Remove the indexes first and then the segments, each from the highest number down.
	slices.SortFunc(r.obsolete, func(x, y string) int { return compareNames(y, x) })
	for i, name := range r.obsolete {
		if i > 0 && isIndex(r.obsolete[i-1]) && !isIndex(name) {
			if err := r.store.syncDir(r.log.dir); err != nil {
				return err
			}
		}
		if err := r.store.opts.FS.Remove(r.path(name)); err != nil {
			return fmt.Errorf("remove %s: %w", r.path(name), err)
		}
	}

	if err := r.store.syncDir(r.log.dir); err != nil {
		return err
	}
	if size := r.segments[r.tail.Seg]; size > r.tail.Len && !r.dropped.Has(r.tail.Seg) {
		return r.store.truncate(r.log.dir, r.path(segmentName(r.tail.Seg)), r.tail.Len)
	}
	return nil
}

func isIndex(name string) bool {
	_, ext, _ := parseName(name)
	return ext == indexExt
}

// compareNames orders segments before indexes, then by number.
func compareNames(a, b string) int {
	if isIndex(a) != isIndex(b) {
		if isIndex(a) {
			return 1
		}
		return -1
	}
	return slices.Compare([]byte(a), []byte(b))
}
