package state

import (
	"encoding/binary"

	"queen/broker/command/wire"
	"queen/broker/retention"
	"queen/broker/segment"
	"queen/internal/record"
)

// Rows about removed data (docs/formats.md section 5): W, Z and F.

func appendRemoved(r retention.Removed) []byte {
	b := binary.BigEndian.AppendUint64([]byte{rowVersion}, uint64(r.Below))
	b = binary.AppendUvarint(b, uint64(len(r.Kept)))
	for _, k := range r.Kept {
		b = binary.BigEndian.AppendUint64(b, uint64(k.From))
		b = binary.BigEndian.AppendUint64(b, uint64(k.To))
	}
	return b
}

func decodeRemoved(row []byte) (removed retention.Removed, err error) {
	r, err := versioned(row)
	if err != nil {
		return removed, err
	}
	removed.Below = record.Micros(r.I64())
	last := record.Beginning
	for range r.Count(16) {
		k := retention.Span{From: record.Micros(r.I64()), To: record.Micros(r.I64())}
		if k.Empty() || k.From < last || k.To > removed.Below {
			r.Failf("the span %d to %d is out of place", k.From, k.To)
		}
		last = k.To
		removed.Kept = append(removed.Kept, k)
	}
	return removed, r.End()
}

func appendDropped(d segment.DroppedSet) []byte {
	b := binary.AppendUvarint([]byte{rowVersion}, uint64(len(d)))
	for _, r := range d {
		b = binary.BigEndian.AppendUint32(b, r.From)
		b = binary.BigEndian.AppendUint32(b, r.To)
	}
	return b
}

func decodeDropped(row []byte) (dropped segment.DroppedSet, err error) {
	r, err := versioned(row)
	if err != nil {
		return nil, err
	}
	last := uint32(0)
	for range r.Count(8) {
		run := segment.Range{From: r.U32(), To: r.U32()}
		if run.From <= last || run.To < run.From {
			r.Failf("the run %d to %d is out of place", run.From, run.To)
		}
		last = run.To
		dropped = append(dropped, run)
	}
	return dropped, r.End()
}

// appendHidden encodes the row of a queue that was deleted at this stamp and is kept for open
// windows.
func appendHidden(at record.Micros, holders []holder) []byte {
	b := binary.BigEndian.AppendUint64([]byte{rowVersion}, uint64(at))
	b = binary.AppendUvarint(b, uint64(len(holders)))
	for _, h := range holders {
		b = wire.AppendString(b, h.sink)
		b = binary.BigEndian.AppendUint64(b, uint64(h.window.From))
		b = binary.BigEndian.AppendUint64(b, uint64(h.window.To))
	}
	return b
}

func decodeHidden(row []byte) (at record.Micros, holders []holder, err error) {
	r, err := versioned(row)
	if err != nil {
		return 0, nil, err
	}
	at = record.Micros(r.I64())
	for range r.Count(17) {
		holders = append(holders, holder{
			sink:   r.String(),
			window: retention.Span{From: record.Micros(r.I64()), To: record.Micros(r.I64())},
		})
	}
	return at, holders, r.End()
}

func (s *State) loadRemoved(key, row []byte) error {
	q, err := s.owner(key)
	if err == nil {
		q.removed, err = decodeRemoved(row)
	}
	return err
}

func (s *State) loadDropped(key, row []byte) error {
	q, err := s.owner(key)
	if err == nil {
		q.dropped, err = decodeDropped(row)
	}
	return err
}

func (s *State) loadHidden(key, row []byte) error {
	q, err := s.owner(key)
	if err == nil {
		_, q.holders, err = decodeHidden(row)
	}
	if err == nil {
		s.hide(q)
	}
	return err
}

// passed moves the lowest offset of a partition past an append that was removed or that readers may
// no longer see.
func (s *State) passed(q *queue, p *partition, h record.Header) {
	if next := h.Base + int64(h.Count); next > p.Start {
		p.Start = next
		s.markPartition(q, p)
	}
}

// dead says whether no record of a queue is left, neither for readers nor for sinks.
func (q *queue) dead() bool { return q.last < q.removed.Below && len(q.removed.Kept) == 0 }
