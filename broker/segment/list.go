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

// List calls ListOf with one span: from <= TS < before.
func (v View) List(ctx context.Context, from, before record.Micros) (record.Listing, error) {
	return v.ListOf(ctx, []retention.Span{{From: from, To: before}})
}

// ListOf lists the appends of some spans, which are in order and do not overlap. The caller fills
// in K, Start, End, Lost and the names of the partitions.
//
// This is the inner loop of a window's listing: it takes about 20 ns per append, allocates its
// memory once, and keeps nothing but the list.
func (v View) ListOf(ctx context.Context, spans []retention.Span) (record.Listing, error) {
	room := 0
	for _, x := range spans {
		room += v.count(x.From, x.To)
	}
	if int64(room) > math.MaxUint32 {
		return record.Listing{}, fmt.Errorf("queue %d: %d appends are too many for one listing", v.queue, room)
	}
	l := newLister(v.queue, v.s.o.Generation, room)
	for _, x := range spans {
		err := v.between(x.From, x.To, func(seg uint32, entries []byte) (bool, error) {
			l.add(seg, entries)
			return true, ctx.Err()
		})
		if err != nil {
			return record.Listing{}, err
		}
	}
	return l.done(), nil
}

// Pick makes a listing of a few appends, so that their bodies can be read. They must belong to one
// queue and one generation of the store.
func Pick(queue record.QueueID, headers []record.Header) record.Listing {
	l := newLister(queue, 0, len(headers))
	var e []byte
	for _, h := range headers {
		l.list.Gen = h.Ref.Gen
		e = appendEntry(e[:0], head{partition: h.Partition, ts: h.TS, base: h.Base, count: h.Count, weight: h.Weight,
			flags: h.Flags}, h.Ref.Off, h.Ref.Len)
		l.add(h.Ref.Seg, e)
	}
	return l.done()
}

// lister converts entries to a listing.
type lister struct {
	list   record.Listing // without Parts until done is called
	seen   places
	parts  uint32   // number of partitions seen
	begins uint32   // checksum of the bytes that all frames of the queue begin with: magic and queue
	shown  [40]byte // the header fields after those bytes: partition id to body length
}

func newLister(queue record.QueueID, gen uint32, room int) *lister {
	l := &lister{list: record.Listing{Queue: queue, Gen: gen, Appends: make([]record.Append, 0, room)}}
	l.seen.limit = uint64(room) + 1024
	l.begins = checksum(binary.BigEndian.AppendUint64([]byte(frameMagic), uint64(queue)))
	return l
}

// add adds entries of one segment, in stamp order.
func (l *lister) add(seg uint32, entries []byte) {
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
			part = l.parts
			l.parts++
			l.seen.set(id, part)
		}
		list.Records += int64(entryCount(e))
		list.Weight += int64(entryWeight(e))
		list.Appends = append(list.Appends, record.Append{
			Partition: part,
			Seg:       seg,
			Off:       entryOff(e),
			Len:       entryFrame(e),
			Checksum:  l.sum(e),
		})
	}
}

// done returns the listing. It creates Parts last, because only then their number is known.
func (l *lister) done() record.Listing {
	if l.parts > 0 {
		l.list.Partitions = make([]record.Partition, l.parts)
		l.seen.each(func(id record.PartitionID, at uint32) { l.list.Partitions[at].ID = id })
	}
	return l.list
}

// sum computes the fingerprint of an entry's frame. decodeHead computes the same value from the
// frame itself.
func (l *lister) sum(e []byte) uint32 {
	b := &l.shown
	copy(b[:8], e[8:16])
	copy(b[8:16], e[:8])
	copy(b[16:36], e[16:36])
	binary.BigEndian.PutUint32(b[36:], bodyLen(entryFrame(e)))
	return checksumMore(l.begins, b[:])
}

// bodyLen returns the length of the body in a frame of this length.
func bodyLen(frame uint32) uint32 {
	n := frame - frameHeaderLen
	return n - 4*((n+blockLen+3)/(blockLen+4))
}

// count returns the number of appends with from <= TS < before. In each segment that contains from
// or before it may count up to two chunks too many.
func (v View) count(from, before record.Micros) (n int) {
	for _, x := range v.sealed {
		if first, last := x.chunksOf(from, before); first < last {
			n += min(last*chunkEntries, x.n) - first*chunkEntries
		}
	}
	return n + len(v.openBetween(from, before))/entryLen
}

