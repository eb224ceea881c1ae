package adminclient

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"

	"queen/broker/protocol"
)

// Members returns the nodes of the cluster.
func (c *Client) Members(ctx context.Context) (protocol.MembershipResponse, error) {
	return get[protocol.MembershipResponse](ctx, c, protocol.MembershipPath)
}

// AddLearner adds a node without a vote, or gives a member a new address.
func (c *Client) AddLearner(ctx context.Context, req protocol.AddLearnerRequest) (protocol.MembershipResponse, error) {
	return call[protocol.MembershipResponse](ctx, c, http.MethodPost, protocol.LearnersPath, req)
}

// Promote gives learners a vote.
func (c *Client) Promote(ctx context.Context, req protocol.PromoteRequest) (protocol.MembershipResponse, error) {
	return call[protocol.MembershipResponse](ctx, c, http.MethodPost, protocol.PromotePath, req)
}

// SetVoters makes exactly these members the voters.
func (c *Client) SetVoters(ctx context.Context, req protocol.SetVotersRequest) (protocol.MembershipResponse, error) {
	return call[protocol.MembershipResponse](ctx, c, http.MethodPut, protocol.VotersPath, req)
}

// RemoveMember removes a node. An unknown node is no error.
func (c *Client) RemoveMember(ctx context.Context, id int) (protocol.MembershipResponse, error) {
	path := protocol.Path(protocol.MemberPath, strconv.Itoa(id))
	return call[protocol.MembershipResponse](ctx, c, http.MethodDelete, path, nil)
}

// Confirm ends the unconfirmed state of a restored cluster.
func (c *Client) Confirm(ctx context.Context, req protocol.ConfirmRequest) (protocol.ConfirmResponse, error) {
	return callWithRetry[protocol.ConfirmResponse](ctx, c, http.MethodPost, protocol.ConfirmPath, req)
}

// GiveUp gives up the records of a queue that no node can read.
func (c *Client) GiveUp(ctx context.Context, req protocol.GiveUpRequest) (protocol.GiveUpResponse, error) {
	return postAndWait[protocol.GiveUpResponse](ctx, c, protocol.GiveUpPath, req)
}

// Status returns the node's report of its sinks.
func (c *Client) Status(ctx context.Context) (protocol.StatusResponse, error) {
	return get[protocol.StatusResponse](ctx, c, protocol.StatusPath)
}

// Backup opens a backup of the node. With stale, the node need not be current.
func (c *Client) Backup(ctx context.Context, stale bool) (io.ReadCloser, error) {
	resp, err := c.Do(ctx, http.MethodGet, protocol.BackupPath+"?stale="+strconv.FormatBool(stale), nil)
	if err != nil {
		return nil, err
	}
	return resp.Body, nil
}

// Health returns the status that the node's readiness probe reports, such as "healthy", or with
// live its liveness probe. It fails unless the probe succeeds.
func (c *Client) Health(ctx context.Context, live bool) (string, error) {
	path := protocol.HealthPath
	if live {
		path = protocol.LivenessPath
	}

	resp, err := c.Send(ctx, http.MethodGet, path, nil)
	if e, ok := errors.AsType[*url.Error](err); ok {
		err = e.Err
	}
	if err != nil {
		return "", fmt.Errorf("cannot reach the node at %s: %w", c.URL().Host, err)
	}
	defer resp.Body.Close()

	var health protocol.HealthResponse
	if err := json.NewDecoder(io.LimitReader(resp.Body, 1<<20)).Decode(&health); err != nil || health.Status == "" {
		return "", fmt.Errorf("%s answered %s, but not with the health of a node",
			resp.Request.URL.Redacted(), resp.Status)
	}
	if resp.StatusCode != http.StatusOK {
		return "", fmt.Errorf("the node is not ready (%s): %s",
			health.Status, cmp.Or(health.Waiting, `"queen status" says why`))
	}
	return health.Status, nil
}

// ConsoleOverview decodes a console.Overview into view. The console declares its own bodies.
func (c *Client) ConsoleOverview(ctx context.Context, query url.Values, view any) error {
	return c.Call(ctx, http.MethodGet, protocol.ConsolePath+"overview?"+query.Encode(), nil, view)
}

// ConsoleQueues decodes a console.QueuePage into view.
func (c *Client) ConsoleQueues(ctx context.Context, query url.Values, view any) error {
	return c.Call(ctx, http.MethodGet, protocol.ConsolePath+"queues?"+query.Encode(), nil, view)
}

// ConsoleQueue decodes a console.QueueDetail into view.
func (c *Client) ConsoleQueue(ctx context.Context, queue string, view any) error {
	return c.Call(ctx, http.MethodGet, protocol.ConsolePath+"queue?queue="+url.QueryEscape(queue), nil, view)
}
