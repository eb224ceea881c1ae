package client

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/url"
	"sync"
	"time"

	"queen/broker/protocol"
	"queen/internal/base/retry"
)

// The defaults of Consume.
const (
	defaultLeaseTime = 30 * time.Second
	defaultWait      = 30 * time.Second
)

// How long Consume still waits for a response after its context has ended. A cancelled pop could leave
// a lease behind, and a cancelled ack would repeat a batch.
const (
	popGrace = time.Second
	ackGrace = 5 * time.Second
)

var (
	// ErrAckRejected means that an ack had no effect, so that its message may be delivered again.
	ErrAckRejected = errors.New("ack rejected")
	// ErrLeaseEnded means that a lease is over, so that another consumer may have its messages.
	ErrLeaseEnded = errors.New("the lease has ended")
)

// PopRequest asks for the next messages of a consumer group (docs/consumers.md). Only Queue is required.
type PopRequest struct {
	Queue      string
	Group      string        // empty means the default group; a new group starts at the oldest record
	Partition  string        // empty means any
	Batch      int           // the most messages, up to 10,000; 0 means 200
	Partitions int           // the most partitions, up to 64; 0 lets the broker choose
	Wait       time.Duration // how long to wait for a first message, up to a minute
	LeaseTime  time.Duration // rounded up to seconds; 0 means the queue's leaseTime
	AutoAck    bool          // complete the messages at once: they are gone if the response is lost
	Raw        bool          // the payload of a Kafka record is its envelope, instead of its value
}

func (r PopRequest) target() string {
	path := protocol.Path(protocol.PopQueuePath, r.Queue)
	if r.Partition != "" {
		path = protocol.Path(protocol.PopPartitionPath, r.Queue, r.Partition)
	}

	query := url.Values{"subscriptionMode": {"all"}}
	setQuery(query, "consumerGroup", r.Group)
	setQuery(query, "batch", r.Batch)
	setQuery(query, "partitions", r.Partitions)
	setQuery(query, "autopilot", r.Partitions == 0)
	setQuery(query, "wait", r.Wait >= time.Millisecond)
	setQuery(query, "timeout", r.Wait.Milliseconds())
	setQuery(query, "leaseSeconds", seconds(r.LeaseTime))
	setQuery(query, "autoAck", r.AutoAck)
	setQuery(query, "raw", r.Raw)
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
	// Kafka has the key, headers and timestamp of a record from a Kafka producer, as a JSON object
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

// Consume passes the messages of a group to handle, one at a time, until ctx ends or the broker
// refuses a request. It waits for a broker that is down, unless it has never reached that broker.
// To work on several partitions at once, call Consume from several goroutines.
//
// A message is completed if handle returns nil. Otherwise it is delivered again, before the later
// messages of its partition, and becomes a dead letter after the queue's retryLimit. Delivery is at
// least once: acks are sent after each batch, so handle must tolerate repeats. A panic is not
// recovered; the queue's deliveryLimit ends the deliveries of a message that crashes its consumer.
//
// Consume extends its lease for as long as handle runs, and for about a minute more if the acks fail.
// If the lease ends nevertheless, so does the context of handle. When ctx ends, Consume acks what is
// done, gives the rest back to the group, and returns ctx.Err(). What is given back counts towards
// the queue's deliveryLimit.
//
// Wait and LeaseTime are 30 s by default and at least 1 s. AutoAck is not allowed.
func (c *Client) Consume(ctx context.Context, request PopRequest, handle func(context.Context, Message) error) error {
	if request.AutoAck {
		return errors.New("a consumer acks after its work: unset AutoAck, or call Pop instead of Consume")
	}
	request.Wait = max(cmp.Or(request.Wait, defaultWait), time.Second)
	request.LeaseTime = time.Duration(seconds(cmp.Or(request.LeaseTime, defaultLeaseTime))) * time.Second

	popping, cancel := withGrace(ctx, popGrace)
	defer cancel()
	for ctx.Err() == nil {
		lease, err := c.Pop(popping, request)
		if len(lease.Messages) > 0 {
			err = c.process(ctx, lease, request.LeaseTime, handle)
		}
		if err != nil && !c.IsTemporary(ctx, err) {
			return cmp.Or(ctx.Err(), err)
		}
	}
	return ctx.Err()
}

// withGrace returns a context that ends some time after ctx.
func withGrace(ctx context.Context, grace time.Duration) (context.Context, context.CancelFunc) {
	later, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() { time.AfterFunc(grace, cancel) })
	return later, func() {
		stop()
		cancel()
	}
}

// process passes the messages of a lease to handle, and ends the lease.
func (c *Client) process(
	ctx context.Context, lease Lease, leaseTime time.Duration, handle func(context.Context, Message) error,
) (err error) {
	// The lease outlives ctx, until the running handler has returned and the acks are sent.
	leased, stop := c.KeepAlive(context.WithoutCancel(ctx), lease, leaseTime)
	var acks []Ack
	defer func() { err = c.finish(ctx, lease, acks, stop) }() // even a panic must not repeat what is done

	handling, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	context.AfterFunc(leased, func() { cancel(ErrLeaseEnded) })

	stopped := map[string]bool{} // the partitions whose remaining messages will be delivered again
	for _, m := range lease.Messages {
		if stopped[m.PartitionID] {
			continue
		}

		ack := Ack{Message: m, Status: Released}
		if handling.Err() == nil {
			if err := handle(handling, m); err == nil {
				ack.Status = Completed
			} else if handling.Err() == nil { // an interruption is not the message's fault
				ack.Status = Failed
				ack.Error = err.Error()
				c.opts.Warn(fmt.Errorf("handle offset %d of partition %q: %w", m.Offset, m.Partition, err))
			}
		}
		stopped[m.PartitionID] = ack.Status != Completed
		acks = append(acks, ack)
	}
	if leased.Err() != nil {
		c.opts.Warn(fmt.Errorf("a batch was interrupted: %w", ErrLeaseEnded))
	}
	return nil
}

