package command

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"math"

	"queen/broker/wire"
	"queen/stages/record"
)

// MaxRetainQueues is how many queues one retain command may name.
const MaxRetainQueues = 256

// DefaultMaxAppends is the MaxAppends of the commands that the broker proposes. Applying such a
// command usually takes a millisecond. It takes about 40 ms in the worst case, when each removed
// append must be recorded as a separate range that a sink has lost.
const DefaultMaxAppends = 10_000

// Retain removes the records that the retention rules of some queues no longer keep. The state
// decides which records these are when the command is applied.
type Retain struct {
	// MaxAppends limits how many appends the command examines, and the next command handles the
	// rest. The command may exceed the limit to keep appends with the same timestamp together.
	MaxAppends uint64
	Queues     []record.QueueID
	// Flags is the body's last byte, which is left out if it is 0.
	Flags RetainFlags
}

// RetainFlags names the rules that a retain command follows. A restart applies the commands of
// earlier builds again, and they must remove the same records. So each rule that was added within
// cluster version 8 has a bit. Later rules depend on the cluster version instead.
type RetainFlags uint8

const (
	// RetainHistoryExemption means that a history makes retention wait by rules of its own: there is
	// no margin, and retentionSeconds adds to the limit. Otherwise it is like retentionSinkHold.
	RetainHistoryExemption RetainFlags = 1 << iota
	// RetainEventTimes means that, from this command on, the partitions of its queues keep the latest
	// event time of their removed records.
	RetainEventTimes

	// AllRetainFlags are the flags of the commands that the broker proposes.
	AllRetainFlags RetainFlags = 1<<iota - 1
)

// NewRetain returns the command that the broker proposes for some queues.
func NewRetain(queues []record.QueueID) Retain {
	return Retain{MaxAppends: DefaultMaxAppends, Queues: queues, Flags: AllRetainFlags}
}

// Append appends the encoded body.
func (r Retain) Append(dst []byte) []byte {
	dst = binary.AppendUvarint(dst, r.MaxAppends)
	dst = binary.AppendUvarint(dst, uint64(len(r.Queues)))
	for _, q := range r.Queues {
		dst = binary.BigEndian.AppendUint64(dst, uint64(q))
	}
	if r.Flags != 0 {
		dst = append(dst, byte(r.Flags))
	}
	return dst
}

// DecodeRetain decodes a body: 1 to MaxRetainQueues queues, in ascending order.
func DecodeRetain(body []byte) (Retain, error) {
	in := wire.NewReader(body)
	r := Retain{MaxAppends: in.Uvarint()}
	n := in.Count(8)
	if r.MaxAppends == 0 || n < 1 || n > MaxRetainQueues {
		in.Failf("invalid queue count %d or append limit %d", n, r.MaxAppends)
	}

	for range n {
		q := record.QueueID(in.U64())
		if k := len(r.Queues); k > 0 && r.Queues[k-1] >= q {
			in.Failf("queue %d after %d", q, r.Queues[k-1])
		}
		r.Queues = append(r.Queues, q)
	}
	if in.Len() > 0 {
		r.Flags = RetainFlags(in.Bounded(1, int64(AllRetainFlags)))
	}

	if err := in.End(); err != nil {
		return r, fmt.Errorf("retain: %w", err)
	}
	return r, nil
}

// Delete removes a queue.
type Delete struct {
	Tenant record.TenantID
	Queue  string
	// MaxAppends limits how many appends the delete examines to list the records that sinks will
	// lose. Later retain commands examine the rest. Append encodes 0 as DefaultMaxAppends.
	MaxAppends uint64
	// IfLossless means that the queue stays if a sink would lose any of its records.
	IfLossless bool
	// CountsMirroredTopic means that a paused compacted topic loses its unread records like any paused
	// queue, if the lake has a window of it. The purge of a tenant omits it, and so do the deletes that
	// earlier builds have left in a log.
	CountsMirroredTopic bool
}

// The bits of a delete's last byte, which is left out if it is 0.
const (
	deleteIfLossless = 1 << iota
	deleteCountsMirroredTopic
)

// Append appends the encoded body.
func (d Delete) Append(dst []byte) []byte {
	dst = wire.AppendString(append(dst, d.Tenant[:]...), d.Queue)
	dst = binary.AppendUvarint(dst, cmp.Or(d.MaxAppends, DefaultMaxAppends))
	var flags byte
	if d.IfLossless {
		flags |= deleteIfLossless
	}
	if d.CountsMirroredTopic {
		flags |= deleteCountsMirroredTopic
	}
	if flags != 0 {
		dst = append(dst, flags)
	}
	return dst
}

// DecodeDelete decodes a body.
func DecodeDelete(body []byte) (Delete, error) {
	in := wire.NewReader(body)
	d := Delete{Tenant: in.ID(), Queue: in.String(), MaxAppends: uint64(in.Bounded(1, math.MaxInt64))}
	if in.Len() > 0 {
		flags := in.Bounded(1, deleteIfLossless|deleteCountsMirroredTopic)
		d.IfLossless = flags&deleteIfLossless != 0
		d.CountsMirroredTopic = flags&deleteCountsMirroredTopic != 0
	}
	if err := in.End(); err != nil {
		return d, fmt.Errorf("delete: %w", err)
	}
	return d, nil
}
