package client

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"queen/internal/lake"
)

// PopRequest asks for the next messages of a consumer group. A new group starts at the oldest record.
type PopRequest struct {
	Queue, Group string
	Partition    string        // empty means any
	Batch        int           // the most messages
	Partitions   int           // the most partitions
	Wait         time.Duration // how long to wait for a first message
	LeaseTime    time.Duration // rounded down to seconds
}

// Lease is the result of a pop. The messages of each partition are in order.
type Lease struct {
	ID, Group string
	Messages  []Message
}

// Message is a record that a consumer has leased. The payload of a Kafka record is its envelope.
type Message struct {
	lake.Row
	PartitionID string
}

// Pop leases messages. The lease has none if none is available. Pop creates the queue and the group
// if necessary, and does not retry.
func (c *Client) Pop(ctx context.Context, request PopRequest) (Lease, error) {
	path := "/api/v1/pop/queue/" + url.PathEscape(request.Queue)
	if request.Partition != "" {
		path += "/partition/" + url.PathEscape(request.Partition)
	}
	query := url.Values{
		"consumerGroup":    {request.Group},
		"subscriptionMode": {"all"},
		"batch":            {strconv.Itoa(request.Batch)},
		"partitions":       {strconv.Itoa(request.Partitions)},
		"wait":             {strconv.FormatBool(request.Wait > 0)},
		"timeout":          {fmt.Sprint(request.Wait.Milliseconds())},
		"raw":              {"true"},
		"leaseSeconds":     {fmt.Sprint(int64(request.LeaseTime.Seconds()))},
	}

	lease := Lease{Group: request.Group}
	var body []byte
	if err := c.Get(ctx, path+"?"+query.Encode(), &body); err != nil || len(body) == 0 {
		return lease, err
	}

	// As in parseFetchResponse, each payload is decoded by itself.
	d := json.NewDecoder(bytes.NewReader(body))
	readMessage := func() error {
		var m Message
		err := decodeObject(d, map[string]any{
			"partition": &m.Partition, "partitionId": &m.PartitionID, "offset": &m.Offset, "transactionId": &m.TxID,
			"createdAt": (*isoTime)(&m.TS), "data": (*json.RawMessage)(&m.Payload),
		})
		lease.Messages = append(lease.Messages, m)
		return err
	}
	if err := decodeObject(d, map[string]any{"leaseId": &lease.ID, "messages": readMessage}); err != nil {
		return Lease{}, fmt.Errorf("read the response to a pop: %w", err)
	}
	return lease, nil
}

// Extend makes a lease last for d from now, rounded down to seconds. It has no effect on a lease that
// has ended.
func (c *Client) Extend(ctx context.Context, lease Lease, d time.Duration) error {
	request := map[string]int64{"seconds": int64(d.Seconds())}
	return c.Call(ctx, http.MethodPost, "/api/v1/lease/"+url.PathEscape(lease.ID)+"/extend", request, nil)
}

// Complete acks all messages of a lease as completed. It fails if the broker rejects any of the acks.
func (c *Client) Complete(ctx context.Context, lease Lease) error {
	results, err := c.ack(ctx, lease, "completed")
	for _, result := range results {
		if !result.Success {
			return fmt.Errorf("the broker rejected an ack: %s", result.Error)
		}
	}
	return err
}

// Release ends a lease, so that its messages are delivered again at once. That does not count as a
// failure of the messages.
func (c *Client) Release(ctx context.Context, lease Lease) error {
	// Only the first ack of each partition succeeds, which is enough.
	_, err := c.ack(ctx, lease, "retry")
	return err
}

type ackResult struct {
	Success bool
	Error   string
}

func (c *Client) ack(ctx context.Context, lease Lease, status string) (results []ackResult, err error) {
	acks := make([]map[string]string, len(lease.Messages))
	for i, m := range lease.Messages {
		acks[i] = map[string]string{
			"partitionId": m.PartitionID, "transactionId": m.TxID, "leaseId": lease.ID, "status": status,
		}
	}
	request := map[string]any{"consumerGroup": lease.Group, "acknowledgments": acks}
	err = c.CallWithRetry(ctx, http.MethodPost, "/api/v1/ack/batch", request, &results)
	return results, err
}