// chunksOf returns the chunks first to last-1 of a segment: they hold all its appends with from <=
// TS < before.
func (x *sealed) chunksOf(from, before record.Micros) (first, last int) {
	if x.last < from || x.first >= before {
		return 0, 0
	}
	// The chunk before the first one that starts at or above from may already hold appends stamped
	// from.
	first = sort.Search(len(x.chunks), func(i int) bool { return x.chunks[i].first >= from })
	last = sort.Search(len(x.chunks), func(i int) bool { return x.chunks[i].first >= before })
	return max(first-1, 0), last
}

// openBetween returns the entries of the open segment with from <= TS < before.
func (v View) openBetween(from, before record.Micros) []byte {
	n := len(v.entries) / entryLen
	at := func(ts record.Micros) int {
		return sort.Search(n, func(i int) bool { return entryTS(entryAt(v.entries, i)) >= ts })
	}
	first := at(from)
	return v.entries[first*entryLen : max(first, at(before))*entryLen]
}

// between calls fn with the entries of from <= TS < before in stamp order, in pieces of one segment
// each, until fn returns false or an error.
func (v View) between(from, before record.Micros, fn func(seg uint32, entries []byte) (more bool, err error)) error {
	for _, x := range v.sealed {
		first, last := x.chunksOf(from, before)
		if first >= last {
			continue
		}
		more, err := v.eachPiece(x, first, last, func(part []byte) (bool, error) {
			for len(part) > 0 && entryTS(part) < from {
				part = part[entryLen:]
			}
			for len(part) > 0 && entryTS(part[len(part)-entryLen:]) >= before {
				part = part[:len(part)-entryLen]
			}
			return fn(x.seg, part)
		})
		if !more || err != nil {
			return err
		}
	}
	_, err := fn(v.tail.Seg, v.openBetween(from, before))
	return err
}

// places maps partition ids to small numbers. It uses a table while the ids lie close together, as
// those of one queue mostly do, and a map otherwise. The table takes 4 bytes per id, and has at
// most limit entries (at least 1).
type places struct {
	limit    uint64
	min, max record.PartitionID // lowest and highest id that was set
	low      record.PartitionID // id of the first table entry
	table    []uint32           // number + 1; 0: none
	far      map[record.PartitionID]uint32
}

func (p *places) get(id record.PartitionID) (uint32, bool) {
	if p.far == nil {
		i := uint64(id - p.low) // an id below low wraps around to a huge index
		if i >= uint64(len(p.table)) {
			return 0, false
		}
		at := p.table[i]
		return at - 1, at != 0
	}
	at, ok := p.far[id]
	return at, ok
}

func (p *places) set(id record.PartitionID, at uint32) {
	if p.far == nil && !p.reach(id) {
		far := make(map[record.PartitionID]uint32)
		p.each(func(id record.PartitionID, at uint32) { far[id] = at })
		p.far = far
		p.table = nil
	}
	if p.far != nil {
		p.far[id] = at
		return
	}
	p.table[id-p.low] = at + 1
}

// each calls fn with everything that is set, in no particular order.
func (p *places) each(fn func(id record.PartitionID, at uint32)) {
	for i, at := range p.table {
		if at != 0 {
			fn(p.low+record.PartitionID(i), at-1)
		}
	}
	for id, at := range p.far {
		fn(id, at)
	}
}

// reach extends the table to id, with room for as many ids again on that side. It returns false if
// the table would become too large.
func (p *places) reach(id record.PartitionID) bool {
	if id > math.MaxInt64 { // no id gets that high, and the sums below would overflow
		return false
	}
	if len(p.table) == 0 {
		p.min, p.max, p.low, p.table = id, id, id, make([]uint32, min(64, p.limit))
		return true
	}
	low := min(p.min, id)
	high := max(p.max, id)
	if uint64(id-p.low) >= uint64(len(p.table)) {
		span := uint64(high-low) + 1
		if span > p.limit {
			return false
		}
		room := min(2*span, p.limit)
		start := low
		if id < p.min {
			start -= min(start, record.PartitionID(room-span))
		}
		table := make([]uint32, room)
		copy(table[p.min-start:], p.table[p.min-p.low:][:p.max-p.min+1])
		p.low = start
		p.table = table
	}
	p.min = low
	p.max = high
	return true
}
