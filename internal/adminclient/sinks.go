package adminclient

import (
	"context"
	"fmt"
	"net/http"
	"net/url"

	"queen/broker/protocol"
	"queen/internal/brokerhttp"
	"queen/internal/sinkstate"
)

// Sinks returns the registered sinks.
func (c *Client) Sinks(ctx context.Context) (protocol.SinksResponse, error) {
	return get[protocol.SinksResponse](ctx, c, protocol.SinksPath)
}

// SinksWithProtections is like Sinks, and also asks for the protections of a queue name. It fails if the
// broker ignores that question, because the name would seem to have none.
func (c *Client) SinksWithProtections(ctx context.Context, queue string) (protocol.SinksResponse, error) {
	resp, err := get[protocol.SinksResponse](ctx, c, protocol.SinksPath+optional("protectionsOf", queue))
	if err == nil && resp.Protections == nil {
		err = fmt.Errorf("the broker is too old to say whether queue %q is encrypted or excluded: upgrade it", queue)
	}
	return resp, err
}

// RecentlyMirrored returns SinksResponse.RecentlyMirrored.
func (c *Client) RecentlyMirrored(ctx context.Context) ([]string, error) {
	resp, err := get[protocol.SinksResponse](ctx, c, protocol.SinksPath+"?recentlyMirrored=true")
	return resp.RecentlyMirrored, err
}

// Completeness says how complete the lakes are for a queue, or for all queues if queue is "".
func (c *Client) Completeness(ctx context.Context, queue string) (protocol.CompletenessResponse, error) {
	return get[protocol.CompletenessResponse](ctx, c, protocol.CompletenessPath+optional("queue", queue))
}

// Flush asks the sinks to close their open windows, and does not wait for them.
func (c *Client) Flush(ctx context.Context, req protocol.FlushRequest) (protocol.FlushResponse, error) {
	return call[protocol.FlushResponse](ctx, c, http.MethodPost, protocol.FlushPath, req)
}

// FillStatus returns the latest fill of a queue's table.
func (c *Client) FillStatus(ctx context.Context, queue string) (protocol.FillResponse, error) {
	return get[protocol.FillResponse](ctx, c, protocol.FillPath+optional("queue", queue))
}

// CountUnfilled is like FillStatus, and also counts the files that lack a column, from a day on unless that is "".
// The broker reads the bucket for that.
func (c *Client) CountUnfilled(ctx context.Context, queue, from string) (protocol.FillResponse, error) {
	query := url.Values{"queue": {queue}, "count": {"true"}}
	brokerhttp.SetQuery(query, "from", from)
	return get[protocol.FillResponse](ctx, c, protocol.FillPath+"?"+query.Encode())
}

// Fill starts or cancels the fill of a queue's table, and does not wait for it.
func (c *Client) Fill(ctx context.Context, req protocol.FillRequest) (protocol.FillResponse, error) {
	return callWithRetry[protocol.FillResponse](ctx, c, http.MethodPost, protocol.FillPath, req)
}

// EraseStatus returns the latest erasure of a queue.
func (c *Client) EraseStatus(ctx context.Context, queue string) (protocol.EraseResponse, error) {
	return get[protocol.EraseResponse](ctx, c, protocol.ErasePath+optional("queue", queue))
}

// Erase requests or confirms an erasure, and does not wait for it.
func (c *Client) Erase(ctx context.Context, req protocol.EraseRequest) (protocol.EraseResponse, error) {
	return callWithRetry[protocol.EraseResponse](ctx, c, http.MethodPost, protocol.ErasePath, req)
}

// AcknowledgeLosses lists a sink's losses, or takes them out of the status.
func (c *Client) AcknowledgeLosses(
	ctx context.Context, req protocol.AcknowledgeRequest,
) (protocol.AcknowledgeResponse, error) {
	return call[protocol.AcknowledgeResponse](ctx, c, http.MethodPost, protocol.AcknowledgePath, req)
}

// Unregister ends a registration, and returns those that are left.
func (c *Client) Unregister(ctx context.Context, req sinkstate.UnregisterRequest) (protocol.SinksResponse, error) {
	return call[protocol.SinksResponse](ctx, c, http.MethodPost, protocol.UnregisterPath, req)
}

// Exclude makes the pause of one of the caller's queues permanent. Unlike Unregister, it is open to tenants.
func (c *Client) Exclude(ctx context.Context, req protocol.ExcludeRequest) (protocol.SinksResponse, error) {
	return call[protocol.SinksResponse](ctx, c, http.MethodPost, protocol.ExcludePath, req)
}

// MoveSink binds a sink to another lake.
func (c *Client) MoveSink(ctx context.Context, req protocol.MoveRequest) (protocol.MoveResponse, error) {
	return postAndWait[protocol.MoveResponse](ctx, c, protocol.MovePath, req)
}

// Remirror mirrors a queue again.
func (c *Client) Remirror(ctx context.Context, req protocol.RemirrorRequest) (protocol.RemirrorResponse, error) {
	return postAndWait[protocol.RemirrorResponse](ctx, c, protocol.RemirrorPath, req)
}

// Resume makes a sink continue after the last window in its lake.
func (c *Client) Resume(ctx context.Context, req protocol.ResumeRequest) (protocol.ResumeResponse, error) {
	return postAndWait[protocol.ResumeResponse](ctx, c, protocol.ResumePath, req)
}

// Drop removes old days from Iceberg tables, or a whole table.
func (c *Client) Drop(ctx context.Context, req protocol.DropRequest) (protocol.DropResponse, error) {
	return postAndWait[protocol.DropResponse](ctx, c, protocol.DropPath, req)
}

// SetFetchConcurrency overrides QUEEN_S3_FETCH_CONCURRENCY on all nodes.
func (c *Client) SetFetchConcurrency(ctx context.Context, n int) (protocol.FetchConcurrencyResponse, error) {
	req := protocol.FetchConcurrencyRequest{Override: n}
	return call[protocol.FetchConcurrencyResponse](ctx, c, http.MethodPut, protocol.FetchConcurrencyPath, req)
}

// ClearFetchConcurrency ends that override.
func (c *Client) ClearFetchConcurrency(ctx context.Context) (protocol.FetchConcurrencyResponse, error) {
	return call[protocol.FetchConcurrencyResponse](ctx, c, http.MethodDelete, protocol.FetchConcurrencyPath, nil)
}

// CatalogURL returns the URI of the broker's Iceberg catalog.
func CatalogURL(broker *url.URL) string { return broker.JoinPath(protocol.IcebergPath).String() }
