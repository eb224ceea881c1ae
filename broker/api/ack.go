package api

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"strconv"
	"strings"

	"queen/broker/command"
	"queen/broker/protocol"
	"queen/broker/service"
	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/internal/base/jsontext"
	"queen/internal/base/retry"
	"queen/stages/record"
)

// Limits of acks and leases.
const (
	maxAcks                 = 50_000
	maxAckCursors           = 1024 // distinct pairs of group and partition in one request
	defaultExtensionSeconds = 60
	maxLeaseSeconds         = 366 * 24 * 3600
)

// ackItem is one ack of a request. An ack is resolved once the offset of its message is known.
type ackItem struct {
	txID  []byte
	group string
	// partition is 0 if partitionId is not a partition ID.
	partition record.PartitionID
	ack       consume.Ack // resolveAcks sets the offset
	// offsetHint is the offset that the client sent, or negative if it sent none. See applyOffsetHints.
	offsetHint int64

	failure string // why the ack could not be resolved; empty after success
	// A resolved ack is at Cursors[cursor].Acks[index] in the command.
	cursor, index int
}

// ackFields are the known fields of an ack.
type ackFields struct {
	txID, partition, lease, status, text, group, offset jsontext.Value
}

func (f *ackFields) fields() []field {
	return []field{
		{name: "transactionId", to: &f.txID},
		{name: "partitionId", to: &f.partition},
		{name: "leaseId", to: &f.lease},
		{name: "status", to: &f.status},
		{name: "error", to: &f.text},
		{name: "consumerGroup", to: &f.group},
		{name: "offset", to: &f.offset},
	}
}

// poppedFields are the other fields of a popped message, which may be sent back as its own ack.
func poppedFields() []string {
	return []string{
		"id", "traceId", "data", "kafka", "producerSub", "createdAt", "queue", "partition", "deliveryAttempt",
	}
}

// unknownLease stands for a lease ID that is not a UUID. No real lease has this ID.
var unknownLease = consume.LeaseID{15: 1}

func parseLeaseID(text []byte) consume.LeaseID {
	if len(text) == 0 {
		return consume.LeaseID{}
	}
	id, _ := ParseUUID(text)
	return cmp.Or(id, unknownLease)
}

// item validates the fields and returns the ack. If the ack names no consumer group, it gets the
// given group.
func (f *ackFields) item(index int, group string) (ackItem, error) {
	txID, txErr := parseString(f.txID, "transactionId")
	lease, leaseErr := parseString(f.lease, "leaseId")
	status, statusErr := parseString(f.status, "status")
	if err := cmp.Or(txErr, leaseErr, statusErr, setText(&group, f.group, "consumerGroup")); err != nil {
		return ackItem{}, err
	}
	if len(txID) == 0 || f.partition.Absent() {
		return ackItem{}, BadRequestf("ack %d needs the transactionId and partitionId of a popped message", index)
	}

	it := ackItem{txID: txID, group: cmp.Or(group, consume.DefaultGroup), ack: consume.Ack{Lease: parseLeaseID(lease)}}
	if id, err := strconv.ParseUint(strings.Trim(string(f.partition.Text), `"`), 10, 64); err == nil {
		it.partition = record.PartitionID(id)
	}

	// An offset that is not an integer is ignored: a client may echo a message with its own types.
	it.offsetHint = -1
	if !f.offset.Absent() {
		if offset, err := strconv.ParseInt(string(f.offset.Text), 10, 64); err == nil {
			it.offsetHint = offset
		}
	}

	if len(status) == 0 && !f.text.Absent() && string(f.text.Text) != `""` {
		return it, BadRequestf(`ack %d has an error, but no status: add "status": "failed" or "completed"`, index)
	}
	switch strings.ToLower(string(status)) {
	case "", "completed":
		return it, checkGroupName("", it.group)
	case "retry":
		it.ack.Status = consume.Retry
	case "failed":
		it.ack.Status = consume.Failed
	case "dlq":
		it.ack.Status = consume.DeadLetter
	default:
		return it, BadRequestf("ack %d has the status %.32q: use completed, failed, retry or dlq", index, status)
	}

	text, err := parseString(f.text, "error")
	if err != nil {
		// The error field is not a string. It is only shown to people, so its raw JSON will do.
		text = f.text.Text
	}
	it.ack.Error = strings.ToValidUTF8(string(text[:min(len(text), consume.MaxErrorText)]), "")
	return it, checkGroupName("", it.group)
}

// handleAck serves POST /api/v1/ack.
func (s *server) handleAck(w http.ResponseWriter, r *Request, _ []string) error {
	body, err := s.readBody(w, r)
	if err != nil {
		return err
	}

	var f ackFields
	if err := decodeWhole(jsontext.NewCursor(body), poppedFields(), f.fields()...); err != nil {
		return err
	}
	it, err := f.item(0, "")
	if err != nil {
		return asBadBody(err)
	}
	return s.serveAcks(w, r, []ackItem{it})
}

