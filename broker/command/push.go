package command

import (
	"encoding/binary"
	"fmt"
	"math"
	"slices"

	"queen/broker/kafka/eventtime"
	"queen/broker/state/producer"
	"queen/broker/wire"
	"queen/stages/record"
)

// MaxAppends is the maximum number of appends in one push. An append holds the records for one
// partition. The limit bounds how long a push blocks other writes.
const MaxAppends = 100_000

// MaxNameBytes limits the names of a tenant, a queue and a partition together, and likewise those of a
// tenant, a queue and a group. Whoever builds a command checks it.
const MaxNameBytes = 447

// TenantNameBytes is the part of MaxNameBytes that the tenant takes: the length of a UUID as text.
const TenantNameBytes = 36

// weighedFlags are the flags of the appends whose Weight is part of the command.
const weighedFlags = record.FlagCompressed | record.FlagNumbered

// Push is the body of a push command. A push is applied completely or not at all, and all its
// records get the same timestamp.
type Push struct {
	Tenant  record.TenantID
	Queues  []PushQueue // no queue twice
	Appends []PushAppend
	// Key is the fingerprint of the key that encrypted the payloads. Key is 0 unless an append has
	// record.FlagEncrypted.
	Key uint64
	// NoCreate makes the push stale if one of its queues does not exist.
	NoCreate bool
}

// PushQueue names a queue of a push. Config is the version of the queue's configuration when the
// push was prepared, or 0 if the queue did not exist then.
type PushQueue struct {
	Name   string
	Config uint64
}

// PushAppend holds the records for one partition. A push has at most one PushAppend per (queue,
// partition).
type PushAppend struct {
	Queue     int    // index into Push.Queues
	Partition string // name
	Flags     uint32 // those of record.Header
	Count     int    // number of records in Block, at least 1
	// Times covers the payloads in Block, as they were before any encryption.
	Times eventtime.Summary
	// Weight is the sum of record.Weight. It is only set with record.FlagCompressed or
	// record.FlagNumbered.
	Weight int32
	// FirstID is the transaction ID of the first record, as text. It is only set with
	// record.FlagNumbered. Apply then stores Block without reading it.
	FirstID []byte
	// Producer is set if an idempotent Kafka producer sent the records. It needs record.FlagNumbered.
	Producer *producer.Append
	// Block holds the encoded records (docs/internals/formats.md section 3). After decoding, Block
	// aliases the body.
	Block []byte
}

// Append appends the encoded body. The caller must follow the rules on the fields; DecodePush
// verifies them.
func (p Push) Append(dst []byte) []byte {
	sizes := make([]int, len(p.Appends))
	for i, a := range p.Appends {
		sizes[i] = len(a.Block)
	}
	dst, blocks := p.AppendReserved(dst, sizes)
	for i, a := range p.Appends {
		copy(blocks[i][:sizes[i]], a.Block)
	}
	return dst
}

// AppendReserved is like Append, but only reserves sizes[i] bytes for the block of each append. The
// returned blocks are empty slices of the body. The caller must append exactly sizes[i] bytes to
// blocks[i], because the reserved space may still hold old data.
func (p Push) AppendReserved(dst []byte, sizes []int) (body []byte, blocks [][]byte) {
	start := make([]int, len(sizes))
	total := 0
	for _, n := range sizes {
		total += n
	}
	dst = slices.Grow(dst, total)

	encrypted := false
	dst = append(dst, p.Tenant[:]...)
	dst = binary.AppendUvarint(dst, uint64(len(p.Queues)))
	for _, q := range p.Queues {
		dst = wire.AppendString(dst, q.Name)
		dst = binary.AppendUvarint(dst, q.Config)
	}

	dst = binary.AppendUvarint(dst, uint64(len(p.Appends)))
	for i, a := range p.Appends {
		dst = binary.AppendUvarint(dst, uint64(a.Queue))
		dst = wire.AppendString(dst, a.Partition)
		dst = binary.BigEndian.AppendUint32(dst, a.Flags)
		encrypted = encrypted || a.Flags&record.FlagEncrypted != 0
		dst = binary.AppendUvarint(dst, uint64(a.Count))
		dst = a.appendSummary(a.Times.AppendTo(dst))
		dst = binary.AppendUvarint(dst, uint64(sizes[i]))
		start[i] = len(dst)
		dst = slices.Grow(dst, sizes[i])[:len(dst)+sizes[i]]
	}

	if encrypted {
		dst = binary.BigEndian.AppendUint64(dst, p.Key)
	}
	dst = appendLastFlag(dst, p.NoCreate)

	blocks = make([][]byte, len(sizes))
	for i, n := range sizes {
		blocks[i] = dst[start[i] : start[i] : start[i]+n]
	}
	return dst, blocks
}

