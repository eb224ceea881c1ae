package api

import (
	"bytes"
	"fmt"
	"slices"
	"strconv"

	"queen/broker/command"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/internal/jsontext"
	"queen/stages/record"
)

// Limits of names and ids, in bytes.
const (
	MaxTransactionID = 65_535
	maxNameBytes     = command.MaxNameBytes
)

// maxPushRecords limits the records of a push, because all other writes wait while a push is
// applied. The limit also keeps the number of partitions within command.MaxAppends.
const maxPushRecords = 100_000

const defaultPartition = "Default"

// pushItem is one record of a push, in input order. A push may have 100,000 items. So an item
// stores positions, not pointers, which the garbage collector would have to follow.
type pushItem struct {
	payload span
	tx      span   // empty: not sent
	trace   span   // 16 bytes; empty: not sent
	group   uint32 // index into pushRequest.groups
}

// span is a range of bytes in pushRequest.body or pushRequest.extra (see pushRequest.bytes). 32
// bits are enough, because a body is far smaller than 4 GiB.
type span struct{ offset, size uint32 }

func spanOf(v jsontext.Value) span { return span{offset: uint32(v.Offset), size: uint32(len(v.Text))} }

// pushGroup holds the totals of the records that go to one partition of one queue. It is not a
// consumer group.
type pushGroup struct {
	queue     int // index into pushRequest.queues
	partition string
	flags     uint32
	count     int
	size      int // bytes of the encoded records
	position  int // index of its append in the command; set by pushCommand unless count is 0
}

// pushRequest is a validated push.
type pushRequest struct {
	tenant   [16]byte
	producer []byte // the caller's subject; set before parse, because it is part of every record

	queues []string    // in order of first appearance
	groups []pushGroup // in order of first appearance
	items  []pushItem
	// omitted has the items, by index, that an earlier command found to be duplicates. These items
	// no longer count in their groups. The map is nil unless a command has returned
	// state.PushResult.Unfinished.
	omitted map[int]state.Duplicate

	body []byte
	// extra holds decoded values that differ from their text in the body. Their spans start at
	// len(body).
	extra []byte

	byQueue map[string]int
	byGroup map[groupKey]int
	// queueText and partitionText are the raw names of the previous item. Consecutive items usually
	// go to the same partition.
	queueText, partitionText []byte

	cursor jsontext.Cursor
}

type groupKey struct {
	queue     int
	partition string
}

// estimatedItemSize is a lower estimate of the size of an item in a push, in bytes.
const estimatedItemSize = 256

func newPushRequest() *pushRequest {
	return &pushRequest{byQueue: make(map[string]int), byGroup: make(map[groupKey]int)}
}

// bytes returns the bytes of a span.
func (p *pushRequest) bytes(s span) []byte {
	from := p.body
	offset := int(s.offset)
	if offset >= len(from) {
		offset -= len(from)
		from = p.extra
	}
	return from[offset : offset+int(s.size)]
}

// storeExtra stores bytes that are not in the body and returns their span.
func (p *pushRequest) storeExtra(b []byte) span {
	p.extra = append(p.extra, b...)
	return span{offset: uint32(len(p.body) + len(p.extra) - len(b)), size: uint32(len(b))}
}

// parse validates and splits the body of a push in one pass. p must be new or reset. Every error is
// an *Error.
func (p *pushRequest) parse(body []byte) error {
	p.body = body
	p.items = slices.Grow(p.items, min(len(body)/estimatedItemSize+1, maxPushRecords))
	c := &p.cursor
	c.Reset(body)
	seen := false
	err := c.Object(func(name jsontext.Name) error {
		if !name.Is("items") {
			_, err := c.Value()
			return err
		}
		if seen {
			return &jsontext.Error{Offset: name.Offset, Reason: "items is given twice"}
		}
		seen = true
		return c.Array(func(int) error { return p.parseItem(c) })
	})
	if err == nil {
		err = c.End()
	}
	if err == nil && !seen {
		err = &jsontext.Error{Offset: 0, Reason: "items is missing"}
	}
	return asBadBody(err)
}

