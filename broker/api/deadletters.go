package api

import (
	"cmp"
	"encoding/binary"
	"errors"
	"math"
	"net/http"
	"slices"
	"strconv"

	"queen/broker/command"
	"queen/broker/protocol"
	"queen/broker/segment"
	"queen/broker/segment/encryption"
	"queen/broker/service"
	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/broker/state/kv"
	"queen/internal/base/jsontext"
	"queen/stages/record"
)

// Limits of the lists of dead letters and messages.
const (
	maxPageSize   = 1000
	maxPageOffset = 100_000
	// letterPageSize is how many dead letters one page of a scan reads, and how many one command
	// removes.
	letterPageSize = 512
	letterIDMemory = 16 // bytes
)

func parsePagination(q *Query, defaultLimit int) protocol.Pagination {
	p := protocol.Pagination{
		Limit:  q.Number("limit", defaultLimit, 1, maxPageSize),
		Offset: q.Number("offset", 0, 0, math.MaxInt),
	}
	if p.Offset > maxPageOffset {
		q.Fail("offset", "at most "+strconv.Itoa(maxPageOffset)+": use from and to instead")
	}
	return p
}

// formatLetterID returns the ID that clients see. That ID has the form of a UUID.
func formatLetterID(id consume.LetterID) string {
	var b [16]byte
	binary.BigEndian.PutUint64(b[:], uint64(id.Queue))
	binary.BigEndian.PutUint64(b[8:], id.Sequence)
	return string(appendUUID(nil, b))
}

func parseLetterID(text string) consume.LetterID {
	b, _ := ParseUUID([]byte(text))
	return consume.LetterID{
		Queue:    record.QueueID(binary.BigEndian.Uint64(b[:])),
		Sequence: binary.BigEndian.Uint64(b[8:]),
	}
}

// letterID parses the named parameter as the ID of a dead letter. It returns nil if the parameter
// is absent. An empty value is an error, because a delete would otherwise remove all dead letters.
func (q *Query) letterID(name string) *consume.LetterID {
	if !q.values.Has(name) {
		return nil
	}
	if _, ok := ParseUUID([]byte(q.values.Get(name))); !ok {
		q.Fail(name, "the ID of a dead letter")
	}
	return new(parseLetterID(q.values.Get(name)))
}

// letterFilter selects dead letters. An empty name or a nil ID matches every dead letter.
type letterFilter struct {
	group, partition string
	from, before     record.Micros
	id               *consume.LetterID // only this dead letter
	upTo             *consume.LetterID // this dead letter and older ones, of any queue
}

func parseLetterFilter(q *Query) letterFilter {
	return letterFilter{
		group:     q.Text("consumerGroup"),
		partition: q.Text("partition"),
		from:      q.timestamp("from", 0),
		before:    q.timestamp("to", math.MaxInt64),
		id:        q.letterID("id"),
		upTo:      q.letterID("upTo"),
	}
}

// scanLetters calls fn with the matching dead letters of a queue, a page at a time and newest
// first, until fn returns an error. errStopReading ends the scan without an error. The letters'
// Error field is cleared, because the texts could take 2 MiB for a page.
func (s *server) scanLetters(
	r *Request, queue record.QueueID, f letterFilter, fn func([]consume.Letter) error,
) error {
	from := consume.LetterID{Queue: queue, Sequence: math.MaxUint64}
	if f.upTo != nil {
		from.Sequence = f.upTo.Sequence
	}
	if f.id != nil {
		if f.id.Queue != queue {
			return nil
		}
		from.Sequence = min(from.Sequence, f.id.Sequence)
	}

	st := s.opts.Broker.State()
	var partition state.Partition
	err := st.Read(func(rd *state.Reader) error {
		partition, _ = rd.Partition(queue, f.partition)
		return nil
	})

	for more := true; more && err == nil; {
		var page []consume.Letter
		err = st.ReadEntries(r.Context(), r.Call.Tenant(), func(entries kv.Reader) (err error) {
			page, err = consume.ListLetters(entries, from, letterPageSize)
			for i := range page {
				page[i].Error = ""
			}
			return err
		})
		if err != nil || len(page) == 0 {
			return err
		}

		oldest := page[len(page)-1]
		from.Sequence = oldest.ID.Sequence - 1
		more = oldest.FailedAt >= f.from && f.id == nil
		err = fn(slices.DeleteFunc(page, func(l consume.Letter) bool {
			return cmp.Or(f.group, l.Group) != l.Group || (f.partition != "" && l.Partition != partition.ID) ||
				l.FailedAt < f.from || l.FailedAt >= f.before || (f.id != nil && l.ID != *f.id)
		}))
	}

	if errors.Is(err, errStopReading) {
		return nil
	}
	return err
}