// finish sends the acks of a batch. A rejected ack is only a warning.
func (c *Client) finish(ctx context.Context, lease Lease, acks []Ack, stopExtending func()) error {
	acking, cancel := withGrace(ctx, ackGrace)
	defer cancel()

	err := c.Ack(acking, lease, acks...)
	stopExtending() // a consumer that cannot ack must not keep its partitions

	// No lease expires while the cluster is down, so an ack can succeed after an outage of any length.
	for c.IsTemporary(acking, err) {
		err = c.Ack(acking, lease, acks...)
	}
	if err == nil {
		return nil
	}
	c.opts.Warn(fmt.Errorf("up to %d message(s) may be delivered again: %w", len(lease.Messages), err))
	if errors.Is(err, ErrAckRejected) {
		return nil
	}
	return err
}

// Pop leases the next messages, and creates the queue and the group if necessary. The lease has no
// messages if none is available. If a response is lost, its messages return when their lease
// expires. With AutoAck they would not, so Pop then never retries.
func (c *Client) Pop(ctx context.Context, request PopRequest) (Lease, error) {
	if request.AutoAck {
		return c.PopOnce(ctx, request)
	}
	return retrying(ctx, c, func() (Lease, error) { return c.PopOnce(ctx, request) })
}

// PopOnce is like Pop, but does not retry.
func (c *Client) PopOnce(ctx context.Context, request PopRequest) (lease Lease, _ error) {
	if request.Queue == "" {
		return lease, errors.New("a pop needs a queue: set PopRequest.Queue")
	}

	// net/http repeats a GET by itself if a reused connection fails, unless it cannot rewind the body.
	var unrepeatable any
	if request.AutoAck {
		unrepeatable = io.MultiReader()
	}
	body, err := call[[]byte](ctx, c, http.MethodGet, request.target(), unrepeatable)
	if err != nil || len(body) == 0 {
		return lease, err
	}

	// As in parseFetchResponse, each payload is decoded by itself.
	d := json.NewDecoder(bytes.NewReader(body))
	readMessage := func() error {
		var m Message
		err := decodeObject(d, map[string]any{
			"partition": &m.Partition, "partitionId": &m.PartitionID, "offset": &m.Offset, "transactionId": &m.TxID,
			"createdAt": (*isoTime)(&m.TS), "data": (*json.RawMessage)(&m.Payload), "kafka": &m.Kafka,
			"deliveryAttempt": &m.Attempt,
		})
		if m.Kafka != nil && string(m.Payload) == "null" {
			m.useKafkaValue()
		}
		lease.Messages = append(lease.Messages, m)
		return err
	}
	err = decodeObject(d, map[string]any{"leaseId": &lease.ID, "consumerGroup": &lease.Group, "messages": readMessage})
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
	resp, err := call[protocol.ExtendResponse](ctx, c, http.MethodPost, path, map[string]int64{"seconds": seconds(d)})
	if err == nil && !resp.Success {
		return ErrLeaseEnded
	}
	return err
}

// KeepAlive extends a new lease of the length d until stop is called. The returned context ends when
// the broker says that the lease has ended, or when no extension has succeeded for d.
func (c *Client) KeepAlive(ctx context.Context, lease Lease, d time.Duration) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var heartbeat sync.WaitGroup
	heartbeat.Go(func() {
		expiry := time.AfterFunc(d, cancel)
		defer expiry.Stop()
		for retry.Sleep(ctx, d/3) == nil {
			err := c.Retry(ctx, func() error {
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
				c.opts.Warn(fmt.Errorf("extend a lease: %w", err))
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

const firstAckTimeout = 5 * time.Second

// Ack sends acks for messages of a lease in one request. If the broker rejects an ack, for example
// because the lease has expired, the others still apply, and the error matches ErrAckRejected. A
// rejected ack with the status Released is no error.
//
// A request that gets no response is repeated after 5 s, so that the lease need not expire. That time
// doubles with each repeat, in case the broker is only slow.
func (c *Client) Ack(ctx context.Context, lease Lease, acks ...Ack) error {
	timeout := firstAckTimeout
	return c.Retry(ctx, func() error {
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
	list := make([]map[string]string, len(acks))
	for i, a := range acks {
		if a.Status == "" { // the broker would complete the message
			return fmt.Errorf("ack %d has no Status: set one, such as Completed or Failed", i)
		}
		list[i] = map[string]string{
			"partitionId": a.Message.PartitionID, "transactionId": a.Message.TxID, "leaseId": lease.ID,
			"status": string(a.Status), "error": a.Error,
		}
	}

	type result struct {
		Success bool
		Error   string
	}
	request := map[string]any{"consumerGroup": lease.Group, "acknowledgments": list}
	results, err := call[[]result](ctx, c, http.MethodPost, protocol.AckBatchPath, request)
	if err != nil {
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
