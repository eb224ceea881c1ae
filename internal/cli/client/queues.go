package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"net/http"
	"net/url"

	"queen/broker/protocol"
	"queen/internal/base/jsontext"
)

// QueuesPath is the route that lists queues.
const QueuesPath = "/api/v1/resources/queues"

const changedPath = "/api/v1/partitions/changed"

var errNoQueue = errors.New("does not exist")

// QueuePath returns the route of one queue.
func QueuePath(queue string) string { return QueuesPath + "/" + url.PathEscape(queue) }

// PartitionNotFound returns the error for a partition that a queue does not have.
func PartitionNotFound(queue, partition string) error {
	return fmt.Errorf(`queue %q has no partition %q: "queen queue describe" lists its partitions`, queue, partition)
}

// QueueNotFound returns the error for a queue that does not exist.
func QueueNotFound(queue string) error {
	return fmt.Errorf(`queue %q %w: "queen queue list" shows the queues`, queue, errNoQueue)
}

// Queue returns the ID, the options and the creation time of a queue, or nil if there is no such
// queue. The response also lists the partitions, of which there may be millions, so Queue stops
// reading as soon as it has those three fields.
func (c *Client) Queue(ctx context.Context, name string) (*protocol.QueueDetailResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	resp, err := c.Do(ctx, http.MethodGet, QueuePath(name), nil)
	if HasStatus(err, http.StatusNotFound) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	defer resp.Body.Close()

	q := &protocol.QueueDetailResponse{Name: protocol.Text(name)}
	d := json.NewDecoder(resp.Body)
	_, err = d.Token()
	for err == nil && (q.ID == "" || q.Options == nil || q.CreatedAt == "") {
		var field json.Token
		switch field, err = d.Token(); {
		case err != nil:
		case field == "id":
			err = d.Decode(&q.ID)
		case field == "options":
			err = d.Decode(&q.Options)
		case field == "createdAt":
			err = d.Decode(&q.CreatedAt)
		default:
			err = d.Decode(new(json.RawMessage))
		}
	}
	if err != nil {
		return nil, fmt.Errorf("read queue %q: %w", name, err)
	}
	return q, nil
}

// Configure creates a queue if necessary, and sets the given options. All other options keep their
// values. The request is strict, so the broker rejects an option that would have no effect.
func (c *Client) Configure(ctx context.Context, queue string, options map[string]any) (protocol.ConfigureResponse, error) {
	var resp protocol.ConfigureResponse
	request := protocol.ConfigureRequest{Queue: queue, Options: options, Strict: true}
	err := c.CallWithRetry(ctx, http.MethodPost, "/api/v1/configure", request, &resp)
	return resp, err
}

// Partition is a partition that has the offsets from LogStart to LastOffset, both included.
type Partition struct {
	ID, Name             string
	LogStart, LastOffset int64
	LastWriteAt          string // in the format of record.Micros.ISO
}

// PartitionPage is one page of the list of a queue's partitions.
type PartitionPage struct {
	SafeTime      string // the page reflects every write up to this time
	RemovedBefore string // retention has removed the earlier records; empty if it has removed none
	Partitions    []Partition
}

// Partitions yields the partitions of a queue, in one or more pages. If since is not empty, it
// yields only the partitions that were written at or after that time.
func (c *Client) Partitions(ctx context.Context, queue, since string) iter.Seq2[PartitionPage, error] {
	type entry struct {
		Queue string `json:"queue"`
		Since string `json:"since,omitempty"`
		After string `json:"after,omitempty"`
	}

	return func(yield func(PartitionPage, error) bool) {
		for after := ""; ; {
			var resp struct {
				SafeTime string
				Entries  []struct {
					Error, Next, RemovedBefore string
					Partitions                 []Partition
				}
			}

			request := map[string][]entry{"entries": {{Queue: queue, Since: since, After: after}}}
			err := c.CallWithRetry(ctx, http.MethodPost, changedPath, request, &resp)
			switch {
			case err != nil:
			case len(resp.Entries) != 1:
				err = fmt.Errorf("the list of partitions has %d entries, expected 1", len(resp.Entries))
			case resp.Entries[0].Error == UnknownPartition:
				err = QueueNotFound(queue)
			case resp.Entries[0].Error != "":
				err = fmt.Errorf("list the partitions of queue %q: %s", queue, resp.Entries[0].Error)
			}
			if err != nil {
				yield(PartitionPage{}, err)
				return
			}

			e := resp.Entries[0]
			after = e.Next
			page := PartitionPage{SafeTime: resp.SafeTime, RemovedBefore: e.RemovedBefore, Partitions: e.Partitions}
			if !yield(page, nil) || after == "" {
				return
			}
		}
	}
}

// A batch of items is sent once it has this many bytes or items.
const (
	BatchBytes = 1 << 20
	BatchItems = 5000
)

// Item is a record to push. Partition and TxID may be empty.
type Item struct {
	Partition, TxID string
	Payload         []byte // one JSON value
}

// Size estimates how many bytes the item adds to a request.
func (it Item) Size() int { return len(it.Partition) + len(it.TxID) + len(it.Payload) + 64 }

// Append appends the item to dst as an element of the "items" array of a push. The payload is
// copied unchanged.
func (it Item) Append(dst []byte, queue string) []byte {
	dst = jsontext.AppendQuoted(append(dst, `{"queue":`...), queue)
	if it.Partition != "" {
		dst = jsontext.AppendQuoted(append(dst, `,"partition":`...), it.Partition)
	}
	if it.TxID != "" {
		dst = jsontext.AppendQuoted(append(dst, `,"transactionId":`...), it.TxID)
	}
	return append(append(append(dst, `,"payload":`...), it.Payload...), '}')
}
