package state

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"runtime"
	"slices"
	"sync"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/broker/command"
	"queen/broker/segment"
	"queen/broker/state/consume"
	"queen/broker/state/dedup"
	"queen/internal/base/fdlimit"
	"queen/stages/record"
)

// A frame is one append as a segment file stores it: a header and the records. A queue's tail is
// the position at which its segment files end. A partition's head is its range of offsets and its
// last timestamp. Only a flush writes the heads to pebble. A queue's heads marker says how much of
// the queue's log the stored heads include.

// Sizing for pebble. Entries are small, and most lookups are for absent transaction IDs, which
// Bloom filters rule out.
const (
	memTableBytes = 32 << 20
	filterBits    = 10 // per key, for a false positive rate of 1 %

	// pebble counts its memtables against the cache, and keeps two: the active memtable and a
	// spare. Only the rest of the cache holds blocks. Without room for blocks, each lookup would
	// read the filter and the index of every table again.
	blockCacheBytes = 16 << 20
	cacheBytes      = 2*memTableBytes + blockCacheBytes

	// Transaction IDs are hashed, so each flush overlaps the earlier flushes, and each compaction
	// rewrites the earlier IDs. pebble compacts after 2 flushes; waiting for 8 writes less than
	// half as much. Such a compaction may need room for 8 memtables, 64 MiB of the next level and
	// minCompactionRoom. These 368 MiB fit into the disk's default reserve.
	lateCompactionDepth = 8
	// stallFlushes is how many flushes may follow a compaction that is due, before writes wait for
	// it. This is pebble's default. More flushes could use up a disk that has no room to compact.
	stallFlushes = 10

	// defaultFilterBytes is the memory for the Bloom filters of transaction IDs. The filters take 2
	// to 8 bytes for each ID that was pushed in the last hour or two, and fewer bytes per ID if
	// memory is short. Without a filter each pushed ID is looked up on disk, and a push takes many
	// times as long.
	defaultFilterBytes = 512 << 20
	// maxStartupIDs limits the IDs read at startup to rebuild filters. More would take seconds, so
	// the rest are read in the background (rebuild.go).
	maxStartupIDs = 4 << 20
)

// Load reads the state in a directory, and verifies that the segments contain every frame that the
// state refers to. A directory without a state yields an empty state.
//
// Load does not modify the disk. The next step, Recover, permanently discards all frames after the
// stored tails. So the caller should first check that the raft log can replay those frames (see
// Applied and ClusterID).
func Load(opts Options) (*State, error) {
	if opts.Dir == "" || opts.Segments == nil || opts.Fatal == nil {
		return nil, errors.New("open state: Dir, Segments and Fatal are required")
	}
	if opts.FS == nil {
		opts.FS = vfs.Default
	}
	if opts.FilterBytes == 0 {
		opts.FilterBytes = defaultFilterBytes
	}
	if opts.MaxClusterVersion == 0 {
		opts.MaxClusterVersion = command.MaxClusterVersion
	}

	var fatalOnce sync.Once
	s := &State{
		opts:           opts,
		segments:       opts.Segments,
		fatal:          func(err error) { fatalOnce.Do(func() { opts.Fatal(err) }) },
		meta:           meta{nextQueue: 1, nextPartition: 1, nextVersion: 1, clusterVersion: command.MinClusterVersion},
		ids:            dedup.Shared{FilterBudget: opts.FilterBytes},
		maxRecent:      maxRecent,
		maxProducers:   MaxProducers,
		maxRecentBytes: maxRecentBytes,
		maxStartupIDs:  maxStartupIDs,
		maxOpenAppends: maxOpenAppends,
		tenants:        make(map[record.TenantID]*tenant),
		queues:         make(map[record.QueueID]*queue),
		owners:         make(ownerTable),
		heads:          headTracker{purged: make(map[record.QueueID]bool)},
		closing:        make(chan struct{}),
		coordinator:    consume.NewCoordinator(),
		turns:          newTurns(runtime.GOMAXPROCS(0)),
		timers:         TimerSchedule{queues: make(map[*queue]struct{}), scheduled: make(chan struct{}, 1)},
		deleting:       make(map[record.QueueID]*queue),
		deleteDue:      make(chan struct{}, 1),
		sweepDue:       make(chan struct{}, 1),
	}
	s.fs = &syncingFS{
		FS:       &compactionGuardFS{FS: opts.FS, dir: opts.Dir, closing: s.closing},
		segments: s.segments,
		fatal:    s.fatal,
		closing:  s.closing,
		failed:   make(chan struct{}),
	}
	s.timers.updateNext()

	if err := s.openDB(true); err != nil {
		return nil, err
	}
	if s.db == nil && opts.WithoutSegments { // Recover will not create the database
		if err := s.openDB(false); err != nil {
			return nil, err
		}
	}
	if s.db != nil {
		if err := s.load(); err != nil {
			return nil, errors.Join(fmt.Errorf("open state %s: %w", opts.Dir, err), dbOf(s).Close())
		}
	}

	s.publishMeta()
	return s, nil
}

