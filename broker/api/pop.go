package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"queen/broker/command"
	"queen/broker/protocol"
	"queen/broker/raftnode"
	"queen/broker/segment"
	"queen/broker/segment/encryption"
	"queen/broker/service"
	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/broker/state/watch"
	"queen/internal/base/jsontext"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

const (
	defaultBatch     = 200
	defaultPopMillis = 30_000
	maxPopMillis     = int(consume.MaxWait / 1000)
	maxPopBytes      = 16 << 20 // see consume.Pop.MaxBytes
	// autopilotShare applies to a pop with autopilot=true, for which the broker chooses the number
	// of partitions. Such a pop takes about 1/16 of the ready partitions, and leaves the rest for
	// other consumers.
	autopilotShare = 16
	// popGrace is how long after its timeout a pop may wait for a command. A pop waits like this at
	// most twice: for its own command, and for the release of its lease. Clients give up 5 s after
	// the timeout.
	popGrace = 2 * time.Second
	// popBufferSize is the size in bytes with which the buffer of a response starts.
	popBufferSize = 64 << 10
	// popRetryDelay is the pause of a waiting pop while there is no leader.
	popRetryDelay = 100 * time.Millisecond
	// rejectionMemory is the memory in bytes of an element of popRequest.rejected.
	rejectionMemory = 512
	// manyQueues limits the work of a pop by namespace or task. Each such pop visits all queues of
	// its tenant, and one push wakes all such pops of a group. So if the tenant has at least this
	// many queues, the pop counts as a long read and waits for the tenant's turn
	// (state.State.InTurn).
	manyQueues = 256
)

// popRequest is one pop: its parameters and its progress.
type popRequest struct {
	// template is the basis of each command that the pop proposes. Its Queue is empty for a pop by
	// namespace or task. Its Partitions is 0 if the broker chooses the number (autopilot).
	template        command.Pop
	namespace, task string
	wait            bool
	timeout         time.Duration
	autoAck         bool
	autopilot       bool
	conflationGiven bool
	raw             bool // "data" is the stored payload, even for a Kafka record
	autoCreate      bool // the pop may create its queue

	began     record.Micros // safe time when the pop first looked for messages
	joined    bool          // the group was seen to exist
	conflates bool          // the group uses conflation, as far as the pop knows
	cmd       command.Pop   // the last command proposed
	unknown   bool          // the outcome of cmd is unknown
	creates   bool          // cmd creates the group
	// missingAt is the latest safe time at which the pop's queue did not exist, or 0.
	missingAt record.Micros
	// ackAfterRead replaces autoAck on a node with a damaged file. autoAck would complete messages
	// that may then be unreadable, so the pop takes a lease, reads the messages, and acks them itself.
	ackAfterRead bool

	// These fields concern queues with groupIdleSeconds (keepalive.go).
	canExpire bool             // the group is in such a queue
	keepAlive []record.QueueID // the queues in which this use of the group has to be stored

	// rejected has the errors of the queues that have rejected the pop, by queue name. A pop by
	// namespace or task skips these queues, and fails only if every queue has rejected it.
	rejected map[string]error
}

// handlePop serves the pop routes: by queue and partition, by queue, and by namespace or task.
func (s *server) handlePop(w http.ResponseWriter, r *Request, params []string) error {
	if r.Method == http.MethodHead { // HEAD would claim messages and not return them
		w.Header().Set("Allow", http.MethodGet)
		return service.NewError(protocol.CodeMethod, "")
	}
	p, err := s.parsePop(r, params)
	if err != nil {
		return err
	}

	w.Header().Set("Cache-Control", "no-store")
	result, err := s.awaitMessages(r, p)
	if result != nil && p.ackAfterRead {
		if err := s.readAndAck(r, p, result); err != nil {
			s.release(r, p)
			return err
		}
		p.autoAck = true
	}

	switch {
	case result != nil:
		return s.deliver(w, r, p, result)
	case p.unknown:
		s.release(r, p)
	}

	// An earlier attempt may have completed messages. An empty response or no_leader would deny that.
	if p.unknown && p.autoAck && (err == nil || errors.Is(err, raftnode.ErrNoLeader)) {
		return sinkapi.ErrOutcomeUnknown
	}
	if err != nil {
		return err
	}

	if !p.conflates && !p.template.Conflation {
		w.WriteHeader(http.StatusNoContent)
		return nil
	}
	// A client that asks for conflation has to learn from its first response whether conflation is
	// on.
	b := append(p.appendHead(nil, p.template.Queue, nil), ']')
	WriteRawJSON(w, http.StatusOK, p.appendTail(b, 0))
	return nil
}