// deadLetter is a dead letter with its record.
type deadLetter struct {
	consume.Letter
	at      state.Location
	record  consume.Record
	message segment.Message

	groupDeleted bool
}

// loadLetter returns a dead letter of the caller, or nil.
func (s *server) loadLetter(r *Request, id consume.LetterID) (*deadLetter, error) {
	return LoadReserved(r, func() (found *deadLetter, size int, err error) {
		var d deadLetter
		var ok bool
		st := s.opts.Broker.State()
		tenant := r.Call.Tenant()
		err = st.Read(func(rd *state.Reader) (err error) {
			if d.Letter, ok, err = consume.FindLetter(rd.Entries(), id); ok {
				d.at, ok = rd.Locate(tenant, d.Partition)
			}
			d.groupDeleted = ok && rd.Consumers(d.at.Queue.ID).Group(d.Group) == nil
			return err
		})

		// The record may have 32 MiB, so it is read outside the state's lock.
		if ok {
			err = st.ReadEntries(r.Context(), tenant, func(entries kv.Reader) (err error) {
				d.record, ok, err = consume.FindRecord(entries, id)
				return err
			})
		}
		if !ok || err != nil {
			return nil, 0, err
		}

		d.message, _, err = segment.NextMessage(d.record.Data)
		return &d, 2 * len(d.record.Data), err // twice: the record may have to be decrypted
	})
}

// selectQueues returns the caller's queue with this name, if it exists, or all the caller's queues
// if name is empty. A limited token gets only its own queues, and forbidden for any other name.
func (s *server) selectQueues(r *Request, name string) (queues []*state.QueueConfig, err error) {
	tenant := r.Call.Tenant()
	if name == "" {
		err = r.Call.ReserveResponse(r.QueueCount() * queueMemory)
	} else {
		err = r.Call.RequireIn(service.AccessReadOnly, name)
	}
	if err != nil {
		return nil, err
	}

	err = s.readCurrent(r, func(rd *state.Reader) error {
		if name == "" {
			queues = rd.Queues(tenant)
		} else if queue, ok := rd.Queue(tenant, name); ok {
			queues = append(queues, queue)
		}
		return nil
	})
	return slices.DeleteFunc(queues, func(q *state.QueueConfig) bool { return !r.Call.Queues().Has(q.Name) }), err
}

// handleListLetters serves GET /api/v1/dlq, newest first.
func (s *server) handleListLetters(w http.ResponseWriter, r *Request, _ []string) error {
	q := ParseQuery(r.Request)
	name, filter := q.Text("queue"), parseLetterFilter(q)
	resp := protocol.MessageListResponse{Pagination: parsePagination(q, 100)}
	withPayloads := q.Flag("payloads", true)
	if q.Err != nil {
		return q.Err
	}

	end := resp.Pagination.Offset + resp.Pagination.Limit
	wanted := end + 1 // one more for resp.Next
	if err := r.Call.ReserveResponse(4 * wanted * letterIDMemory); err != nil {
		return err
	}
	queues, err := s.selectQueues(r, name)
	if err != nil {
		return err
	}

	var ids []consume.LetterID
	keepNewest := func() {
		slices.SortFunc(ids, func(a, b consume.LetterID) int { return cmp.Compare(b.Sequence, a.Sequence) })
		ids = ids[:min(len(ids), wanted)]
	}

	for _, queue := range queues {
		newest, total, err := s.newestLetters(r, queue.ID, filter, wanted)
		if err != nil {
			return err
		}
		resp.Total += total
		ids = append(ids, newest...)
		// There may be 10,000 queues, so sort only when enough IDs have piled up.
		if len(ids) > 2*wanted {
			keepNewest()
		}
	}
	keepNewest()

	if len(ids) > end {
		resp.Next = formatLetterID(ids[end])
	}
	page := ids[min(resp.Pagination.Offset, len(ids)):min(end, len(ids))]
	if filter.upTo != nil {
		resp.Total = int64(len(page))
	}

	list, err := newListStream(s.newStream(w, r, http.StatusOK), resp, "messages")
	for i := 0; i < len(page) && err == nil; i++ {
		err = s.writeLetter(r, list, page[i], withPayloads)
	}
	return s.finishList(r, list, err)
}