// Recover truncates the segments to the stored tails. It then updates the partition heads from the
// frames after each queue's heads marker. Afterwards the state is ready for the raft entry that
// follows Applied.
func (s *State) Recover() error {
	if s.db != nil {
		err := dbOf(s).Close()
		s.db = nil
		if err != nil {
			return fmt.Errorf("open state %s: %w", s.opts.Dir, err)
		}
	}

	if err := s.segments.Reconcile(); err != nil {
		return err
	}
	if err := s.openDB(false); err != nil {
		return err
	}
	s.recovered = true
	if err := s.loadLogs(); err != nil {
		return fmt.Errorf("open state %s: %w", s.opts.Dir, err)
	}
	return nil
}

// openDB opens pebble. If readOnly is set and the directory has no database, s.db stays nil.
func (s *State) openDB(readOnly bool) error {
	o := pebbleOptions(s)
	o.ReadOnly = readOnly
	if readOnly {
		switch found, err := pebble.Peek(s.opts.Dir, o.FS); {
		case errors.Is(err, fs.ErrNotExist): // no such directory
			return nil
		case err != nil:
			return fmt.Errorf("open state %s: %w", s.opts.Dir, wrapCorruption(err))
		case !found.Exists:
			return nil
		}
	}

	o.Cache = pebble.NewCache(cacheBytes)
	defer o.Cache.Unref() // the database has its own reference
	db, err := pebble.Open(s.opts.Dir, o)
	if err != nil {
		return fmt.Errorf("open state %s: %w", s.opts.Dir, wrapCorruption(err))
	}
	s.db = &database{DB: db, cache: o.Cache}
	return nil
}

// pebbleFormat is the format of the state's files. pebble converts a directory to it on opening, and
// snapshots carry the files to other nodes. So a newer format would end rollbacks and rolling
// upgrades: it needs a new cluster version, and must not come with an update of pebble.
const pebbleFormat = pebble.FormatValueSeparation

func pebbleOptions(s *State) *pebble.Options {
	o := &pebble.Options{
		FS:                 s.fs,
		DisableWAL:         true,
		FormatMajorVersion: pebbleFormat,
		MaxOpenFiles:       fdlimit.Current().StateFiles,
		MemTableSize:       memTableBytes,
		Merger:             newMerger(),
		Logger:             quietLogger{fatal: s.fatal},
		EventListener: &pebble.EventListener{
			FlushBegin:      func(pebble.FlushInfo) { s.fs.syncPending.Store(true) },
			BackgroundError: s.fs.handleBackgroundError,
			// Do nothing, because the failing read returns the error. The default handler would
			// also call Fatalf.
			DataCorruption: func(pebble.DataCorruptionInfo) {},
		},
	}

	if !s.opts.SmallReserve {
		o.L0CompactionThreshold = 2 * lateCompactionDepth // pebble compacts at half of this number
		o.L0StopWritesThreshold = lateCompactionDepth + stallFlushes
	}

	// Do not compress level 0. It is soon rewritten to a lower level, and most of its data is
	// hashes, which do not compress.
	o.Levels[0].Compression = func() *sstable.CompressionProfile { return sstable.NoCompression }
	for i := range o.Levels {
		o.Levels[i].FilterPolicy = bloom.FilterPolicy(filterBits)
	}
	return o
}

// quietLogger drops pebble's log lines: everything that matters also comes as an error or an event.
type quietLogger struct{ fatal func(error) }

