package adminclient

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"strconv"

	"queen/broker/protocol"
	"queen/internal/brokerhttp"
	"queen/stages/record"
)

// MaxLetterPage is the largest number of dead letters that the broker returns in one response.
const MaxLetterPage = 1000

// LetterFilter selects dead letters. A field that is empty or nil matches all.
type LetterFilter struct {
	Queue, Group, Partition string
	From, To                *record.Micros // the range of failure times
	ID                      string         // only this dead letter
	UpTo                    string         // the dead letter with this ID, and older ones
}

func (f LetterFilter) query() url.Values {
	query := url.Values{}
	for name, value := range map[string]string{
		"queue": f.Queue, "consumerGroup": f.Group, "partition": f.Partition, "id": f.ID, "upTo": f.UpTo,
	} {
		brokerhttp.SetQuery(query, name, value)
	}

	for name, at := range map[string]*record.Micros{"from": f.From, "to": f.To} {
		if at != nil {
			query.Set(name, max(*at, 0).ISO())
		}
	}
	return query
}

// LetterPage is one page of dead letters: a protocol.MessageListResponse whose messages are decoded as
// dead letters.
type LetterPage struct {
	protocol.MessageListResponse
	Letters []protocol.DeadLetterInfo `json:"messages"`
}

// DeadLetters returns up to limit dead letters, newest first and without their payloads.
func (c *Client) DeadLetters(ctx context.Context, f LetterFilter, limit int) (page LetterPage, err error) {
	query := f.query()
	query.Set("limit", strconv.Itoa(min(limit, MaxLetterPage)))
	query.Set("payloads", "false")
	err = c.CallWithRetry(ctx, http.MethodGet, protocol.DeadLettersPath+"?"+query.Encode(), nil, &page)
	return page, err
}

// DeadLetter returns one dead letter, without its payload.
func (c *Client) DeadLetter(ctx context.Context, id string) (protocol.DeadLetterInfo, error) {
	page, err := c.DeadLetters(ctx, LetterFilter{ID: id}, 1)
	if err != nil {
		return protocol.DeadLetterInfo{}, err
	}
	// Check that the broker has applied the ID filter. If the broker ignores that filter, a later
	// delete by ID would remove other dead letters too.
	if page.Total != 1 || len(page.Letters) != 1 || page.Letters[0].ID != id {
		return protocol.DeadLetterInfo{}, letterNotFound(id)
	}
	return page.Letters[0], nil
}

func letterNotFound(id string) error {
	return fmt.Errorf("dead letter %s does not exist: it may have been replayed or deleted", id)
}

// DeadLetterPayload returns the payload of a dead letter, byte for byte.
func (c *Client) DeadLetterPayload(ctx context.Context, id string) ([]byte, error) {
	var body []byte
	target := protocol.DeadLettersPath + "?" + LetterFilter{ID: id}.query().Encode()
	if err := c.CallWithRetry(ctx, http.MethodGet, target, nil, &body); err != nil {
		return nil, err
	}

	var payload json.RawMessage
	// Decode field by field, because the payload may be nested too deeply to decode the whole
	// response at once.
	d := json.NewDecoder(bytes.NewReader(body))
	readLetter := func() error { return brokerhttp.DecodeObject(d, map[string]any{"payload": &payload}) }
	if err := brokerhttp.DecodeObject(d, map[string]any{"messages": readLetter}); err != nil {
		return nil, fmt.Errorf("read dead letter %s: %w", id, err)
	}
	if payload == nil {
		return nil, letterNotFound(id)
	}
	return payload, nil
}

// ReplayDeadLetter pushes a dead letter again and removes it. It does not retry. The error has the
// status 404 if the dead letter does not exist.
func (c *Client) ReplayDeadLetter(
	ctx context.Context, id string, req protocol.ReplayRequest,
) (resp protocol.ReplayResponse, err error) {
	err = c.Call(ctx, http.MethodPost, protocol.Path(protocol.ReplayPath, id), req, &resp)
	return resp, err
}

// DeleteDeadLetters deletes dead letters of f.Queue, and returns their number. It does not retry,
// because a second request would not count what the first one deleted.
func (c *Client) DeleteDeadLetters(ctx context.Context, f LetterFilter) (int, error) {
	var resp protocol.DeleteLettersResponse
	err := c.Call(ctx, http.MethodDelete, protocol.DeadLettersPath+"?"+f.query().Encode(), nil, &resp)
	return resp.Deleted, err
}

// FindMessage fails with the status 404 unless a partition has a record with this transaction ID.
func (c *Client) FindMessage(ctx context.Context, partitionID, txID string) error {
	return c.Call(ctx, http.MethodGet, protocol.Path(protocol.MessagePath, partitionID, txID), nil, nil)
}
