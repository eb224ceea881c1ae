package api

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"time"

	"queen/broker/command"
	"queen/broker/dedup"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/internal/jsontext"
	"queen/stages/record"
)

// pushTimeout is how long a push may wait for its command to be stored.
const pushTimeout = 30 * time.Second

// handlePush serves POST /api/v1/push. A push is one command: all or nothing, with one timestamp
// for all its partitions (contract R6). The body is parsed in one pass. Payloads are not copied
// until they are written into the command.
func (s *server) handlePush(w http.ResponseWriter, r *http.Request, _ []string) error {
	if err := s.checkStorage(r.Context()); err != nil {
		return err
	}
	body, err := s.readBody(w, r)
	if err != nil {
		return err
	}
	defer func() { s.buffers.put(body) }() // runs last, when the push no longer refers to body
	p := s.newPush(r.Context())
	defer s.releasePush(p)
	if err := p.parse(body); err != nil {
		return err
	}
	out := s.newStream(w, r, http.StatusCreated)
	if len(p.items) == 0 {
		out.buf = append(out.buf, "[]"...)
		out.finish()
		return nil
	}
	ids, result, err := s.storePush(r.Context(), p)
	if err != nil {
		return err
	}
	return p.render(out, &s.buffers, ids, result)
}

// newPush returns an empty push of the caller. Pass it to releasePush after use.
func (s *server) newPush(ctx context.Context) *pushRequest {
	p, ok := s.pushes.Get().(*pushRequest)
	if !ok {
		p = newPushRequest()
	}
	p.tenant = callerOf(ctx).tenantID
	p.producer = []byte(callerOf(ctx).Subject)
	return p
}

func (s *server) releasePush(p *pushRequest) {
	if p.reset() {
		s.pushes.Put(p)
	}
}

// storePush stores a push with at least one record, within the limits on queues and partitions.
func (s *server) storePush(request context.Context, p *pushRequest) (ids idBatch, result *state.PushResult, err error) {
	if ids, err = s.ids.generate(len(p.items)); err != nil {
		return ids, nil, err
	}
	err = s.creations.admit(request, p.countMissing, func(ctx context.Context) (err error) {
		result, err = s.proposePush(ctx, request, p, ids)
		return err
	})
	if err == nil {
		s.countPushed(p, result)
	}
	return ids, result, err
}

func (s *server) countPushed(p *pushRequest, result *state.PushResult) {
	stored := len(p.items) - len(p.omitted)
	for _, a := range result.Appends {
		stored -= len(a.Duplicates)
	}
	// Update the counter only once. Subtracting the duplicates afterwards would look like a reset
	// to Prometheus.
	s.messages.Add(int64(stored))
}

// countMissing returns how many queues and partitions the push would create.
func (p *pushRequest) countMissing(rd *state.Reader) (missing state.Counts) {
	ids := make([]record.QueueID, len(p.queues)) // 0: no such queue
	groups := make([]int, len(p.queues))
	var unknown []string
	for i, name := range p.queues {
		if q, ok := rd.Queue(p.tenant, name); ok {
			ids[i] = q.ID
			groups[i] = len(rd.Consumers(q.ID).Groups())
		} else {
			unknown = append(unknown, name)
		}
	}
	missing.Queues = rd.NewNames(p.tenant, unknown...)
	for _, g := range p.groups {
		if _, ok := rd.Partition(ids[g.queue], g.partition); !ok {
			missing.Partitions += max(groups[g.queue], 1)
		}
	}
	return missing
}

