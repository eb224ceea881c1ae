package api

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"

	"queen/broker/command"
	"queen/broker/protocol"
	"queen/broker/service"
	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/broker/state/kv"
	"queen/internal/base/jsontext"
	"queen/stages/record"
)

// Limits of a transaction, besides those of its acks, pushes and timers.
const (
	maxTransactionOps  = 50_000
	maxTransactionKV   = 64
	maxTransactionKeys = 256
)

// transaction is a validated transaction. The timer and dead letter routes use it too.
type transaction struct {
	push, scheduled pushRequest
	acks            []ackItem
	isAck           []bool // one element for each ack or pushed item, in the order of the request
	leases          []consume.LeaseID
	kv              []kv.Op
	timers          []timerOp
	timerBytes      int64 // of the payloads of timers, after decompression
	deadLetters     []consume.LetterID
	addressee       string // see command.Transaction.Addressee

	cursors []command.CursorAcks // the resolved acks
}

// handleTransaction serves POST /api/v1/transaction. The status is 200 even after a rollback.
func (s *server) handleTransaction(w http.ResponseWriter, r *Request, _ []string) error {
	t, err := s.parseTransaction(w, r)
	if err != nil {
		return asBadBody(err)
	}
	if err := t.push.checkIdempotencyKey(r); err != nil {
		return err
	}

	rawID, err := r.Call.NewID()
	if err != nil {
		return err
	}
	id := string(appendUUID(nil, rawID))

	if t.cursors, err = s.resolveAcks(r, t.acks); err != nil {
		return err
	}

	result := &state.TransactionResult{Rollback: state.RollbackAck}
	if !slices.ContainsFunc(t.acks, func(it ackItem) bool { return it.failure != "" }) {
		if result, err = s.runTransaction(r, t); err != nil {
			return err
		}
	}
	if result.Rollback != 0 {
		return WriteJSON(w, http.StatusOK, t.rollbackResponse(id, result))
	}

	out := s.newStream(w, r, http.StatusOK)
	out.buf = append(appendField([]byte("{"), "transactionId", id), `,"success":true,"results":[`...)
	if err := t.writeResults(out, result); err != nil {
		return s.abort(r, out, err)
	}
	out.buf = append(out.buf, "]}"...)
	out.finish()
	return nil
}

func (s *server) parseTransaction(w http.ResponseWriter, r *Request) (*transaction, error) {
	var operations, leases, kvOps, timers, positions jsontext.Value
	body, err := s.decodeBody(w, r,
		field{name: "operations", to: payloadContainer{to: &operations, levels: 4}},
		field{name: "requiredLeases", to: &leases},
		field{name: "kv", to: &kvOps},
		field{name: "timers", to: &timers},
		field{name: "positions", to: &positions})
	if err != nil {
		return nil, err
	}

	t := new(transaction)
	t.push.Body = body.Text()
	t.push.cursor = *body
	c := &t.push.cursor
	if err := cmp.Or(
		decodeList(c, operations, "operations", maxTransactionOps, func() error { return t.parseOperation(c) }),
		decodeList(c, leases, "requiredLeases", maxAckCursors, func() error { return t.parseLease(c) }),
		decodeList(c, timers, "timers", maxTimerOps, func() error { return s.parseTimerOp(r, t, c) }),
		decodeList(c, positions, "positions", 1, func() error {
			return BadRequestf("positions are not supported: use the seek route of the consumer group")
		}),
		t.parseKV(kvOps),
	); err != nil {
		return nil, err
	}

	if len(t.isAck)+len(t.kv)+len(t.timers) == 0 {
		return nil, BadRequestf("the transaction is empty: it needs operations, kv or timers")
	}
	t.lendLease()
	return t, nil
}

func (t *transaction) parseOperation(c *jsontext.Cursor) error {
	kind, hasItems, err := peekOperation(c)
	if err != nil {
		return err
	}

	typeField := field{name: "type", to: &kind}
	switch {
	case kind == "ack":
		var f ackFields
		if err := decodeIgnoring(c, poppedFields(), append(f.fields(), typeField)...); err != nil {
			return err
		}
		it, err := f.item(len(t.isAck), "")
		t.acks = append(t.acks, it)
		t.isAck = append(t.isAck, true)
		return err
	case kind != "push":
		return BadRequestf("operation %d has the type %.32q: use push or ack", len(t.isAck), kind)
	case !hasItems: // the operation itself is the only item
		return t.parseItem(c, producerField, "type")
	}
	return decodeObject(c, typeField, field{name: "items", to: func() error {
		return c.Array(func(int) error { return t.parseItem(c, producerField) })
	}})
}