func (s *server) parsePop(r *Request, params []string) (*popRequest, error) {
	q := ParseQuery(r.Request)
	p := &popRequest{
		namespace:       q.Text("namespace"),
		task:            q.Text("task"),
		wait:            q.Flag("wait", false),
		timeout:         time.Duration(q.Number("timeout", defaultPopMillis, 0, maxPopMillis)) * time.Millisecond,
		autoAck:         q.Flag("autoAck", false) || q.Flag("commitOnDelivery", false),
		autopilot:       q.Flag("autopilot", false),
		conflationGiven: q.Has("conflation"),
		raw:             q.Flag("raw", false),
		autoCreate:      s.opts.Service.AutoCreates(),
		rejected:        make(map[string]error),
	}

	cmd := &p.template
	cmd.Tenant = r.Call.Tenant()
	cmd.Key = uint64(s.shared.Key.Fingerprint())
	cmd.Pop = consume.Pop{
		Group:      cmp.Or(q.Text("consumerGroup"), consume.DefaultGroup),
		Start:      s.parseSubscription(q),
		Conflation: q.Flag("conflation", false),
		Batch:      q.Number("batch", defaultBatch, 1, consume.MaxBatch),
		Partitions: max(q.Number("partitions", 1, 0, consume.MaxPartitions), 1),
		LeaseTime:  record.Micros(q.Number("leaseSeconds", 0, 0, maxLeaseSeconds)) * 1_000_000,
	}
	cmd.MaxBytes = maxPopBytes
	p.conflates = cmd.Conflation

	if cmd.Group == consume.DefaultGroup {
		cmd.Start = 0
	}
	if p.autopilot && !q.Has("partitions") {
		cmd.Partitions = 0
	}
	if !p.wait {
		p.timeout = commandTimeout
	}

	if len(params) > 0 {
		cmd.Queue = params[0]
	}
	if len(params) > 1 {
		cmd.Partition = params[1]
	}

	switch {
	case q.Err != nil:
		return nil, q.Err
	case cmd.Queue == "" && p.namespace == "" && p.task == "":
		return nil, BadRequestf("namespace or task is required")
	case q.values.Has("consumerGroup") && !q.Has("consumerGroup"): // such as an unset variable of a script
		return nil, BadRequestf("consumerGroup is empty: name a group, or leave it out for the default group")
	case cmd.Conflation && cmd.Group == consume.DefaultGroup:
		return nil, BadRequestf("conflation needs a consumerGroup")
	case cmd.Conflation && p.autoAck:
		return nil, BadRequestf("conflation cannot be combined with autoAck")
	}
	return p, cmp.Or(service.CheckNames(cmd.Queue, cmd.Partition), checkGroupName(cmd.Queue, cmd.Group))
}

// parseSubscription returns where a new group starts.
func (s *server) parseSubscription(q *Query) (start record.Micros) {
	switch strings.ToLower(cmp.Or(q.Text("subscriptionMode"), s.opts.SubscriptionMode)) {
	case "", "all", "from_beginning":
	case "new", "new-only":
		start = consume.FromNow
	default:
		q.Fail("subscriptionMode", "new or all")
	}
	if q.Text("subscriptionFrom") == "now" {
		return consume.FromNow
	}
	return q.timestamp("subscriptionFrom", start)
}

func checkGroupName(queue, group string) error {
	limit := command.MaxNameBytes - command.TenantNameBytes
	if len(queue)+len(group) > limit && group != consume.DefaultGroup {
		return service.Errorf(protocol.CodeNameTooLong,
			"consumerGroup is too long: %d bytes; queue and group may have %d together", len(group), limit)
	}
	return nil
}

