package segment

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/broker/state/retention"
	"queen/internal/base/durable"
	"queen/internal/base/fdlimit"
	"queen/stages/record"
)

// Options configures a Store.
type Options struct {
	FS  vfs.FS
	Dir string // holds one directory per queue; Reconcile creates it if missing
	// SealBytes is the size at which Append seals a segment (see Seal). 0 means DefaultSealBytes.
	// Only tests set it, to the same value on all nodes.
	SealBytes  int64
	Generation uint32 // part of every record.Ref; must change with each startup, restore and rewrite
	// Damaged, if set, is called when a segment is damaged, or may be. It must not block.
	Damaged func(ID)
	// Repair, if set, is called when Bodies meets a damaged append. If it returns true, Bodies continues.
	Repair func(ctx context.Context, queue record.QueueID, ref record.Ref) bool
	// IndexRebuilt, if set, is called when a read has replaced a damaged index.
	IndexRebuilt func(why error)
}

// Tail is the end of a queue's log: the number of the last segment and the length of its file in
// bytes. The zero Tail is an empty log.
type Tail struct {
	Seg    uint32
	Len    int64
	Sealed bool // the next append begins a new segment
}

// IsOpen reports whether the log has a segment that accepts appends.
func (t Tail) IsOpen() bool { return t.Seg > 0 && !t.Sealed }

// Frame is one append to be stored. Body is a record block (AppendMessage) with Count records. It
// is a result of Compress if Flags has record.FlagCompressed.
type Frame struct {
	Partition record.PartitionID
	TS        record.Micros
	Base      int64 // offset of the first record
	Count     int32 // number of records, at least 1
	Weight    int32 // size of the records in bytes, as record.Weight counts it
	Flags     uint32
	MaxTime   int64 // no record has a later event time (package eventtime)
	Body      []byte
}

// ErrShort means that the files of a queue end before its recorded tail. See ShortError for
// details.
var ErrShort = errors.New("segment files are shorter than the state expects")

// ShortError names a file that is too short or missing (Found is 0). It matches ErrShort.
type ShortError struct {
	File          string
	Wanted, Found int64 // bytes; Wanted is a lower bound if the file is missing
}

func (e *ShortError) Error() string {
	return fmt.Sprintf("%s: file has %d bytes, expected %d", e.File, e.Found, e.Wanted)
}

// Unwrap returns ErrShort.
func (e *ShortError) Unwrap() error { return ErrShort }

// Store holds the segment logs of all queues of one node.
//
// One goroutine, the writer, belongs to the state machine and calls Attach, Reconcile, Append and
// Seal. Sync, View, Bodies and all methods of a View may run concurrently on any goroutine. mu
// guards what the writer shares with the other goroutines: the map of queues, and the fields of each
// log that View copies. The writer reads these fields without mu, because only the writer changes
// them.
//
//	Append: encode frames -> one WriteAt -> mark dirty -> publish under mu -> seal when full
//	Sync:   take the dirty lists under mu -> fsync files, then directories -> close sealed files
//	View:   copy slice headers under mu
type Store struct {
	opts    Options
	handles handleCache
	mmaps   mmapCache
	ahead   readAhead
	tables  tableCache
	buffers bufferPool
	pieces  sync.Pool // of *[]byte: the buffers of BlockReaders

	// syncMu serializes Sync: a second call must not return before the files taken by the first are
	// durable.
	syncMu sync.Mutex

	recovering []*queueRecovery // queues that are attached but not yet reconciled

	mu        sync.Mutex
	queues    map[record.QueueID]*queueLog
	files     map[*appendFile]struct{} // open for appending, or sealed but not yet durable
	dirtyDirs map[string]struct{}      // directories whose entries are not durable yet
	useClock  uint64                   // logical clock for LRU eviction of append files
	failure   error                    // first write or fsync error; fails all later appends and syncs
	closed    bool

	buf []byte // only used by the writer

	maxOpenFiles int // approximate limit of files open for appending

	startWriteback func(f vfs.File, from, length int64) // durable.StartWriteback, except in tests
}

