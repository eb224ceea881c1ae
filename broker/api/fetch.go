package api

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"time"

	"queen/broker/retention"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/broker/watch"
	"queen/internal/jsontext"
	"queen/stages/record"
)

// Errors of a single entry.
const (
	unknownPartition = "UNKNOWN_TOPIC_OR_PARTITION"
	outOfRange       = "OFFSET_OUT_OF_RANGE"
)

// fetchCursor is the read position for one entry of a fetch: the partition's bounds and the next
// appends, all from one view of the state. An append is the records that one push wrote to one
// partition. To list an append means to read only its header. The records are read later, while the
// response is written.
type fetchCursor struct {
	queue     record.QueueID
	part      record.PartitionID
	view      segment.View
	low, high int64           // lowest readable offset; offset of the next write
	appends   []record.Header // listed but not read yet
	next      int64           // offset after the listed appends
	ts        record.Micros   // timestamp of the last append that was listed; 0 if there was none
	errCode   string          // error code of the entry

	givenUp   retention.GivenUp
	skippedTo int64 // if the entry's offset is given up, the next offset that is not; otherwise 0
}

// handleFetch serves POST /api/v1/fetch. It reads records by offset from this node's applied state,
// without a lease or a cursor.
func (s *server) handleFetch(w http.ResponseWriter, r *http.Request, _ []string) error {
	body, err := s.readBody(w, r)
	if err != nil {
		return err
	}
	f, err := parseFetch(body)
	if err != nil {
		return err
	}
	cursors, err := s.waitForRecords(s.newLongPoll(r, f.wait()), f)
	if err != nil {
		return err
	}
	held := len(cursors) * entryMemory
	out := s.newStream(w, r, http.StatusOK)
	out.buf = append(make([]byte, 0, 4096), `{"entries":[`...)
	call := &fetchBudget{left: f.maxBytes}
	for i := range cursors {
		if i > 0 {
			out.buf = append(out.buf, ',')
		}
		if err := s.appendEntry(r.Context(), out, &f.entries[i], cursors[i], held, call); err != nil {
			return s.abort(r, out, err)
		}
		if !out.flushIfFull() {
			return nil
		}
	}
	out.buf = append(out.buf, "]}"...)
	out.finish()
	return nil
}

// waitForRecords waits until at least minBytes are available, an entry has an error, or the time is
// up. The memory of the cursors is reserved for each attempt, and released during the wait. The
// function closes poll.
func (s *server) waitForRecords(poll *longPoll, f *fetchRequest) ([]fetchCursor, error) {
	ctx := poll.request
	tenant := callerOf(ctx).tenantID
	defer poll.close()
	held := 0
	for {
		if err := s.reserveResponse(ctx, len(f.entries)*entryMemory); err != nil {
			return nil, err
		}
		cursors, ready, err := s.openCursors(ctx, f)
		if err != nil || ready || poll.isOver() {
			return cursors, err
		}
		if poll.waiter != nil {
			s.responses.release(ctx)
			if _, err := poll.wait(held); err != nil {
				return nil, err
			}
			continue
		}
		keys := f.watchKeys(tenant)
		held = f.memory() + len(keys)*watchKeyMemory
		if err := poll.reserve(held); err != nil {
			return nil, err
		}
		s.bodies.release(ctx) // only the parsed entries are still needed, not the body
		poll.waiter = s.opts.Broker.State().Watches().Watch(keys...)
		// The loop now reads the state again, so that it misses no push from before Watch.
		defer poll.waiter.Stop()
	}
}

// watchKeyMemory is the memory in bytes that waiting for one watch.Key takes.
const watchKeyMemory = 320

// watchKeys returns what a fetch waits for: appends to its partitions, and deletes of their queues.
// Duplicate keys are removed, because each duplicate would add work to a push.
func (f *fetchRequest) watchKeys(tenant [16]byte) []watch.Key {
	keys := make(map[watch.Key]bool)
	for _, e := range f.entries {
		keys[watch.Key{Tenant: tenant, Queue: e.queue, Partition: e.partition}] = true
		keys[watch.Key{Tenant: tenant, Queue: e.queue}] = true
	}
	return slices.AppendSeq(make([]watch.Key, 0, len(keys)), maps.Keys(keys))
}

