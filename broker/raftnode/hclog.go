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

	"queen/broker/raftlog"
)

// isRoutine matches warnings and errors that raft logs when nothing is wrong: on a lone node at
// every start, in a cluster whenever another node stops, and events that this package logs itself
// (lead, watchLeader).
func isRoutine(message string, args []any) bool {
	switch message {
	case "heartbeat timeout reached, starting election", "no known peers, aborting election",
		"failed to decode incoming command", "peer has newer term, stopping replication",
		"Election timeout reached, restarting election", "appendEntries rejected, sending older logs",
		"rejecting pre-vote request since we have a leader", "rejecting vote request since we have a leader":
		return true
	case "failed to get previous log", "failed to get log": // the follower is behind; any other error is damage
		return slices.ContainsFunc(args, func(a any) bool {
			err, ok := a.(error)
			return ok && errors.Is(err, raft.ErrLogNotFound)
		})
	case "failed to accept connection": // when a member stops: its port is closed first
		return slices.ContainsFunc(args, func(a any) bool {
			err, ok := a.(error)
			return ok && errors.Is(err, net.ErrClosed)
		})
	}
	return false
}

// isPeerUnreachable matches messages about a node that does not answer. raft repeats them several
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

// nonVoterMessage is what raft logs, once, on a node that hears from no leader and has no vote to
// elect one.
const nonVoterMessage = "heartbeat timeout reached, not part of a stable configuration or a non-voter, not triggering a leader election"

// unreachableLogInterval is how often a node that does not answer is reported.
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

// demote reports whether a message belongs at debug level. For some it logs a clearer replacement.
func (f *logFilter) demote(message string, args []any) bool {
	switch {
	case isRoutine(message, args):
	case isPeerUnreachable(message):
		f.logUnreachable(args)
	case message == nonVoterMessage:
		f.log.Warn().
			Msg("this node hears from no leader and has no vote in the cluster: " +
				"if it was removed from the cluster, stop it")
	default:
		return false
	}
	return true
}

// logUnreachable reports a node that does not answer, at most once per unreachableLogInterval.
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
	if id == "" { // a second message about the same node that only has its address
		return
	}
	// the node does answer: this is the first election of a new cluster (over the wire, an error is
	// only its text)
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
	f.log.Warn().Str("node", id).AnErr("why", reason).
		Msg("another node of the cluster does not answer: it is asked again; see whether it runs, " +
			"and whether its raft port can be reached from here")
}
