package state

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/broker/dedup"
	"queen/broker/segment"
	"queen/internal/record"
)

// Sizes for pebble. Rows are small. Most look-ups are for transaction ids that do not exist, and
// filters answer those.
const (
	memTableBytes = 32 << 20
	filterBits    = 10 // per key: one look-up in a hundred reads a block in vain

	// pebble counts its memtables against the cache, and keeps two: the one in use and a spare.
	// Only the rest holds blocks. Without any, each look-up reads the filter and the index of every
	// table again.
	blockBytes = 16 << 20
	cacheBytes = 2*memTableBytes + blockBytes

	// RAM for the filters of transaction ids. They take 2 to 8 bytes for each id that was pushed in
	// the last hour or two, and less if that does not fit. Without a filter each pushed id is
	// looked up on disk, and a push takes many times as long.
	defaultFilters = 512 << 20
	// number of ids read at boot to rebuild filters. More would take seconds; the rest follows
	// while the node serves (refill.go)
	loadFilters = 4 << 20
)

// Open calls Load and Begin.
func Open(o Options) (*State, error) {
	s, err := Load(o)
	if err != nil {
		return nil, err
	}
	if err := s.Begin(); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// Load reads the state in a folder and verifies that the segments hold what it names. It changes
// nothing on the disk. Begin later removes for good what the state does not know, so the caller
// first checks that the raft log has it (Applied, Seed). A folder without a state is an empty
// state.
func Load(o Options) (*State, error) {
	if o.Dir == "" || o.Segments == nil || o.Fatal == nil {
		return nil, errors.New("open state: Dir, Segments and Fatal have to be set")
	}
	if o.FS == nil {
		o.FS = vfs.Default
	}
	if o.Filters == 0 {
		o.Filters = defaultFilters
	}
	s := &State{
		opts: o, segments: o.Segments,
		meta: meta{nextQueue: 1, nextPartition: 1, nextVersion: 1},
		ids:  dedup.Shared{Left: o.Filters}, maxRecent: maxRecent, maxRecentBytes: maxRecentBytes,
		loadFilters: loadFilters,
		tenants:     make(map[[16]byte]*tenant), queues: make(map[record.QueueID]*queue),
		gone:     make(map[record.QueueID]bool),
		unsynced: make(chan struct{}), closing: make(chan struct{}),
	}
	if err := s.open(true); err != nil {
		return nil, err
	}
	if s.db != nil {
		if err := s.load(); err != nil {
			return nil, errors.Join(fmt.Errorf("open state %s: %w", o.Dir, err), s.db.Close())
		}
	}
	s.now.Store(int64(s.meta.now))
	s.applied.Store(s.meta.applied)
	return s, nil
}

// Begin cuts the segments back to what the state knows, and updates the heads from the frames that
// were appended after the heads were last written. Then the state is ready for Apply, from the
// entry after Applied on.
func (s *State) Begin() error {
	if s.db != nil {
		err := s.db.Close()
		s.db = nil
		if err != nil {
			return fmt.Errorf("open state %s: %w", s.opts.Dir, err)
		}
	}
	if err := s.segments.Reconcile(); err != nil {
		return err
	}
	if err := s.open(false); err != nil {
		return err
	}
	s.begun = true
	if err := s.loadLogs(); err != nil {
		return fmt.Errorf("open state %s: %w", s.opts.Dir, err)
	}
	return nil
}

// open opens pebble. With readOnly and no database in the folder, db stays nil.
func (s *State) open(readOnly bool) error {
	o := s.pebbleOptions()
	if o.ReadOnly = readOnly; readOnly {
		switch found, err := pebble.Peek(s.opts.Dir, o.FS); {
		case errors.Is(err, fs.ErrNotExist): // no such folder
			return nil
		case err != nil:
			return fmt.Errorf("open state %s: %w", s.opts.Dir, damage(err))
		case !found.Exists:
			return nil
		}
	}
	s.cache = pebble.NewCache(cacheBytes)
	defer s.cache.Unref() // the database has its own reference
	o.Cache = s.cache
	var err error
	if s.db, err = pebble.Open(s.opts.Dir, o); err != nil {
		s.db = nil
		return fmt.Errorf("open state %s: %w", s.opts.Dir, damage(err))
	}
	return nil
}

func (s *State) pebbleOptions() *pebble.Options {
	o := &pebble.Options{
		FS: gate{FS: s.opts.FS, sync: s.syncBeforeFlush, unsynced: s.unsynced, closing: s.closing}, DisableWAL: true,
		FormatMajorVersion: pebble.FormatNewest,
		MemTableSize:       memTableBytes, Merger: newMerger(), Logger: quiet{fatal: s.fatal},
		EventListener: &pebble.EventListener{
			FlushBegin:      func(pebble.FlushInfo) { s.flushBegun.Store(true) },
			BackgroundError: func(err error) { s.fatal(fmt.Errorf("state: %w", damage(err))) },
			// whoever reads gets the error; by default pebble also calls Fatalf
			DataCorruption: func(pebble.DataCorruptionInfo) {},
		},
	}
	// Level 0 is soon rewritten to a lower level, and most of it is hashes, which do not compress.
	o.Levels[0].Compression = func() *sstable.CompressionProfile { return sstable.NoCompression }
	for i := range o.Levels {
		o.Levels[i].FilterPolicy = bloom.FilterPolicy(filterBits)
	}
	return o
}

// quiet drops pebble's log lines: everything that matters also comes as an error or an event.
type quiet struct{ fatal func(error) }

func (quiet) Infof(string, ...any)  {}
func (quiet) Errorf(string, ...any) {}

// Fatalf ends the process. pebble calls it when it cannot go on, and expects it not to return.
func (q quiet) Fatalf(format string, args ...any) {
	err := fmt.Errorf("state: "+format, args...)
	q.fatal(err)
	panic(err)
}

// load reads all rows that are held in RAM.
func (s *State) load() error {
	row, err := get(s.db, []byte{tableMeta})
	if err != nil {
		return err
	}
	if row != nil {
		if s.meta, err = decodeMeta(row); err != nil {
			return fmt.Errorf("meta row: %w", err)
		}
		s.ids.Seed = s.meta.seed
	}
	for _, t := range []struct {
		table byte
		read  func(key, row []byte) error
	}{
		{tableQueue, s.loadQueue},
		{tableHidden, s.loadHidden},
		{tablePartition, s.loadPartition},
		{tableTail, s.loadTail},
		{tableHeads, s.loadHeads},
		{tableRemoved, s.loadRemoved},
		{tableDropped, s.loadDropped},
		{tableIDs, s.loadIDPlace},
	} {
		if err := s.loadTable(t.table, t.read); err != nil {
			return err
		}
	}
	return s.attachLogs()
}

// loadTable passes every row of a table to read.
func (s *State) loadTable(table byte, read func(key, row []byte) error) error {
	var fault error
	err := scan(s.db, []byte{table}, []byte{table + 1}, func(key, row []byte) bool {
		if len(key) < 9 {
			fault = fmt.Errorf("row %q: short key", key)
		} else if err := read(key, row); err != nil {
			fault = fmt.Errorf("row %q: %w", key, err)
		}
		return fault == nil
	})
	return errors.Join(err, fault)
}

func (s *State) loadQueue(key, row []byte) error {
	q, err := decodeQueue(record.QueueID(binary.BigEndian.Uint64(key[1:])), row)
	if err == nil {
		s.addQueue(q)
	}
	return err
}

// owner returns the queue whose id is in a key.
func (s *State) owner(key []byte) (*queue, error) {
	q := s.queues[record.QueueID(binary.BigEndian.Uint64(key[1:]))]
	if q == nil {
		return nil, errors.New("no such queue")
	}
	return q, nil
}

func (s *State) loadPartition(key, row []byte) error {
	q, err := s.owner(key)
	if err != nil {
		return err
	}
	if len(key) != 17 {
		return errors.New("bad key")
	}
	p, err := decodePartition(record.PartitionID(binary.BigEndian.Uint64(key[9:])), row)
	if err == nil {
		q.addPartition(p)
	}
	return err
}

func (s *State) loadTail(key, row []byte) error {
	q, err := s.owner(key)
	if err == nil {
		q.tail, q.last, err = decodeTail(row)
	}
	return err
}

func (s *State) loadHeads(key, row []byte) error {
	q, err := s.owner(key)
	if err == nil {
		q.heads, err = decodeHeads(row)
	}
	return err
}

// attachLogs verifies that the segments hold everything up to the tails. It also compares the last
// stamp: files of another log differ in it even if they have the right length.
func (s *State) attachLogs() error {
	for _, id := range (&Reader{s: s}).QueueIDs() {
		q := s.queues[id]
		if err := s.segments.Attach(id, q.tail, q.dropped); err != nil {
			return fmt.Errorf("queue %d: %w", id, err)
		}
		if last := s.segments.LastTimestamp(id); q.tail != (segment.Tail{}) && !q.dropped.Has(q.tail.Seg) && last != q.last {
			return fmt.Errorf("queue %d: its segments end with stamp %d, the state says %d: they are not of this log: %w", id, last, q.last, record.ErrCorrupt)
		}
	}
	return nil
}

// loadLogs updates the heads from frames that they do not count yet, and reads the remembered
// transaction ids. Queues with few ids come first, so that one queue with many does not use up the
// budget of all.
func (s *State) loadLogs() error {
	ids := (&Reader{s: s}).QueueIDs()
	for _, id := range ids {
		q := s.queues[id]
		if err := s.catchUp(q); err != nil {
			return fmt.Errorf("queue %d: %w", id, err)
		}
		if q.removed.Below > 0 {
			s.reclaimable(q)
		}
	}
	slices.SortStableFunc(ids, func(a, b record.QueueID) int {
		return cmp.Compare(s.queues[a].storedIDs(), s.queues[b].storedIDs())
	})
	budget := s.loadFilters
	for _, id := range ids {
		if err := s.loadIDs(s.queues[id], &budget); err != nil {
			return fmt.Errorf("transaction ids of queue %d: %w", id, err)
		}
	}
	s.startRefill(ids)
	return nil
}

// catchUp updates the heads of a queue from the frames after its H row.
func (s *State) catchUp(q *queue) error {
	view := s.segments.View(q.row.ID)
	if q.heads.below == q.tail {
		return s.catchUpStart(q, view)
	}
	for h, err := range view.After(q.heads.below) {
		if err != nil {
			return err
		}
		p := q.byID(h.Partition)
		switch {
		case p == nil:
			return fmt.Errorf("a frame at %d names partition %d, which is not there: %w",
				h.TS, h.Partition, record.ErrCorrupt)
		case h.Base != p.Next:
			return fmt.Errorf("partition %q: a frame begins at offset %d, not %d: %w",
				p.Name, h.Base, p.Next, record.ErrCorrupt)
		}
		s.grow(q, p, h.Base+int64(h.Count), h.TS)
	}
	return s.catchUpStart(q, view)
}

// catchUpStart moves the lowest offsets of a queue past what was removed since its H row was
// written.
func (s *State) catchUpStart(q *queue, view segment.View) error {
	if q.hidden {
		s.passAll(q)
		return nil
	}
	if q.heads.removed == q.removed.Below {
		return nil
	}
	for h, err := range view.Headers(q.heads.removed, q.removed.Below) {
		if err != nil {
			return err
		}
		if p := q.byID(h.Partition); p != nil {
			s.passed(q, p, h)
		}
	}
	s.markQueue(q)
	return nil
}