// peekOperation returns what decides the fields of the next operation, without moving the cursor.
func peekOperation(c *jsontext.Cursor) (kind string, hasItems bool, err error) {
	defer c.Seek(c.Offset())
	err = c.Object(func(name jsontext.Name) error {
		if name.Is("type") {
			return field{name: "type", to: &kind}.decode(c)
		}
		next, _ := c.Peek()
		hasItems = hasItems || (name.Is("items") && next != jsontext.Null)
		return skipValue(c, 2)
	})
	return kind, hasItems, err
}

func (t *transaction) parseItem(c *jsontext.Cursor, ignored ...string) error {
	t.isAck = append(t.isAck, false)
	if len(t.isAck) > maxTransactionOps {
		return service.Errorf(protocol.CodeTooLarge,
			"a transaction may have at most %d acks and messages", maxTransactionOps)
	}
	return t.push.parseItem(c, ignored...)
}

func (t *transaction) parseLease(c *jsontext.Cursor) error {
	var text string
	err := field{name: "a required lease", to: &text}.decode(c)
	if id := parseLeaseID([]byte(text)); text != "" && !slices.Contains(t.leases, id) {
		t.leases = append(t.leases, id)
	}
	return err
}

// lendLease gives the request's lease to the acks that name no lease, if the request names exactly
// one lease. The acks are then rejected once that lease has ended. Older clients send leases only
// as requiredLeases.
func (t *transaction) lendLease() {
	named := make(map[consume.LeaseID]bool)
	for _, id := range t.leases {
		named[id] = true
	}
	for i := range t.acks {
		named[t.acks[i].ack.Lease] = true
	}
	delete(named, consume.LeaseID{})
	if len(named) != 1 {
		return
	}

	for id := range named {
		for i := range t.acks {
			t.acks[i].ack.Lease = id
		}
	}
}

func (t *transaction) parseKV(list jsontext.Value) (err error) {
	if list.Absent() {
		return nil
	}
	if t.kv, err = kv.ParseBatch(list.Text); err != nil {
		return fromKVError(err)
	}

	keys := 0
	for _, op := range t.kv {
		if op.Kind == kv.GetPrefix {
			e := service.NewError(protocol.CodeKVBadRequest, "getPrefix is not allowed in a transaction")
			e.Reason = "kv_get_prefix_not_allowed_in_transaction"
			return e
		}
		keys += max(len(op.Keys), 1)
	}

	if len(t.kv) > maxTransactionKV || keys > maxTransactionKeys {
		return BadRequestf("a transaction may have at most %d KV operations with %d keys, this one has %d with %d",
			maxTransactionKV, maxTransactionKeys, len(t.kv), keys)
	}
	return nil
}

// runTransaction applies a transaction, with the same checks that each part would get on its own
// route.
func (s *server) runTransaction(r *Request, t *transaction) (result *state.TransactionResult, err error) {
	if err := s.authorizeTransaction(r, t); err != nil {
		return nil, err
	}
	if len(t.push.Items)+len(t.scheduled.Items) > 0 {
		if err := r.Call.CheckStorage(r.Context()); err != nil {
			return nil, err
		}
	}
	if err := s.admitKV(r, t.kv); err != nil {
		return nil, err
	}
	if err := s.checkReplacedTimers(r, t); err != nil {
		return nil, err
	}
	if err := cmp.Or(r.Call.FitTopics(&t.push.Push), r.Call.FitTopics(&t.scheduled.Push)); err != nil {
		return nil, err
	}

	cmd := t.command(r.Call.Tenant())
	refusal, err := s.proposeAcks(r.Context(), r.Call, t.cursors, func(ctx context.Context) (err error) {
		result, err = r.Call.Transact(ctx, cmd, &t.push.Push, &t.scheduled.Push)
		return err
	})
	if err == nil && refusedDeadLetter(result.Acks) {
		return nil, refusal
	}
	return result, err
}

// authorizeTransaction keeps a transaction within the caller's queues. resolveAcks has checked the
// acks.
func (s *server) authorizeTransaction(r *Request, t *transaction) error {
	if r.Call.Queues() == nil {
		return nil
	}
	if len(t.kv) > 0 { // KV entries belong to no queue
		return service.LimitedTokenError()
	}

	queues := slices.Clone(t.push.Queues)
	for _, op := range t.timers {
		queues = append(queues, op.Queue)
	}
	if err := r.Call.RequireIn(service.AccessWriteOnly, queues...); err != nil {
		return err
	}
	return s.authorizeLeases(r, t.leases...)
}

// command returns the command without its records, which Call.Transact adds. The command shares its
// acks with t.cursors.
func (t *transaction) command(tenant record.TenantID) command.Transaction {
	cmd := command.Transaction{Tenant: tenant, Acks: t.cursors, Leases: t.leases, DeadLetters: t.deadLetters}
	cmd.Addressee = t.addressee
	if len(t.kv) > 0 {
		cmd.KV = command.KV{Tenant: cmd.Tenant, Ops: t.kv}.Append(nil)
	}
	records := t.scheduled.Items // one for each timer that is scheduled
	for _, op := range t.timers {
		if !op.Cancel {
			op.Append = int(records[0].Group)
			records = records[1:]
		}
		cmd.Timers = append(cmd.Timers, op.TimerOp)
	}
	keepCallOrder(cmd.Timers)
	return cmd
}

