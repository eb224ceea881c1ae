package api

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"math"
	"slices"
	"time"
	"unicode/utf8"

	"queen/broker/protocol"
	"queen/broker/segment"
	"queen/broker/segment/encryption"
	"queen/broker/service"
	"queen/broker/state"
	"queen/broker/state/retention"
	"queen/stages/record"
	"queen/stages/typed"
)

// The console's message browser walks the log of one queue, in either direction. The log has the
// appends of all partitions in timestamp order, so the number of partitions does not matter.
//
// A search cannot read a whole log in one request. So each request has a budget, and its response
// says how many records it has examined and which record comes next. Only a response without a next
// record means that the whole range was examined.

// The budget of a request. It is checked before each batch, so a request may exceed it by one batch.
const (
	browseRecords = 100_000
	browseBytes   = 64 << 20 // before compression
	browseTime    = time.Second
)

const (
	browsePageSize = 25
	maxSearchBytes = 2048 // indentation may be most of a copied text
	// A batch has at most batchAppends appends with maxReadBytes together, or one larger append.
	batchAppends = 256
	// turnBytes is how many bytes a request examines before other long reads get a turn. A record or
	// a header counts as stepBytes, in addition to its payload.
	turnBytes = 512 << 10
	stepBytes = 32

	// A response has only the beginning of long texts, so a page fits into browseMemory.
	shownPayloadBytes = 8 << 10
	shownTextBytes    = 256
	shownValuesBytes  = 16 << 10 // of all typed columns of a message
	shownGroups       = 5
	browseMemory      = 1 << 20
)

func addGroupName(g *protocol.GroupNames, name string) {
	g.Count++
	if g.Count <= shownGroups {
		g.Names = append(g.Names, protocol.Text(name))
	}
}

// Shorten returns text, or its first 256 bytes and an ellipsis. The text is one of count in its message. If
// there are more than 64, each gets fewer bytes.
func Shorten(text []byte, count int) protocol.Text {
	limit := min(shownTextBytes, shownValuesBytes/count)
	if len(text) <= limit {
		return protocol.Text(text)
	}
	return protocol.Text(cutText(text, limit)) + "…"
}

// cutText returns at most n bytes of text, and does not split a character.
func cutText(text []byte, n int) []byte {
	if len(text) <= n {
		return text
	}
	for n > 0 && !utf8.RuneStart(text[n]) {
		n--
	}
	return text[:n]
}

// browseCursor names a record. It is the same on all nodes, and pushes do not move it.
type browseCursor struct {
	ts        record.Micros
	partition record.PartitionID
	offset    int64
}

const browseCursorFormat = "%d-%d-%d"

func (c browseCursor) String() string {
	return fmt.Sprintf(browseCursorFormat, int64(c.ts), uint64(c.partition), c.offset)
}

// browseQuery is a request for a page. The zero cursor is the beginning of the list.
type browseQuery struct {
	queue, partition string
	oldestFirst      bool
	from, before     record.Micros
	fromOffset       int64       // in partition; -1 if the request has none
	search           *textSearch // nil if every message matches
	cursor           browseCursor
}

func parseBrowseQuery(r *Request) (browseQuery, error) {
	q := ParseQuery(r.Request)
	bq := browseQuery{
		queue:       q.Text("queue"),
		partition:   q.Text("partition"),
		oldestFirst: q.Text("order") == "oldest",
		from:        q.timestamp("from", 0),
		before:      q.timestamp("to", math.MaxInt64),
		fromOffset:  parseFromOffset(q, -1),
		search:      newTextSearch(q.Text("search")),
	}
	if !slices.Contains([]string{"", "newest", "oldest"}, q.Text("order")) {
		q.Fail("order", "newest or oldest")
	}
	if len(q.Text("search")) > maxSearchBytes {
		q.Fail("search", fmt.Sprintf("at most %d bytes long", maxSearchBytes))
	}

	if !q.Has("cursor") {
		return bq, q.Err
	}
	c := &bq.cursor
	_, err := fmt.Sscanf(q.Text("cursor"), browseCursorFormat, &c.ts, &c.partition, &c.offset)
	if err != nil || c.ts <= 0 || c.ts == math.MaxInt64 || c.String() != q.Text("cursor") {
		q.Fail("cursor", "the value of next in an earlier response")
	}

	if bq.oldestFirst {
		bq.from = max(bq.from, c.ts)
	} else {
		bq.before = min(bq.before, c.ts+1)
	}
	return bq, q.Err
}

