package segment

import (
	"context"
	"encoding/binary"
	"fmt"
	"math"
	"sort"

	"queen/broker/retention"
	"queen/internal/record"
)

// List calls ListSpans with one span: from <= TS < before.
func (v View) List(ctx context.Context, from, before record.Micros) (record.Listing, error) {
	return v.ListOf(ctx, []retention.Span{{From: from, To: before}})
}

// ListOf lists the appends of some spans, which are in order and do not overlap. The caller fills
// in K, Start, End, Lost and the names of the partitions.
//
// This is the inner loop of a window's listing: it takes about 20 ns per append, allocates its
// memory once, and keeps nothing but the list.
func (v View) ListOf(ctx context.Context, spans []retention.Span) (record.Listing, error) {
	capacity := 0
	for _, span := range spans {
		capacity += v.estimateCount(span.From, span.To)
	}
	if int64(capacity) > math.MaxUint32 {
		return record.Listing{}, fmt.Errorf("queue %d: %d appends are too many for one listing", v.queue, capacity)
	}
	l := newListingBuilder(v.queue, v.store.opts.Generation, capacity)
	for _, span := range spans {
		err := v.scanRange(span.From, span.To, func(seg uint32, entries []byte) (bool, error) {
			l.add(seg, entries)
			return true, ctx.Err()
		})
		if err != nil {
			return record.Listing{}, err
		}
	}
	return l.finish(), nil
}

// Pick makes a listing of a few appends, so that their bodies can be read. They must belong to one
// queue and one generation of the store.
func Pick(queue record.QueueID, headers []record.Header) record.Listing {
	l := newListingBuilder(queue, 0, len(headers))
	var e []byte
	for _, h := range headers {
		l.list.Gen = h.Ref.Gen
		e = appendEntry(e[:0], frameHeader{
			partition: h.Partition,
			ts:        h.TS,
			base:      h.Base,
			count:     h.Count,
			weight:    h.Weight,
			flags:     h.Flags,
		}, h.Ref.Off, h.Ref.Len)
		l.add(h.Ref.Seg, e)
	}
	return l.finish()
}

// listingBuilder converts entries to a listing.
type listingBuilder struct {
	list          record.Listing // Partitions is filled in by finish
	seen          partitionMap
	numPartitions uint32
	prefixCRC     uint32   // checksum of the prefix shared by the queue's frames: magic, queue ID
	fields        [40]byte // scratch space for the header fields from partition ID to body length
}

func newListingBuilder(queue record.QueueID, gen uint32, capacity int) *listingBuilder {
	l := &listingBuilder{list: record.Listing{Queue: queue, Gen: gen, Appends: make([]record.Append, 0, capacity)}}
	l.seen.limit = uint64(capacity) + 1024
	l.prefixCRC = checksum(binary.BigEndian.AppendUint64([]byte(frameMagic), uint64(queue)))
	return l
}

// add adds entries of one segment, in timestamp order.
func (l *listingBuilder) add(seg uint32, entries []byte) {
	if len(entries) == 0 {
		return
	}
	list := &l.list
	if len(list.Appends) == 0 {
		list.MinTS = entryTS(entries)
	}
	list.MaxTS = entryTS(entries[len(entries)-entryLen:])
	for ; len(entries) > 0; entries = entries[entryLen:] {
		e := entries[:entryLen:entryLen]
		id := entryPartition(e)
		part, ok := l.seen.get(id)
		if !ok {
			part = l.numPartitions
			l.numPartitions++
			l.seen.set(id, part)
		}
		list.Records += int64(entryCount(e))
		list.Weight += int64(entryWeight(e))
		list.Appends = append(list.Appends, record.Append{
			Partition: part,
			Seg:       seg,
			Off:       entryOff(e),
			Len:       entryFrameLen(e),
			Checksum:  l.fingerprint(e),
		})
	}
}

// finish returns the listing. It allocates Partitions last, once their number is known.
func (l *listingBuilder) finish() record.Listing {
	if l.numPartitions > 0 {
		l.list.Partitions = make([]record.Partition, l.numPartitions)
		l.seen.forEach(func(id record.PartitionID, index uint32) { l.list.Partitions[index].ID = id })
	}
	return l.list
}

// fingerprint computes the fingerprint of an entry's frame. decodeFrameHeader computes the same
// value from the frame itself.
func (l *listingBuilder) fingerprint(e []byte) uint32 {
	b := &l.fields
	copy(b[:8], e[8:16])
	copy(b[8:16], e[:8])
	copy(b[16:36], e[16:36])
	binary.BigEndian.PutUint32(b[36:], bodyLen(entryFrameLen(e)))
	return extendChecksum(l.prefixCRC, b[:])
}

// bodyLen returns the length of the body in a frame of this length.
func bodyLen(frame uint32) uint32 {
	n := frame - frameHeaderLen
	return n - 4*((n+blockLen+3)/(blockLen+4))
}

