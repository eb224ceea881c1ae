package command

import (
	"encoding/binary"
	"fmt"
	"math"
	"slices"

	"queen/broker/state/consume"
	"queen/broker/wire"
	"queen/stages/record"
)

// Pop leases messages to a consumer group. It creates the queue and the group if they do not exist.
type Pop struct {
	Tenant    record.TenantID
	Queue     string
	Partition string // empty: any
	// Key is the fingerprint of the encryption key on the node that received the pop, or 0 if that
	// node has no key. A node that cannot decrypt the queue's payloads gets no messages.
	Key uint64
	// NoCreate makes the pop do nothing if the queue does not exist.
	NoCreate bool
	consume.Pop
}

// Append appends the encoded body.
func (p Pop) Append(dst []byte) []byte {
	dst = append(dst, p.Tenant[:]...)
	dst = wire.AppendString(wire.AppendString(dst, p.Queue), p.Partition)
	dst = binary.BigEndian.AppendUint64(dst, p.Key)
	dst = wire.AppendString(dst, p.Group)
	dst = binary.BigEndian.AppendUint64(dst, uint64(p.Start))
	dst = wire.AppendBool(dst, p.Conflation)
	dst = binary.AppendUvarint(dst, uint64(p.Batch))
	dst = binary.AppendUvarint(dst, uint64(p.Partitions))
	dst = append(dst, p.Lease[:]...)
	dst = binary.AppendUvarint(dst, uint64(p.LeaseTime))
	if p.MaxBytes > 0 || p.NoCreate {
		dst = binary.AppendUvarint(dst, uint64(p.MaxBytes))
	}
	return appendLastFlag(dst, p.NoCreate)
}

// DecodePop decodes a body.
func DecodePop(body []byte) (Pop, error) {
	r := wire.NewReader(body)
	p := Pop{Tenant: r.ID(), Queue: r.String(), Partition: r.String(), Key: r.U64(), Pop: consume.Pop{
		Group:      r.String(),
		Start:      readStart(r),
		Conflation: r.Bool(),
		Batch:      int(r.Bounded(1, consume.MaxBatch)),
		Partitions: int(r.Bounded(1, consume.MaxPartitions)),
		Lease:      r.ID(),
		LeaseTime:  readDuration(r),
	}}
	if r.Len() > 0 {
		p.MaxBytes = r.Bounded(0, consume.MaxPopBytes)
		p.NoCreate = readLastFlag(r)
		if p.MaxBytes == 0 && !p.NoCreate {
			r.Failf("a limit of 0 bytes ends the body")
		}
	}
	return p, endBody(r, KindPop)
}

// readStart reads a timestamp or consume.FromNow.
func readStart(r *wire.Reader) record.Micros {
	start := record.Micros(r.I64())
	if start < consume.FromNow {
		r.Failf("invalid start %d", start)
	}
	return start
}

func readDuration(r *wire.Reader) record.Micros {
	return record.Micros(r.Bounded(0, int64(consume.MaxDuration)))
}

func endBody(r *wire.Reader, kind Kind) error {
	if err := r.End(); err != nil {
		return fmt.Errorf("%v body: %w", kind, err)
	}
	return nil
}

// Ack reports the status of messages. Each element of Cursors succeeds or fails independently.
type Ack struct {
	Tenant  record.TenantID
	Cursors []CursorAcks
}

// CursorAcks are the acks of a command for one group and partition. A command has at most one
// CursorAcks for each group and partition.
type CursorAcks struct {
	Group     string
	Partition record.PartitionID
	Acks      []consume.Ack
}

// Append appends the encoded body.
func (a Ack) Append(dst []byte) []byte { return appendAcks(append(dst, a.Tenant[:]...), a.Cursors) }

// DecodeAck decodes a body.
func DecodeAck(body []byte) (Ack, error) {
	r := wire.NewReader(body)
	a := Ack{Tenant: r.ID(), Cursors: readAcks(r)}
	return a, endBody(r, KindAck)
}

func appendAcks(dst []byte, cursors []CursorAcks) []byte {
	dst = binary.AppendUvarint(dst, uint64(len(cursors)))
	for _, c := range cursors {
		dst = binary.AppendUvarint(wire.AppendString(dst, c.Group), uint64(c.Partition))
		dst = binary.AppendUvarint(dst, uint64(len(c.Acks)))
		for _, a := range c.Acks {
			dst = append(binary.AppendUvarint(dst, uint64(a.Offset)), a.Lease[:]...)
			dst = wire.AppendString(append(dst, statusByte(a)), a.Error)
		}
	}
	return dst
}