func (quietLogger) Infof(string, ...any)  {}
func (quietLogger) Errorf(string, ...any) {}

// Fatalf terminates the process. pebble calls Fatalf when the database cannot continue, and expects
// no return.
func (q quietLogger) Fatalf(format string, args ...any) {
	err := fmt.Errorf("state: "+format, args...)
	q.fatal(err)
	panic(err)
}

// load reads all entries that are held in memory.
func (s *State) load() error {
	value, err := get(dbOf(s), []byte{tableMeta})
	if err != nil {
		return err
	}
	if value != nil {
		if s.meta, err = decodeMeta(value); err != nil {
			return fmt.Errorf("meta entry: %w", err)
		}
		if err := s.checkClusterVersion(s.meta.clusterVersion); err != nil {
			return err
		}
		s.ids.ClusterID = s.meta.clusterID
	}

	if err := errors.Join(s.loadPauses(), s.loadRecovery()); err != nil {
		return err
	}
	for _, t := range []struct {
		table byte
		read  func(key, value []byte) error
	}{
		{table: tableQueue, read: s.loadQueue},
		{table: tableHidden, read: s.loadHidden},
		{table: tablePartition, read: s.loadPartition},
		{table: tableTimerCount, read: s.loadTimerCount},
		{table: tableProducerCount, read: s.loadProducerCounts},
		{table: tableTail, read: s.loadTail},
		{table: tableSealed, read: s.loadSealed},
		{table: tableHeads, read: s.loadHeads},
		{table: tableRemoved, read: s.loadRemoved},
		{table: tableDropped, read: s.loadDropped},
		{table: tableIDs, read: s.loadDedupMarker},
		{table: tableLost, read: s.loadLost},
	} {
		if err := s.loadTable(t.table, t.read); err != nil {
			return err
		}
	}

	if s.opts.WithoutSegments {
		return nil
	}
	return s.attachLogs()
}

// loadTable passes every entry of a table to read.
func (s *State) loadTable(table byte, read func(key, value []byte) error) error {
	var visitErr error
	err := scan(dbOf(s), []byte{table}, []byte{table + 1}, func(key, value []byte) bool {
		if len(key) < 9 {
			visitErr = fmt.Errorf("entry %q: short key", key)
		} else if err := read(key, value); err != nil {
			visitErr = fmt.Errorf("entry %q: %w", key, err)
		}
		return visitErr == nil
	})
	return errors.Join(err, visitErr)
}

func (s *State) loadQueue(key, value []byte) error {
	q, err := decodeQueue(record.QueueID(binary.BigEndian.Uint64(key[1:])), value)
	if err == nil {
		s.addQueue(q)
	}
	return err
}

// queueForKey returns the queue whose ID is in a key.
func (s *State) queueForKey(key []byte) (*queue, error) {
	q := s.queues[record.QueueID(binary.BigEndian.Uint64(key[1:]))]
	if q == nil {
		return nil, errors.New("no such queue")
	}
	return q, nil
}

func (s *State) loadPartition(key, value []byte) error {
	q, err := s.queueForKey(key)
	if err != nil {
		return err
	}
	if len(key) != 17 {
		return errors.New("bad key")
	}
	p, err := decodePartition(record.PartitionID(binary.BigEndian.Uint64(key[9:])), value)
	if err == nil {
		s.addPartition(q, p)
	}
	return err
}

func (s *State) loadTail(key, value []byte) error {
	q, err := s.queueForKey(key)
	if err == nil {
		q.tail, q.last, err = decodeTail(value)
	}
	return err
}

func (s *State) loadSealed(key, value []byte) error {
	q, err := s.queueForKey(key)
	if err != nil {
		return err
	}
	tail, _, err := decodeTail(value)
	if q.sealedLengths == nil {
		q.sealedLengths = map[uint32]int64{}
	}
	q.sealedLengths[tail.Seg] = tail.Len
	return err
}

func (s *State) loadHeads(key, value []byte) error {
	q, err := s.queueForKey(key)
	if err == nil {
		q.heads, err = decodeHeads(value)
	}
	return err
}