// A request that had more items or groups than this is not reused for the next push.
const (
	maxPooledItems  = 4096
	maxPooledGroups = 1024
)

// reset prepares the request for another body, and reports whether it is worth reusing. No
// reference to the old body remains.
func (p *pushRequest) reset() bool {
	if cap(p.items) > maxPooledItems || cap(p.groups) > maxPooledGroups || cap(p.extra) > maxPooledBuffer {
		return false
	}
	clear(p.groups)
	clear(p.queues)
	clear(p.byQueue)
	clear(p.byGroup)
	p.queues = p.queues[:0]
	p.groups = p.groups[:0]
	p.items = p.items[:0]
	p.omitted = nil
	p.tenant = [16]byte{}
	p.producer = nil
	p.body = nil
	p.extra = p.extra[:0]
	p.queueText = nil
	p.partitionText = nil
	p.cursor.Reset(nil)
	return true
}

// itemFields are the known members of an item.
type itemFields struct {
	queue, partition, payload, tx, trace jsontext.Value
}

func (f *itemFields) lookup(name jsontext.Name) *jsontext.Value {
	text, ok := name.Text()
	if !ok {
		return nil
	}
	switch string(text) {
	case "queue":
		return &f.queue
	case "partition":
		return &f.partition
	case "payload":
		return &f.payload
	case "transactionId":
		return &f.tx
	case "traceId":
		return &f.trace
	}
	return nil
}

func errTooManyRecords() error {
	return newError(codeTooLarge,
		fmt.Sprintf("a push may have at most %d records: split it into several", maxPushRecords))
}

func (p *pushRequest) parseItem(c *jsontext.Cursor) error {
	if len(p.items) == maxPushRecords {
		return errTooManyRecords()
	}
	var f itemFields
	_, start := c.Peek()
	err := c.Object(func(name jsontext.Name) error {
		v, err := c.Value()
		if err != nil {
			return err
		}
		if field := f.lookup(name); field != nil {
			if field.Text != nil {
				return &jsontext.Error{Offset: name.Offset, Reason: string(name.Raw) + " is given twice"}
			}
			*field = v
		}
		return nil
	})
	if err != nil {
		return err
	}
	if f.payload.Text == nil {
		return &jsontext.Error{Offset: start, Reason: "payload is missing in item " + strconv.Itoa(len(p.items))}
	}
	queue, partition, same, err := p.parseNames(&f, start)
	if err != nil {
		return err
	}
	it := pushItem{payload: spanOf(f.payload)}
	tx, err := parseString(f.tx, "transactionId")
	if err != nil {
		return err
	}
	if len(tx) > MaxTransactionID {
		return newError(codeBadRequest, fmt.Sprintf("transactionId of item %d has %d bytes, at most %d are allowed",
			len(p.items), len(tx), MaxTransactionID))
	}
	if len(tx)+2 == len(f.tx.Text) { // the ID has no escapes
		it.tx = span{offset: uint32(f.tx.Offset) + 1, size: uint32(len(tx))}
	} else if len(tx) > 0 {
		it.tx = p.storeExtra(tx)
	}
	if id, ok := parseTraceID(f.trace); ok {
		it.trace = p.storeExtra(id[:])
	}
	if same {
		it.group = p.items[len(p.items)-1].group
	} else if it.group, err = p.groupOf(queue, partition); err != nil {
		return err
	}
	p.queueText = f.queue.Text
	p.partitionText = f.partition.Text
	// Grow to the estimated total: repeated doubling would allocate several times as much.
	if done := c.Offset(); len(p.items) == cap(p.items) {
		p.items = slices.Grow(p.items, min(len(p.items)*(len(p.body)-done)/done+1, maxPushRecords-len(p.items)))
	}
	p.addItem(&it, f.payload.HasLineBreaks)
	return nil
}