// writeResults writes the results of a committed transaction: acks and pushed items, then KV
// operations, then timers. The index counts through all of these results.
func (t *transaction) writeResults(out *stream, result *state.TransactionResult) error {
	index := 0
	begin := func(kind string) {
		if index > 0 {
			out.buf = append(out.buf, ',')
		}
		out.flushIfFull()
		out.buf = appendField(append(appendInt(append(out.buf, `{"index":`...), int64(index)), ','), "type", kind)
		index++
	}

	acks := t.acks
	var pushed service.Outcomes
	if result.Push != nil {
		pushed = t.push.Outcomes(result.Push)
	}
	for _, isAck := range t.isAck {
		if isAck {
			begin("ack")
			ack, _ := acks[0].outcome(result.Acks)
			out.buf = jsontext.AppendQuoted(append(out.buf, `,"success":true,"transactionId":`...), acks[0].txID)
			out.buf = append(appendBool(append(out.buf, `,"error":null,"dlq":`...), ack.DeadLettered), '}')
			acks = acks[1:]
			continue
		}

		begin("push")
		it, id, _, duplicate := pushed.Next()
		b := t.push.appendTransactionID(append(out.buf, `,"success":true,"transactionId":`...), it, id)
		b = appendUUID(append(b, `,"messageId":"`...), id)
		b = appendField(append(b, `",`...), "queueName", t.push.Queues[t.push.Groups[it.Group].Queue])
		if duplicate {
			b = append(b, `,"duplicate":true`...)
		}
		out.buf = append(b, '}')
	}

	for i := range t.kv {
		begin("kv")
		out.buf = appendInt(append(out.buf, `,"opIndex":`...), int64(i))
		out.writeResultFields(&result.KV.Results[i])
	}

	for i, op := range t.timers {
		begin("timer")
		fields, err := AppendJSON(nil, op.response(i, result.Timers[i]))
		if err != nil {
			return err
		}
		out.buf = append(append(out.buf, ','), fields[1:]...)
	}
	return out.err
}

func (t *transaction) rollbackResponse(id string, result *state.TransactionResult) protocol.RollbackResponse {
	resp := protocol.RollbackResponse{TransactionID: id, Reason: "rejected_ack", Results: []any{}}
	text := "transaction rolled back: "
	switch result.Rollback {
	case state.RollbackAck:
		text += t.describeRejectedAck(result.Acks)
	case state.RollbackLease:
		text += "a required lease is invalid or expired"
	case state.RollbackDuplicate:
		resp.Reason = "duplicate"
		var first *service.PushItem
		first, resp.Duplicates = t.findDuplicates(result.Refused)
		g := t.push.Groups[first.Group]
		text = fmt.Sprintf("QDUP %stransactionId %.256q was already pushed to partition %q of queue %q",
			text, t.push.Bytes(first.TxID), g.Partition, t.push.Queues[g.Queue])
	case state.RollbackKV:
		conflict := result.KV.Conflict
		resp.Reason = "kv_precondition"
		resp.FailedPrecondition = &protocol.FailedPrecondition{
			FailedIndex: len(t.isAck) + conflict.FailedIndex,
			KVReason:    conflict.Reason,
			Version:     conflict.Version,
			Value:       conflict.Value,
		}
		text += fmt.Sprintf("required KV operation %d failed (%s)", conflict.FailedIndex, conflict.Reason)
	}

	resp.Error = protocol.Text(text)
	return resp
}

// findDuplicates returns the first duplicate item, and the indexes of all of them among the acks and items.
func (t *transaction) findDuplicates(refused *state.PushResult) (first *service.PushItem, indexes []int) {
	outcomes := t.push.Outcomes(refused)
	for i, isAck := range t.isAck {
		if isAck {
			continue
		}
		if it, _, _, duplicate := outcomes.Next(); duplicate {
			first = cmp.Or(first, it)
			indexes = append(indexes, i)
		}
	}
	return first, indexes
}

// describeRejectedAck explains the first ack that has no effect. results is nil if some ack could
// not be resolved.
func (t *transaction) describeRejectedAck(results state.AckResults) string {
	for i := range t.acks {
		it := &t.acks[i]
		if results == nil && it.failure == "" {
			continue
		}
		if result, failure := it.outcome(results); failure != "" || result.Noop {
			return fmt.Sprintf("ack of %.256q: %s", it.txID, cmp.Or(failure, "it was already acknowledged"))
		}
	}
	return "an ack was rejected"
}