// queueLog is the log of one queue. Views share the memory of its slices, so existing elements must
// never change. A slice may only grow, or be replaced as a whole.
type queueLog struct {
	id        record.QueueID
	dir       string
	dirExists bool
	sealed    []*sealedSegment // all sealed segments except the dropped ones
	dropped   DroppedSet
	entries   []byte // index of the open segment: entryLen bytes per frame, in file order
	sorted    [][]uint32
	lastTS    record.Micros // timestamp of the last frame, or record.Beginning if there is none
	maxWeight int32         // see View.MaxWeight
	tail      Tail
	file      *appendFile // the open segment's file; nil until the first append

	erasing retention.Removed // the argument of the last Erase
	erased  retention.Removed // the argument of the last Erase that succeeded; only used by Erase
}

// Open returns a Store without accessing the disk. Call Attach for each queue and then Reconcile
// before appending.
func Open(opts Options) (*Store, error) {
	if opts.FS == nil || opts.Dir == "" {
		return nil, errors.New("segment store: FS and Dir are required")
	}
	if opts.SealBytes < 0 {
		return nil, fmt.Errorf("segment store: invalid SealBytes %d", opts.SealBytes)
	}
	if opts.SealBytes == 0 {
		opts.SealBytes = DefaultSealBytes
	}

	shares := fdlimit.Current()
	s := &Store{
		opts:           opts,
		handles:        handleCache{fs: opts.FS, limit: shares.ReadFiles, open: make(map[string]*handle)},
		mmaps:          mmapCache{fs: opts.FS, open: make(map[mapKey]*mapping)},
		tables:         tableCache{limit: maxCachedTables},
		queues:         make(map[record.QueueID]*queueLog),
		files:          make(map[*appendFile]struct{}),
		maxOpenFiles:   shares.AppendFiles,
		startWriteback: durable.StartWriteback,
	}
	return s, nil
}

// Append writes frames, in order, into one segment of the queue. It returns the position of each
// frame and the new tail. The bytes are not durable until Sync. Timestamps must not decrease within
// a queue. An invalid frame is rejected before anything is written. A file system error is
// permanent: this call and all later calls fail.
func (s *Store) Append(queue record.QueueID, frames []Frame) ([]record.Ref, Tail, error) {
	s.mu.Lock()
	q := s.queues[queue]
	err := s.checkUsable()
	s.mu.Unlock()
	if err != nil {
		return nil, Tail{}, err
	}

	if q == nil {
		q = s.newLog(queue)
	}
	if len(frames) == 0 {
		return nil, q.tail, nil
	}
	if err := q.validateFrames(frames); err != nil {
		return nil, Tail{}, fmt.Errorf("append to queue %d: %w", queue, err)
	}

	tail := q.tail
	entries := q.entries
	buf := s.buf[:0]
	if !tail.IsOpen() {
		tail = Tail{Seg: q.tail.Seg + 1}
		entries = nil
		buf = appendSegmentHeader(buf, queue, tail.Seg)
	}
	if size := tail.Len + int64(len(buf)) + framesLen(frames); size > maxSegmentLen {
		return nil, Tail{}, fmt.Errorf("append to queue %d: segment %d would be too large (%d bytes)",
			queue, tail.Seg, size)
	}

	buf = slices.Grow(buf, int(framesLen(frames)))
	refs := make([]record.Ref, len(frames))
	for i, f := range frames {
		off := tail.Len + int64(len(buf))
		buf = appendFrame(buf, queue, f)
		length := tail.Len + int64(len(buf)) - off
		refs[i] = record.Ref{Gen: s.opts.Generation, Seg: tail.Seg, Off: uint32(off), Len: uint32(length)}
		h := frameHeader{
			partition: f.Partition,
			ts:        f.TS,
			base:      f.Base,
			count:     f.Count,
			weight:    f.Weight,
			flags:     f.Flags,
			maxTime:   f.MaxTime,
		}
		entries = appendEntry(entries, h, refs[i].Off, refs[i].Len)
	}

	if err := s.write(q, tail, buf); err != nil {
		return nil, Tail{}, s.fail(err)
	}
	s.buf = buf
	if cap(buf) > maxPooledBuffer {
		s.buf = nil
	}

	tail.Len += int64(len(buf))
	sorted := sortBlocks(q.sortedFor(tail.Seg), entries)
	s.mu.Lock()
	s.queues[queue] = q
	q.maxWeight = max(q.maxWeight, maxWeight(entries[len(entries)-len(frames)*entryLen:]))
	q.entries = entries
	q.sorted = sorted
	q.tail = tail
	q.lastTS = frames[len(frames)-1].TS
	s.mu.Unlock()

	if tail.Len >= s.opts.SealBytes {
		tail, err = s.Seal(queue)
	}
	return refs, tail, err
}