// proposePush stores a push. A push that repeats very many transaction IDs takes several commands.
// Each command finds some of the duplicates, and only the last command stores anything.
func (s *server) proposePush(
	ctx, request context.Context, p *pushRequest, ids idBatch,
) (result *state.PushResult, err error) {
	attempt := func(ctx context.Context) (stale bool, err error) {
		cmd, err := s.pushCommand(p, ids)
		if err == nil {
			result, err = s.submitPush(ctx, cmd)
		}
		return err == nil && result.Stale, err
	}
	for len(p.omitted) < len(p.items) {
		if err := s.retryStale(ctx, request, attempt); err != nil || !result.Unfinished {
			return result, err
		}
		// IDs that have just left the deduplication window cost as much to look up as duplicates,
		// but cannot be omitted. If such IDs use up most of a command's lookups (dedup.MaxEntries),
		// another attempt would make too little progress.
		if p.omitDuplicates(ids, result) < dedup.MaxEntries/2 {
			return nil, errTooManyRepeats()
		}
		if err := request.Err(); err != nil {
			return nil, err
		}
	}
	return &state.PushResult{}, nil
}

func errTooManyRepeats() error {
	return newError(codeTooLarge, fmt.Sprintf(
		"this request repeats too many transaction ids that have just left the deduplication window: "+
			"send fewer than %d at a time", dedup.MaxEntries))
}

// omitDuplicates leaves the duplicates of an unfinished push out of later commands, and returns
// their number.
func (p *pushRequest) omitDuplicates(ids idBatch, result *state.PushResult) int {
	if p.omitted == nil {
		p.omitted = make(map[int]state.Duplicate)
	}
	before := len(p.omitted)
	outcomes := newPushOutcomes(p, ids, result)
	for i := range p.items {
		it, id, offset, duplicate := outcomes.next()
		if duplicate && !p.isOmitted(i) {
			p.omitted[i] = state.Duplicate{Offset: offset, ID: id}
			p.groups[it.group].count--
			p.groups[it.group].size -= p.recordSize(it, int(it.payload.size))
		}
	}
	return len(p.omitted) - before
}

func (p *pushRequest) isOmitted(item int) bool {
	_, omitted := p.omitted[item]
	return omitted
}