// ColumnsFunc returns the columns that the sink would write for a queue now, and a function that
// returns their values for a payload. That function need not be safe for concurrent use.
type ColumnsFunc func(context.Context, *state.QueueConfig) (
	[]typed.Column, func(payload []byte) []protocol.ColumnValue, error)

// Browse returns the page of the caller's messages that a request's query asks for, as an encoded
// protocol.BrowseResponse.
func Browse(r *Request, columns ColumnsFunc) (body []byte, err error) {
	b := &browser{request: r, endTurn: func() {}}
	if b.browseQuery, err = parseBrowseQuery(r); err != nil {
		return nil, err
	}
	if err := r.server.readCurrent(r, b.open); err != nil {
		return nil, err
	}

	if err := r.Call.ReserveResponse(browseMemory); err != nil {
		return nil, err
	}
	if b.resp.Columns, b.extract, err = columns(r.Context(), b.config); err != nil {
		return nil, err
	}
	if b.kafka, err = r.server.readKafkaOffsets(r, b.config.ID); err != nil {
		return nil, err
	}

	err = b.walk()
	if err == nil || errors.Is(err, errStopReading) {
		err = b.addDeadLetters()
	}
	if errors.Is(err, record.ErrStaleRef) {
		return nil, service.NewError(protocol.CodeTimeout,
			"messages were removed while they were being read: try again")
	}
	if err != nil && !errors.Is(err, errStopReading) {
		return nil, err
	}

	if body, err = AppendJSON(nil, b.resp); err != nil {
		return nil, err
	}
	return body, r.Call.HoldResponse(cap(body))
}

// browser is the state of one request.
type browser struct {
	browseQuery
	request *Request
	extract func(payload []byte) []protocol.ColumnValue
	resp    protocol.BrowseResponse
	shown   []browseCursor // names each of resp.Messages

	config  *state.QueueConfig
	view    segment.View
	only    state.Partition // if the request names a partition
	givenUp retention.GivenUp
	kafka   kafkaOffsets

	endTurn  func()
	turnWork int // bytes examined in the current turn
}

// open takes a view of the queue, and narrows the range to what retention has left.
func (b *browser) open(rd *state.Reader) error {
	var ok bool
	if b.config, ok = rd.Queue(b.request.Call.Tenant(), b.queue); !ok {
		return service.Errorf(protocol.CodeNotFound, "there is no queue %.256q", b.queue)
	}
	id := b.config.ID
	if b.only, ok = rd.Partition(id, b.partition); !ok && b.partition != "" {
		return service.Errorf(protocol.CodeNotFound,
			"the queue has no partition %.256q: check the name, or retention has removed the whole partition",
			b.partition)
	}

	b.resp.Messages = []protocol.BrowsedMessage{}
	if removed := rd.RemovedSince(id, max(b.from, 1)); removed != 0 && b.fromOffset < b.only.Start {
		b.resp.RemovedBefore = removed.ISO()
		if b.fromOffset >= 0 {
			b.resp.RemovedBelow = b.only.Start
		}
	}

	b.view = rd.Segments(id)
	b.givenUp = rd.Removed(id).GivenUp
	b.from = max(b.from, rd.Removed(id).Below)
	b.fromOffset = max(b.fromOffset, b.only.Start)
	return nil
}

// nextTurn lets other long reads run, and then continues.
func (b *browser) nextTurn() error { return b.afterTurn(func() error { return nil }) }

// afterTurn ends the current turn, calls wait, and begins the next turn.
func (b *browser) afterTurn(wait func() error) error {
	b.endTurn()
	b.endTurn = func() {}
	b.turnWork = 0
	if err := wait(); err != nil {
		return err
	}
	end, err := b.request.server.opts.Broker.State().BeginTurn(b.request.Context(), b.request.Call.Tenant())
	if err == nil {
		b.endTurn = end
	}
	return err
}

// progress counts examined bytes, and begins a new turn after turnBytes.
func (b *browser) progress(bytes int) error {
	b.turnWork += bytes + stepBytes
	if b.turnWork < turnBytes {
		return nil
	}
	return b.nextTurn()
}

// reserve waits for the memory to read some appends. A turn must not wait for memory.
func (b *browser) reserve(appends []record.Header) error {
	return b.afterTurn(func() error { return b.request.Call.ReserveRead(b.request.Context(), appends) })
}