// awaitMessages returns a result with claims, or nil if nothing can be claimed before the timeout.
// A claim is a range of messages from one partition. It proposes a command only if this node's
// state shows something to claim, or the group has to be created.
func (s *server) awaitMessages(r *Request, p *popRequest) (*state.PopResult, error) {
	// Commands continue after the client has left, because the lease of such a client must be
	// released.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), p.timeout+popGrace)
	defer cancel()
	poll := r.Call.NewLongPoll(r.WaitFor(p.timeout))
	defer poll.Close()

	if p.wait {
		watches := s.opts.Broker.State().Watches()
		ready := watch.Key{
			Tenant:    p.template.Tenant,
			Queue:     p.template.Queue,
			Group:     p.template.Group,
			Partition: p.template.Partition,
		}
		// A push wakes only one waiting pop. This pop may leave messages behind, so it wakes the
		// next pop when it ends.
		defer watches.NotifyOne(ready)
		poll.Waiter = watches.Watch(ready, watch.Key{Tenant: ready.Tenant, Queue: ready.Queue})
		defer poll.Waiter.Stop()
	}

	for caughtUp := false; ; {
		found, err := s.preparePop(r, p)
		if err == nil {
			err = s.proposeKeepAlive(ctx, poll, p)
		}

		switch {
		case errors.Is(err, errGroupDeleted):
			return nil, nil
		case err != nil:
			return nil, err
		case found:
			result, err := s.proposePop(ctx, r, p)
			if p.template.Queue == "" && err != nil && p.isQueueRejection(err) {
				p.rejected[p.cmd.Queue] = err
				continue
			}

			// The credentials may have lapsed while the command waited for a leader.
			if result != nil && !p.autoAck && r.RecheckIfDue() != nil {
				s.release(r, p)
				return nil, errLapsed
			}
			if result != nil || (err != nil && (!p.wait || !isTransient(err))) {
				return result, err
			}
			if err != nil { // a waiting pop keeps trying during an election
				time.Sleep(popRetryDelay)
			}

			if err := poll.Check(); err != nil {
				return nil, err
			}
			if poll.IsOver() {
				return nil, nil
			}
		// A group that can expire must catch up before it waits. A node that is behind may not see
		// that the group needs a keepalive command. Such a node may also lack a queue that exists.
		case p.wait && (caughtUp || (!p.canExpire && p.missingAt == 0)):
			if woken, err := poll.Wait(len(p.rejected) * rejectionMemory); !woken {
				return nil, err
			}
		case caughtUp:
			return nil, nil
		default:
			if err := s.catchUpPop(ctx, r, poll, p); err != nil {
				return nil, err
			}
			caughtUp = true
			p.missingAt = 0
		}
	}
}

// isQueueRejection reports whether p.cmd failed for a reason that may not apply to the other queues
// of the namespace or task. A full disk, for example, rejects only the queues that the group has
// not joined.
func (p *popRequest) isQueueRejection(err error) bool {
	return statusOf(service.AsError(err).Code) == http.StatusConflict || (p.creates && !isTransient(err))
}

func isTransient(err error) bool {
	return errors.Is(err, raftnode.ErrNoLeader) || errors.Is(err, sinkapi.ErrOutcomeUnknown) ||
		errors.Is(err, context.DeadlineExceeded)
}

// errGroupDeleted ends a waiting pop, which would otherwise create its group and queue again.
var errGroupDeleted = errors.New("the group was deleted")

// preparePop sets p.cmd to a command that is worth proposing, and reports whether there is such a
// command.
func (s *server) preparePop(r *Request, p *popRequest) (found bool, err error) {
	if p.unknown && !p.autoAck { // a retry with the same lease ID gets the same messages
		return true, nil
	}
	if p.autoAck && !p.unknown && s.opts.Broker.HasDamage() {
		p.autoAck = false
		p.ackAfterRead = true
	}

	p.cmd = p.template
	p.creates = false
	ready := 0
	err = r.Call.InTurnIf(p.template.Queue == "" && r.QueueCount() >= manyQueues, func() error {
		return s.opts.Broker.State().Read(func(rd *state.Reader) (err error) {
			if p.template.Queue == "" {
				found, ready, err = p.discover(rd, r.Call.Queues())
			} else {
				found, ready, err = p.inspect(rd)
			}
			return err
		})
	})
	if !found || err != nil {
		return false, err
	}

	if p.cmd.Partitions == 0 {
		p.cmd.Partitions = min(1+ready/autopilotShare, consume.MaxPartitions)
	}
	if !p.autoAck {
		if p.cmd.Lease, err = r.Call.NewID(); err != nil {
			return false, err
		}
	}
	return true, nil
}