func (f *fetchRequest) wait() time.Duration { return time.Duration(f.waitMs) * time.Millisecond }

// memory returns the memory of the entries in bytes.
func (f *fetchRequest) memory() (size int) {
	for _, e := range f.entries {
		size += partitionMemory + len(e.queue) + len(e.partition)
	}
	return size
}

// maxCachedAppends is how many listed appends a fetch keeps in memory before it writes its
// response. The entries share this number, but each entry keeps at least one append. Appends beyond
// the limit are listed again later.
const maxCachedAppends = 100

// openCursors returns a cursor for each entry. ready means that the fetch need not wait. That is
// the case if an entry has an error, if about minBytes are available, or if maxFetchRecords appends
// are available. The limit on appends exists because a waiting fetch lists its appends again after
// each push.
func (s *server) openCursors(ctx context.Context, f *fetchRequest) (cursors []fetchCursor, ready bool, err error) {
	tenant := callerOf(ctx).tenantID
	err = s.inTurnIf(ctx, len(f.entries) > freeLookups, func() error {
		cursors = make([]fetchCursor, len(f.entries))
		return s.opts.Broker.State().Read(func(rd *state.Reader) error {
			for i := range cursors {
				cursors[i].seek(rd, tenant, &f.entries[i])
			}
			return nil
		})
	})
	if err != nil {
		return nil, false, err
	}
	var unread []int // the entries that have records
	for i := range cursors {
		if cursors[i].errCode != "" {
			ready = true
		} else if cursors[i].next < cursors[i].high {
			unread = append(unread, i)
		}
	}
	var size int64
	listed := 0
	cached := max(maxCachedAppends/max(len(cursors), 1), 1)
	err = s.lookUpAll(ctx, len(unread), func(i int) error {
		e := &f.entries[unread[i]]
		cur := &cursors[unread[i]]
		// Only list what the decision to wait needs. The rest is listed while the response is
		// written, one entry at a time.
		wanted := min(max(f.minBytes-size, 1), int64(e.maxBytes))
		if listed >= maxFetchRecords {
			wanted = 1
		}
		n, err := cur.listAppends(wanted, maxFetchRecords)
		if err != nil {
			return fmt.Errorf("fetch %s/%s: %w", e.queue, e.partition, err)
		}
		size += n
		listed += len(cur.appends)
		if len(cur.appends) > cached {
			cur.appends = slices.Clone(cur.appends[:cached])
			last := cur.appends[cached-1]
			cur.next = last.Base + int64(last.Count)
			cur.ts = last.TS
		}
		return nil
	})
	return cursors, ready || size >= f.minBytes || listed >= maxFetchRecords, err
}

// seek fills in the bounds of the partition. If there is a record at the entry's offset, seek also
// sets the view to read from.
func (cur *fetchCursor) seek(rd *state.Reader, tenant [16]byte, e *fetchEntry) {
	cur.loadBounds(rd, tenant, e.queue, e.partition)
	if cur.errCode != "" {
		return
	}
	if e.offset < cur.low || e.offset > cur.high {
		cur.errCode = outOfRange
		return
	}
	cur.givenUp = rd.Removed(cur.queue).GivenUp
	cur.next = cur.givenUp.Skip(cur.part, e.offset)
	if cur.next > e.offset {
		cur.skippedTo = cur.next
	}
	if cur.next < cur.high {
		cur.view = rd.Segments(cur.queue)
	}
}

// loadBounds fills in the bounds of a partition. If the partition was never written, both bounds
// are 0 and ok is false.
func (cur *fetchCursor) loadBounds(
	rd *state.Reader, tenant [16]byte, queue, partition string,
) (p state.Partition, ok bool) {
	q, ok := rd.Queue(tenant, queue)
	if !ok {
		cur.errCode = unknownPartition
		return p, false
	}
	p, ok = rd.Partition(q.ID, partition)
	if ok {
		cur.queue = q.ID
		cur.part = p.ID
		cur.low = p.Start
		cur.high = p.Next
	}
	return p, ok
}