// appends returns the appends in the order of the list. Those of one partition may continue beyond
// the range of timestamps.
func (b *browser) appends() (iter.Seq2[record.Header, error], error) {
	switch {
	case b.partition == "" && b.oldestFirst:
		return b.view.Headers(b.from, b.before), nil
	case b.partition == "":
		return b.view.HeadersBackward(b.from, b.before), nil
	case b.oldestFirst:
		first, _, err := b.view.Find(b.only.ID, b.fromOffset)
		return b.view.Appends(b.only.ID, max(b.from, first.TS), b.fromOffset), err
	}

	end := b.only.Next
	h, ok, err := b.view.First(b.only.ID, b.before, 0)
	if ok {
		end = h.Base
	}
	return b.view.AppendsBackward(b.only.ID, b.fromOffset, end), err
}

// appendPart is the records of an append that belong to the list: those with low <= offset < end.
type appendPart struct {
	record.Header
	low, end int64
	givenUp  bool
	matches  []bool // by offset minus low; nil if there is no search
}

// walk fills the response. It returns errStopReading if the list continues on another page.
func (b *browser) walk() error {
	defer func() { b.endTurn() }()
	deadline := b.request.server.shared.Now().Add(browseTime)
	if err := b.nextTurn(); err != nil {
		return err
	}

	appends, err := b.appends()
	if err != nil {
		return err
	}

	var batch []appendPart
	var batchBytes, total int
	for h, err := range appends {
		if err != nil {
			return err
		}
		if h.TS < b.from || h.TS >= b.before {
			break
		}
		if err := b.progress(0); err != nil {
			return err
		}

		part, ok := b.partOf(h)
		if !ok {
			continue
		}

		if len(batch) == batchAppends || (len(batch) > 0 && batchBytes+h.PlainSize() > maxReadBytes) {
			if err := b.examine(batch); err != nil {
				return err
			}
			total += batchBytes
			if b.isFull() || b.resp.Examined >= browseRecords || total >= browseBytes ||
				!b.request.server.shared.Now().Before(deadline) {
				return b.stopAt(part, 0)
			}
			batch = batch[:0]
			batchBytes = 0
		}

		batch = append(batch, part)
		batchBytes += h.PlainSize()
	}
	return b.examine(batch)
}

// partOf returns false for an append that comes before the cursor. A timestamp alone is no position,
// because all appends of a push have the same timestamp.
func (b *browser) partOf(h record.Header) (_ appendPart, ok bool) {
	part := appendPart{Header: h, low: max(h.Base, b.fromOffset), end: h.Base + int64(h.Count)}
	if c := b.cursor; h.TS == c.ts {
		if h.Partition != c.partition || c.offset < part.low || c.offset >= part.end {
			return part, false
		}
		if b.oldestFirst {
			part.low = c.offset
		} else {
			part.end = c.offset + 1
		}
		b.cursor = browseCursor{}
	}

	part.givenUp = b.givenUp.Has(h.Partition, h.Base)
	return part, true
}

// offsetAt returns the ith offset of a part, in the order of the list.
func (b *browser) offsetAt(part appendPart, i int64) int64 {
	if b.oldestFirst {
		return part.low + i
	}
	return part.end - 1 - i
}

func (b *browser) isFull() bool { return len(b.resp.Messages) == browsePageSize }

// stopAt ends the page before the ith record of a part.
func (b *browser) stopAt(part appendPart, i int64) error {
	b.resp.Next = browseCursor{ts: part.TS, partition: part.Partition, offset: b.offsetAt(part, i)}.String()
	return errStopReading
}

// examine adds the matching records of a batch to the page, until the page is full.
func (b *browser) examine(batch []appendPart) error {
	if err := b.findMatches(batch); err != nil {
		return err
	}

	for _, part := range batch {
		size := part.end - part.low
		if part.givenUp {
			b.resp.Unreadable += int(size)
			continue
		}

		var offsets []int64
		var i int64
		for ; i < size && len(b.resp.Messages)+len(offsets) < browsePageSize; i++ {
			if offset := b.offsetAt(part, i); b.search == nil || part.matches[offset-part.low] {
				offsets = append(offsets, offset)
			}
		}
		if err := b.addMessages(part.Header, offsets); err != nil {
			return err
		}

		if i > 0 {
			b.resp.Examined += int(i)
			b.resp.ExaminedTo = part.TS.ISO()
		}
		if i < size {
			return b.stopAt(part, i)
		}
	}
	return nil
}

