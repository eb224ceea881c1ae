package segment

import (
	"encoding/binary"

	"queen/broker/state/retention"
	"queen/stages/record"
)

// NewListing makes a listing of a few appends, so that their bodies can be read. The appends must
// belong to one queue and one Options.Generation of the store.
func NewListing(queue record.QueueID, headers []record.Header) record.Listing {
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

// listingBuilder converts index entries to a listing. Each entry describes one frame, which is an
// append as a segment file stores it.
type listingBuilder struct {
	list          record.Listing // Partitions is filled in by finish
	seen          partitionMap
	numPartitions uint32
	prefixCRC     uint32   // checksum of the magic and the queue ID, which begin every fingerprint
	fields        [40]byte // scratch space for the header fields from partition ID to body length
}

func newListingBuilder(queue record.QueueID, gen uint32, capacity int) *listingBuilder {
	l := &listingBuilder{list: record.Listing{Queue: queue, Gen: gen, Appends: make([]record.Append, 0, capacity)}}
	l.seen.limit = uint64(capacity) + 1024
	l.prefixCRC = checksum(binary.BigEndian.AppendUint64([]byte(frameMagic), uint64(queue)))
	return l
}

// addExcept is like add, but leaves out the entries of given-up appends.
func (l *listingBuilder) addExcept(seg uint32, entries []byte, givenUp retention.GivenUp) {
	start := 0
	for at := 0; at < len(entries) && len(givenUp) > 0; at += entryLen {
		if e := entries[at:]; givenUp.Has(entryPartition(e), entryBase(e)) {
			l.add(seg, entries[start:at])
			start = at + entryLen
		}
	}
	l.add(seg, entries[start:])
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
			Weight:    entryWeight(e),
			Checksum:  l.fingerprint(e),
		})
	}
}

// finish returns the listing. It allocates Partitions last, once the number of partitions is known.
func (l *listingBuilder) finish() record.Listing {
	if l.numPartitions > 0 {
		l.list.Partitions = make([]record.Partition, l.numPartitions)
		l.seen.forEach(func(id record.PartitionID, index uint32) { l.list.Partitions[index].ID = id })
	}
	return l.list
}

// fingerprint computes the checksum of a frame's header fields from the frame's index entry.
// decodeFrameHeader computes the same value from the frame itself.
func (l *listingBuilder) fingerprint(e []byte) uint32 {
	b := &l.fields
	copy(b[:8], e[8:16])
	copy(b[8:16], e[:8])
	copy(b[16:32], e[16:32])
	binary.BigEndian.PutUint32(b[32:], entryFlags(e))
	binary.BigEndian.PutUint32(b[36:], bodyLen(entryFrameLen(e)))
	return extendChecksum(l.prefixCRC, b[:])
}

// bodyLen returns the length of the body in a frame of this length.
func bodyLen(frame uint32) uint32 {
	n := frame - frameHeaderLen
	return n - 4*((n+blockLen+3)/(blockLen+4))
}