// handleAckBatch serves POST /api/v1/ack/batch.
func (s *server) handleAckBatch(w http.ResponseWriter, r *Request, _ []string) error {
	var list jsontext.Value
	var group string
	c, err := s.decodeBody(w, r, field{name: "acknowledgments", to: &list}, field{name: "consumerGroup", to: &group})
	if err != nil {
		return err
	}
	if list.Absent() {
		return badBodyAt(0, "acknowledgments is missing")
	}

	items := make([]ackItem, 0, min(len(list.Text)/128, maxAcks))
	var f ackFields
	fields := f.fields()
	err = decodeList(c, list, "acknowledgments", maxAcks, func() error {
		f = ackFields{}
		if err := decodeIgnoring(c, poppedFields(), fields...); err != nil {
			return err
		}
		it, err := f.item(len(items), group)
		items = append(items, it)
		return err
	})
	if err != nil {
		return asBadBody(err)
	}

	return s.serveAcks(w, r, items)
}

// serveAcks applies acks and writes one result for each. The status is 200 even if acks are
// rejected. The exception is a request in which no ack succeeded and a dead letter could not be
// stored.
func (s *server) serveAcks(w http.ResponseWriter, r *Request, items []ackItem) error {
	cursors, err := s.resolveAcks(r, items)
	if err != nil {
		return err
	}

	var results state.AckResults
	if len(cursors) > 0 {
		cmd := command.Ack{Tenant: r.Call.Tenant(), Cursors: cursors}
		refusal, err := s.proposeAcks(r.Context(), r.Call, cursors, func(ctx context.Context) (err error) {
			ctx, cancel := context.WithTimeout(ctx, commandTimeout)
			defer cancel()
			results, err = service.Propose[state.AckResults](ctx, r.Call, command.KindAck, cmd.Append(nil))
			return err
		})
		if err != nil {
			return err
		}
		if refusal != nil && refusedDeadLetter(results) && !anyAccepted(results) {
			_ = retry.Sleep(r.Context(), refusalDelay) // an error means that the client has gone
			return refusal
		}
	}

	out := s.newStream(w, r, http.StatusOK)
	out.buf = append(make([]byte, 0, min(160*len(items), minFlushThreshold)), '[')
	for i := range items {
		result, failure := items[i].outcome(results)
		if i > 0 {
			out.buf = append(out.buf, ',')
		}

		b := appendInt(append(out.buf, `{"index":`...), int64(i))
		b = jsontext.AppendQuoted(append(b, `,"transactionId":`...), items[i].txID)
		if failure == "" {
			b = append(b, `,"success":true,"error":null`...)
		} else {
			b = appendField(append(b, `,"success":false,`...), "error", failure)
		}
		b = appendBool(append(b, `,"leaseReleased":`...), result.Released)
		b = appendBool(append(b, `,"dlq":`...), result.DeadLettered)
		out.buf = append(appendBool(append(b, `,"noop":`...), result.Noop), '}')

		if !out.flushIfFull() {
			return nil
		}
	}

	out.buf = append(out.buf, ']')
	out.finish()
	return nil
}

// outcome returns the result of the ack, and the reason if the ack failed. Clients match the words
// "lease", "committed" and "unresolv" in the reason, so these words must stay.
func (it *ackItem) outcome(results state.AckResults) (result consume.AckResult, failure string) {
	if it.failure != "" {
		return result, it.failure
	}

	switch result = results[it.cursor][it.index]; result.Rejection {
	case consume.InvalidLease:
		failure = "invalid or expired lease"
	case consume.AlreadyCommitted:
		failure = "the message is already committed, so it cannot be failed or retried"
	case consume.NotDelivered:
		failure = fmt.Sprintf("the message is not leased to consumer group %q", it.group)
	case consume.Superseded:
		failure = "an earlier message of the partition failed in the same call, so this one will be delivered again"
	case consume.Overloaded:
		failure = "too many dead letters, or too many bytes of them, at once: the message will be delivered again; " +
			"send fewer per call"
	case consume.DeadLetterRefused:
		failure = "no dead letter can be stored, because the disk is full, the cluster may not store more " +
			"or the message cannot be read: the message will be delivered again"
	}
	return result, failure
}

// handleExtend serves POST /api/v1/lease/:leaseId/extend. The status is 200 even if the lease has
// ended.
func (s *server) handleExtend(w http.ResponseWriter, r *Request, params []string) error {
	seconds := int64(defaultExtensionSeconds)
	if _, err := s.decodeBody(w, r, field{name: "seconds", to: &seconds}); err != nil {
		return err
	}
	if seconds < 1 || seconds > maxLeaseSeconds {
		return BadRequestf("seconds is %d, but must be between 1 and %d", seconds, maxLeaseSeconds)
	}

	lease := parseLeaseID([]byte(params[0]))
	if err := s.authorizeLeases(r, lease); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(r.Context(), commandTimeout)
	defer cancel()
	extension, err := service.Propose[consume.Extension](ctx, r.Call, command.KindLease, command.Lease{
		Tenant:   r.Call.Tenant(),
		ID:       lease,
		Duration: record.Micros(seconds) * 1_000_000,
	}.Append(nil))
	if err != nil {
		return err
	}

	expires := optionalTime(extension.Expires)
	return WriteJSON(w, http.StatusOK, protocol.ExtendResponse{
		LeaseID:        protocol.Text(params[0]),
		Success:        extension.Partitions > 0,
		Renewed:        extension.Partitions,
		NewExpiresAt:   expires,
		ExpiresAt:      expires,
		LeaseExpiresAt: expires,
	})
}

// optionalTime returns nil for 0.
func optionalTime(t record.Micros) *string {
	if t == 0 {
		return nil
	}
	return new(t.ISO())
}
