package raftnode

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strconv"
)

// appliedPath is the HTTP path that returns the leader's applied index as decimal text.
const appliedPath = "/applied"

// LeaderApplied returns the leader's applied index. The index covers every command that any node
// has acknowledged so far. The call adds nothing to the log. A leader that was replaced without
// knowing it yet may return a lower index. Any error matches ErrNoLeader.
func (n *Node) LeaderApplied(ctx context.Context) (uint64, error) {
	if n.forwarder == nil {
		return n.fsm.state.Applied(), nil
	}

	index, err := n.retryWithoutLeader(ctx, func() (any, error) {
		if n.IsLeader() {
			return n.fsm.state.Applied(), nil
		}
		index, err := n.forwarder.askApplied(ctx)
		if err != nil {
			return nil, fmt.Errorf("%w (%w)", ErrNoLeader, err)
		}
		return index, nil
	})
	if err != nil {
		return 0, err
	}
	return index.(uint64), nil
}

func (f *forwarder) askApplied(ctx context.Context) (uint64, error) {
	_, leader := f.node.raft.LeaderWithID()
	if leader == "" || string(leader) == f.node.opts.NodeID {
		return 0, errNotSent
	}
	ctx, cancel := context.WithTimeout(ctx, responseGrace)
	defer cancel()
	text, err := f.get(ctx, string(leader), appliedPath)
	if err != nil {
		return 0, err
	}
	return strconv.ParseUint(string(text), 10, 64)
}

// get sends a GET to another member, and returns the body of a short response with the status 200.
func (f *forwarder) get(ctx context.Context, id, path string) ([]byte, error) {
	return get(ctx, f.client, id, path)
}

func get(ctx context.Context, client *http.Client, id, path string) ([]byte, error) {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+hostPrefix+id+path, nil)
	if err != nil {
		return nil, err
	}
	resp, err := client.Do(r)
	if err != nil {
		return nil, err
	}
	defer drain(resp.Body)
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("node %s: %s", id, resp.Status)
	}
	return io.ReadAll(io.LimitReader(resp.Body, maxAnswerBytes))
}

func (f *forwarder) handleApplied(w http.ResponseWriter, _ *http.Request) {
	if !f.node.IsLeader() {
		w.WriteHeader(http.StatusServiceUnavailable)
		return
	}
	w.Write(strconv.AppendUint(nil, f.node.fsm.state.Applied(), 10))
}
