package api

import (
	"cmp"
	"encoding/hex"
	"errors"
	"math"
	"net/http"
	"slices"
	"strconv"
	"time"

	"queen/broker/protocol"
	"queen/broker/segment"
	"queen/broker/segment/encryption"
	"queen/broker/service"
	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/broker/state/dedup"
	"queen/broker/state/retention"
	"queen/stages/record"
)

func (s *server) consumerMode(queues []*state.QueueConfig) (*protocol.ConsumerMode, error) {
	mode := &protocol.ConsumerMode{Type: "none"}
	for _, queue := range queues {
		err := s.opts.Broker.State().Read(func(rd *state.Reader) error {
			if _, ok := rd.QueueByID(queue.ID); !ok {
				return nil
			}

			consumers := rd.Consumers(queue.ID)
			mode.BusGroupsCount += len(consumers.Groups())
			if consumers.Group(consume.DefaultGroup) != nil {
				mode.HasQueueMode = true
				mode.BusGroupsCount--
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
	}

	switch {
	case mode.HasQueueMode && mode.BusGroupsCount > 0:
		mode.Type = "hybrid"
	case mode.HasQueueMode:
		mode.Type = "queue"
	case mode.BusGroupsCount > 0:
		mode.Type = "bus"
	}
	return mode, nil
}

func formatPartitionID(id record.PartitionID) string { return strconv.FormatUint(uint64(id), 10) }

// groupMemory is the memory in bytes that describing a message takes for each group.
const groupMemory = 1 << 10

// groupPosition is the position of a group in one partition.
type groupPosition struct {
	name    string
	kafka   bool
	expires record.Micros // when the group's lease expires, on the log clock
	consume.Progress
}

// partitionSnapshot is a partition with the positions of its groups, from one view of the state.
type partitionSnapshot struct {
	state.Location
	view   segment.View
	groups []groupPosition
}

// snapshotPartition returns nil if the caller has no such partition.
func (s *server) snapshotPartition(r *Request, id record.PartitionID) (p *partitionSnapshot, err error) {
	err = s.opts.Broker.State().Read(func(rd *state.Reader) error {
		at, ok := rd.Locate(r.Call.Tenant(), id)
		if !ok {
			return nil
		}

		p = &partitionSnapshot{Location: at, view: rd.Segments(at.Queue.ID)}
		for _, g := range rd.Consumers(at.Queue.ID).Groups() {
			progress := g.Progress(at.Index)
			expires := rd.SafeTime() + progress.Deadline - rd.TTLClock()
			p.groups = append(p.groups, groupPosition{name: g.Name, expires: expires, Progress: progress})
		}
		return nil
	})

	for i := 0; p != nil && i < len(p.groups) && err == nil; i++ {
		err = state.ResolveProgress(p.view, id, &p.groups[i].Progress)
	}
	return p, err
}

// addKafkaGroups adds the Kafka groups that have committed an offset in the partition.
func (p *partitionSnapshot) addKafkaGroups(offsets kafkaOffsets) {
	for _, o := range offsets[p.Partition.Name] {
		progress := consume.Progress{Next: max(o.next, 0)}
		p.groups = append(p.groups, groupPosition{name: o.group, kafka: true, Progress: progress})
	}
}

// status returns MessageInfo.Status for an offset.
func (p *partitionSnapshot) status(offset int64) string {
	switch {
	case slices.ContainsFunc(p.groups, func(g groupPosition) bool { return g.leases(offset) }):
		return "processing"
	case len(p.groups) == 0 || slices.ContainsFunc(p.groups, func(g groupPosition) bool { return g.Next <= offset }):
		return "pending"
	}
	return "completed"
}

// nextChange returns the first offset above the given offset that may have another status.
func (p *partitionSnapshot) nextChange(offset int64) int64 {
	next := int64(math.MaxInt64)
	for _, g := range p.groups {
		for _, boundary := range []int64{g.Next, g.Next + g.Leased()} {
			if boundary > offset {
				next = min(next, boundary)
			}
		}
	}
	return next
}

func (g *groupPosition) leases(offset int64) bool {
	return g.Next <= offset && offset < g.Next+g.Leased()
}

func (p *partitionSnapshot) describe(
	ts record.Micros, flags uint32, offset int64, m segment.Message,
) protocol.MessageInfo {
	txID := segment.TxText(m, nil)
	hash := dedup.HashOf(txID)
	info := protocol.MessageInfo{
		ID:             string(appendUUID(nil, m.ID)),
		TransactionID:  protocol.Text(txID),
		ProducerSub:    optionalText(m.Producer),
		CreatedAt:      ts.ISO(),
		Offset:         offset,
		Queue:          protocol.Text(p.Queue.Name),
		Partition:      protocol.Text(p.Partition.Name),
		PartitionID:    formatPartitionID(p.Partition.ID),
		Namespace:      protocol.Text(p.Queue.Namespace),
		Task:           protocol.Text(p.Queue.Task),
		IsEncrypted:    flags&record.FlagEncrypted != 0,
		Status:         p.status(offset),
		ConsumerGroups: []protocol.MessageStatus{},
		QueuePath:      protocol.Text(p.Queue.Name + "/" + p.Partition.Name),
		TxnHash:        hex.EncodeToString(hash[:]),
	}

	if m.Trace != nil {
		info.TraceID = new(string(appendUUID(nil, [16]byte(m.Trace))))
	}
	for _, g := range p.groups {
		status := protocol.MessageStatus{
			Name: protocol.Text(g.name), Committed: g.Next - 1, Consumed: g.Next > offset, Kafka: g.kafka,
		}
		if g.leases(offset) {
			status.LeaseExpiresAt = optionalTime(g.expires)
		}
		info.ConsumerGroups = append(info.ConsumerGroups, status)
	}
	return info
}

// describeLogged is like describe, for a message that was read from the log.
func (p *partitionSnapshot) describeLogged(h *record.Header, offset int64, m segment.Message) protocol.MessageInfo {
	info := p.describe(h.TS, h.Flags, offset, m)
	info.Segment = &protocol.AppendPlace{FirstOffset: h.Base, Index: offset - h.Base}
	return info
}

func (s *server) writeMessage(
	out *stream, p *partitionSnapshot, info protocol.MessageInfo, flags uint32, stored []byte,
) error {
	payload, err := s.plainPayload(p.Queue, flags, stored, &encryption.Scratch{})
	if err != nil {
		return err
	}
	return out.writeWithPayload(info, payload, flags)
}

func messageNotFound() error { return service.NewError(protocol.CodeNotFound, "Message not found") }

// findPartition finds the caller's partition by its decimal ID, or by the UUID that the queue
// routes show.
func (s *server) findPartition(r *Request, text string) (*partitionSnapshot, error) {
	_ = r.Call.CatchUp()
	id, err := s.parsePartitionID(r, text)
	if err != nil {
		return nil, err
	}
	var p *partitionSnapshot
	err = r.Call.InTurnIf(true, func() (err error) {
		p, err = s.snapshotPartition(r, id)
		return err
	})
	if p == nil || err != nil {
		return nil, cmp.Or(err, messageNotFound())
	}

	kafka, err := s.readKafkaOffsets(r, p.Queue.ID)
	if err != nil {
		return nil, err
	}
	p.addKafkaGroups(kafka)
	return p, r.Call.ReserveResponse(len(p.groups) * groupMemory)
}

// parsePartitionID returns the ID for a decimal number or a UUID, or 0. A UUID is a hash of the ID,
// and cannot be reversed, so the text is compared with the UUID of each of the caller's partitions.
func (s *server) parsePartitionID(r *Request, text string) (id record.PartitionID, _ error) {
	wanted, ok := ParseUUID([]byte(text))
	if !ok {
		number, _ := strconv.ParseUint(text, 10, 64)
		return record.PartitionID(number), nil
	}

	st := s.opts.Broker.State()
	clusterID, _ := st.ClusterID()
	queues, err := s.selectQueues(r, "")
	for i := 0; i < len(queues) && id == 0 && err == nil; i++ {
		err = st.ScanPartitions(r.Context(), queues[i].Tenant, queues[i].ID, 0, func(p *state.Partition) bool {
			if state.UUIDBytes(clusterID, state.KindPartition, uint64(p.ID)) == wanted {
				id = p.ID
			}
			return id == 0
		})
	}
	return id, err
}

// findLetters returns the partition of a message and its dead letters, newest first. There is at
// most one dead letter per group, unless a group was moved back.
func (s *server) findLetters(
	r *Request, partitionID, txID string,
) (p *partitionSnapshot, found []consume.Letter, err error) {
	if p, err = s.findPartition(r, partitionID); err != nil {
		return nil, nil, err
	}
	filter := letterFilter{partition: p.Partition.Name, before: math.MaxInt64}
	err = s.scanLetters(r, p.Queue.ID, filter, func(page []consume.Letter) error {
		hash := consume.HashTxID([]byte(txID))
		found = append(found, slices.DeleteFunc(page, func(l consume.Letter) bool { return l.TxHash != hash })...)
		if len(found) >= letterPageSize {
			return errStopReading
		}
		return nil
	})
	return p, found, err
}

// handleGetMessage serves GET /api/v1/messages/:partitionId/:transactionId. A message can be found
// while its transaction ID is in the deduplication index, or while it has a dead letter.
func (s *server) handleGetMessage(w http.ResponseWriter, r *Request, params []string) error {
	p, letters, err := s.findLetters(r, params[0], params[1])
	if err != nil {
		return err
	}

	out := s.newStream(w, r, http.StatusOK)
	if len(letters) > 0 {
		err = s.writeDeadMessage(r, out, p, letters[0].ID)
	} else {
		err = s.writeIndexedMessage(r, out, p, params[1])
	}
	if err != nil {
		return s.abort(r, out, err)
	}

	out.finish()
	return nil
}

func (s *server) writeDeadMessage(r *Request, out *stream, p *partitionSnapshot, id consume.LetterID) error {
	d, err := s.loadLetter(r, id)
	if d == nil || err != nil {
		return cmp.Or(err, messageNotFound())
	}
	info := p.describe(d.record.TS, d.record.Flags, d.Offset, d.message)
	info.Status = "dead_letter"
	info.ErrorMessage = new(protocol.Text(d.Error))
	info.RetryCount = d.Retries
	info.QueueConfig = encodeOptions(p.Queue)
	return s.writeMessage(out, p, info, d.record.Flags, d.message.Payload)
}

func (s *server) writeIndexedMessage(r *Request, out *stream, p *partitionSnapshot, txID string) error {
	rng := recordRange{partition: p.Partition.ID}
	var ts record.Micros
	err := s.opts.Broker.State().Read(func(rd *state.Reader) error {
		if _, ok := rd.QueueByID(p.Queue.ID); !ok {
			return messageNotFound()
		}

		found, ok, err := rd.FindMessage(p.Location, []byte(txID))
		if !ok || found.Offset < p.Partition.Start || found.Offset >= p.Partition.Next {
			return cmp.Or(err, messageNotFound())
		}
		if rd.Removed(p.Queue.ID).GivenUp.Has(p.Partition.ID, found.Offset) {
			return messageNotFound()
		}

		rng.from, rng.end, ts = found.Offset, found.Offset+1, found.TS
		return nil
	})
	if err != nil {
		return err
	}

	return s.readRange(r, p.view, rng, ts, func(h *record.Header, offset int64, m segment.Message) error {
		info := p.describeLogged(h, offset, m)
		info.QueueConfig = encodeOptions(p.Queue)
		return s.writeMessage(out, p, info, h.Flags, m.Payload)
	})
}

// handleDeleteMessage serves DELETE /api/v1/messages/:partitionId/:transactionId. It deletes only
// the dead letters of the message: the log is never edited.
func (s *server) handleDeleteMessage(w http.ResponseWriter, r *Request, params []string) error {
	p, letters, err := s.findLetters(r, params[0], params[1])
	if err != nil {
		return err
	}
	if len(letters) == 0 {
		return service.NewError(protocol.CodeNotFound, "the message has no dead letter, and only those can be deleted")
	}
	resp := protocol.DeleteLettersResponse{
		Success: true, Queue: protocol.Text(p.Queue.Name), TransactionID: protocol.Text(params[1]),
	}
	if err := s.deleteLetters(r, letters, &resp); err != nil {
		return err
	}
	return WriteJSON(w, http.StatusOK, resp)
}

// handleRetryMessage serves POST /api/v1/messages/:partitionId/:transactionId/retry. It replays the
// newest dead letter of the message.
func (s *server) handleRetryMessage(w http.ResponseWriter, r *Request, params []string) error {
	_, letters, err := s.findLetters(r, params[0], params[1])
	if err != nil {
		return err
	}
	return s.replay(w, r, append(letters, consume.Letter{})[0].ID)
}

// messageQuery is a request for a list of messages.
type messageQuery struct {
	partition, status string
	from, before      record.Micros
	fromOffset        int64 // in partition
	skip, limit       int
	steps             int // steps that the search may still take
}

// maxMessageSteps limits a search for messages, which could otherwise visit the whole log.
// Examining an append (the records of one push to one partition) costs one step for each group of
// its queue, and at least one step.
const maxMessageSteps = 1_000_000

// handleListMessages serves GET /api/v1/messages: oldest first, one queue after the other.
func (s *server) handleListMessages(w http.ResponseWriter, r *Request, _ []string) error {
	q := ParseQuery(r.Request)
	name, namespace, task := q.Text("queue"), q.Text("namespace"), q.Text("task")
	resp := &protocol.MessageListResponse{Pagination: parsePagination(q, 200)}
	mq := &messageQuery{
		partition:  q.Text("partition"),
		status:     q.Text("status"),
		from:       q.timestamp("from", s.opts.Broker.State().Now().Add(-time.Hour)),
		before:     q.timestamp("to", math.MaxInt64),
		fromOffset: parseFromOffset(q, 0),
		skip:       resp.Pagination.Offset,
		limit:      resp.Pagination.Limit,
		steps:      maxMessageSteps,
	}

	if !slices.Contains([]string{"", "pending", "processing", "completed"}, mq.status) {
		q.Fail("status", "pending, processing or completed; GET /api/v1/dlq lists dead letters")
	}
	if q.Err != nil {
		return q.Err
	}

	queues, err := s.selectQueues(r, name)
	if err != nil {
		return err
	}
	queues = slices.DeleteFunc(queues, func(queue *state.QueueConfig) bool {
		return !inNamespace(queue, namespace, task)
	})
	if resp.Mode, err = s.consumerMode(queues); err != nil {
		return err
	}

	err = s.opts.Broker.State().Read(func(rd *state.Reader) error {
		if len(queues) == 1 {
			if before := rd.RemovedSince(queues[0].ID, mq.from); before != 0 {
				resp.RemovedBefore = before.ISO()
			}
		}
		return nil
	})
	if err != nil {
		return err
	}

	list, err := newListStream(s.newStream(w, r, http.StatusOK), resp, "messages")
	for i := 0; i < len(queues) && err == nil; i++ {
		err = s.listMessages(r, list, queues[i].ID, mq)
	}
	if errors.Is(err, errStopReading) {
		err = nil
	}

	resp.Total = int64(resp.Pagination.Limit - mq.limit)
	resp.Truncated = mq.steps <= 0 && mq.limit > 0
	return s.finishList(r, list, err)
}

func parseFromOffset(q *Query, fallback int) int64 {
	if q.Has("fromOffset") && !q.Has("partition") {
		q.Fail("fromOffset", "sent together with partition, because each partition has its own offsets")
	}
	return int64(q.Number("fromOffset", fallback, 0, math.MaxInt))
}

// inNamespace reports whether a queue has this namespace and task. An empty namespace or task
// matches every queue.
func inNamespace(queue *state.QueueConfig, namespace, task string) bool {
	return cmp.Or(namespace, queue.Namespace) == queue.Namespace && cmp.Or(task, queue.Task) == queue.Task
}

// listMessages writes the matching messages of a queue. It returns errStopReading once the page is
// full or the steps are used up.
func (s *server) listMessages(r *Request, list *listStream, queue record.QueueID, mq *messageQuery) error {
	var view segment.View
	var only state.Partition
	var removed retention.Removed
	if err := s.opts.Broker.State().Read(func(rd *state.Reader) error {
		view = rd.Segments(queue)
		only, _ = rd.Partition(queue, mq.partition)
		removed = rd.Removed(queue)
		return nil
	}); err != nil {
		return err
	}

	kafka, err := s.readKafkaOffsets(r, queue)
	if err != nil {
		return err
	}

	from := max(mq.from, removed.Below)
	appends := view.Headers(from, mq.before)
	if mq.partition != "" {
		appends = view.Appends(only.ID, from, mq.fromOffset)
	}

	for h, err := range appends {
		if err != nil || h.TS >= mq.before {
			return err
		}
		if mq.steps <= 0 {
			return errStopReading
		}
		if !removed.Keeps(h) {
			mq.steps--
			continue
		}

		var p *partitionSnapshot
		var offsets []int64
		err := r.Call.InTurnIf(true, func() (err error) {
			if p, err = s.snapshotPartition(r, h.Partition); p != nil {
				p.addKafkaGroups(kafka)
				offsets = mq.selectOffsets(p, h)
			}
			return err
		})
		if err != nil {
			return err
		}

		if p == nil { // the partition or its queue was removed meanwhile
			mq.steps--
		}
		if len(offsets) == 0 {
			continue
		}

		if err := r.Call.ReserveResponse(len(p.groups) * groupMemory); err != nil {
			return err
		}
		mq.limit -= len(offsets)

		write := func(_ *record.Header, offset int64, m segment.Message) error {
			if _, ok := slices.BinarySearch(offsets, offset); !ok {
				return nil
			}
			return s.writeMessage(list.next(), p, p.describeLogged(&h, offset, m), h.Flags, m.Payload)
		}
		err = s.readAppends(r, view, []record.Header{h}, offsets[0], write)
		if err != nil || mq.limit == 0 {
			return cmp.Or(err, errStopReading)
		}
	}
	return nil
}

// selectOffsets returns the offsets of the messages in an append that belong on the page. An append
// may have 100,000 messages, so they are examined in runs of the same status.
func (mq *messageQuery) selectOffsets(p *partitionSnapshot, h record.Header) (offsets []int64) {
	end := h.Base + int64(h.Count)
	for from := max(h.Base, mq.fromOffset); from < end && len(offsets) < mq.limit; {
		to := min(p.nextChange(from), end)
		mq.steps -= max(len(p.groups), 1)
		if mq.status == "" || mq.status == p.status(from) {
			skipped := min(int64(mq.skip), to-from)
			mq.skip -= int(skipped)
			for offset := from + skipped; offset < to && len(offsets) < mq.limit; offset++ {
				offsets = append(offsets, offset)
			}
		}
		from = to
	}
	return offsets
}
