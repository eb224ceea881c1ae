package client

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net/http"
	"net/url"
	"sync"
	"time"

	"queen/broker/protocol"
	"queen/internal/base/retry"
	"queen/internal/brokerhttp"
)

var (
	// ErrAckRejected means that an ack had no effect, so that its message may be delivered again.
	ErrAckRejected = errors.New("ack rejected")
	// ErrLeaseEnded means that a lease is over, so that another consumer may receive its messages.
	ErrLeaseEnded = errors.New("the lease has ended")
)

// PopRequest asks for the next messages of a consumer group (docs/consumers.md). Only Queue is required.
type PopRequest struct {
	Queue      string
	Group      string        // empty means the default group
	Partition  string        // empty means any
	Batch      int           // the most messages, up to 10,000; 0 means 200
	Partitions int           // the most partitions, up to 64; 0 lets the broker choose
	Wait       time.Duration // how long to wait for a first message, up to a minute
	LeaseTime  time.Duration // rounded up to seconds; 0 means the queue's leaseTime
	AutoAck    bool          // complete the messages at once: they are gone if the response is lost
	Raw        bool          // the payload of a Kafka record is its envelope, instead of its value
	// FromNewest lets a new group skip the records that exist at its first pop. By default, it starts at the oldest
	// record. A group that exists keeps its position.
	FromNewest bool
}

func (r PopRequest) target() string {
	path := protocol.Path(protocol.PopQueuePath, r.Queue)
	if r.Partition != "" {
		path = protocol.Path(protocol.PopPartitionPath, r.Queue, r.Partition)
	}

	query := url.Values{"subscriptionMode": {"all"}}
	if r.FromNewest {
		query.Set("subscriptionMode", "new")
	}
	brokerhttp.SetQuery(query, "consumerGroup", r.Group)
	brokerhttp.SetQuery(query, "batch", r.Batch)
	brokerhttp.SetQuery(query, "partitions", r.Partitions)
	brokerhttp.SetQuery(query, "autopilot", r.Partitions == 0)
	brokerhttp.SetQuery(query, "wait", r.Wait >= time.Millisecond)
	brokerhttp.SetQuery(query, "timeout", r.Wait.Milliseconds())
	brokerhttp.SetQuery(query, "leaseSeconds", seconds(r.LeaseTime))
	brokerhttp.SetQuery(query, "autoAck", r.AutoAck)
	brokerhttp.SetQuery(query, "raw", r.Raw)
	return path + "?" + query.Encode()
}

func seconds(d time.Duration) int64 { return int64(math.Ceil(d.Seconds())) }

// Lease is the result of a pop. The messages of each partition are in order.
type Lease struct {
	ID, Group string
	Messages  []Message
}

// Message is a record that a consumer has popped.
type Message struct {
	Record
	PartitionID string
	Attempt     int // 1 for the first delivery of its batch; it does not count the calls of a handler
	// Kafka contains the key, headers and timestamp of a record from a Kafka producer, as a JSON object
	// (docs/reference/formats.md, section 11). Payload is then the record's value, which need not
	// be JSON, or null if it has none. Kafka is nil for other records.
	Kafka json.RawMessage
}

// useKafkaValue makes a value that is not JSON the payload. The broker sends null in its place, which
// a handler would decode without an error.
func (m *Message) useKafkaValue() {
	var value struct {
		Text        *string
		ValueBase64 []byte
	}
	_ = json.Unmarshal(m.Kafka, &value) // one odd envelope must not fail the whole pop
	if value.Text != nil {
		m.Payload = []byte(*value.Text)
	} else if value.ValueBase64 != nil {
		m.Payload = value.ValueBase64
	}
}

// Pop leases the next messages, and creates the queue and the group if necessary. The lease contains no
// messages if none is available. If a response is lost, its messages return when their lease
// expires. With AutoAck they would not, so Pop then never retries.
func (c *Client) Pop(ctx context.Context, request PopRequest) (lease Lease, _ error) {
	switch {
	case request.Queue == "":
		return lease, errors.New("a pop needs a queue: set PopRequest.Queue")
	case request.FromNewest && request.Group == "":
		return lease, errors.New("the default group starts at the oldest record: set PopRequest.Group with FromNewest")
	case request.AutoAck:
		ctx = brokerhttp.Once(ctx)
	}

	var body []byte
	err := c.conn().CallWithRetry(ctx, http.MethodGet, request.target(), nil, &body)
	if err != nil || len(body) == 0 {
		return lease, err
	}

	// As in parseFetchResponse, each payload is decoded by itself.
	d := json.NewDecoder(bytes.NewReader(body))
	readMessage := func() error {
		var m Message
		err := brokerhttp.DecodeObject(d, map[string]any{
			"partition": &m.Partition, "partitionId": &m.PartitionID, "offset": &m.Offset, "transactionId": &m.TxID,
			"createdAt": &m.Timestamp, "data": (*json.RawMessage)(&m.Payload), "kafka": &m.Kafka,
			"deliveryAttempt": &m.Attempt,
		})
		if m.Kafka != nil && string(m.Payload) == "null" {
			m.useKafkaValue()
		}
		lease.Messages = append(lease.Messages, m)
		return err
	}
	err = brokerhttp.DecodeObject(d, map[string]any{
		"leaseId": &lease.ID, "consumerGroup": &lease.Group, "messages": readMessage,
	})
	if err != nil {
		return Lease{}, fmt.Errorf("read the response to a pop: %w", err)
	}
	return lease, nil
}