// appendBounds writes the end of an entry: its bounds and its error.
func (cur *fetchCursor) appendBounds(b []byte) []byte {
	b = appendInt(append(b, `,"highWatermark":`...), cur.high)
	b = appendInt(append(b, `,"logStartOffset":`...), cur.low)
	if cur.skippedTo != 0 {
		b = appendInt(append(b, `,"skippedTo":`...), cur.skippedTo)
	}
	if cur.errCode != "" {
		b = appendMember(append(b, ','), "error", cur.errCode)
	}
	return b
}

// listAppends finds the next appends, enough for this many bytes and records. It returns the
// approximate size of their records in bytes. A record counts with its payload, transaction ID and
// partition name (record.Weight minus recordOverhead).
func (cur *fetchCursor) listAppends(bytes, records int64) (size int64, err error) {
	cur.appends = cur.appends[:0]
	isDone := func() bool { return cur.next >= cur.high || size >= bytes || records <= 0 }
	if isDone() {
		return 0, nil
	}
	if cur.ts == 0 {
		h, _, err := cur.view.Find(cur.part, cur.next)
		if err != nil {
			return 0, err
		}
		cur.ts = h.TS
	}
	for h, err := range cur.view.Appends(cur.part, cur.ts, cur.next) {
		if err != nil {
			return 0, err
		}
		if h.Base > cur.next {
			break
		}
		wanted := h.Base + int64(h.Count) - cur.next
		cur.next += wanted
		cur.ts = h.TS
		if !cur.givenUp.Has(cur.part, h.Base) {
			recordBytes := int64(h.Weight)/int64(h.Count) - recordOverhead
			size += max(recordBytes, 1) * wanted
			records -= wanted
			cur.appends = append(cur.appends, h)
		}
		if isDone() {
			return size, nil
		}
	}
	// The headers have no gaps below the high watermark.
	return 0, fmt.Errorf("offset %d of partition %d: %w", cur.next, cur.part, record.ErrCorrupt)
}

// recordOverhead is the fixed part that record.Weight adds to every record.
const recordOverhead = 64

// errEntryFull stops reading when an entry has reached its limits.
var errEntryFull = errors.New("entry is full")

// readMemory returns the memory in bytes that reading the listed appends takes. The estimate
// includes the appends that will be listed next, so that the fetch rarely waits for memory a second
// time.
func (cur *fetchCursor) readMemory(maxBytes int) int {
	total := 0
	for _, h := range cur.appends {
		total += int(h.Ref.Len)
	}
	first := cur.appends[0].Base
	batches := int(min((cur.high-first)/(cur.next-first), maxFetchRecords))
	return appendsMemory(cur.appends, min(batches*total, maxBytes))
}

// fetchBudget is what remains of the maxBytes of a whole fetch. The first record of a fetch is
// returned however large it is.
type fetchBudget struct {
	left    int64
	started bool
	read    int64 // bytes of the appends that were read
	// perRecord is how many bytes each record counts in addition to its payload.
	perRecord int
	// keepsRecords says that the records stay in memory until the whole fetch is read. Such a fetch
	// ends early instead of waiting for more memory, because a request that waits has no share.
	keepsRecords bool
}

// maxFetchRead limits the bytes that a fetch reads, whether or not the bytes are returned. An
// append is read as a whole, so 1,024 entries that each want a record of a 32 MiB append would read
// 32 GiB.
const maxFetchRead = 256 << 20

// take reports whether a payload fits. After the first payload that does not fit, take always
// returns false.
func (b *fetchBudget) take(size int) bool {
	size += b.perRecord
	fits := !b.started || int64(size) <= b.left
	b.started = true
	b.left -= int64(size)
	return fits
}

