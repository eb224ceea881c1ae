package state

import (
	"encoding/binary"

	"queen/broker/command/wire"
	"queen/broker/retention"
	"queen/broker/segment"
	"queen/internal/record"
)

// Encoding of tableRemoved, tableHidden and tableDropped (docs/formats.md section 5).

func appendRemoved(r retention.Removed) []byte {
	b := binary.BigEndian.AppendUint64([]byte{formatVersion}, uint64(r.Below))
	b = binary.AppendUvarint(b, uint64(len(r.Kept)))
	for _, k := range r.Kept {
		b = binary.BigEndian.AppendUint64(b, uint64(k.From))
		b = binary.BigEndian.AppendUint64(b, uint64(k.To))
	}
	return b
}

func decodeRemoved(value []byte) (removed retention.Removed, err error) {
	r, err := newValueReader(value)
	if err != nil {
		return removed, err
	}
	removed.Below = record.Micros(r.I64())
	last := record.Beginning
	for range r.Count(16) {
		k := retention.Span{From: record.Micros(r.I64()), To: record.Micros(r.I64())}
		if k.Empty() || k.From < last || k.To > removed.Below {
			r.Failf("invalid kept span %d to %d", k.From, k.To)
		}
		last = k.To
		removed.Kept = append(removed.Kept, k)
	}
	return removed, r.End()
}

func appendDropped(d segment.DroppedSet) []byte {
	b := binary.AppendUvarint([]byte{formatVersion}, uint64(len(d)))
	for _, r := range d {
		b = binary.BigEndian.AppendUint32(b, r.From)
		b = binary.BigEndian.AppendUint32(b, r.To)
	}
	return b
}

func decodeDropped(value []byte) (dropped segment.DroppedSet, err error) {
	r, err := newValueReader(value)
	if err != nil {
		return nil, err
	}
	last := uint32(0)
	for range r.Count(8) {
		run := segment.Range{From: r.U32(), To: r.U32()}
		if run.From <= last || run.To < run.From {
			r.Failf("invalid dropped segment range %d to %d", run.From, run.To)
		}
		last = run.To
		dropped = append(dropped, run)
	}
	return dropped, r.End()
}

// appendHidden encodes the entry of a queue that was deleted at this timestamp and is kept for open
// windows.
func appendHidden(at record.Micros, holds []windowHold) []byte {
	b := binary.BigEndian.AppendUint64([]byte{formatVersion}, uint64(at))
	b = binary.AppendUvarint(b, uint64(len(holds)))
	for _, h := range holds {
		b = wire.AppendString(b, h.sink)
		b = binary.BigEndian.AppendUint64(b, uint64(h.window.From))
		b = binary.BigEndian.AppendUint64(b, uint64(h.window.To))
	}
	return b
}

func decodeHidden(value []byte) (at record.Micros, holds []windowHold, err error) {
	r, err := newValueReader(value)
	if err != nil {
		return 0, nil, err
	}
	at = record.Micros(r.I64())
	for range r.Count(17) {
		holds = append(holds, windowHold{
			sink:   r.String(),
			window: retention.Span{From: record.Micros(r.I64()), To: record.Micros(r.I64())},
		})
	}
	return at, holds, r.End()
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
	if err == nil {
		_, q.holds, err = decodeHidden(value)
	}
	if err == nil {
		s.hideQueue(q)
	}
	return err
}

// advanceStart moves the start offset of a partition past an append that was removed or that
// readers may no longer see.
func (s *State) advanceStart(q *queue, p *partition, h record.Header) {
	if next := h.Base + int64(h.Count); next > p.Start {
		p.Start = next
		s.markPartitionDirty(q, p)
	}
}

// fullyRemoved reports whether no record of a queue is left, neither for readers nor for sinks.
func (q *queue) fullyRemoved() bool { return q.last < q.removed.Below && len(q.removed.Kept) == 0 }
