package segment

import (
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/internal/durable"
	"queen/internal/record"
)

// Options of a Store.
type Options struct {
	FS  vfs.FS
	Dir string // holds one folder per queue; Settle creates it if missing
	// a segment is sealed when it reaches this length; 0: DefaultSealBytes. It may change from boot
	// to boot
	SealBytes  int64
	Generation uint32 // part of every Ref; must be new at each boot, restore and rewrite
}

// Tail is the end of a queue's log: the number of the last segment and the length of its file in
// bytes. The zero Tail is an empty log.
type Tail struct {
	Seg uint32
	Len int64
}

// Frame is one append to be stored. Body is a record block (AppendMessage) with Count records.
type Frame struct {
	Partition record.PartitionID
	TS        record.Micros
	Base      int64 // offset of the first record
	Count     int32 // records, at least 1
	Weight    int32 // bytes, see record.Weight
	Flags     uint32
	Body      []byte
}

// ErrShort means that the files of a queue hold less than its tail says. ShortError has the
// numbers.
var ErrShort = errors.New("segment files are shorter than the state says")

// ShortError names a file that is too short or missing (Found is 0). It matches ErrShort.
type ShortError struct {
	File          string
	Wanted, Found int64 // bytes; Wanted is a lower bound if the file is missing
}

func (e *ShortError) Error() string {
	return fmt.Sprintf("%s: holds %d bytes, %d are wanted", e.File, e.Found, e.Wanted)
}

// Unwrap returns ErrShort.
func (e *ShortError) Unwrap() error { return ErrShort }

// damaged returns an error that names the file and the byte where stored data is not what was
// written.
func damaged(file string, off int64, why error) error {
	return fmt.Errorf("%s at byte %d: %w: %w", file, off, why, record.ErrCorrupt)
}

// Store holds the segment logs of all queues of one node.
//
// One goroutine, the state machine, calls Attach, Settle and Append. Sync, View, Bodies and all
// methods of a View may run concurrently on any goroutine. mu guards what they share: the map of
// queues, and the fields of each log that View copies. The writer reads these fields without mu,
// because only the writer changes them.
//
//	Append:  encode all frames -> one WriteAt -> mark the file dirty -> publish entries and tail under mu -> seal when due
//	Sync:    take the dirty lists under mu -> fsync files -> fsync folders -> close sealed files
//	View:    copy slice headers under mu
type Store struct {
	o       Options
	handles handles
	maps    maps
	buffers buffers

	syncing sync.Mutex // one Sync at a time: a second one must not return before the files of the first are durable

	unsettled []*attachment // queues attached at boot whose files are not adjusted yet

	mu        sync.Mutex
	queues    map[record.QueueID]*queueLog
	files     map[*appendFile]struct{} // open for appending, or sealed but not yet durable
	dirtyDirs []string                 // in the order they became dirty
	uses      uint64                   // use counter of append files, to close the least recently used
	failed    error                    // first failed write or fsync: the store accepts nothing more
	closed    bool

	buf []byte // only used by the writer

	appendFiles int // approximate limit of files open for appending

	tryBeginWriting func(f vfs.File, from, length int64) // durable.TryBeginWriting, except in tests
}

// queueLog is the log of one queue. Its slices only grow or are replaced (Drop), because Views hold
// shorter copies of them.
type queueLog struct {
	id      record.QueueID
	dir     string
	made    bool      // dir exists
	sealed  []*sealed // all sealed segments except the dropped ones
	dropped Dropped
	open    bool   // segment tail.Seg accepts appends
	entries []byte // of the open segment: entryLen bytes per frame, in file order
	sorted  [][]uint32
	last    record.Micros // stamp of the last frame, or record.Beginning if there is none
	tail    Tail
	file    *appendFile // of the open segment; nil until the first append
}

// Open reads nothing and changes nothing on the disk: Attach reads a queue, and Settle prepares the
// disk for appends.
func Open(o Options) (*Store, error) {
	if o.FS == nil || o.Dir == "" {
		return nil, errors.New("segment store: file system or folder is not set")
	}
	if o.SealBytes < 0 {
		return nil, fmt.Errorf("segment store: seal at %d bytes", o.SealBytes)
	}
	if o.SealBytes == 0 {
		o.SealBytes = DefaultSealBytes
	}
	s := &Store{
		o:       o,
		handles: handles{fs: o.FS, open: make(map[string]*handle)},
		maps:    maps{fs: o.FS, open: make(map[mapKey]*mapping)},
		queues:  make(map[record.QueueID]*queueLog),
		files:   make(map[*appendFile]struct{}),

		appendFiles: appendFiles(), tryBeginWriting: durable.TryBeginWriting,
	}
	return s, nil
}

