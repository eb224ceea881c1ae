package command

import (
	"encoding/binary"
	"math"

	"queen/broker/state/retention"
	"queen/broker/wire"
	"queen/stages/record"
)

// GiveUp declares that no node can read some appends of a queue.
type GiveUp struct {
	Queue   record.QueueID
	Appends retention.GivenUp
}

// Append appends the encoded body.
func (c GiveUp) Append(dst []byte) []byte {
	return AppendGivenUp(binary.BigEndian.AppendUint64(dst, uint64(c.Queue)), c.Appends)
}

// DecodeGiveUp decodes a body.
func DecodeGiveUp(body []byte) (GiveUp, error) {
	r := wire.NewReader(body)
	c := GiveUp{Queue: record.QueueID(r.U64()), Appends: ReadGivenUp(r)}
	return c, endBody(r, KindGiveUp)
}

// AppendGivenUp encodes a list of given-up appends, for a command or for the state.
func AppendGivenUp(dst []byte, list retention.GivenUp) []byte {
	dst = binary.AppendUvarint(dst, uint64(len(list)))
	for _, a := range list {
		for _, n := range [...]int64{int64(a.Partition), int64(a.TS), a.Base, a.End - a.Base} {
			dst = binary.AppendUvarint(dst, uint64(n))
		}
	}
	return dst
}

// ReadGivenUp decodes a list of up to retention.MaxGivenUp appends, and checks their order.
func ReadGivenUp(r *wire.Reader) (list retention.GivenUp) {
	n := r.Count(4)
	if n > retention.MaxGivenUp {
		r.Failf("invalid number of given-up appends: %d", n)
		return nil
	}

	var last retention.Append
	for range n {
		a := retention.Append{
			Partition: record.PartitionID(r.Bounded(1, math.MaxInt64)),
			TS:        record.Micros(r.Bounded(1, math.MaxInt64)),
			Base:      r.Bounded(0, math.MaxInt64-math.MaxInt32),
		}
		a.End = a.Base + r.Bounded(1, math.MaxInt32)
		if a.Partition < last.Partition || (a.Partition == last.Partition && a.Base < last.End) {
			r.Failf("given-up offset %d of partition %d is out of order", a.Base, a.Partition)
		}
		list = append(list, a)
		last = a
	}
	return list
}
