package service

import (
	"slices"

	"queen/broker/command"
	"queen/broker/kafka/eventtime"
	"queen/broker/protocol"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/broker/state/producer"
	"queen/stages/record"
)

// MaxTransactionID is the size limit of a transaction id in bytes.
const MaxTransactionID = 65_535

// MaxPushRecords limits the records of a push, because all other writes wait while a push is
// applied. The limit also keeps the number of partitions within command.MaxAppends.
const MaxPushRecords = 100_000

// PushItem is one record of a push, in input order. A push may have 100,000 items. So an item
// stores positions, not pointers, which the garbage collector would have to follow.
type PushItem struct {
	Payload Span
	TxID    Span   // empty: not sent
	Trace   Span   // 16 bytes; empty: not sent
	Group   uint32 // index into Push.Groups

	position uint32 // among the items of its group
}

// Span is a range of bytes in Push.Body, or a result of Push.Keep. 32 bits are enough, because a
// body is far smaller than 4 GiB.
type Span struct{ Offset, Size uint32 }

// PushGroup holds the totals of the records that go to one partition of one queue. It is not a
// consumer group.
type PushGroup struct {
	Queue     int // index into Push.Queues
	Partition string
	Flags     uint32 // those of its append, such as record.FlagLineBreaks
	Count     int
	Size      int // bytes of the encoded records, without producer and encryption
	position  int // index of its append in the command; set by pushCommand unless Count is 0

	firstItem   int               // index into Push.Items
	weight      int               // sum of record.Weight
	hasTxIDs    bool              // some record has a transaction id
	firstNumber int               // of its message ids (idBatch.at)
	times       eventtime.Summary // also covers the omitted items
	producer    *producer.Append  // set if an idempotent Kafka producer sent the records
}

// isNumbered reports whether Queen has numbered the transaction ids of the group.
func (g *PushGroup) isNumbered() bool { return !g.hasTxIDs || g.producer != nil }

// count adds an item to the totals of the group, or with the sign -1 takes it out.
func (g *PushGroup) count(it *PushItem, sign int) {
	g.Count += sign
	g.Size += sign * recordSize(it, int(it.Payload.Size))
	g.weight += sign * segment.Weight(int(it.TxID.Size), len(g.Partition), int(it.Payload.Size))
}

// Push is the records of one push, for Call.Push or Call.Transact. The zero value is an empty push.
// To build a push, set Body, and call GroupOf and Add for each record. Payloads stay in Body, and
// are not copied until they are written into the command.
//
// The caller must have checked that each payload is valid JSON, that no transaction id exceeds
// MaxTransactionID, and that there are at most MaxPushRecords records.
type Push struct {
	// Body holds the bytes that spans refer to. It must not change after the first call of Keep.
	Body []byte

	// Only the methods of Push may change the elements of the following fields.
	Queues []string    // in order of first appearance
	Groups []PushGroup // in order of first appearance
	Items  []PushItem

	// omitted has the items, by index, that an earlier command found to be duplicates. These items
	// no longer count in their groups. The map is nil unless a command has returned
	// state.PushResult.Unfinished.
	omitted map[int]state.Duplicate
	ids     idBatch // the message ids of the items; set before the first command

	// extra holds decoded values that differ from their text in the body. Their spans start at
	// len(Body).
	extra []byte

	byQueue map[string]int
	byGroup map[groupKey]int
}

type groupKey struct {
	queue     int
	partition string
}

// Bytes returns the bytes of a span.
func (p *Push) Bytes(s Span) []byte {
	from := p.Body
	offset := int(s.Offset)
	if offset >= len(from) {
		offset -= len(from)
		from = p.extra
	}
	return from[offset : offset+int(s.Size)]
}

// message returns item i as a record, without its producer.
func (p *Push) message(i int) segment.Message {
	it := &p.Items[i]
	return segment.Message{
		ID:      p.messageID(i),
		TxID:    p.Bytes(it.TxID),
		Trace:   p.Bytes(it.Trace),
		Payload: p.Bytes(it.Payload),
	}
}

func (p *Push) messageID(i int) [16]byte {
	it := &p.Items[i]
	return p.ids.at(i, p.Groups[it.Group].firstNumber+int(it.position))
}

// Keep stores bytes that are not in the body and returns their span.
func (p *Push) Keep(b []byte) Span {
	p.extra = append(p.extra, b...)
	return Span{Offset: uint32(len(p.Body) + len(p.extra) - len(b)), Size: uint32(len(b))}
}

// A Push that had more items or groups than this is not reused for the next push.
const (
	maxPooledItems  = 4096
	maxPooledGroups = 1024
)