// inspect looks at the queue of the pop. ready is the number of partitions that the pop could
// claim.
func (p *popRequest) inspect(rd *state.Reader) (found bool, ready int, err error) {
	var g *consume.Group
	queue, ok := rd.Queue(p.cmd.Tenant, p.cmd.Queue)
	if ok {
		g = rd.Consumers(queue.ID).Group(p.cmd.Group)
	}
	switch {
	case g == nil && p.joined:
		return false, 0, errGroupDeleted
	case !ok && !p.autoCreate: // the pop finds nothing, because the Python client's consume() stops at a 404
		p.missingAt = rd.SafeTime()
		return false, 0, nil
	case g == nil:
		p.creates = true
		// The queue may get messages before the waiting pop has created its group. They are new too.
		if p.missingAt != 0 && p.cmd.Start == consume.FromNow {
			p.cmd.Start = p.missingAt + 1
		}
		return true, 0, nil
	}

	p.joined = true
	p.noteGroup(rd, queue.ID, g)
	p.conflates = g.Conflation
	if p.cmd.Partition == "" {
		return g.NumReady() > 0, g.NumReady(), nil
	}

	partition, _ := rd.Partition(queue.ID, p.cmd.Partition)
	at, ok := rd.Locate(p.cmd.Tenant, partition.ID)
	return ok && g.IsReady(at.Index), 1, nil
}

// discover picks a queue of the namespace and task. A queue that the group has not joined yet comes
// first. Otherwise the queues with ready partitions take turns: discover picks the queue that this
// group was given least recently.
//
// A group that wants only new messages must not miss the first messages of a queue that is created
// later. So the group starts at the same time in every queue: the time when the group first
// appeared.
func (p *popRequest) discover(rd *state.Reader, allowed *service.QueueSet) (found bool, ready int, err error) {
	p.began = cmp.Or(p.began, rd.SafeTime()+1)
	since := p.began
	var unjoined []*state.QueueConfig
	var next *consume.Group // the group in the ready queue that was picked least recently
	var lastTurn uint64
	var rejection error
	joined := false

	for _, queue := range rd.Queues(p.cmd.Tenant) {
		if !inNamespace(queue, p.namespace, p.task) || !allowed.Has(queue.Name) {
			continue
		}
		if err := p.rejected[queue.Name]; err != nil {
			rejection = err
			continue
		}

		g := rd.Consumers(queue.ID).Group(p.cmd.Group)
		if g == nil {
			unjoined = append(unjoined, queue)
			continue
		}

		joined = true
		p.noteGroup(rd, queue.ID, g)
		since = min(since, g.Created)
		p.conflates = g.Conflation

		turn := g.Turn.Load()
		lastTurn = max(lastTurn, turn)
		if g.NumReady() > 0 && (next == nil || turn < next.Turn.Load()) {
			next = g
			p.cmd.Queue = queue.Name
		}
	}

	if p.joined && !joined {
		return false, 0, cmp.Or(rejection, errGroupDeleted)
	}
	p.joined = joined

	switch {
	case len(unjoined) > 0:
		p.creates = true
		p.cmd.Queue = unjoined[0].Name
		if p.cmd.Start == consume.FromNow {
			p.cmd.Start = since
		}
		return true, 0, nil
	case next != nil:
		next.Turn.Store(lastTurn + 1)
		return true, next.NumReady(), nil
	case !joined:
		return false, 0, rejection
	}
	return false, 0, nil
}

