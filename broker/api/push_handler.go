package api

import (
	"net/http"
	"slices"

	"queen/broker/service"
	"queen/internal/base/jsontext"
)

// handlePush serves POST /api/v1/push. A push is one command: all or nothing, with one timestamp
// for all its partitions. The body is parsed in one pass. Payloads are not copied
// until they are written into the command.
func (s *server) handlePush(w http.ResponseWriter, r *Request, _ []string) error {
	if err := r.Call.CheckStorage(r.Context()); err != nil {
		return err
	}

	body, err := s.readBody(w, r)
	if err != nil {
		return err
	}
	defer func() { r.Call.Recycle(body) }() // runs last, when the push no longer refers to body

	p, ok := s.pushes.Get().(*pushRequest)
	if !ok {
		p = new(pushRequest)
	}
	defer s.releasePush(p)

	if err := p.parse(body); err != nil {
		return err
	}
	if err := p.checkIdempotencyKey(r); err != nil {
		return err
	}

	out := s.newStream(w, r, http.StatusCreated)
	if len(p.Items) == 0 {
		out.buf = append(out.buf, "[]"...)
		out.finish()
		return nil
	}

	outcomes, err := r.Call.Push(&p.Push)
	if err != nil {
		return err
	}
	return p.render(out, outcomes)
}

// checkIdempotencyKey rejects a request that relies on that header to make its retries safe.
func (p *pushRequest) checkIdempotencyKey(r *Request) error {
	lacksID := func(it service.PushItem) bool { return it.TxID.Size == 0 }
	if r.Header.Get("Idempotency-Key") != "" && slices.ContainsFunc(p.Items, lacksID) {
		return BadRequestf("the header Idempotency-Key deduplicates nothing: give each item a transactionId")
	}
	return nil
}

func (s *server) releasePush(p *pushRequest) {
	if p.reset() {
		s.pushes.Put(p)
	}
}

// render writes one element per item, in input order.
func (p *pushRequest) render(out *stream, outcomes service.Outcomes) error {
	names := make([][]byte, len(p.Queues))
	for i, q := range p.Queues {
		names[i] = jsontext.AppendQuoted(nil, q)
	}

	size := len(p.Items) * 220
	if size > out.threshold {
		out.tryEnlarge()
	}
	out.buf = append(out.call.Buffer(min(size, out.threshold+1024)), '[')
	defer func() { out.call.Recycle(out.buf) }()

	for i := range p.Items {
		it, id, offset, duplicate := outcomes.Next()
		if i > 0 {
			out.buf = append(out.buf, ',')
		}
		out.buf = p.appendItemResult(out.buf, i, id, it, names[p.Groups[it.Group].Queue], duplicate, offset)
		if !out.flushIfFull() {
			return nil // the client has disconnected; the push is stored
		}
	}

	out.buf = append(out.buf, ']')
	out.finish()
	return nil
}

func (p *pushRequest) appendItemResult(
	b []byte, index int, id [16]byte, it *service.PushItem, queue []byte, duplicate bool, offset int64,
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
func (p *pushRequest) appendTransactionID(b []byte, it *service.PushItem, id [16]byte) []byte {
	switch {
	case it.TxID.Size == 0:
		return append(appendUUID(append(b, '"'), id), '"')
	case int(it.TxID.Offset) < len(p.Body):
		// The id points into the request body, so it had no escapes there and needs none here.
		return append(append(append(b, '"'), p.Bytes(it.TxID)...), '"')
	}
	return jsontext.AppendQuoted(b, p.Bytes(it.TxID))
}
