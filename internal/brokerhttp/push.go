package brokerhttp

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"strconv"

	"queen/broker/protocol"
	"queen/internal/base/jsontext"
)

// Item is a client.Item that can be encoded.
type Item struct {
	Partition string
	TxID      string
	Payload   []byte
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

// PushEncoded sends the encoded body of a push of n items. It does not retry. It returns the offset of each item,
// and the number of duplicates.
func (c *Conn) PushEncoded(ctx context.Context, body []byte, n int) (offsets []int64, duplicates int, _ error) {
	var response []byte
	if err := c.Call(ctx, http.MethodPost, protocol.PushPath, body, &response); err != nil {
		return nil, 0, err
	}

	// Decoding would cost far more. No ID or name can match, because JSON escapes the quotes in a string.
	stored := bytes.Count(response, []byte(`"status":"queued"`))
	duplicates = bytes.Count(response, []byte(`"status":"duplicate"`))
	offsets = make([]int64, 0, n)
	for _, rest := range bytes.Split(response, []byte(`"offset":`))[1:] {
		digits := rest[:max(bytes.IndexAny(rest, ",}"), 0)]
		if offset, err := strconv.ParseInt(string(digits), 10, 64); err == nil {
			offsets = append(offsets, offset)
		}
	}

	if stored+duplicates != n || len(offsets) != n {
		return nil, 0, fmt.Errorf("%s confirmed %d of %d records: check that it is a broker, and that no proxy "+
			"changes its responses", c.URL().Redacted(), min(stored+duplicates, len(offsets)), n)
	}
	return offsets, duplicates, nil
}

// DedupWindow returns the dedupWindowSeconds of a queue. known is false if the queue does not exist
// or the token may not read it.
func (c *Conn) DedupWindow(ctx context.Context, name string) (seconds float64, known bool, _ error) {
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

// Queue returns the ID, the options and the creation time of a queue, or nil if there is no such
// queue. The response also lists the partitions, of which there may be millions, so Queue stops
// reading as soon as it has those three fields.
func (c *Conn) Queue(ctx context.Context, name string) (*protocol.QueueDetailResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	resp, err := c.Do(ctx, http.MethodGet, protocol.Path(protocol.QueuePath, name), nil)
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
		return nil, &url.Error{Op: http.MethodGet, URL: resp.Request.URL.Redacted(), Err: err}
	}
	return q, nil
}