// newestLetters returns the IDs of up to limit matching dead letters, and the total number of
// matches. If f.upTo is set, counting stops once limit is reached. Otherwise a client that reads a
// million dead letters in 1,000 pages would cause 1,000 scans of all remaining dead letters.
func (s *server) newestLetters(
	r *Request, queue record.QueueID, f letterFilter, limit int,
) (ids []consume.LetterID, total int64, err error) {
	var all int64
	if err := s.opts.Broker.State().Read(func(rd *state.Reader) error {
		if _, ok := rd.QueueByID(queue); ok {
			all = rd.Consumers(queue).NumDeadLetters()
		}
		return nil
	}); err != nil || all == 0 {
		return nil, 0, err
	}

	err = s.scanLetters(r, queue, f, func(page []consume.Letter) error {
		total += int64(len(page))
		for _, l := range page[:min(len(page), limit-len(ids))] {
			ids = append(ids, l.ID)
		}

		switch {
		case len(ids) < limit:
		case f.upTo != nil:
			return errStopReading
		case f == letterFilter{before: math.MaxInt64}:
			total = max(total, all)
			return errStopReading
		}
		return nil
	})
	return ids, total, err
}

func (s *server) writeLetter(r *Request, list *listStream, id consume.LetterID, withPayload bool) error {
	d, err := s.loadLetter(r, id)
	if d == nil || err != nil { // the dead letter may have been removed meanwhile
		return err
	}

	payload := []byte("null")
	if withPayload {
		payload, err = s.plainPayload(d.at.Queue, d.record.Flags, d.message.Payload, &encryption.Scratch{})
		if err != nil {
			return err
		}
	}

	return list.next().writeWithPayload(protocol.DeadLetterInfo{
		ID:            formatLetterID(id),
		Queue:         protocol.Text(d.at.Queue.Name),
		Partition:     protocol.Text(d.at.Partition.Name),
		PartitionID:   formatPartitionID(d.Partition),
		CreatedAt:     d.FailedAt.ISO(),
		ConsumerGroup: protocol.Text(d.Group),
		Offset:        d.Offset,
		MessageID:     string(appendUUID(nil, d.message.ID)),
		TransactionID: protocol.Text(segment.TxText(d.message, nil)),
		ErrorMessage:  protocol.Text(d.Error),
		RetryCount:    d.Retries,
		FailedAt:      d.FailedAt.ISO(),
		GroupDeleted:  d.groupDeleted,
	}, payload, d.record.Flags)
}

// handleDeleteLetters serves DELETE /api/v1/dlq. The delete takes several commands, so some dead
// letters may already be gone after an error.
func (s *server) handleDeleteLetters(w http.ResponseWriter, r *Request, _ []string) error {
	q := ParseQuery(r.Request)
	name, filter := q.Text("queue"), parseLetterFilter(q)
	for _, param := range []string{"consumerGroup", "partition", "from", "to"} {
		if q.values.Has(param) && !q.Has(param) { // such as an unset variable of a script
			q.Fail(param, "left out to delete without this filter")
		}
	}
	if q.Err != nil || name == "" {
		return cmp.Or(q.Err, BadRequestf("queue is required"))
	}

	queues, err := s.selectQueues(r, name)
	resp := protocol.DeleteLettersResponse{
		Success: true, Queue: protocol.Text(name), ConsumerGroup: optionalText([]byte(filter.group)),
	}
	if len(queues) > 0 {
		err = s.scanLetters(r, queues[0].ID, filter, func(page []consume.Letter) error {
			return s.deleteLetters(r, page, &resp)
		})
	}

	if resp.Deleted > 0 {
		r.LogChange().Str("queue", name).Int("deleted", resp.Deleted).Msg("dead letters deleted")
	}
	if err != nil {
		return afterChanges(resp.Deleted, err)
	}
	return WriteJSON(w, http.StatusOK, resp)
}

func (s *server) deleteLetters(r *Request, letters []consume.Letter, resp *protocol.DeleteLettersResponse) error {
	if len(letters) == 0 {
		return nil
	}
	t := new(transaction)
	for _, l := range letters {
		t.deadLetters = append(t.deadLetters, l.ID)
	}
	result, err := s.runTransaction(r, t)
	if err == nil {
		resp.Deleted += result.DeadLetters
	}
	return err
}