// parseNames decodes the queue and the partition of an item that starts at this byte of the body.
// If both names equal those of the previous item, they are not decoded and same is true.
func (p *pushRequest) parseNames(f *itemFields, start int) (queue, partition []byte, same bool, err error) {
	if len(p.items) > 0 && bytes.Equal(f.queue.Text, p.queueText) && bytes.Equal(f.partition.Text, p.partitionText) {
		return nil, nil, true, nil
	}
	if queue, err = parseString(f.queue, "queue"); err != nil {
		return nil, nil, false, err
	}
	if len(queue) == 0 {
		return nil, nil, false, &jsontext.Error{
			Offset: start,
			Reason: "queue is missing in item " + strconv.Itoa(len(p.items)),
		}
	}
	partition, err = parseString(f.partition, "partition")
	return queue, partition, false, err
}

// addItem adds an item to its group.
func (p *pushRequest) addItem(it *pushItem, hasLineBreaks bool) {
	g := &p.groups[it.group]
	g.count++
	g.size += p.recordSize(it, int(it.payload.size))
	if hasLineBreaks {
		g.flags |= record.FlagLineBreaks
	}
	p.items = append(p.items, *it)
}

// addMessage adds a record that is not in a request body, with the transaction id and trace of m.
// It returns the index of the record's pushGroup.
func (p *pushRequest) addMessage(queue, partition string, m segment.Message, payload jsontext.Value) (int, error) {
	group, err := p.groupOf([]byte(queue), []byte(partition))
	if err != nil {
		return 0, err
	}
	it := pushItem{
		payload: p.storeExtra(payload.Text),
		tx:      p.storeExtra(m.TxID),
		trace:   p.storeExtra(m.Trace),
		group:   group,
	}
	p.addItem(&it, payload.HasLineBreaks)
	return int(group), nil
}

func (p *pushRequest) groupOf(queue, partition []byte) (uint32, error) {
	if len(partition) == 0 {
		partition = []byte(defaultPartition)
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
	if !known {
		if len(p.queues) == maxPushQueues {
			return 0, newError(codeTooLarge,
				fmt.Sprintf("a push may go to at most %d queues: split it into several", maxPushQueues))
		}
		q = len(p.queues)
		p.queues = append(p.queues, string(queue))
		p.byQueue[p.queues[q]] = q
	}
	g := len(p.groups)
	p.groups = append(p.groups, pushGroup{queue: q, partition: string(partition)})
	p.byGroup[groupKey{queue: q, partition: p.groups[g].partition}] = g
	return uint32(g), nil
}

// parseString decodes a string member. Absent and null count as empty.
func parseString(v jsontext.Value, field string) ([]byte, error) {
	if v.Absent() {
		return nil, nil
	}
	if v.Kind() != jsontext.String {
		return nil, &jsontext.Error{Offset: v.Offset, Reason: field + " must be a string"}
	}
	b, err := v.Unquote()
	if err != nil {
		return nil, &jsontext.Error{Offset: v.Offset, Reason: field + " has an unpaired surrogate"}
	}
	return b, nil
}

// parseTraceID parses a trace id. A value that is not a UUID is ignored, for compatibility.
func parseTraceID(v jsontext.Value) (id [16]byte, ok bool) {
	if v.Kind() != jsontext.String {
		return id, false
	}
	return parseUUID(v.Text[1 : len(v.Text)-1])
}

// CheckNames enforces the limit on the combined length of the names. The error blames the longer of
// the two names.
func CheckNames(queue, partition string) error {
	tenant := len(record.DefaultTenant)
	if tenant+len(queue)+len(partition) <= maxNameBytes {
		return nil
	}
	field := "queue"
	n := len(queue)
	if len(partition) > n {
		field = "partition"
		n = len(partition)
	}
	return newError(codeNameTooLong, fmt.Sprintf("%s is too long: %d bytes; queue and partition may have %d together",
		field, n, maxNameBytes-tenant))
}

// recordSize returns the size of the item's record if its stored payload has this many bytes
// (docs/reference/formats.md section 3).
func (p *pushRequest) recordSize(it *pushItem, payload int) int {
	size := 17 + lengthPrefixedSize(int(it.tx.size)) + int(it.trace.size) + lengthPrefixedSize(payload)
	if len(p.producer) > 0 {
		size += lengthPrefixedSize(len(p.producer))
	}
	return size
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
