package client

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"time"
	"unicode/utf8"

	"github.com/google/uuid"

	"queen/broker/protocol"
	"queen/internal/base/jsontext"
)

// Good limits for one push. Larger batches are hardly faster.
const (
	BatchBytes = 1 << 20
	BatchItems = 5000
)

// minDedupWindow is how long a queue must remember transaction IDs, so that a push can safely be
// sent again. It exceeds callTimeout plus RetryTime.
const minDedupWindow = 5 * time.Minute

// Item is a record to push.
type Item struct {
	Partition string // its records keep their order; empty means the partition "Default"
	// TxID is the transaction ID. A partition stores only the first record with an ID, within the
	// queue's dedupWindowSeconds. Take it from your data, so that it is the same after a restart.
	TxID    string
	Payload []byte // one JSON value, which is stored byte for byte, without the white space around it
}

// PushResult counts the items of a push.
type PushResult struct {
	Stored     int
	Duplicates int // items whose transaction ID the partition had, perhaps from an earlier attempt
	// Unknown is set with an error if the items may have been stored nevertheless.
	Unknown bool
}

// Push stores all items in a queue, or none, and creates the queue if necessary. It returns when
// the items are on disk on a majority of the nodes.
//
// An item without a transaction ID gets a random one for this call, so that a retry stores nothing
// twice. If a response is lost and the queue's dedupWindowSeconds is below 300, Push fails instead
// of retrying. With a token that may not read the queue's options, it assumes the default of 3,600.
func (c *Client) Push(ctx context.Context, queue string, items ...Item) (result PushResult, _ error) {
	body, err := encodePush(queue, items)
	if err != nil || len(items) == 0 {
		return result, err
	}

	unknown := false
	err = c.Retry(ctx, func() (err error) {
		if unknown {
			if err := c.checkDeduplication(ctx, queue); err != nil {
				return err
			}
		}
		result, err = c.PushOnce(ctx, body, len(items))
		unknown = unknown || OutcomeUnknown(err)
		return err
	})
	result.Unknown = unknown && err != nil
	return result, err
}

func encodePush(queue string, items []Item) ([]byte, error) {
	size := 0
	for _, it := range items {
		size += it.Size() + len(queue)
	}

	body := append(make([]byte, 0, size), `{"items":[`...)
	for i, it := range items {
		// A payload is copied into the request, where anything but one value could add fields or items.
		if _, err := jsontext.Scan(it.Payload); err != nil {
			return nil, fmt.Errorf("the payload of item %d is not one JSON value: %w", i, err)
		}
		// JSON would replace the invalid bytes, so that different IDs would become duplicates.
		if !utf8.ValidString(queue) || !utf8.ValidString(it.Partition) || !utf8.ValidString(it.TxID) {
			return nil, fmt.Errorf("the queue, partition and transaction ID must be UTF-8, but are %.64q, %.64q "+
				"and %.64q: encode binary names, for example as hex", queue, it.Partition, it.TxID)
		}

		if it.TxID == "" {
			it.TxID = uuid.NewString()
		}
		if i > 0 {
			body = append(body, ',')
		}
		body = it.Append(body, queue)
	}
	return append(body, "]}"...), nil
}

// PushOnce sends the encoded body of a push of n items. It does not retry.
func (c *Client) PushOnce(ctx context.Context, body []byte, n int) (PushResult, error) {
	response, err := call[[]byte](ctx, c, http.MethodPost, protocol.PushPath, body)
	if err != nil {
		return PushResult{}, err
	}

	// Decoding would cost far more. No ID or name can match, because JSON escapes the quotes in a string.
	stored := bytes.Count(response, []byte(`"status":"queued"`))
	duplicates := bytes.Count(response, []byte(`"status":"duplicate"`))
	if stored+duplicates != n {
		return PushResult{}, fmt.Errorf("%s confirmed %d of %d records: check that it is a broker, and that no proxy "+
			"changes its responses", c.url.Redacted(), stored+duplicates, n)
	}
	return PushResult{Stored: stored, Duplicates: duplicates}, nil
}

// checkDeduplication fails if the queue may forget the transaction IDs of a push before its retry.
func (c *Client) checkDeduplication(ctx context.Context, queue string) error {
	window, known, err := c.DedupWindow(ctx, queue)
	if known && window < minDedupWindow.Seconds() {
		return fmt.Errorf("a request failed, and repeating it could store duplicates: "+
			"the queue's dedupWindowSeconds is %v, below %v", window, minDedupWindow.Seconds())
	}
	return err
}

// DedupWindow returns the dedupWindowSeconds of a queue. known is false if the queue does not exist
// or the token may not read it.
func (c *Client) DedupWindow(ctx context.Context, name string) (seconds float64, known bool, _ error) {
	queue, err := c.Queue(ctx, name)
	if HasStatus(err, http.StatusForbidden) {
		return 0, false, nil
	} else if queue == nil {
		return 0, false, err
	}
	var options struct{ DedupWindowSeconds float64 }
	err = json.Unmarshal(queue.Options, &options)
	return options.DedupWindowSeconds, err == nil, err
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
