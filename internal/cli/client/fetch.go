package client

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"

	"queen/internal/lake"
	"queen/stages/record"
)

// Error codes that the broker reports for a single partition, as in FetchResult.Error.
const (
	UnknownPartition = "UNKNOWN_TOPIC_OR_PARTITION"
	OffsetOutOfRange = "OFFSET_OUT_OF_RANGE"
)

// FetchRequest asks for the records of some partitions. A MaxBytes of 0 selects the broker's
// default.
type FetchRequest struct {
	Entries  []FetchEntry `json:"entries"`
	MaxBytes int64        `json:"maxBytes,omitempty"` // the limit for all entries together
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
	Records   []lake.Row // each payload is the producer's text, byte for byte
	Low, High int64
	SkippedTo int64  // if the requested offset is given up, the next offset that is not; otherwise 0
	Error     string // empty, or a code such as UnknownPartition
}

// Fetch reads records by offset, and returns one result for each entry. It does not retry.
//
// "queen lake verify" compares the lake with these records. The broker and the sink use package
// jsontext, so a bug there could go unnoticed if Fetch used it too. Fetch therefore parses the
// records with encoding/json.
func (c *Client) Fetch(ctx context.Context, request FetchRequest) ([]FetchResult, error) {
	var body []byte
	if err := c.Call(ctx, http.MethodPost, "/api/v1/fetch", request, &body); err != nil {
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

// parseFetchResponse decodes a response field by field. A payload may be nested 10,000 levels
// deep, which is the limit of encoding/json, so decoding the whole response at once could fail.
func parseFetchResponse(body []byte) (results []FetchResult, err error) {
	d := json.NewDecoder(bytes.NewReader(body))
	var result FetchResult
	readRecord := func() error {
		var row lake.Row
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