// handleReplay serves POST /api/v1/dlq/:id/replay.
func (s *server) handleReplay(w http.ResponseWriter, r *Request, params []string) error {
	if err := s.catchUp(r.Context()); err != nil {
		return err
	}
	return s.replay(w, r, parseLetterID(params[0]))
}

// replay pushes a dead letter as a new message and removes the dead letter, in one transaction.
func (s *server) replay(w http.ResponseWriter, r *Request, id consume.LetterID) error {
	var req protocol.ReplayRequest
	_, err := s.decodeBody(w, r,
		field{name: "queue", to: &req.Queue},
		field{name: "partition", to: &req.Partition},
		field{name: "groupOnly", to: &req.GroupOnly})
	if err != nil {
		return err
	}

	gone := protocol.ReplayResponse{Result: "gone", Error: "no such dead letter: it may have been replayed or deleted"}
	d, err := s.loadLetter(r, id)
	if err != nil {
		return err
	}
	if d == nil {
		return WriteJSON(w, http.StatusNotFound, gone)
	}

	plain, err := s.plainPayload(d.at.Queue, d.record.Flags, d.message.Payload, &encryption.Scratch{})
	if err != nil {
		return err
	}
	payload, err := jsontext.Scan(plain)
	if err != nil {
		return err
	}

	queue := cmp.Or(req.Queue, d.at.Queue.Name)
	if err := s.checkStaysEncrypted(r, d.at.Queue, queue); err != nil {
		return err
	}
	partition := cmp.Or(req.Partition, d.at.Partition.Name)
	// The other groups of the same queue have had the original. The groups of another queue have not.
	groupOnly := queue == d.at.Queue.Name
	if req.GroupOnly != nil {
		groupOnly = *req.GroupOnly
	}

	t := new(transaction)
	t.deadLetters = []consume.LetterID{id}
	if groupOnly {
		t.addressee = d.Group
	}
	message := segment.Message{TxID: []byte("dlq:" + formatLetterID(id)), Trace: d.message.Trace}
	if err := t.push.addMessage(queue, partition, message, payload); err != nil {
		return err
	}

	result, err := s.runTransaction(r, t)
	if err != nil {
		return err
	}
	if result.Rollback == state.RollbackAddressee {
		return service.Errorf(protocol.CodeNoGroup,
			"queue %q has no consumer group %q, so nobody would get the message: "+
				`start a consumer of that group first, or replay to all groups with {"groupOnly": false} `+
				"(in a command, --all-groups)", queue, d.Group)
	}
	if result.Rollback != 0 {
		return WriteJSON(w, http.StatusNotFound, gone)
	}

	outcomes := t.push.Outcomes(result.Push)
	it, messageID, offset, duplicate := outcomes.Next()
	replayed := t.push.appendItemResult(nil, 0, messageID, it, jsontext.AppendQuoted(nil, queue), duplicate, offset)

	resp := protocol.ReplayResponse{
		Success:               true,
		Result:                "moved",
		Queue:                 protocol.Text(queue),
		Partition:             protocol.Text(t.push.Groups[it.Group].Partition),
		ConsumerGroup:         protocol.Text(d.Group),
		GroupOnly:             groupOnly,
		DLQID:                 formatLetterID(id),
		OriginalTransactionID: protocol.Text(segment.TxText(d.message, nil)),
		ReplayedAs:            replayed,
		DLQRowRemoved:         true,
	}
	if duplicate {
		resp.Result = "duplicate"
	}
	return WriteJSON(w, http.StatusOK, resp)
}

// checkStaysEncrypted rejects a replay from an encrypted queue into a queue that would store plain text.
func (s *server) checkStaysEncrypted(r *Request, from *state.QueueConfig, to string) error {
	if !from.EncryptionEnabled() || from.Name == to {
		return nil
	}
	return s.readCurrent(r, func(rd *state.Reader) error {
		target, err := rd.Protections(r.Call.Tenant(), to)
		if err != nil || target&command.ProtectEncrypted != 0 {
			return err
		}
		return service.Errorf(protocol.CodeEncryption, "nothing was replayed, because queue %q is encrypted, and "+
			"queue %.256q would store the payload as plain text: give that queue encryptionEnabled=true first",
			from.Name, to)
	})
}
