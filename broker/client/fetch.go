package client

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"time"

	"queen/broker/protocol"
	"queen/internal/brokerhttp"
)

// Record is a stored record.
type Record struct {
	Partition string
	Offset    int64     // the position in the partition; it increases with each record
	TxID      string    // the transaction ID
	Timestamp time.Time // when the broker stored the record
	Payload   []byte    // the producer's JSON text, byte for byte
}

// FetchRequest asks for the records of up to 1,024 partitions. MaxBytes limits the payloads, and 0
// selects the broker's default: 1 MiB for each entry.
type FetchRequest struct {
	Entries  []FetchEntry  `json:"entries"`
	MaxBytes int64         `json:"maxBytes,omitempty"` // the limit for all entries together
	Wait     time.Duration `json:"-"`                  // how long to wait for a first record, up to 30 s
	// History also reads the records that retention has removed, from the lake (docs/history.md).
	History bool `json:"history,omitempty"`
}

// FetchEntry asks for the records of one partition, from Offset on.
type FetchEntry struct {
	Queue     string `json:"queue"`
	Partition string `json:"partition"`
	Offset    int64  `json:"offset"`
	MaxBytes  int64  `json:"maxBytes,omitempty"`
}

// The errors of a FetchResult.
var (
	ErrNoQueue = errors.New("the queue does not exist")
	// ErrOffsetOutOfRange means that the offset is below Low or above High. A node that is behind the others may
	// report a High that is too low, so repeat a fetch above High before you move back.
	ErrOffsetOutOfRange = errors.New("the offset is out of range")
)

// FetchResult is the answer to one FetchEntry. The partition contains the offsets Low <= offset < High.
type FetchResult struct {
	Records   []Record // the payload of a Kafka record is its envelope (docs/reference/formats.md, section 11)
	Low, High int64
	SkippedTo int64 // if no record can be read at the requested offset, where the fetch has continued; otherwise 0
	Err       error // nil, ErrNoQueue or ErrOffsetOutOfRange
}

// Fetch reads records by offset, without a group or a lease. It returns one result for each entry. To continue,
// fetch from the offset after the last record, or from SkippedTo if that is set and there are no records.
func (c *Client) Fetch(ctx context.Context, request FetchRequest) ([]FetchResult, error) {
	if len(request.Entries) == 0 {
		return nil, nil
	}

	encoded := struct {
		FetchRequest
		MaxWaitMs int64 `json:"maxWaitMs,omitempty"`
	}{FetchRequest: request, MaxWaitMs: request.Wait.Milliseconds()}
	var body []byte
	if err := c.conn().CallWithRetry(ctx, http.MethodPost, protocol.FetchPath, encoded, &body); err != nil {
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
//
// "queen lake verify" compares the lake with these records. The broker and the sink use package
// jsontext, so a bug there could go unnoticed if this function used it too.
func parseFetchResponse(body []byte) (results []FetchResult, err error) {
	d := json.NewDecoder(bytes.NewReader(body))
	var result FetchResult
	readRecord := func() error {
		var row Record
		err := brokerhttp.DecodeObject(d, map[string]any{
			"offset": &row.Offset, "transactionId": &row.TxID, "ts": &row.Timestamp,
			"payload": (*json.RawMessage)(&row.Payload),
		})
		result.Records = append(result.Records, row)
		return err
	}

	readEntry := func() error {
		result = FetchResult{}
		var code string
		err := brokerhttp.DecodeObject(d, map[string]any{
			"records": readRecord, "logStartOffset": &result.Low, "highWatermark": &result.High, "error": &code,
			"skippedTo": &result.SkippedTo,
		})
		result.Err = fetchError(code)
		results = append(results, result)
		return err
	}

	err = brokerhttp.DecodeObject(d, map[string]any{"entries": readEntry})
	return results, err
}

func fetchError(code string) error {
	switch code {
	case "":
		return nil
	case protocol.UnknownPartition:
		return ErrNoQueue
	case protocol.OffsetOutOfRange:
		return ErrOffsetOutOfRange
	}
	return errors.New(code)
}
