package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net/http"
	"net/url"

	"queen/broker/protocol"
	"queen/internal/lake/audit"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// Log returns a reader for the records that the broker stores for the client's tenant. An audit
// compares the lake with these records.
func (c *Client) Log() audit.Log { return brokerLog{client: c} }

// brokerLog implements audit.Log, which documents the methods.
type brokerLog struct{ client *Client }

func (l brokerLog) Queues(ctx context.Context) (names []string, err error) {
	var resp struct{ Queues []struct{ Name string } }
	err = l.client.Get(ctx, QueuesPath+"?stats=lanes", &resp)
	for _, q := range resp.Queues {
		names = append(names, q.Name)
	}
	return names, err
}

// sinkEntry returns one of the KV entries that a sink keeps for a queue, such as the commit
// pointer. It returns nil if the entry does not exist.
func (l brokerLog) sinkEntry(ctx context.Context, sink, queue, entry string) (json.RawMessage, error) {
	var resp struct {
		Found bool
		Value json.RawMessage
	}
	key := "s3:" + sink + ":" + record.EscapeName(queue) + ":" + entry
	if err := l.client.Get(ctx, "/api/v1/kv/queen-s3/"+url.PathEscape(key), &resp); err != nil || !resp.Found {
		return nil, err
	}
	return resp.Value, nil
}

func (l brokerLog) Pointer(ctx context.Context, sink, queue string) (*sinkapi.Pointer, error) {
	value, err := l.sinkEntry(ctx, sink, queue, "committed")
	if value == nil {
		return nil, err
	}
	p, err := sinkapi.ParsePointer(value)
	if err != nil {
		return nil, fmt.Errorf("read the commit pointer of queue %q: %w", queue, err)
	}
	return &p, nil
}

func (l brokerLog) RecentlyMirrored(ctx context.Context) ([]string, error) {
	var resp protocol.SinksResponse
	err := l.client.Get(ctx, protocol.SinksPath+"?recentlyMirrored=true", &resp)
	return resp.RecentlyMirrored, err
}

func (l brokerLog) Start(ctx context.Context, sink, queue string) (at record.Micros, found bool, err error) {
	value, err := l.sinkEntry(ctx, sink, queue, "start")
	if value == nil {
		return 0, false, err
	}
	at, err = sinkapi.ParseStart(value)
	return at, true, err
}

func (l brokerLog) Sinks(ctx context.Context) (resp protocol.SinksResponse, err error) {
	err = l.client.Get(ctx, protocol.SinksPath, &resp)
	return resp, err
}

func (l brokerLog) Completeness(ctx context.Context, queue string) ([]sinkstate.Completeness, error) {
	resp, err := l.client.Completeness(ctx, queue)
	return resp.Queues, err
}

// Completeness says how complete the lakes are for a queue, or for all queues if queue is "".
func (c *Client) Completeness(ctx context.Context, queue string) (protocol.CompletenessResponse, error) {
	path := protocol.CompletenessPath
	if queue != "" {
		path += "?queue=" + url.QueryEscape(queue)
	}
	var resp protocol.CompletenessResponse
	err := c.Get(ctx, path, &resp)
	return resp, err
}

func (l brokerLog) Partitions(ctx context.Context, queue string) (partitions []audit.Partition, _ error) {
	for page, err := range l.client.Partitions(ctx, queue, "") {
		if errors.Is(err, errNoQueue) {
			return nil, nil
		}
		if err != nil {
			return nil, err
		}

		for _, p := range page.Partitions {
			lastWrite, err := record.ParseISO(p.LastWriteAt)
			if err != nil {
				return nil, fmt.Errorf("read partition %q of queue %q: %w", p.Name, queue, err)
			}
			partitions = append(partitions, audit.Partition{
				Name: p.Name, Low: p.LogStart, High: p.LastOffset + 1, LastWrite: lastWrite,
			})
		}
	}
	return partitions, nil
}

// FirstWrites returns each partition's creation time. That is also the time of its first write,
// because a partition is created by its first record.
func (l brokerLog) FirstWrites(ctx context.Context, queue string) (map[string]record.Micros, error) {
	var resp struct {
		Partitions []struct {
			Name      string
			CreatedAt isoTime
		}
	}
	if err := l.client.Get(ctx, QueuePath(queue), &resp); err != nil && !HasStatus(err, http.StatusNotFound) {
		return nil, err
	}

	times := map[string]record.Micros{}
	for _, p := range resp.Partitions {
		times[p.Name] = record.Micros(p.CreatedAt)
	}
	return times, nil
}

func (l brokerLog) RemovedBefore(ctx context.Context, queue string) (record.Micros, error) {
	for page, err := range l.client.Partitions(ctx, queue, "") {
		if err != nil && !errors.Is(err, errNoQueue) {
			return 0, err
		}
		if page.RemovedBefore == "" {
			break
		}
		return record.ParseISO(page.RemovedBefore)
	}
	return 0, nil
}

// SafeTime asks for the changed partitions of a queue, because that response includes safeTime. The
// queue need not exist.
func (l brokerLog) SafeTime(ctx context.Context) (record.Micros, error) {
	var resp struct{ SafeTime isoTime }
	err := l.client.Call(ctx, http.MethodPost, changedPath, []byte(`{"entries":[{"queue":"any","limit":1}]}`), &resp)
	return record.Micros(resp.SafeTime), err
}

func (l brokerLog) CreatedAt(ctx context.Context, queue string) (record.Micros, error) {
	q, err := l.client.Queue(ctx, queue)
	if q == nil {
		return math.MaxInt64, err
	}
	return record.ParseISO(q.CreatedAt)
}

func (l brokerLog) Fetch(ctx context.Context, queue string, requests ...audit.PageRequest) ([]audit.Page, error) {
	entries := make([]FetchEntry, len(requests))
	for i, r := range requests {
		entries[i] = FetchEntry{Queue: queue, Partition: r.Partition, Offset: r.Offset, MaxBytes: r.MaxBytes}
	}
	results, err := l.client.Fetch(ctx, FetchRequest{Entries: entries, MaxBytes: audit.MaxFetchBytes})
	if HasStatus(err, http.StatusRequestEntityTooLarge) && len(requests) > 1 { // a low QUEEN_MAX_BODY_BYTES
		return l.Fetch(ctx, queue, requests[:len(requests)/2]...)
	}
	if err != nil {
		return nil, err
	}

	pages := make([]audit.Page, 0, len(results))
	for i, r := range results {
		if r.Error != "" && r.Error != OffsetOutOfRange && r.Error != UnknownPartition {
			return nil, fmt.Errorf("fetch partition %q of queue %q: %s", requests[i].Partition, queue, r.Error)
		}

		// Once a fetch has returned or read too much, the broker leaves the other entries empty.
		hasRecords := r.Error == "" && max(requests[i].Offset, r.SkippedTo) < r.High
		if i > 0 && hasRecords && len(r.Records) == 0 {
			break
		}
		pages = append(pages, audit.Page{Rows: r.Records, Low: max(r.Low, r.SkippedTo), High: r.High})
	}
	return pages, nil
}
