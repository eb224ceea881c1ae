package segment

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"queen/broker/wire"
	"queen/stages/record"
)

// A sealed segment has a summary file with what startup would otherwise compute from the whole index.
// The file has two blocks, which encodeSummary defines. Startup reads the bounds, and a reader loads the
// tables when it needs them.
//
// A summary is only a cache. It is never synced, linked or repaired. Each block repeats the header of
// its index, which has the index's checksum. So a summary of an earlier segment with the same number is
// as useless as a damaged one, and the index is read instead.

const (
	summaryVersion   = 1
	blockOverhead    = 1 + indexHeaderLen + 4 // version, index header and checksum
	chunkBytes       = 16
	runBytes         = 28
	maxBoundsPerItem = 24 // more than the bounds take per frame
)

// maxCachedTables limits the bytes of the tables in memory. That is enough for 40 million appends.
const maxCachedTables = 64 << 20

var errBadSummary = errors.New("the summary is damaged, or belongs to another index")

// tablesLen returns the length of the first block of a summary.
func tablesLen(frames int) int { return blockOverhead + tableRows(frames)*(chunkBytes+runBytes) }

func tableRows(frames int) int { return (frames + chunkEntries - 1) / chunkEntries }

// encodeSummary returns the content of a summary file.
func encodeSummary(s *sealedSegment, t *indexTables) []byte {
	order := binary.BigEndian
	b := append([]byte{summaryVersion}, s.indexHeader[:]...)
	for _, c := range t.chunks {
		b = order.AppendUint32(order.AppendUint32(order.AppendUint64(b, uint64(c.firstTS)), c.off), c.crc)
	}
	for _, r := range t.runs {
		b = order.AppendUint64(order.AppendUint64(b, uint64(r.partition)), uint64(r.base))
		b = order.AppendUint32(order.AppendUint64(b, uint64(r.maxTime)), r.crc)
	}
	b = order.AppendUint32(b, checksum(b))

	start := len(b)
	b = append(append(b, summaryVersion), s.indexHeader[:]...)
	for _, n := range []int64{s.size, int64(s.firstTS), int64(s.lastTS), s.maxTime} {
		b = order.AppendUint64(b, uint64(n))
	}
	b = order.AppendUint32(b, uint32(s.maxWeight))

	b = binary.AppendUvarint(b, uint64(len(s.partitions)))
	for _, word := range s.partitions {
		b = order.AppendUint64(b, word)
	}
	b = binary.AppendUvarint(b, uint64(len(s.times)))
	for _, p := range s.times {
		b = order.AppendUint64(order.AppendUint64(b, uint64(p.partition)), uint64(p.maxTime))
	}
	return order.AppendUint32(b, checksum(b[start:]))
}

// openBlock verifies a block, and returns a reader of its fields.
func openBlock(b []byte, indexHeader [indexHeaderLen]byte) (*wire.Reader, error) {
	end := len(b) - 4
	if len(b) < blockOverhead || b[0] != summaryVersion || !bytes.HasPrefix(b[1:], indexHeader[:]) ||
		checksum(b[:end]) != binary.BigEndian.Uint32(b[end:]) {
		return nil, errBadSummary
	}
	return wire.NewReader(b[1+indexHeaderLen : end]), nil
}

// decodeBounds decodes the second block of a summary.
func decodeBounds(b []byte, indexHeader [indexHeaderLen]byte) (*sealedSegment, error) {
	r, err := openBlock(b, indexHeader)
	if err != nil {
		return nil, err
	}

	s := newEmptySealed(indexHeader)
	s.size = r.I64()
	s.firstTS = record.Micros(r.I64())
	s.lastTS = record.Micros(r.I64())
	s.maxTime = r.I64()
	s.maxWeight = int32(r.U32())

	s.partitions = make(partitionFilter, r.Count(8))
	for i := range s.partitions {
		s.partitions[i] = r.U64()
	}
	if n := r.Count(16); n > 0 {
		s.times = make([]partitionTime, n)
	}
	for i := range s.times {
		s.times[i] = partitionTime{partition: record.PartitionID(r.U64()), maxTime: r.I64()}
	}

	if r.End() != nil || len(s.partitions) == 0 {
		return nil, errBadSummary
	}
	return s, nil
}

// decodeTables decodes the first block of a summary.
func decodeTables(b []byte, s *sealedSegment) (*indexTables, error) {
	r, err := openBlock(b, s.indexHeader)
	if err != nil {
		return nil, err
	}
	rows := tableRows(s.frames)
	t := &indexTables{chunks: make([]indexChunk, rows), runs: make([]sortedRun, rows)}
	for i := range t.chunks {
		t.chunks[i] = indexChunk{firstTS: record.Micros(r.I64()), off: r.U32(), crc: r.U32()}
	}
	for i := range t.runs {
		t.runs[i] = sortedRun{partition: record.PartitionID(r.U64()), base: r.I64(), maxTime: r.I64(), crc: r.U32()}
	}
	return t, r.End()
}