// attachLogs verifies that the segments hold everything up to the tails. It also compares the last
// timestamp, which exposes files of another log even if they have the right length.
func (s *State) attachLogs() error {
	for _, id := range (&Reader{s: s}).QueueIDs() {
		q := s.queues[id]
		if err := s.segments.Attach(id, q.tail, q.dropped, q.sealedLengths); err != nil {
			return fmt.Errorf("queue %d: %w", id, err)
		}
		q.sealedLengths = nil
		if last := s.segments.LastTimestamp(id); q.tail != (segment.Tail{}) && !q.dropped.Has(q.tail.Seg) &&
			last != q.last {
			return fmt.Errorf("queue %d: segments belong to a different log: last timestamp is %d, expected %d: %w",
				id, last, q.last, record.ErrCorrupt)
		}
	}
	return nil
}

// loadLogs recovers the partition heads and loads the deduplication indexes. All queues share the
// limit maxStartupIDs. Queues with few IDs are loaded first, so that one large queue cannot use up
// the limit.
func (s *State) loadLogs() error {
	ids := (&Reader{s: s}).QueueIDs()
	for _, id := range ids {
		q := s.queues[id]
		if err := s.recoverHeads(q); err != nil {
			return fmt.Errorf("queue %d: %w", id, err)
		}
		if err := s.measureLive(q); err != nil {
			return fmt.Errorf("queue %d: %w", id, err)
		}
		s.measureOpen(q)
		if q.removed.Below > 0 {
			s.markReclaimable(q)
		}
	}

	slices.SortStableFunc(ids, func(a, b record.QueueID) int {
		return cmp.Compare(s.queues[a].dedupMarker.stored, s.queues[b].dedupMarker.stored)
	})
	budget := s.maxStartupIDs
	for _, id := range ids {
		if err := s.loadIDs(s.queues[id], &budget); err != nil {
			return fmt.Errorf("transaction ids of queue %d: %w", id, err)
		}
	}
	s.startRebuild(ids)
	return s.loadConsumers()
}

// recoverHeads updates the heads of a queue from the frames after its heads marker.
func (s *State) recoverHeads(q *queue) error {
	view := s.segments.View(q.config.ID)
	if q.heads.below == q.tail {
		return s.recoverStartOffsets(q, view)
	}

	for h, err := range view.After(q.heads.below) {
		if err != nil {
			return err
		}
		p := q.partitionByID(h.Partition)
		switch {
		case p == nil && !q.removed.IsLive(h.TS): // the partition was removed after its records
			continue
		case p == nil:
			return fmt.Errorf("frame at timestamp %d references unknown partition %d: %w",
				h.TS, h.Partition, record.ErrCorrupt)
		case h.Base != p.Next:
			return fmt.Errorf("partition %q: frame starts at offset %d, expected %d: %w",
				p.Name, h.Base, p.Next, record.ErrCorrupt)
		}
		s.heads.advance(q, p, h.Base+int64(h.Count), h.TS)
	}
	return s.recoverStartOffsets(q, view)
}

// recoverStartOffsets moves the start offsets of a queue past what was removed since its heads
// marker was written.
func (s *State) recoverStartOffsets(q *queue, view segment.View) error {
	if q.hidden && q.deletion == nil {
		s.heads.advanceStartsToEnd(q)
		return nil
	}
	if q.heads.removed == q.removed.Below {
		return nil
	}

	for h, err := range view.TimedHeaders(q.heads.removed, q.removed.Below) {
		if err != nil {
			return err
		}
		if p := q.partitionByID(h.Partition); p != nil {
			s.heads.advanceStart(q, p, h)
		}
	}
	s.heads.markQueueDirty(q)
	return nil
}

func (s *State) loadRemoved(key, value []byte) error {
	q, err := s.queueForKey(key)
	if err == nil {
		q.removed, err = decodeRemoved(value)
	}
	return err
}

func (s *State) loadDropped(key, value []byte) error {
	q, err := s.queueForKey(key)
	if err == nil {
		q.dropped, err = decodeDropped(value)
	}
	return err
}

func (s *State) loadHidden(key, value []byte) error {
	q, err := s.queueForKey(key)
	if err == nil && bytes.Equal(key, deletionKey(q.config.ID)) {
		s.deleting[q.config.ID] = q
		q.deletion, err = decodeDeletion(value)
		return err
	}
	if err == nil {
		q.keptWindows, err = decodeHidden(value)
	}
	if err == nil {
		s.hideQueue(q)
	}
	return err
}
