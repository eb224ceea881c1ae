package client

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"

	"queen/broker/protocol"
	"queen/stages/record"
)

// Record is a stored record.
type Record struct {
	Partition string
	Offset    int64         // counts the partition's records from 0
	TxID      string        // the transaction ID
	TS        record.Micros // when the broker stored the record
	Payload   []byte        // the producer's JSON text, byte for byte
}

// FetchRequest asks for the records of up to 1,024 partitions. MaxBytes limits the payloads, and 0
// selects the broker's default: 1 MiB for each entry.
type FetchRequest struct {
	Entries   []FetchEntry `json:"entries"`
	MaxBytes  int64        `json:"maxBytes,omitempty"`  // the limit for all entries together
	MaxWaitMs int64        `json:"maxWaitMs,omitempty"` // how long to wait for a first record, up to 30,000
	// History asks for removed records too, if their queue has a history. An audit of the lake must not.
	History bool `json:"history,omitempty"`
}

// FetchEntry asks for the records of one partition, from Offset on.
type FetchEntry struct {
	Queue     string `json:"queue"`
	Partition string `json:"partition"`
	Offset    int64  `json:"offset"`
	MaxBytes  int64  `json:"maxBytes,omitempty"`
}

// FetchResult is the answer to one FetchEntry. The partition has the offsets Low <= offset < High.
type FetchResult struct {
	Records   []Record // the payload of a Kafka record is its envelope (docs/reference/formats.md, section 11)
	Low, High int64
	SkippedTo int64  // if the requested offset is given up, the next offset that is not; otherwise 0
	Error     string // empty, protocol.OffsetOutOfRange, or protocol.UnknownPartition if there is no such queue
}

// Fetch reads records by offset, without a group or a lease. It returns one result for each entry,
// which has an Error of its own. To continue, fetch from the offset after the last record.
func (c *Client) Fetch(ctx context.Context, request FetchRequest) ([]FetchResult, error) {
	return retrying(ctx, c, func() ([]FetchResult, error) { return c.FetchOnce(ctx, request) })
}

// FetchOnce is like Fetch, but does not retry.
//
// "queen lake verify" compares the lake with these records. The broker and the sink use package
// jsontext, so a bug there could go unnoticed if Fetch used it too. Fetch therefore parses the
// records with encoding/json.
func (c *Client) FetchOnce(ctx context.Context, request FetchRequest) ([]FetchResult, error) {
	if len(request.Entries) == 0 {
		return nil, nil
	}

	var body []byte
	if err := c.call(ctx, http.MethodPost, protocol.FetchPath, request, &body); err != nil {
		return nil, err
	}

	results, err := parseFetchResponse(body)
	if err != nil {
		return nil, fmt.Errorf("read the response to a fetch: %w", err)
	}
	if len(results) != len(request.Entries) {
		return nil, fmt.Errorf("a fetch returned %d entries, expected %d", len(results), len(request.Entries))
	}

	for i, result := range results {
		for j := range result.Records {
			result.Records[j].Partition = request.Entries[i].Partition
		}
	}
	return results, nil
}

// OffsetResult is the position of a time in a partition.
type OffsetResult struct {
	Offset         *int64 // of the first record at or after the time; nil if there is none
	LogStartOffset int64
}

// Offsets finds a time in up to 1,024 partitions of a queue. history is as in FetchRequest.
func (c *Client) Offsets(
	ctx context.Context, queue string, partitions []string, at record.Micros, history bool,
) ([]OffsetResult, error) {
	entries := make([]map[string]string, len(partitions))
	for i, name := range partitions {
		entries[i] = map[string]string{"queue": queue, "partition": name, "timestamp": max(at, 0).ISO()}
	}

	request := map[string]any{"entries": entries, "history": history}
	resp, err := callWithRetry[struct{ Entries []OffsetResult }](ctx, c, http.MethodPost, protocol.OffsetsPath, request)
	return resp.Entries, err
}

// parseFetchResponse decodes a response field by field. A payload may be nested 10,000 levels
// deep, which is the limit of encoding/json, so decoding the whole response at once could fail.
func parseFetchResponse(body []byte) (results []FetchResult, err error) {
	d := json.NewDecoder(bytes.NewReader(body))
	var result FetchResult
	readRecord := func() error {
		var row Record
		var ts isoTime
		err := decodeObject(d, map[string]any{
			"offset": &row.Offset, "transactionId": &row.TxID, "ts": &ts, "payload": (*json.RawMessage)(&row.Payload),
		})
		row.TS = record.Micros(ts)
		result.Records = append(result.Records, row)
		return err
	}

	readEntry := func() error {
		result = FetchResult{}
		err := decodeObject(d, map[string]any{
			"records": readRecord, "logStartOffset": &result.Low, "highWatermark": &result.High, "error": &result.Error,
			"skippedTo": &result.SkippedTo,
		})
		results = append(results, result)
		return err
	}

	err = decodeObject(d, map[string]any{"entries": readEntry})
	return results, err
}

// decodeObject decodes the fields of the next object into their targets, and skips fields that
// have no target. A target is a pointer, or a function that reads one element of an array.
func decodeObject(d *json.Decoder, targets map[string]any) error {
	return decodeEach(d, '{', func() error {
		token, err := d.Token()
		if err != nil {
			return err
		}

		name, _ := token.(string)
		switch target := targets[name].(type) {
		case nil:
			return d.Decode(new(json.RawMessage))
		case func() error:
			return decodeEach(d, '[', target)
		default:
			return d.Decode(target)
		}
	})
}

// decodeEach calls read for each field or element of the next object or array.
func decodeEach(d *json.Decoder, opening json.Delim, read func() error) error {
	token, err := d.Token()
	if err != nil {
		return err
	}
	if token != opening {
		return fmt.Errorf("found %v, expected %v", token, opening)
	}

	for d.More() {
		if err := read(); err != nil {
			return err
		}
	}
	_, err = d.Token() // the decoder checks that this is the closing bracket
	return err
}

// isoTime is a timestamp in a response.
type isoTime record.Micros

// UnmarshalText implements encoding.TextUnmarshaler.
func (t *isoTime) UnmarshalText(text []byte) error {
	at, err := record.ParseISO(string(text))
	*t = isoTime(at)
	return err
}