// proposePop proposes p.cmd, and returns the result if it has messages to deliver.
func (s *server) proposePop(ctx context.Context, r *Request, p *popRequest) (result *state.PopResult, err error) {
	if p.creates && !p.unknown {
		if err := r.Call.CheckStorage(ctx); err != nil {
			return nil, err
		}
	}

	// With autoAck, the command completes the messages, and the request can no longer be rejected
	// afterwards. So the memory for the response is reserved first.
	if p.autoAck {
		if err := r.Call.ReserveResponse(maxReadBytes); err != nil {
			return nil, err
		}
		defer func() {
			if result == nil {
				r.Call.ShrinkResponse(0)
			}
		}()
	}

	result, err = r.Call.Pop(ctx, &p.cmd)
	p.unknown = err != nil && (p.unknown || errors.Is(err, sinkapi.ErrOutcomeUnknown))
	switch {
	case err != nil:
		return nil, err
	case result.Queue == nil:
		return nil, nil
	case result.WrongKey:
		return nil, wrongKey(result.Queue)
	case result.TooManyGroups:
		return nil, service.Errorf(protocol.CodeLimit, "queue %q already has %d consumer groups: delete unused ones",
			p.cmd.Queue, consume.MaxGroups)
	}

	p.conflates = result.Conflation
	if len(result.Claims) == 0 {
		return nil, nil
	}
	if result.Claims[0].Exhausted {
		return nil, s.giveUp(ctx, r, p, result)
	}
	return result, nil
}

// release gives up the lease of a pop whose messages the client has not received. If that fails,
// the lease expires.
func (s *server) release(r *Request, p *popRequest) {
	if p.autoAck {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), popGrace)
	defer cancel()
	cmd := command.Lease{Tenant: p.cmd.Tenant, ID: p.cmd.Lease}
	_, _ = s.opts.Broker.Propose(ctx, command.KindLease, cmd.Append(nil))
}

// readAndAck completes the leased messages of a pop, unless one of them cannot be read.
func (s *server) readAndAck(r *Request, p *popRequest, result *state.PopResult) error {
	if err := r.Call.ReserveResponse(maxReadBytes); err != nil {
		return err
	}

	cmd := command.Ack{Tenant: p.cmd.Tenant}
	for _, claim := range result.Claims {
		rng := recordRange{partition: claim.Partition.ID, from: claim.From, end: claim.End}
		discard := func(*record.Header, int64, segment.Message) error { return nil }
		if err := s.readRange(r, result.View, rng, claim.TS, discard); err != nil {
			return err
		}

		ack := consume.Ack{Offset: claim.End - 1, Lease: p.cmd.Lease, Status: consume.Completed}
		cmd.Cursors = append(cmd.Cursors,
			command.CursorAcks{Group: p.cmd.Group, Partition: claim.Partition.ID, Acks: []consume.Ack{ack}})
	}

	ctx, cancel := context.WithTimeout(r.Context(), commandTimeout)
	defer cancel()
	results, err := service.Propose[state.AckResults](ctx, r.Call, command.KindAck, cmd.Append(nil))
	if err != nil {
		return err
	}

	// If the lease has ended meanwhile, another consumer may have got the messages.
	completed := result.Claims[:0]
	for i, claim := range result.Claims {
		if results[i][0].Rejection == 0 && !results[i][0].Noop {
			completed = append(completed, claim)
		}
	}
	result.Claims = completed
	if len(completed) == 0 {
		return fmt.Errorf("the lease has ended while the messages were read: %w", context.DeadlineExceeded)
	}
	return nil
}

// deliver writes the messages of a pop.
func (s *server) deliver(w http.ResponseWriter, r *Request, p *popRequest, result *state.PopResult) error {
	out := s.newStream(w, r, http.StatusOK)
	out.tryEnlarge()
	out.buf = p.appendHead(r.Call.Buffer(popBufferSize), p.cmd.Queue, &result.Claims[0].Partition)
	defer func() { r.Call.Recycle(out.buf) }()

	err := r.Context().Err()
	var messages int64
	for i := 0; i < len(result.Claims) && err == nil; i++ {
		claim := &result.Claims[i]
		err = s.writeClaim(r, out, p, result, claim, i == 0)
		messages += claim.End - claim.From
	}

	if err == nil {
		out.buf = p.appendTail(append(out.buf, ']'), len(result.Claims))
		out.finish()
		err = out.err
	}
	if err != nil {
		s.release(r, p)
		return s.abort(r, out, err)
	}

	s.delivered.Add(messages)
	return nil
}