// estimateCount returns the number of appends with from <= TS < before. In each segment that
// contains from or before it may count up to two chunks too many.
func (v View) estimateCount(from, before record.Micros) (n int) {
	for _, sealed := range v.sealed {
		if first, last := sealed.chunkRange(from, before); first < last {
			n += min(last*chunkEntries, sealed.frames) - first*chunkEntries
		}
	}
	return n + len(v.openEntriesInRange(from, before))/entryLen
}

// chunkRange returns the range of chunks [first, last) that contains all appends with from <= TS <
// before.
func (s *sealedSegment) chunkRange(from, before record.Micros) (first, last int) {
	if s.lastTS < from || s.firstTS >= before {
		return 0, 0
	}
	// The chunk before the first one that starts at or after from may also contain matching
	// appends.
	first = sort.Search(len(s.chunks), func(i int) bool { return s.chunks[i].firstTS >= from })
	last = sort.Search(len(s.chunks), func(i int) bool { return s.chunks[i].firstTS >= before })
	return max(first-1, 0), last
}

// openEntriesInRange returns the entries of the open segment with from <= TS < before.
func (v View) openEntriesInRange(from, before record.Micros) []byte {
	n := len(v.entries) / entryLen
	index := func(ts record.Micros) int {
		return sort.Search(n, func(i int) bool { return entryTS(entryAt(v.entries, i)) >= ts })
	}
	first := index(from)
	return v.entries[first*entryLen : max(first, index(before))*entryLen]
}

// scanRange calls fn with the entries of from <= TS < before in timestamp order, in pieces of one
// segment each, until fn returns false or an error.
func (v View) scanRange(from, before record.Micros, fn func(seg uint32, entries []byte) (more bool, err error)) error {
	for _, sealed := range v.sealed {
		first, last := sealed.chunkRange(from, before)
		if first >= last {
			continue
		}
		more, err := v.readChunks(sealed, first, last, func(part []byte) (bool, error) {
			for len(part) > 0 && entryTS(part) < from {
				part = part[entryLen:]
			}
			for len(part) > 0 && entryTS(part[len(part)-entryLen:]) >= before {
				part = part[:len(part)-entryLen]
			}
			return fn(sealed.seg, part)
		})
		if !more || err != nil {
			return err
		}
	}
	_, err := fn(v.tail.Seg, v.openEntriesInRange(from, before))
	return err
}

// partitionMap maps partition IDs to small integers. It uses a slice while the IDs are dense, as
// those of one queue usually are, and a map otherwise. The slice takes 4 bytes per ID and has at
// most limit elements; limit must be at least 1.
type partitionMap struct {
	limit    uint64
	min, max record.PartitionID // lowest and highest ID that was set
	low      record.PartitionID // ID of the first table entry
	table    []uint32           // number + 1; 0: none
	sparse   map[record.PartitionID]uint32
}

func (p *partitionMap) get(id record.PartitionID) (uint32, bool) {
	if p.sparse == nil {
		i := uint64(id - p.low) // an ID below low wraps around to a huge index
		if i >= uint64(len(p.table)) {
			return 0, false
		}
		index := p.table[i]
		return index - 1, index != 0
	}
	index, ok := p.sparse[id]
	return index, ok
}

func (p *partitionMap) set(id record.PartitionID, index uint32) {
	if p.sparse == nil && !p.grow(id) {
		sparse := make(map[record.PartitionID]uint32)
		p.forEach(func(id record.PartitionID, index uint32) { sparse[id] = index })
		p.sparse = sparse
		p.table = nil
	}
	if p.sparse != nil {
		p.sparse[id] = index
		return
	}
	p.table[id-p.low] = index + 1
}

// forEach calls fn with everything that is set, in no particular order.
func (p *partitionMap) forEach(fn func(id record.PartitionID, index uint32)) {
	for i, index := range p.table {
		if index != 0 {
			fn(p.low+record.PartitionID(i), index-1)
		}
	}
	for id, index := range p.sparse {
		fn(id, index)
	}
}

// grow extends the table to cover ID, doubling its span in that direction. It returns false if the
// table would exceed the limit.
func (p *partitionMap) grow(id record.PartitionID) bool {
	if id > math.MaxInt64 { // no ID gets that high, and the sums below would overflow
		return false
	}
	if len(p.table) == 0 {
		p.min = id
		p.max = id
		p.low = id
		p.table = make([]uint32, min(64, p.limit))
		return true
	}
	low := min(p.min, id)
	high := max(p.max, id)
	if uint64(id-p.low) >= uint64(len(p.table)) {
		span := uint64(high-low) + 1
		if span > p.limit {
			return false
		}
		capacity := min(2*span, p.limit)
		start := low
		if id < p.min {
			start -= min(start, record.PartitionID(capacity-span))
		}
		table := make([]uint32, capacity)
		copy(table[p.min-start:], p.table[p.min-p.low:][:p.max-p.min+1])
		p.low = start
		p.table = table
	}
	p.min = low
	p.max = high
	return true
}