// maxPooledBuffer is the size of the largest read or write buffer that is kept for reuse.
const maxPooledBuffer = 4 << 20

func (s *Store) newLog(queue record.QueueID) *queueLog {
	return &queueLog{id: queue, dir: s.queueDir(queue), lastTS: record.Beginning}
}

func framesLen(frames []Frame) (n int64) {
	for i := range frames {
		n += frameLen(len(frames[i].Body))
	}
	return n
}

// sortedFor returns the sorted lists of index entries (sort.go) that an append to segment seg must
// extend. A new segment has none.
func (q *queueLog) sortedFor(seg uint32) [][]uint32 {
	if q.tail.Seg != seg {
		return nil
	}
	return q.sorted
}

func (q *queueLog) validateFrames(frames []Frame) error {
	last := q.lastTS
	for i := range frames {
		f := &frames[i]
		if f.TS < last {
			return fmt.Errorf("timestamp %d is before the previous timestamp %d", f.TS, last)
		}
		last = f.TS
		if err := validateFrameFields(f.Base, f.Count, f.Weight, f.Flags); err != nil {
			return err
		}
		if len(f.Body) == 0 || len(f.Body) > maxBodyLen {
			return fmt.Errorf("invalid body length %d", len(f.Body))
		}
	}
	return nil
}

// Seal ends the open segment of a queue, and returns the new tail. The segment gets an index file,
// and the next append begins a new segment. The queue must have an open segment. An error is
// permanent, as in Append.
func (s *Store) Seal(queue record.QueueID) (Tail, error) {
	s.mu.Lock()
	q := s.queues[queue]
	s.mu.Unlock()

	index := encodeIndex(q.id, q.tail.Seg, q.entries)
	sealed := newSealedSegment(index)
	if err := s.writeIndex(q, q.tail.Seg, index); err != nil {
		return Tail{}, s.fail(err)
	}
	s.writeSummary(queue, sealed)

	s.mu.Lock()
	defer s.mu.Unlock()
	if q.file != nil {
		q.file.sealed = true
	}
	q.sealed = append(q.sealed, sealed)
	q.tail.Sealed = true
	q.entries = nil
	q.sorted = nil
	q.file = nil
	return q.tail, nil
}

// checkUsable returns an error if the store is closed or has failed. The caller holds mu.
func (s *Store) checkUsable() error {
	if s.closed {
		return errors.New("segment store is closed")
	}
	if s.failure != nil {
		return fmt.Errorf("segment store is unusable after an earlier error: %w", s.failure)
	}
	return nil
}

func (s *Store) fail(err error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.failure == nil {
		s.failure = err
	}
	return err
}

// View returns a snapshot of the queue's log. It is a small copy that does not change while the log
// grows.
func (s *Store) View(queue record.QueueID) View {
	s.mu.Lock()
	defer s.mu.Unlock()
	v := View{store: s, queue: queue}
	if q := s.queues[queue]; q != nil {
		v.dir = q.dir
		v.tail = q.tail
		v.weight = q.maxWeight
		v.sealed = slices.Clip(q.sealed)
		v.entries = slices.Clip(q.entries)
		v.sorted = slices.Clip(q.sorted)
	}
	return v
}

// Close closes all files; a file that is being read is closed when its reader is done. Close does
// not sync, so a crash may still lose unsynced appends. It is safe to call twice.
func (s *Store) Close() error {
	s.ahead.close()
	s.syncMu.Lock()
	defer s.syncMu.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()

	var errs []error
	if !s.closed {
		s.closed = true
		for f := range s.files {
			errs = append(errs, f.close())
		}
		s.files = nil
		s.dirtyDirs = nil
	}

	s.handles.close()
	s.mmaps.close()
	return errors.Join(errs...)
}