// appendSummary appends the fields that depend on the flags.
func (a *PushAppend) appendSummary(dst []byte) []byte {
	if a.Flags&weighedFlags != 0 {
		dst = binary.AppendUvarint(dst, uint64(a.Weight))
	}
	if a.Flags&record.FlagNumbered == 0 {
		return dst
	}
	dst = wire.AppendBool(wire.AppendBytes(dst, a.FirstID), a.Producer != nil)
	if a.Producer != nil {
		dst = a.Producer.AppendTo(dst)
	}
	return dst
}

func (a *PushAppend) readSummary(r *wire.Reader) {
	if a.Flags&weighedFlags != 0 {
		a.Weight = int32(r.Bounded(0, math.MaxInt32))
	}
	if a.Flags&record.FlagNumbered == 0 {
		return
	}
	a.FirstID = r.Bytes()
	if r.Bool() {
		a.Producer = producer.ReadAppend(r, a.Count)
	}
}

// DecodePush decodes the body of a push. It does not verify the content of the blocks.
func DecodePush(body []byte) (Push, error) {
	r := wire.NewReader(body)
	p := Push{Tenant: r.ID()}
	names := make(map[string]struct{})
	for range r.Count(2) {
		q := PushQueue{Name: r.String(), Config: r.Uvarint()}
		if _, dup := names[q.Name]; dup {
			r.Failf("duplicate queue %q", q.Name)
		}
		names[q.Name] = struct{}{}
		p.Queues = append(p.Queues, q)
	}

	n := r.Count(8)
	if n > MaxAppends {
		r.Failf("%d appends, at most %d", n, MaxAppends)
		n = 0
	}

	p.Appends = make([]PushAppend, 0, n)
	encrypted := false
	for range n {
		p.Appends = append(p.Appends, decodeAppend(r, len(p.Queues)))
		encrypted = encrypted || p.Appends[len(p.Appends)-1].Flags&record.FlagEncrypted != 0
	}

	if encrypted {
		p.Key = r.U64()
		if r.Err() == nil && p.Key == 0 {
			r.Failf("encrypted payloads without a key fingerprint")
		}
	}
	p.NoCreate = readLastFlag(r)

	if err := r.End(); err != nil {
		return Push{}, fmt.Errorf("push body: %w", err)
	}
	if err := p.checkUniquePartitions(); err != nil {
		return Push{}, fmt.Errorf("push body: %w", err)
	}
	return p, nil
}

// appendLastFlag appends a flag that ends a body: the byte 1 if it is set, otherwise nothing.
func appendLastFlag(dst []byte, set bool) []byte {
	if set {
		return append(dst, 1)
	}
	return dst
}

func readLastFlag(r *wire.Reader) bool { return r.Len() > 0 && r.Bounded(1, 1) == 1 }

// decodeAppend decodes one append. queues is the number of queues in the push.
func decodeAppend(r *wire.Reader, queues int) PushAppend {
	queue := r.Uvarint()
	if r.Err() == nil && queue >= uint64(queues) {
		r.Failf("queue index %d out of range (%d queues)", queue, queues)
	}

	a := PushAppend{Queue: int(queue), Partition: r.String(), Flags: r.U32()}
	if a.Flags&^record.KnownFlags != 0 {
		r.Failf("unknown frame flags %#x", a.Flags)
	}

	a.Count = int(r.Bounded(1, MaxEntry))
	a.Times = eventtime.ReadSummary(r)
	a.readSummary(r)
	a.Block = r.Bytes()
	if r.Err() == nil && a.Flags&record.FlagCompressed == 0 && a.Count > len(a.Block) {
		r.Failf("%d records in a block of %d bytes", a.Count, len(a.Block))
	}
	return a
}

// checkUniquePartitions rejects a push with two appends to one partition.
func (p Push) checkUniquePartitions() error {
	if len(p.Appends) < 2 {
		return nil
	}

	type partitionKey struct {
		queue     int
		partition string
	}

	seen := make(map[partitionKey]struct{}, len(p.Appends))
	for _, a := range p.Appends {
		key := partitionKey{queue: a.Queue, partition: a.Partition}
		if _, dup := seen[key]; dup {
			return fmt.Errorf("queue %q, partition %q: two appends: %w",
				p.Queues[a.Queue].Name, a.Partition, wire.ErrMalformed)
		}
		seen[key] = struct{}{}
	}
	return nil
}
