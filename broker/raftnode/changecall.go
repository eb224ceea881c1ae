package raftnode

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"time"
)

// A membership change goes to the leader as JSON. The answer is the resulting Membership, or the
// code of a refusal.
const changePath = "/members"

// changeRequest is a change on its way to the leader. LimitMs is how long the caller waits; 0, from
// an earlier build, means defaultChangeTimeout.
type changeRequest struct {
	Change
	LimitMs int64
}

type changeResponse struct {
	Membership Membership
	Code       string
	Text       string
}

// handleChange handles a forwarded change on the leader.
func (f *forwarder) handleChange(w http.ResponseWriter, r *http.Request) {
	var req changeRequest
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxChangeBytes)).Decode(&req); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	var out changeResponse
	var changeErr *ChangeError
	var err error
	if !f.node.IsLeader() { // a change is forwarded only once
		err = changeErrorf("leader_changed", "node %s does not lead", f.node.opts.NodeID)
	} else {
		ctx := r.Context()
		if req.LimitMs > 0 {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, time.Duration(req.LimitMs)*time.Millisecond)
			defer cancel()
		}
		out.Membership, err = f.node.ChangeMembership(ctx, req.Change)
	}
	if errors.As(err, &changeErr) {
		out.Code = changeErr.Code
		out.Text = changeErr.Message
	}
	body, err := json.Marshal(out)
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_, _ = w.Write(body) // the caller may be gone
}

const maxChangeBytes = 1 << 20 // bytes of a change or of its answer

// sendChange forwards a membership change to the leader.
func (f *forwarder) sendChange(ctx context.Context, req Change) (Membership, error) {
	ctx, cancel := withDefaultTimeout(ctx)
	defer cancel()
	local := f.node.Membership()
	unreachable := func(reason any) (Membership, error) {
		return local, changeErrorf("leader_unreachable", "no leader takes the change: %v", reason)
	}
	_, leader := f.node.raft.LeaderWithID()
	if leader == "" || string(leader) == f.node.opts.NodeID {
		return unreachable(ErrNoLeader)
	}
	body, err := json.Marshal(changeRequest{Change: req, LimitMs: timeLeft(ctx).Milliseconds()})
	if err != nil {
		return local, err
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+hostPrefix+string(leader)+changePath,
		bytes.NewReader(body))
	if err != nil {
		return local, err
	}
	resp, err := f.client.Do(r)
	switch {
	case errors.Is(err, errNotSent):
		return unreachable(err)
	case err != nil:
		return local, changeErrorf("timeout",
			"the leader did not answer; the change may have been made: read the members before it is repeated (%v)",
			err)
	}
	defer drain(resp.Body)
	var got changeResponse
	if err := json.NewDecoder(io.LimitReader(resp.Body, maxChangeBytes)).Decode(&got); err != nil ||
		resp.StatusCode != http.StatusOK {
		return local, changeErrorf("timeout",
			"the leader's answer cannot be read (%s): read the members before the change is repeated", resp.Status)
	}
	if got.Code != "" {
		return got.Membership, &ChangeError{Code: got.Code, Message: got.Text}
	}
	return got.Membership, nil
}
