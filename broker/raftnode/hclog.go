package raftnode

import (
	"errors"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/rs/zerolog"

	"queen/broker/raftnode/raftlog"
)

// isRoutine matches the warnings and errors that raft logs when nothing is wrong. raft logs them on
// a single node at every start, and in a cluster whenever another node stops. Some also duplicate
// events that this package logs itself (leadershipLoop, watchLeader).
func isRoutine(message string, args []any) bool {
	switch message {
	case "heartbeat timeout reached, starting election", "no known peers, aborting election",
		"failed to decode incoming command", "peer has newer term, stopping replication",
		"Election timeout reached, restarting election", "appendEntries rejected, sending older logs",
		"rejecting pre-vote request since we have a leader", "rejecting vote request since we have a leader":
		return true
	// ErrLogNotFound only means that a follower is behind. Any other error means corruption.
	case "failed to get previous log", "failed to get log":
		return slices.ContainsFunc(args, func(a any) bool {
			err, ok := a.(error)
			return ok && errors.Is(err, raft.ErrLogNotFound)
		})
	// A stopping node closes its port before it stops raft.
	case "failed to accept connection":
		return slices.ContainsFunc(args, func(a any) bool {
			err, ok := a.(error)
			return ok && errors.Is(err, net.ErrClosed)
		})
	}
	return false
}

// isPeerUnreachable matches messages about a node that does not respond. raft repeats them several
// times a second for each such node.
func isPeerUnreachable(message string) bool {
	switch message {
	case "failed to appendEntries to", "failed to heartbeat to", "failed to contact", "failed to make requestVote RPC",
		"failed to make prevote RPC", "failed to pipeline appendEntries",
		"failed to start pipeline replication to", "unable to get address for server, using fallback address",
		"failed to make requestPreVote RPC":
		return true
	}
	return false
}

// nonVoterMessage is logged once by raft on a non-voter that loses contact with the leader.
const nonVoterMessage = "heartbeat timeout reached, not part of a stable configuration or a non-voter, " +
	"not triggering a leader election"

// unreachableLogInterval is how often a node that does not respond is reported.
const unreachableLogInterval = 30 * time.Second

// newRaftLogger returns the logger for raft.
func newRaftLogger(log zerolog.Logger, now func() time.Time) hclog.Logger {
	filter := &logFilter{log: log, now: now}
	return raftlog.NewLogger(log, filter.demote)
}

// logFilter keeps raft's routine and repetitive messages out of the operator's log.
type logFilter struct {
	log zerolog.Logger
	now func() time.Time

	mu         sync.Mutex
	lastLogged map[string]time.Time // by peer
}

// demote reports whether a message belongs at debug level. For some messages it logs a clearer
// replacement.
func (f *logFilter) demote(message string, args []any) bool {
	switch {
	case isRoutine(message, args):
	case isPeerUnreachable(message):
		f.logUnreachable(args)
	case message == nonVoterMessage:
		f.log.Warn().
			Msg("no contact with a leader and this node is not a voter: if it was removed from the cluster, stop it")
	default:
		return false
	}
	return true
}

// logUnreachable reports a node that does not respond, at most once per unreachableLogInterval.
func (f *logFilter) logUnreachable(args []any) {
	id := ""
	reason := error(nil)
	for i := 0; i+1 < len(args); i += 2 {
		switch v := args[i+1].(type) {
		case raft.Server:
			id = string(v.ID)
		case raft.ServerID:
			id = string(v)
		case error:
			reason = v
		}
	}

	if id == "" { // a duplicate message that has only the address
		return
	}
	// The peer is reachable but cannot vote yet, which is normal in a cluster's first election.
	// Errors cross the wire as text.
	if reason != nil && reason.Error() == errCannotVote.Error() {
		return
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	now := f.now()
	if last, ok := f.lastLogged[id]; ok && now.Sub(last) < unreachableLogInterval {
		return
	}
	if f.lastLogged == nil {
		f.lastLogged = map[string]time.Time{}
	}
	f.lastLogged[id] = now

	message := "peer unreachable, retrying; check that it is running and that its raft port is reachable"
	if errors.Is(reason, errNotConfirmed) {
		message = "an empty node gets no data until more voters confirm this leader; check that they are running"
	}
	f.log.Warn().Str("node", id).AnErr("why", reason).Msg(message)
}