// Append writes frames, in order, into one segment of the queue. It returns the position of each
// frame and the new tail. The bytes are not durable until Sync. Stamps must never fall within a
// queue. A frame that breaks a rule is refused before anything is written. An error of the file
// system is permanent: this call and all later ones fail.
func (s *Store) Append(queue record.QueueID, frames []Frame) ([]record.Ref, Tail, error) {
	s.mu.Lock()
	q := s.queues[queue]
	err := s.usable()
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
	if err := q.check(frames); err != nil {
		return nil, Tail{}, fmt.Errorf("append to queue %d: %w", queue, err)
	}
	tail := q.tail
	entries := q.entries
	buf := s.buf[:0]
	if !q.open {
		tail = Tail{Seg: q.tail.Seg + 1}
		entries = nil
		buf = appendSegmentHeader(buf, queue, tail.Seg)
	}
	if size := tail.Len + int64(len(buf)) + framesLen(frames); size > maxSegment {
		return nil, Tail{}, fmt.Errorf("append to queue %d: segment %d would have %d bytes", queue, tail.Seg, size)
	}
	refs := make([]record.Ref, len(frames))
	for i, f := range frames {
		off := tail.Len + int64(len(buf))
		buf = appendFrame(buf, queue, f)
		length := tail.Len + int64(len(buf)) - off
		refs[i] = record.Ref{Gen: s.o.Generation, Seg: tail.Seg, Off: uint32(off), Len: uint32(length)}
		h := head{partition: f.Partition, ts: f.TS, base: f.Base, count: f.Count, weight: f.Weight, flags: f.Flags}
		entries = appendEntry(entries, h, refs[i].Off, refs[i].Len)
	}
	if err := s.write(q, tail, buf); err != nil {
		return nil, Tail{}, s.fail(err)
	}
	if s.buf = buf; cap(buf) > keepBuffer {
		s.buf = nil
	}
	tail.Len += int64(len(buf))
	sorted := sortBlocks(q.sortedFor(tail.Seg), entries)
	s.mu.Lock()
	s.queues[queue] = q
	q.open = true
	q.entries = entries
	q.sorted = sorted
	q.tail = tail
	q.last = frames[len(frames)-1].TS
	s.mu.Unlock()
	if tail.Len >= s.o.SealBytes {
		if err := s.seal(q); err != nil {
			return nil, Tail{}, s.fail(err)
		}
	}
	return refs, tail, nil
}

// keepBuffer is the largest write buffer, or read buffer in the pool, that is kept for reuse.
const keepBuffer = 4 << 20

func (s *Store) newLog(queue record.QueueID) *queueLog {
	return &queueLog{id: queue, dir: s.queueDir(queue), last: record.Beginning}
}

func framesLen(frames []Frame) (n int64) {
	for i := range frames {
		n += frameLen(len(frames[i].Body))
	}
	return n
}

// sortedFor returns the sorted blocks to extend when frames are appended to this segment.
func (q *queueLog) sortedFor(seg uint32) [][]uint32 {
	if q.tail.Seg != seg {
		return nil
	}
	return q.sorted
}

func (q *queueLog) check(frames []Frame) error {
	last := q.last
	for i := range frames {
		f := &frames[i]
		if f.TS < last {
			return fmt.Errorf("stamp %d is below %d", f.TS, last)
		}
		last = f.TS
		if err := checkNumbers(f.Base, f.Count, f.Weight, f.Flags); err != nil {
			return err
		}
		if len(f.Body) == 0 || len(f.Body) > maxBody {
			return fmt.Errorf("body of %d bytes", len(f.Body))
		}
	}
	return nil
}

// seal writes the index of the open segment and marks the segment as sealed.
func (s *Store) seal(q *queueLog) error {
	positions := sortedPositions(q.entries)
	index := encodeIndex(q.id, q.tail.Seg, q.entries, positions)
	x := newSealed(q.tail.Seg, index)
	if err := s.writeIndex(q, q.tail.Seg, index); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if q.file != nil {
		q.file.done = true
	}
	q.sealed = append(q.sealed, x)
	q.open = false
	q.entries = nil
	q.sorted = nil
	q.file = nil
	return nil
}

// usable returns an error if the store is closed or has failed. The caller holds mu.
func (s *Store) usable() error {
	if s.closed {
		return errors.New("segment store is closed")
	}
	if s.failed != nil {
		return fmt.Errorf("segment store has failed before: %w", s.failed)
	}
	return nil
}

func (s *Store) fail(err error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.failed == nil {
		s.failed = err
	}
	return err
}

// View returns a snapshot of the queue's log. It is a small copy that does not change while the log
// grows.
func (s *Store) View(queue record.QueueID) View {
	s.mu.Lock()
	defer s.mu.Unlock()
	v := View{s: s, queue: queue}
	if q := s.queues[queue]; q != nil {
		v.dir = q.dir
		v.tail = q.tail
		v.sealed = slices.Clip(q.sealed)
		v.entries = slices.Clip(q.entries)
		v.sorted = slices.Clip(q.sorted)
	}
	return v
}

// Close closes all files; a file that is being read is closed when its reader is done. Close does
// not sync: a crash may still lose what was not synced, as after any other stop. It is safe to call
// twice.
func (s *Store) Close() error {
	s.syncing.Lock()
	defer s.syncing.Unlock()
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
	s.maps.close()
	return errors.Join(errs...)
}