// appendEntry writes one entry. Payloads are copied as they are stored. held is as for readEntry.
func (s *server) appendEntry(
	ctx context.Context, out *stream, e *fetchEntry, cur fetchCursor, held int, call *fetchBudget,
) error {
	out.buf = appendMember(append(out.buf, '{'), "queue", e.queue)
	out.buf = appendMember(append(out.buf, ','), "partition", e.partition)
	out.buf = append(out.buf, `,"records":[`...)
	var lastTS record.Micros // of the previous record; 0 if there is none
	var tsText []byte
	err := s.readEntry(ctx, e, cur, held, call, func(rec record.Record, ts record.Micros) error {
		if lastTS != 0 {
			out.buf = append(out.buf, ',')
		}
		if ts != lastTS {
			lastTS = ts
			tsText = appendTimestamp(tsText[:0], ts)
		}
		out.writeRecord(rec, tsText)
		if !out.flushIfFull() {
			return out.err
		}
		return nil
	})
	if err != nil {
		return err
	}
	out.buf = append(cur.appendBounds(append(out.buf, ']')), '}')
	return nil
}

// readEntry passes the records of one entry to visit, up to the limits of the entry and of the
// whole fetch. held is the memory in bytes that the fetch holds for all entries. cur is a copy, so
// that the listed appends are freed once the entry is read.
func (s *server) readEntry(
	ctx context.Context, e *fetchEntry, cur fetchCursor, held int, call *fetchBudget,
	visit func(rec record.Record, ts record.Micros) error,
) error {
	count, size := 0, 0 // records and payload bytes so far
	readAppend := func(_ int, body record.Body) error {
		h := body.Header()
		call.read += int64(h.Ref.Len)
		for rec, err := range body.Records() {
			switch {
			case err != nil:
				return err
			case rec.Offset < e.offset:
				continue
			case count == maxFetchRecords || (count > 0 && size+len(rec.Payload) > e.maxBytes),
				!call.take(len(rec.Payload)):
				return errEntryFull
			}
			count++
			size += len(rec.Payload)
			if err := visit(rec, h.TS); err != nil {
				return err
			}
		}
		return nil
	}
	for len(cur.appends) > 0 && call.left > 0 && call.read < maxFetchRead {
		memory := held + cur.readMemory(e.maxBytes)
		if call.keepsRecords && call.started && !s.responses.grow(ctx, s.responseShare(memory)) {
			call.left = 0
			break
		}
		if err := s.reserveResponse(ctx, memory); err != nil {
			return err
		}
		list := segment.NewListing(cur.queue, cur.appends)
		err := s.opts.Broker.Log(callerOf(ctx).Tenant).Bodies(ctx, &list, list.Appends, readAppend)
		if errors.Is(err, errEntryFull) {
			break
		}
		if err == nil {
			_, err = cur.listAppends(min(int64(e.maxBytes-size), call.left), int64(maxFetchRecords-count))
		}
		if err != nil {
			return fmt.Errorf("fetch %s/%s at %d: %w", e.queue, e.partition, e.offset, err)
		}
	}
	return nil
}

func (s *stream) writeRecord(rec record.Record, ts []byte) {
	b := appendInt(append(s.buf, `{"offset":`...), rec.Offset)
	b = jsontext.AppendQuoted(append(b, `,"transactionId":`...), rec.TxID)
	s.buf = append(b, `,"payload":`...)
	switch {
	case len(rec.Payload) == 0:
		s.buf = append(s.buf, "null"...)
	// A payload that this node cannot decrypt is shown as it is stored, which is normally valid
	// JSON. If it is not, it is sent as a string.
	case rec.Encrypted && !wellFormed(rec.Payload):
		s.buf = jsontext.AppendLossy(s.buf, rec.Payload)
	default:
		s.writeChunked(rec.Payload)
	}
	s.buf = append(append(append(s.buf, `,"ts":`...), ts...), '}')
}

func wellFormed(b []byte) bool {
	_, err := jsontext.Scan(b)
	return err == nil
}