// readRange returns up to limit bytes of a file from off on, and the size of the file.
func (s *Store) readRange(path string, off int64, limit int) (b []byte, size int64, _ error) {
	f, err := s.opts.FS.Open(path)
	if err != nil {
		return nil, 0, err
	}
	defer f.Close() // it was only read
	info, err := f.Stat()
	if err != nil {
		return nil, 0, err
	}
	b = make([]byte, max(0, min(int64(limit), info.Size()-off)))
	return b, info.Size(), readFull(f, path, b, off)
}

// readBounds describes a sealed segment from its summary and the header of its index. It returns nil if
// either is unusable.
func (s *Store) readBounds(id ID) *sealedSegment {
	_, indexPath := s.Paths(id)
	header, size, err := s.readRange(indexPath, 0, indexHeaderLen)
	if err != nil {
		return nil
	}
	frames, err := checkIndexHeader(header, size, id.Queue, id.Seg)
	if err != nil {
		return nil
	}

	b, _, err := s.readRange(s.summaryPath(id), int64(tablesLen(frames)), (frames+8)*maxBoundsPerItem)
	if err != nil {
		return nil
	}
	sealed, _ := decodeBounds(b, [indexHeaderLen]byte(header))
	return sealed
}

func (s *Store) summaryPath(id ID) string {
	return s.opts.FS.PathJoin(s.queueDir(id.Queue), summaryName(id.Seg))
}

// writeSummary writes the summary of a segment that has its tables, which may then leave memory. If the
// write fails, as on a full disk, the tables stay.
func (s *Store) writeSummary(queue record.QueueID, sealed *sealedSegment) {
	f, err := s.opts.FS.Create(s.summaryPath(ID{Queue: queue, Seg: sealed.seg}), writeCategory)
	if err != nil {
		return
	}
	tables := sealed.tables.Load()
	_, err = f.Write(encodeSummary(sealed, tables))
	if errors.Join(err, f.Close()) == nil {
		s.tables.add(sealed.tables, tables)
	}
}

// tablesOf returns the tables of a sealed segment, and loads them if necessary.
func (v View) tablesOf(sealed *sealedSegment) (*indexTables, error) {
	if t := sealed.tables.Load(); t != nil {
		return t, nil
	}

	id := ID{Queue: v.queue, Seg: sealed.seg}
	path := v.store.summaryPath(id)
	b, _, err := v.store.readRange(path, 0, tablesLen(sealed.frames))
	var t *indexTables
	if err == nil {
		t, err = decodeTables(b, sealed)
	}
	if err == nil {
		if sealed.tables.CompareAndSwap(nil, t) { // or else another reader was faster
			v.store.tables.add(sealed.tables, t)
		}
		return t, nil
	}

	if errors.Is(err, errBadSummary) {
		_ = v.store.opts.FS.Remove(path) // best effort, so that the next startup writes a new one
	}

	_, path = v.store.Paths(id)
	err = v.retryWithNewIndex(sealed, func() error {
		index, _, err := v.store.readRange(path, 0, indexHeaderLen+sealed.frames*indexBytesPerFrame)
		if err != nil {
			return err
		}
		read, err := decodeIndex(index, id.Queue, id.Seg)
		if err != nil || read.indexHeader != sealed.indexHeader {
			return corruptionError(path, 0, errIndexChanged)
		}
		t = read.tables.Load()
		return nil
	})
	if err != nil {
		return nil, v.store.wrapIfDropped(id.Queue, id.Seg, fmt.Errorf("load index: %w", err))
	}

	sealed.tables.Store(t) // for good, because reading the index again would be slow
	return t, nil
}

// tableCache limits the memory of the tables that can be loaded again. It evicts the tables that were
// loaded first, so that a reader of cached tables needs no lock.
type tableCache struct {
	mu     sync.Mutex
	limit  int
	bytes  int
	loaded []cachedTables // oldest first
}

type cachedTables struct {
	slot  *atomic.Pointer[indexTables]
	bytes int
}

// add counts the tables that a slot has received, and empties the slots that no longer fit.
func (c *tableCache) add(slot *atomic.Pointer[indexTables], t *indexTables) {
	const bytesPerRow, bytesPerSegment = 48, 128
	c.mu.Lock()
	defer c.mu.Unlock()
	added := cachedTables{slot: slot, bytes: bytesPerSegment + len(t.chunks)*bytesPerRow}
	c.loaded = append(c.loaded, added)
	c.bytes += added.bytes
	for c.bytes > c.limit {
		c.loaded[0].slot.Store(nil)
		c.bytes -= c.loaded[0].bytes
		c.loaded[0] = cachedTables{}
		c.loaded = c.loaded[1:]
	}
}