// findMatches reads the payloads of a batch, and sets appendPart.matches. Records can be decoded
// only forward, and adjacent appends take only one read, so the batch is always read oldest first.
func (b *browser) findMatches(batch []appendPart) error {
	if b.search == nil {
		return nil
	}

	var appends []record.Header
	parts := make(map[record.Ref]*appendPart, len(batch))
	for i := range batch {
		if part := &batch[i]; !part.givenUp {
			part.matches = make([]bool, part.end-part.low)
			parts[part.Ref] = part
			appends = append(appends, part.Header)
		}
	}
	if !b.oldestFirst {
		slices.Reverse(appends)
	}

	if err := b.reserve(appends); err != nil {
		return err
	}

	var scratch encryption.Scratch
	return b.view.Read(b.request.Context(), appends, func(h *record.Header, offset int64, m segment.Message) error {
		part := parts[h.Ref]
		if offset < part.low || offset >= part.end {
			return b.progress(len(m.Payload))
		}
		if b.search.isIDOf(m) {
			part.matches[offset-part.low] = true
			return b.progress(len(m.Payload))
		}

		payload, err := b.request.server.plainPayload(b.config, h.Flags, m.Payload, &scratch)
		if err == nil {
			part.matches[offset-part.low], err = b.search.matchesRecord(payload, h.Flags, b.progress)
		}
		return err
	})
}

// addMessages adds some records of an append to the page, in the order of offsets.
func (b *browser) addMessages(h record.Header, offsets []int64) error {
	if len(offsets) == 0 {
		return nil
	}

	appends := []record.Header{h}
	if err := b.reserve(appends); err != nil {
		return err
	}

	p, err := b.request.server.snapshotPartition(b.request, h.Partition)
	if err != nil {
		return err
	}
	if p == nil { // removed since the view was taken
		return fmt.Errorf("partition %d: %w", h.Partition, record.ErrStaleRef)
	}
	p.addKafkaGroups(b.kafka)

	messages := make([]protocol.BrowsedMessage, len(offsets))
	last := slices.Max(offsets)
	var scratch encryption.Scratch
	visit := func(_ *record.Header, offset int64, m segment.Message) error {
		if offset > last {
			return errStopReading
		}
		if i := slices.Index(offsets, offset); i >= 0 {
			payload, err := b.request.server.plainPayload(b.config, h.Flags, m.Payload, &scratch)
			if err != nil {
				return err
			}
			messages[i] = b.describe(p, h.TS, offset, m, payload)
		}
		return b.progress(len(m.Payload))
	}

	err = b.view.ReadFrom(b.request.Context(), appends, slices.Min(offsets), visit)
	if err != nil && !errors.Is(err, errStopReading) {
		return err
	}

	b.resp.Messages = append(b.resp.Messages, messages...)
	for _, offset := range offsets {
		b.shown = append(b.shown, browseCursor{ts: h.TS, partition: h.Partition, offset: offset})
	}
	return nil
}

func (b *browser) describe(
	p *partitionSnapshot, ts record.Micros, offset int64, m segment.Message, payload []byte,
) protocol.BrowsedMessage {
	out := protocol.BrowsedMessage{
		Partition:     protocol.Text(p.Partition.Name),
		Offset:        offset,
		CreatedAt:     ts.ISO(),
		TransactionID: Shorten(segment.TxText(m, nil), 1),
		ProducerSub:   Shorten(m.Producer, 1),
		Status:        p.status(offset),
		Payload:       protocol.Text(cutText(payload, shownPayloadBytes)),
		Truncated:     len(payload) > shownPayloadBytes,
		Values:        b.extract(payload),
	}
	if m.Trace != nil {
		out.TraceID = string(appendUUID(nil, [16]byte(m.Trace)))
	}
	if len(p.groups) == 0 {
		out.Status = "stored"
	}

	nameGroups(&out, p, nil)
	return out
}

// nameGroups sets the groups that wait for a message, and those that have passed it. failed has the groups with a
// dead letter of the message.
func nameGroups(m *protocol.BrowsedMessage, p *partitionSnapshot, failed map[string]bool) {
	m.PassedBy = protocol.GroupNames{}
	m.WaitingFor = protocol.GroupNames{}
	for _, g := range p.groups {
		if g.kafka {
			g.name += " (Kafka)"
		}
		if g.Next <= m.Offset {
			addGroupName(&m.WaitingFor, g.name)
		} else if g.kafka || !failed[g.name] {
			addGroupName(&m.PassedBy, g.name)
		}
	}
}