// writeClaim writes the messages of one partition. Their JSON is copied as it was sent.
func (s *server) writeClaim(
	r *Request, out *stream, p *popRequest, result *state.PopResult, claim *consume.Claim, first bool,
) error {
	common := appendField([]byte(","), "queue", p.cmd.Queue)
	common = p.appendLease(append(common, ','), &claim.Partition)
	common = appendInt(append(common, `,"deliveryAttempt":`...), int64(claim.Attempt))
	common = append(common, `,"offset":`...)

	var createdAt []byte
	var ts record.Micros
	var scratch encryption.Scratch
	var text [36]byte
	hashes := make([]uint64, 0, claim.End-claim.From)
	rng := recordRange{partition: claim.Partition.ID, from: claim.From, end: claim.End}

	err := s.readRange(r, result.View, rng, claim.TS, func(h *record.Header, offset int64, m segment.Message) error {
		payload, err := s.plainPayload(result.Queue, h.Flags, m.Payload, &scratch)
		if err != nil {
			return err
		}

		if h.TS != ts {
			ts = h.TS
			createdAt = append(ts.AppendISO(append(createdAt[:0], `,"createdAt":"`...)), '"')
		}
		txID := segment.TxText(m, text[:])
		hashes = append(hashes, s.leased.hash(txID))

		b := out.buf
		if !first || offset > claim.From {
			b = append(b, ',')
		}
		b = appendUUID(append(b, `{"id":"`...), m.ID)
		b = append(jsontext.AppendQuoted(append(b, `","transactionId":`...), txID), `,"traceId":`...)
		if m.Trace == nil {
			b = append(b, "null"...)
		} else {
			b = append(appendUUID(append(b, '"'), [16]byte(m.Trace)), '"')
		}

		out.buf = b
		if p.raw {
			out.writeField("data", payload)
		} else {
			out.writeData(payload, h.Flags)
		}

		b = append(out.buf, `,"producerSub":`...)
		if len(m.Producer) == 0 {
			b = append(b, "null"...)
		} else {
			b = jsontext.AppendQuoted(b, m.Producer)
		}

		out.buf = append(appendInt(append(append(b, createdAt...), common...), offset), '}')
		out.flushIfFull()
		return out.err
	})

	if err == nil && !p.autoAck {
		s.leased.put(rng, hashes)
	}
	return err
}

// appendHead appends a response up to its first message. partition is nil if there are no messages.
func (p *popRequest) appendHead(b []byte, queue string, partition *consume.Partition) []byte {
	b = appendField(append(b, `{"success":true,`...), "queue", queue)
	return append(p.appendLease(append(b, ','), partition), `,"messages":[`...)
}

// appendLease appends the JSON fields that the client sends back in an ack.
func (p *popRequest) appendLease(b []byte, partition *consume.Partition) []byte {
	var name, id, lease string
	if partition != nil {
		name = partition.Name
		id = formatPartitionID(partition.ID)
	}
	if partition != nil && !p.autoAck {
		lease = string(appendUUID(nil, p.cmd.Lease))
	}
	b = appendField(b, "partition", name)
	b = appendField(append(b, ','), "partitionId", id)
	b = appendField(append(b, ','), "leaseId", lease)
	return appendField(append(b, ','), "consumerGroup", p.template.Group)
}

// appendTail appends the fields after the messages.
func (p *popRequest) appendTail(b []byte, claims int) []byte {
	b = appendInt(append(b, `,"partitionsClaimed":`...), int64(claims))
	if p.conflates {
		b = append(b, `,"conflation":true`...)
	}
	if p.conflationGiven && p.conflates != p.template.Conflation {
		b = append(b, `,"conflationConflict":true`...)
	}
	if p.autopilot && claims > 0 {
		b = fmt.Appendf(b, `,"autopilot":{"partitions":%d,"batch":%d}`, p.cmd.Partitions, p.cmd.Batch)
	}
	return append(b, '}')
}
