package raftnode

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"

	"queen/broker/raftnode/peer"
)

// A query asks one member, leader or not, about itself. Queries use the stream of forwarded
// commands and never touch the log, so they work without a quorum.
const (
	queryPath        = "/query"
	maxQueryRequest  = 1 << 20 // bytes
	maxQueryResponse = 256 << 20
)

// QueryHandler returns the response to a query. The request and the response are opaque to this
// package.
type QueryHandler func(request []byte) ([]byte, error)

// HandleQueries sets the handler for the queries of other nodes. Queries fail until the handler is
// set.
func (n *Node) HandleQueries(handler QueryHandler) {
	if n.forwarder != nil {
		n.forwarder.queryHandler.Store(&handler)
	}
}

// Query calls the QueryHandler of another member.
func (n *Node) Query(ctx context.Context, id string, request []byte) ([]byte, error) {
	if n.forwarder == nil {
		return nil, errors.New("this node runs in single-node mode")
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+hostPrefix+id+queryPath,
		bytes.NewReader(request))
	if err != nil {
		return nil, err
	}

	// This lets net/http repeat the request if the other node has closed an idle stream.
	r.Header["Idempotency-Key"] = nil
	resp, err := n.forwarder.client.Do(r)
	// Remove the internal URL and "leader unreachable" from the error: a query can go to any
	// member.
	if urlErr, ok := errors.AsType[*url.Error](err); ok {
		text := strings.TrimPrefix(urlErr.Err.Error(), errNotSent.Error()+": ")
		if errors.As(err, new(peer.TokenError)) {
			return nil, peer.TokenError(text)
		}
		return nil, errors.New(text)
	}
	if err != nil {
		return nil, err
	}
	defer drain(resp.Body)

	body, err := io.ReadAll(io.LimitReader(resp.Body, maxQueryResponse))
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%.512s", bytes.TrimSpace(body))
	}
	return body, err
}

func (f *forwarder) handleQuery(w http.ResponseWriter, r *http.Request) {
	handler := f.queryHandler.Load()
	if handler == nil {
		http.Error(w, "the node is starting", http.StatusServiceUnavailable)
		return
	}

	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxQueryRequest))
	if err == nil {
		body, err = (*handler)(body)
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	w.Write(body)
}
