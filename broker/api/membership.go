package api

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"strconv"
	"time"

	"queen/broker/protocol"
	"queen/broker/raftnode"
	"queen/broker/service"
)

// Members is what the membership routes need from a node.
type Members interface {
	Membership() protocol.Membership
	// ChangeMembership changes the membership. A rejected change returns a *raftnode.ChangeError.
	ChangeMembership(ctx context.Context, c raftnode.Change) (protocol.Membership, error)
}

// Limits of a membership change. Timeouts (`?timeoutMs=`) are in milliseconds.
const (
	defaultChangeTimeoutMs = 30_000
	maxChangeTimeoutMs     = 120_000
	maxChangeBody          = 1 << 20 // body limit of a change, in bytes
)

// changeStatus returns the HTTP status for the code of a rejection.
func changeStatus(code string) int {
	switch code {
	case "in_flight", "no_quorum", "last_voter", "learner_behind", "already_voter", "address_mismatch",
		"membership_changed", "leader_changed", "version_too_old", "wrong_cluster":
		return http.StatusConflict
	case "leader_unreachable":
		return http.StatusServiceUnavailable
	case "timeout":
		return http.StatusGatewayTimeout
	}
	return http.StatusBadRequest
}

// handleMembership serves GET /api/v1/system/raft/membership: the members as this node knows them.
func (s *server) handleMembership(w http.ResponseWriter, _ *Request, _ []string) error {
	return writeMembership(w, s.opts.Members.Membership())
}

// handleAddLearner serves POST …/learners.
func (s *server) handleAddLearner(w http.ResponseWriter, r *Request, _ []string) error {
	var req protocol.AddLearnerRequest
	return s.changeMembership(w, r, &req, func() (raftnode.Change, error) {
		id := req.ID
		if id == "" {
			id = req.NodeID
		}
		n, err := strconv.Atoi(id.String())
		if err != nil {
			return raftnode.Change{}, errors.New("id must be a numeric node ID")
		}
		return raftnode.Change{Op: raftnode.OpAdd, IDs: []int{n}, Raft: req.Raft, HTTP: req.HTTP}, nil
	})
}

// handlePromote serves POST …/promote.
func (s *server) handlePromote(w http.ResponseWriter, r *Request, _ []string) error {
	var req protocol.PromoteRequest
	return s.changeMembership(w, r, &req, func() (raftnode.Change, error) {
		if len(req.IDs) == 0 {
			return raftnode.Change{}, errors.New("ids must name at least one node")
		}
		return raftnode.Change{Op: raftnode.OpPromote, IDs: req.IDs, Force: req.Force}, nil
	})
}

// handleSetVoters serves PUT …/voters.
func (s *server) handleSetVoters(w http.ResponseWriter, r *Request, _ []string) error {
	var req protocol.SetVotersRequest
	return s.changeMembership(w, r, &req, func() (raftnode.Change, error) {
		if req.Voters == nil {
			return raftnode.Change{}, errors.New("voters must be an array of node IDs")
		}
		return raftnode.Change{Op: raftnode.OpVoters, IDs: req.Voters, Force: req.Force}, nil
	})
}

// handleRemoveMember serves DELETE …/members/:id.
func (s *server) handleRemoveMember(w http.ResponseWriter, r *Request, params []string) error {
	return s.changeMembership(w, r, nil, func() (raftnode.Change, error) {
		n, err := strconv.Atoi(params[0])
		if err != nil {
			return raftnode.Change{}, errors.New("the member must be a numeric node ID")
		}
		return raftnode.Change{Op: raftnode.OpRemove, IDs: []int{n}}, nil
	})
}

// changeMembership decodes the body into req, unless req is nil, and applies the change that build
// returns.
func (s *server) changeMembership(
	w http.ResponseWriter, r *Request, req any, build func() (raftnode.Change, error),
) error {
	timeoutMs := int64(defaultChangeTimeoutMs)
	if text := r.URL.Query().Get("timeoutMs"); text != "" {
		n, err := strconv.ParseInt(text, 10, 64)
		if err != nil || n < 1 || n > maxChangeTimeoutMs {
			writeChangeError(w, "bad_request",
				"timeoutMs must be a whole number from 1 to "+strconv.Itoa(maxChangeTimeoutMs))
			return nil
		}
		timeoutMs = n
	}

	if req != nil {
		body, err := s.readBody(w, r)
		if err != nil {
			return err
		}
		if err := decodeStruct(body, req); err != nil {
			writeChangeError(w, "bad_request", service.AsError(err).Text)
			return nil
		}
	}

	c, err := build()
	if err != nil {
		writeChangeError(w, "bad_request", err.Error())
		return nil
	}

	ctx, cancel := context.WithTimeout(r.Context(), time.Duration(timeoutMs)*time.Millisecond)
	defer cancel()
	m, err := s.opts.Members.ChangeMembership(ctx, c)
	// Failures are logged too: a change that timed out may still take effect.
	r.LogChange().Str("request", r.Method+" "+r.URL.Path).Ints("nodes", c.IDs).Bool("ok", err == nil).Err(err).
		Msg("membership change requested")

	var changeErr *raftnode.ChangeError
	switch {
	case errors.As(err, &changeErr):
		writeChangeError(w, changeErr.Code, changeErr.Message)
		return nil
	case err != nil:
		return err
	}
	return writeMembership(w, m)
}

func writeChangeError(w http.ResponseWriter, code, text string) {
	// Encoding strings cannot fail.
	_ = WriteJSON(w, changeStatus(code), protocol.MembershipErrorResponse{Code: code, Error: protocol.Text(text)})
}

func writeMembership(w http.ResponseWriter, m protocol.Membership) error {
	// Unlike WriteJSON, this escapes HTML.
	body, err := json.Marshal(protocol.MembershipResponse{OK: true, Membership: m})
	if err != nil {
		return err
	}
	WriteRawJSON(w, http.StatusOK, body)
	return nil
}
