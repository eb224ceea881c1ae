package api

import (
	"context"
	"fmt"
	"net/http"
	"time"

	"queen/broker/command"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/internal/jsontext"
	"queen/internal/record"
)

// pushTimeout is how long a push may wait for its command to be stored.
const pushTimeout = 30 * time.Second

// handlePush serves POST /api/v1/push. A push is one command: all or nothing, with one timestamp
// for all its partitions (contract R6). The body is parsed in one pass. Payloads are not copied
// until they are written to the record blocks of the command.
func (s *server) handlePush(w http.ResponseWriter, r *http.Request, _ []string) error {
	body, err := s.readBody(w, r)
	if err != nil {
		return err
	}
	defer func() { s.buffers.put(body) }() // the push no longer refers to body by then
	p, ok := s.pushes.Get().(*pushRequest)
	if !ok {
		p = newPushRequest()
	}
	defer func() {
		if p.reset() {
			s.pushes.Put(p)
		}
	}()
	caller := callerOf(r.Context())
	p.tenant = caller.tenantID
	p.producer = []byte(caller.Subject)
	if err := p.parse(body); err != nil {
		return err
	}
	out := s.newStream(w, r, http.StatusCreated)
	if len(p.items) == 0 {
		out.buf = append(out.buf, "[]"...)
		out.finish()
		return nil
	}
	ids, err := s.ids.generate(len(p.items))
	if err != nil {
		return err
	}
	var result *state.PushResult
	err = s.creations.admit(r.Context(), p.countMissing, func(ctx context.Context) (err error) {
		result, err = s.proposePush(ctx, r.Context(), p, ids)
		return err
	})
	if err != nil {
		return err
	}
	stored := len(p.items)
	for _, a := range result.Appends {
		stored -= len(a.Duplicates)
	}
	s.messages.Add(int64(stored)) // a single update: Prometheus treats any decrease as a reset
	return p.render(out, &s.buffers, ids, result)
}

// countMissing returns how many queues and partitions the push would create.
func (p *pushRequest) countMissing(rd *state.Reader) (missing state.Counts) {
	ids := make([]record.QueueID, len(p.queues)) // 0: no such queue
	for i, name := range p.queues {
		if q, ok := rd.Queue(p.tenant, name); ok {
			ids[i] = q.ID
		} else {
			missing.Queues++
		}
	}
	for _, g := range p.groups {
		if _, ok := rd.Partition(ids[g.queue], g.partition); !ok {
			missing.Partitions++
		}
	}
	return missing
}