// retryStale calls attempt to prepare and propose a command with records. The command is stale if
// it was prepared for queue settings that have since changed. Then nothing was stored, and attempt
// is called again. The retry first waits until this node has applied another entry, because the
// node may not know the new settings yet.
//
// request is the context of the HTTP request. ctx may outlast it, but there is no retry once the
// request has ended.
func (s *server) retryStale(ctx, request context.Context, attempt func(context.Context) (stale bool, err error)) error {
	ctx, cancel := context.WithTimeout(ctx, pushTimeout)
	defer cancel()
	for {
		changed := s.opts.Broker.State().Changed()
		if stale, err := attempt(ctx); !stale {
			return err
		}
		select {
		case <-changed:
		case <-request.Done():
			return request.Err()
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// submitPush proposes a command from a pooled buffer and then releases the buffer. If the buffer is
// too large for the pool, submitPush keeps no reference. The buffer can then be garbage-collected
// as soon as the raft log has its own copy, long before such a large push is stored and applied.
func (s *server) submitPush(ctx context.Context, cmd []byte) (*state.PushResult, error) {
	if cap(cmd) <= maxPooledBuffer {
		defer s.buffers.put(cmd)
	}
	return propose[*state.PushResult](ctx, s, command.KindPush, cmd)
}

// pushCommand encodes the push into a buffer of the pool.
func (s *server) pushCommand(p *pushRequest, ids idBatch) ([]byte, error) {
	total := 0
	overhead := 64
	for _, g := range p.groups {
		overhead += len(g.partition) + 32
	}
	cmd := command.Push{Tenant: p.tenant, Appends: make([]command.PushAppend, 0, len(p.groups))}
	var enc pushEncryptor
	costs := make([]queueCost, len(p.queues))
	err := s.opts.Broker.State().Read(func(rd *state.Reader) error {
		for i, name := range p.queues {
			q := command.PushQueue{Name: name}
			if meta, ok := rd.Queue(p.tenant, name); ok {
				q.Config = meta.Version
				costs[i] = queueCost{groups: len(rd.Consumers(meta.ID).Groups()), buckets: rd.DedupBuckets(meta.ID)}
				if meta.EncryptionEnabled() {
					enc.addQueue(i, len(p.queues), meta)
				}
			}
			cmd.Queues = append(cmd.Queues, q)
			overhead += len(name) + 16
		}
		return nil
	})
	if err == nil {
		err = cmp.Or(p.checkCost(costs), s.prepareEncryption(&enc, p))
	}
	if err != nil {
		return nil, err
	}
	cmd.Key = uint64(enc.key.Fingerprint())
	groupSizes := enc.blockSizes(p)
	sizes := groupSizes[:0] // sizes of the appends, which omit the empty groups
	for i := range p.groups {
		g := &p.groups[i]
		if g.count == 0 {
			continue
		}
		g.position = len(cmd.Appends)
		total += groupSizes[i]
		sizes = append(sizes, groupSizes[i])
		cmd.Appends = append(cmd.Appends, command.PushAppend{
			Queue:     g.queue,
			Partition: g.partition,
			Flags:     g.flags | enc.flag(g.queue),
			Count:     g.count,
		})
	}
	if total > command.MaxEntry {
		return nil, pushTooLarge(total)
	}
	out, blocks := cmd.AppendReserved(s.buffers.get(total+overhead), sizes)
	if 1+command.HeaderSize+len(out) > command.MaxEntry {
		return nil, pushTooLarge(len(out))
	}
	for i := range p.items {
		if p.isOmitted(i) {
			continue
		}
		it := &p.items[i]
		g := &p.groups[it.group]
		m := segment.Message{
			ID:       ids.at(i),
			TxID:     p.bytes(it.tx),
			Trace:    p.bytes(it.trace),
			Producer: p.producer,
			Payload:  p.bytes(it.payload),
		}
		if enc.enabled {
			enc.encrypt(&m, g.queue, i)
		}
		blocks[g.position] = segment.AppendMessage(blocks[g.position], m)
	}
	for i, a := range cmd.Appends {
		// Each block is a slice of out. A block that outgrew its space was reallocated, so its
		// place in out may still hold the bytes of an earlier push.
		if len(blocks[i]) != sizes[i] {
			return nil, fmt.Errorf("push: partition %q has %d bytes of records, %d were expected",
				a.Partition, len(blocks[i]), sizes[i])
		}
	}
	return out, nil
}

// Limits on the work of one push, during which all other writes wait.
const (
	maxPushCursors = 100_000 // consumer cursors to update; each costs as much as three records
	// maxPushLookups limits the transaction IDs of a push times queueCost.buckets. It allows the
	// largest push to a queue whose deduplication window is one day.
	maxPushLookups = 2_500_000
)

// queueCost has the factors that multiply the work of a push to a queue.
type queueCost struct {
	groups  int // consumer groups, each with a cursor in every partition
	buckets int // hours of the deduplication window in which the queue received records
}

// checkCost rejects a push that would take too long, given the cost of each of its queues.
func (p *pushRequest) checkCost(costs []queueCost) error {
	cursors := 0
	for _, g := range p.groups {
		cursors += costs[g.queue].groups
	}
	if cursors > maxPushCursors {
		return newError(codeTooLarge, fmt.Sprintf(
			"the partitions of this push times their consumer groups are %d, at most %d are allowed: split it",
			cursors, maxPushCursors))
	}
	lookups := 0
	for _, it := range p.items {
		if it.tx.size > 0 {
			lookups += costs[p.groups[it.group].queue].buckets
		}
	}
	if lookups > maxPushLookups {
		return newError(codeTooLarge, fmt.Sprintf(
			"the transaction ids of this push times the hours in their deduplication window are %d, "+
				"at most %d are allowed: split it", lookups, maxPushLookups))
	}
	return nil
}

func pushTooLarge(n int) error {
	return newError(codeTooLarge, fmt.Sprintf("the push has %d bytes encoded, at most %d are allowed",
		n, command.MaxEntry))
}

// appendProgress tracks the records of one append while its items are rendered.
type appendProgress struct {
	index int // position of the next record in the append
	dups  []state.Duplicate
	next  int64 // offset of the next stored record
}

// pushOutcomes yields what became of each item of a push, in input order.
type pushOutcomes struct {
	request  *pushRequest
	ids      idBatch
	progress []appendProgress
	index    int
}

func newPushOutcomes(p *pushRequest, ids idBatch, result *state.PushResult) *pushOutcomes {
	o := &pushOutcomes{request: p, ids: ids, progress: make([]appendProgress, len(p.groups))}
	for i, g := range p.groups {
		if g.count > 0 {
			a := &result.Appends[g.position]
			o.progress[i] = appendProgress{dups: a.Duplicates, next: a.Base}
		}
	}
	return o
}

// next returns the next item. A duplicate gets the id and offset of the record that was stored
// first.
func (o *pushOutcomes) next() (it *pushItem, id [16]byte, offset int64, duplicate bool) {
	it = &o.request.items[o.index]
	first, omitted := o.request.omitted[o.index]
	if omitted {
		o.index++
		return it, first.ID, first.Offset, true
	}
	t := &o.progress[it.group]
	duplicate = len(t.dups) > 0 && t.dups[0].Index == t.index
	if duplicate {
		id = t.dups[0].ID
		offset = t.dups[0].Offset
		t.dups = t.dups[1:]
	} else {
		id = o.ids.at(o.index)
		offset = t.next
		t.next++
	}
	t.index++
	o.index++
	return it, id, offset, duplicate
}

// render writes one element per item, in input order.
func (p *pushRequest) render(out *stream, buffers *bufferPool, ids idBatch, result *state.PushResult) error {
	outcomes := newPushOutcomes(p, ids, result)
	names := make([][]byte, len(p.queues))
	for i, q := range p.queues {
		names[i] = jsontext.AppendQuoted(nil, q)
	}
	size := len(p.items) * 220
	if size > out.threshold {
		out.tryEnlarge()
	}
	out.buf = append(buffers.getBounded(min(size, out.threshold+1024)), '[')
	defer func() { buffers.put(out.buf) }()
	for i := range p.items {
		it, id, offset, duplicate := outcomes.next()
		if i > 0 {
			out.buf = append(out.buf, ',')
		}
		out.buf = p.appendItemResult(out.buf, i, id, it, names[p.groups[it.group].queue], duplicate, offset)
		if !out.flushIfFull() {
			return nil // the client has disconnected; the push is stored
		}
	}
	out.buf = append(out.buf, ']')
	out.finish()
	return nil
}

func (p *pushRequest) appendItemResult(
	b []byte, index int, id [16]byte, it *pushItem, queue []byte, duplicate bool, offset int64,
) []byte {
	b = appendInt(append(b, `{"index":`...), int64(index))
	b = appendUUID(append(b, `,"message_id":"`...), id)
	b = p.appendTransactionID(append(b, `","transaction_id":`...), it, id)
	b = append(append(b, `,"queueName":`...), queue...)
	if duplicate {
		b = append(b, `,"status":"duplicate","offset":`...)
	} else {
		b = append(b, `,"status":"queued","offset":`...)
	}
	return append(appendInt(b, offset), '}')
}

// appendTransactionID appends the transaction id of an item as a JSON string. An item without a
// transaction id gets its message id instead.
func (p *pushRequest) appendTransactionID(b []byte, it *pushItem, id [16]byte) []byte {
	switch {
	case it.tx.size == 0:
		return append(appendUUID(append(b, '"'), id), '"')
	case int(it.tx.offset) < len(p.body):
		// The id points into the request body, so it had no escapes there and needs none here.
		return append(append(append(b, '"'), p.bytes(it.tx)...), '"')
	}
	return jsontext.AppendQuoted(b, p.bytes(it.tx))
}