// Reset prepares the push for another body, and reports whether it is worth reusing. No reference
// to the old body remains.
func (p *Push) Reset() bool {
	if cap(p.Items) > maxPooledItems || cap(p.Groups) > maxPooledGroups || cap(p.extra) > maxPooledBuffer {
		return false
	}

	clear(p.Groups)
	clear(p.Queues)
	clear(p.byQueue)
	clear(p.byGroup)
	p.Queues = p.Queues[:0]
	p.Groups = p.Groups[:0]
	p.Items = p.Items[:0]
	p.omitted = nil
	p.ids = idBatch{}
	p.Body = nil
	p.extra = p.extra[:0]
	return true
}

// TooManyRecordsError returns the error for a push of more than MaxPushRecords records.
func TooManyRecordsError() error {
	return Errorf(protocol.CodeTooLarge,
		"a push may have at most %d records: split it into several", MaxPushRecords)
}

// Add adds an item to its group. hasLineBreaks says that the payload has a raw CR or LF.
func (p *Push) Add(it *PushItem, hasLineBreaks bool) {
	g := &p.Groups[it.Group]
	if g.Count == 0 {
		g.firstItem = len(p.Items)
	}
	it.position = uint32(g.Count)
	g.count(it, 1)
	g.times.Add(p.Bytes(it.Payload))
	g.hasTxIDs = g.hasTxIDs || it.TxID.Size > 0
	if hasLineBreaks {
		g.Flags |= record.FlagLineBreaks
	}
	p.Items = append(p.Items, *it)
}

// GroupOf returns the index of a partition in p.Groups, and adds the partition if it is new. An
// empty partition means protocol.DefaultPartition. GroupOf fails with name_too_long, or with
// payload_too_large if the push goes to too many queues.
func (p *Push) GroupOf(queue, partition []byte) (uint32, error) {
	if len(partition) == 0 {
		partition = []byte(protocol.DefaultPartition)
	}
	q, known := p.byQueue[string(queue)]
	if known {
		if g, ok := p.byGroup[groupKey{queue: q, partition: string(partition)}]; ok {
			return uint32(g), nil
		}
	}

	if err := CheckNames(string(queue), string(partition)); err != nil {
		return 0, err
	}
	if p.byQueue == nil {
		p.byQueue = make(map[string]int)
		p.byGroup = make(map[groupKey]int)
	}

	if !known {
		if len(p.Queues) == maxPushQueues {
			return 0, Errorf(protocol.CodeTooLarge,
				"a push may go to at most %d queues: split it into several", maxPushQueues)
		}
		q = len(p.Queues)
		p.Queues = append(p.Queues, string(queue))
		p.byQueue[p.Queues[q]] = q
	}

	g := len(p.Groups)
	p.Groups = append(p.Groups, PushGroup{Queue: q, Partition: string(partition)})
	p.byGroup[groupKey{queue: q, partition: p.Groups[g].Partition}] = g
	return uint32(g), nil
}

// regroup moves the items of the selected groups to another partition of their queues. All items keep
// their order, but the indexes of the groups may change. The push must not be from a Kafka producer.
func (p *Push) regroup(to string, selects func(from *PushGroup) bool) (err error) {
	groups := slices.Clone(p.Groups)
	items := p.Items
	clear(p.Groups)
	clear(p.byGroup)
	p.Groups = p.Groups[:0]
	p.Items = p.Items[:0]

	var previous groupKey
	var group uint32 // of previous
	for i := range items {
		it := &items[i]
		from := &groups[it.Group]
		key := groupKey{queue: from.Queue, partition: from.Partition}
		if selects(from) {
			key.partition = to
		}
		if key != previous {
			if group, err = p.GroupOf([]byte(p.Queues[key.queue]), []byte(key.partition)); err != nil {
				return err
			}
			previous = key
		}
		it.Group = group
		p.Add(it, from.Flags&record.FlagLineBreaks != 0)
	}
	return nil
}

// CheckNames enforces the limit on the combined length of the names. The error is name_too_long,
// and blames the longer of the two names.
func CheckNames(queue, partition string) error {
	const limit = command.MaxNameBytes - command.TenantNameBytes
	if len(queue)+len(partition) <= limit {
		return nil
	}
	field := "queue"
	n := len(queue)
	if len(partition) > n {
		field = "partition"
		n = len(partition)
	}
	return Errorf(protocol.CodeNameTooLong, "%s is too long: %d bytes; queue and partition may have %d together",
		field, n, limit)
}

// recordSize returns the size of the item's record if its stored payload has this many bytes
// (docs/internals/formats.md section 3), without its producer.
func recordSize(it *PushItem, payload int) int {
	return 17 + lengthPrefixedSize(int(it.TxID.Size)) + int(it.Trace.Size) + lengthPrefixedSize(payload)
}

// producerSize returns how many bytes a producer adds to each record.
func producerSize(producer string) int {
	if producer == "" {
		return 0
	}
	return lengthPrefixedSize(len(producer))
}

// lengthPrefixedSize returns the size of n bytes with their uvarint length in front.
func lengthPrefixedSize(n int) int {
	size := n + 1
	for n >= 0x80 {
		n >>= 7
		size++
	}
	return size
}