// proposePush stores a push. If the push is stale, because it was prepared for settings that have
// changed, nothing was stored, and propose prepares it again. Before that it waits until this node
// has applied something new: that is what made the push stale.
//
// ctx may outlast the request, but nothing is proposed again once the request has ended.
func (s *server) proposePush(ctx, request context.Context, p *pushRequest, ids idBatch) (*state.PushResult, error) {
	ctx, cancel := context.WithTimeout(ctx, pushTimeout)
	defer cancel()
	for {
		changed := s.opts.Broker.State().Changed()
		cmd, err := s.pushCommand(p, ids)
		if err != nil {
			return nil, err
		}
		applied, err := s.submitPush(ctx, cmd)
		if err != nil {
			return nil, err
		}
		result, ok := applied.(*state.PushResult)
		switch {
		case ok && result.Stale:
			select {
			case <-changed:
				continue
			case <-request.Done():
				return nil, request.Err()
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		case !ok || len(result.Appends) != len(p.groups):
			return nil, fmt.Errorf("push: unexpected result type %T", applied)
		}
		return result, nil
	}
}

// submitPush proposes a command from a pooled buffer and then releases the buffer. If the buffer is
// too large for the pool, submit keeps no reference to it, so that it can be garbage-collected as
// soon as the log has its own copy: storing and applying such a push is slow.
func (s *server) submitPush(ctx context.Context, cmd []byte) (any, error) {
	if cap(cmd) > maxPooledBuffer {
		return s.opts.Broker.Propose(ctx, command.KindPush, cmd)
	}
	applied, err := s.opts.Broker.Propose(ctx, command.KindPush, cmd)
	s.buffers.put(cmd)
	return applied, err
}

// pushCommand encodes the push into a buffer of the pool.
func (s *server) pushCommand(p *pushRequest, ids idBatch) ([]byte, error) {
	total := 0
	overhead := 64
	for _, g := range p.groups {
		overhead += len(g.partition) + 32
	}
	cmd := command.Push{Tenant: p.tenant, Appends: make([]command.PushAppend, len(p.groups))}
	var enc pushEncryptor
	err := s.opts.Broker.State().Read(func(rd *state.Reader) error {
		for i, name := range p.queues {
			q := command.PushQueue{Name: name}
			if meta, ok := rd.Queue(p.tenant, name); ok {
				q.Config = meta.Version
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
		err = s.prepareEncryption(&enc, p)
	}
	if err != nil {
		return nil, err
	}
	cmd.Key = uint64(enc.key.Fingerprint())
	sizes := enc.blockSizes(p)
	for i, g := range p.groups {
		total += sizes[i]
		cmd.Appends[i] = command.PushAppend{
			Queue:     g.queue,
			Partition: g.partition,
			Flags:     g.flags | enc.flag(g.queue),
			Count:     g.count,
		}
	}
	if total > command.MaxEntry {
		return nil, pushTooLarge(total)
	}
	out, blocks := cmd.AppendReserved(s.buffers.get(total+overhead), sizes)
	if 1+command.HeaderSize+len(out) > command.MaxEntry {
		return nil, pushTooLarge(len(out))
	}
	for i := range p.items {
		it := &p.items[i]
		m := segment.Message{
			ID:       ids.at(i),
			TxID:     p.bytes(it.tx),
			Trace:    p.bytes(it.trace),
			Producer: p.producer,
			Payload:  p.bytes(it.payload),
		}
		if enc.enabled {
			enc.encrypt(&m, p.groups[it.group].queue, i)
		}
		blocks[it.group] = segment.AppendMessage(blocks[it.group], m)
	}
	for i, g := range p.groups {
		// A block that outgrew its space was reallocated, and out may hold bytes of another push in
		// its place.
		if len(blocks[i]) != sizes[i] {
			return nil, fmt.Errorf("push: partition %q has %d bytes of records, %d were expected",
				g.partition, len(blocks[i]), sizes[i])
		}
	}
	return out, nil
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

// render writes one element per item, in input order. A duplicate gets the id and offset of the
// message that was stored first.
func (p *pushRequest) render(out *stream, buffers *bufferPool, ids idBatch, result *state.PushResult) error {
	progress := make([]appendProgress, len(p.groups))
	for i, a := range result.Appends {
		progress[i] = appendProgress{dups: a.Duplicates, next: a.Base}
	}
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
		it := &p.items[i]
		t := &progress[it.group]
		id := ids.at(i)
		offset := t.next
		status := "queued"
		if len(t.dups) > 0 && t.dups[0].Index == t.index {
			id = t.dups[0].ID
			offset = t.dups[0].Offset
			status = "duplicate"
			t.dups = t.dups[1:]
		} else {
			t.next++
		}
		t.index++
		if i > 0 {
			out.buf = append(out.buf, ',')
		}
		out.buf = p.appendItemResult(out.buf, i, id, it, names[p.groups[it.group].queue], status, offset)
		if !out.flushIfFull() {
			return nil // the client has disconnected; the push is stored
		}
	}
	out.buf = append(out.buf, ']')
	out.finish()
	return nil
}

func (p *pushRequest) appendItemResult(
	b []byte, index int, id [16]byte, it *pushItem, queue []byte, status string, offset int64,
) []byte {
	b = appendInt(append(b, `{"index":`...), int64(index))
	b = appendUUID(append(b, `,"message_id":"`...), id)
	b = append(b, `","transaction_id":`...)
	switch {
	case it.tx.size == 0:
		b = append(appendUUID(append(b, '"'), id), '"')
	case int(it.tx.offset) < len(p.body): // still as in the request, without escapes, so nothing needs to be escaped
		b = append(append(append(b, '"'), p.bytes(it.tx)...), '"')
	default:
		b = jsontext.AppendQuoted(b, p.bytes(it.tx))
	}
	b = append(append(b, `,"queueName":`...), queue...)
	b = append(append(append(b, `,"status":"`...), status...), '"')
	b = appendInt(append(b, `,"offset":`...), offset)
	return append(b, '}')
}