func readAcks(r *wire.Reader) (cursors []CursorAcks) {
	type cursorKey struct {
		group     string
		partition record.PartitionID
	}

	seen := make(map[cursorKey]bool)
	for range r.Count(3) {
		c := CursorAcks{Group: r.String(), Partition: record.PartitionID(r.Uvarint())}
		key := cursorKey{group: c.Group, partition: c.Partition}
		if seen[key] {
			r.Failf("duplicate group %q and partition %d", c.Group, c.Partition)
		}
		seen[key] = true

		c.Acks = make([]consume.Ack, r.Count(19))
		for i := range c.Acks {
			c.Acks[i] = readAck(r)
		}
		cursors = append(cursors, c)
	}
	return cursors
}

// ackNoDeadLetter is a flag in the status byte of an ack.
const ackNoDeadLetter = 1 << 2

func statusByte(a consume.Ack) byte {
	if a.NoDeadLetter {
		return byte(a.Status) | ackNoDeadLetter
	}
	return byte(a.Status)
}

func readAck(r *wire.Reader) consume.Ack {
	a := consume.Ack{Offset: r.Bounded(0, math.MaxInt64-1), Lease: r.ID()}
	status := r.Bounded(0, ackNoDeadLetter|int64(consume.DeadLetter))
	a.Status = consume.Status(status &^ ackNoDeadLetter)
	a.NoDeadLetter = status&ackNoDeadLetter != 0
	if a.NoDeadLetter && a.Status < consume.Failed {
		r.Failf("invalid status %d", status)
	}
	a.Error = r.String()
	return a
}

// MayStoreDeadLetters reports whether any of the acks may store a dead letter.
func MayStoreDeadLetters(cursors []CursorAcks) bool {
	return anyAck(cursors, consume.Ack.MayStoreDeadLetter)
}

// ForbidsDeadLetters reports whether any of the acks has NoDeadLetter set.
func ForbidsDeadLetters(cursors []CursorAcks) bool {
	return anyAck(cursors, func(a consume.Ack) bool { return a.NoDeadLetter })
}

func anyAck(cursors []CursorAcks, match func(consume.Ack) bool) bool {
	return slices.ContainsFunc(cursors, func(c CursorAcks) bool { return slices.ContainsFunc(c.Acks, match) })
}

// Lease extends or releases a consumer lease.
type Lease struct {
	Tenant   record.TenantID
	ID       consume.LeaseID
	Duration record.Micros // from now; 0 releases the lease
}

// Append appends the encoded body.
func (l Lease) Append(dst []byte) []byte {
	return binary.AppendUvarint(append(append(dst, l.Tenant[:]...), l.ID[:]...), uint64(l.Duration))
}

// DecodeLease decodes a body.
func DecodeLease(body []byte) (Lease, error) {
	r := wire.NewReader(body)
	l := Lease{Tenant: r.ID(), ID: r.ID(), Duration: readDuration(r)}
	return l, endBody(r, KindLease)
}

// Group deletes a consumer group of one queue, or moves the group's position (a seek).
type Group struct {
	Tenant       record.TenantID
	Queue, Group string
	Delete       bool
	// A seek moves the group to the timestamp To, which may be consume.FromNow. An empty Partition
	// means all partitions. Both fields are unused if Delete is set.
	Partition string
	To        record.Micros
}

// Append appends the encoded body.
func (g Group) Append(dst []byte) []byte {
	dst = wire.AppendString(wire.AppendString(append(dst, g.Tenant[:]...), g.Queue), g.Group)
	dst = wire.AppendString(wire.AppendBool(dst, g.Delete), g.Partition)
	return binary.BigEndian.AppendUint64(dst, uint64(g.To))
}

// DecodeGroup decodes a body.
func DecodeGroup(body []byte) (Group, error) {
	r := wire.NewReader(body)
	g := Group{
		Tenant:    r.ID(),
		Queue:     r.String(),
		Group:     r.String(),
		Delete:    r.Bool(),
		Partition: r.String(),
		To:        readStart(r),
	}
	return g, endBody(r, KindGroup)
}
