// Package adminclient is the client of queen's commands and of the audit. It adds the remaining routes of the HTTP
// API to the supported client, broker/client.
//
// Tests: go test ./internal/cli/root
package adminclient

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"strings"

	"queen/broker/client"
	"queen/internal/brokerhttp"
)

// Good limits for one push. Larger batches are hardly faster.
const (
	BatchBytes = 1 << 20
	BatchItems = 5000
)

// Client is safe for concurrent use. Both fields use the same node and connections.
type Client struct {
	*client.Client
	*brokerhttp.Conn
}

// New returns a client. It does not connect.
func New(opts brokerhttp.Options) (*Client, error) {
	conn, err := brokerhttp.New(opts)
	if err != nil {
		return nil, err
	}
	return &Client{Client: (*client.Client)(conn), Conn: conn}, nil
}

func call[T any](ctx context.Context, c *Client, method, target string, request any) (response T, err error) {
	err = c.Call(ctx, method, target, request, &response)
	return response, err
}

func get[T any](ctx context.Context, c *Client, target string) (T, error) {
	return call[T](ctx, c, http.MethodGet, target, nil)
}

// postAndWait is like call, but waits for the response without a time limit.
func postAndWait[T any](ctx context.Context, c *Client, target string, request any) (response T, _ error) {
	resp, err := c.Do(ctx, http.MethodPost, target, request)
	if err != nil {
		return response, err
	}
	defer resp.Body.Close()
	err = json.NewDecoder(resp.Body).Decode(&response)
	return response, err
}

func callWithRetry[T any](ctx context.Context, c *Client, method, target string, request any) (response T, err error) {
	err = c.CallWithRetry(ctx, method, target, request, &response)
	return response, err
}

// optional returns "?name=value", or "" if the value is zero.
func optional[T comparable](name string, value T) string {
	query := url.Values{}
	brokerhttp.SetQuery(query, name, value)
	return strings.TrimSuffix("?"+query.Encode(), "?")
}