// Extend makes a lease last for d from now, rounded up to seconds. It does not retry, and fails
// with ErrLeaseEnded if it is too late.
func (c *Client) Extend(ctx context.Context, lease Lease, d time.Duration) error {
	if lease.ID == "" { // the pop has leased nothing
		return nil
	}

	path := protocol.Path(protocol.ExtendPath, lease.ID)
	var resp protocol.ExtendResponse
	err := c.conn().Call(ctx, http.MethodPost, path, map[string]int64{"seconds": seconds(d)}, &resp)
	if err == nil && !resp.Success {
		return ErrLeaseEnded
	}
	return err
}

// KeepAlive extends a lease in the background until stop is called. Call it right after Pop, with the
// request's LeaseTime as d, which is at least 1 s. The returned context ends when the broker says that the lease
// has ended, or when no extension has succeeded for d.
func (c *Client) KeepAlive(ctx context.Context, lease Lease, d time.Duration) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	d = max(d, time.Second)
	var heartbeat sync.WaitGroup
	heartbeat.Go(func() {
		expiry := time.AfterFunc(d, cancel)
		defer expiry.Stop()
		for retry.Sleep(ctx, d/3) == nil {
			err := c.conn().Retry(ctx, func() error {
				attempt, done := context.WithTimeout(ctx, max(d/3, time.Second)) // leaves time for another
				defer done()
				return c.Extend(attempt, lease, d)
			})
			switch {
			case err == nil:
				expiry.Reset(d)
			case errors.Is(err, ErrLeaseEnded):
				cancel()
			case ctx.Err() == nil:
				c.conn().Warn(fmt.Errorf("extend a lease: %w", err))
			}
		}
	})
	return ctx, func() {
		cancel()
		heartbeat.Wait()
	}
}

// AckStatus says what has become of a message.
type AckStatus string

// The values of AckStatus. All but Completed end the lease on the message's partition.
const (
	Completed    AckStatus = "completed" // also completes the earlier messages of the partition
	Released     AckStatus = "retry"     // deliver it again at once, and count no failure
	Failed       AckStatus = "failed"    // deliver it again, up to the queue's retryLimit
	DeadLettered AckStatus = "dlq"       // make it a dead letter at once
)

// Ack reports what has become of a message.
type Ack struct {
	Message Message
	Status  AckStatus
	Error   string // why the message has failed; its dead letter keeps this text
}

// Acks returns an ack with this status for each message of the lease.
func (l Lease) Acks(status AckStatus) (acks []Ack) {
	for _, m := range l.Messages {
		acks = append(acks, Ack{Message: m, Status: status})
	}
	return acks
}

const (
	firstAckTimeout = 5 * time.Second
	maxErrorText    = 4096 // the broker stores no more of Ack.Error
)

// Ack sends acks for messages of a lease in one request. If the broker rejects an ack, for example
// because the lease has expired, the others still apply, and the error matches ErrAckRejected. A
// rejected ack with the status Released is no error.
//
// A request that gets no response is repeated after 5 s, so that the lease need not expire. That time
// doubles with each repeat, in case the broker is only slow.
func (c *Client) Ack(ctx context.Context, lease Lease, acks ...Ack) error {
	timeout := firstAckTimeout
	return c.conn().Retry(ctx, func() error {
		attempt, done := context.WithTimeout(ctx, timeout)
		defer done()
		err := c.ackOnce(attempt, lease, acks)
		if attempt.Err() != nil {
			timeout *= 2
		}
		return err
	})
}

func (c *Client) ackOnce(ctx context.Context, lease Lease, acks []Ack) error {
	list := make([]map[string]any, len(acks))
	for i, a := range acks {
		if a.Status == "" { // the broker would complete the message
			return fmt.Errorf("ack %d has no Status: set one, such as Completed or Failed", i)
		}
		list[i] = map[string]any{
			"partitionId": a.Message.PartitionID, "transactionId": a.Message.TxID, "leaseId": lease.ID,
			"offset": a.Message.Offset, "status": a.Status, "error": fmt.Sprintf("%.*s", maxErrorText, a.Error),
		}
	}

	type result struct {
		Success bool
		Error   string
	}
	request := map[string]any{"consumerGroup": lease.Group, "acknowledgments": list}
	var results []result
	if err := c.conn().Call(ctx, http.MethodPost, protocol.AckBatchPath, request, &results); err != nil {
		return err
	}
	if len(results) != len(acks) {
		return fmt.Errorf("the broker returned %d results for %d acks", len(results), len(acks))
	}

	for i, r := range results {
		if !r.Success && acks[i].Status != Released {
			return fmt.Errorf("%w for message %q: %s", ErrAckRejected, acks[i].Message.TxID, r.Error)
		}
	}
	return nil
}
