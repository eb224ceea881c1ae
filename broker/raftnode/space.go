package raftnode

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"

	"queen/broker/raftnode/raftlog"
)

// spacePath is the HTTP path that returns a node's SpaceReport as JSON.
const spacePath = "/space"

// SpaceReport tells other members how much more a node can store.
type SpaceReport struct {
	Room    int64  // bytes that the node can still store; negative if its disk is full
	Applied uint64 // the last entry that Room accounts for
	LastLog uint64 // the last entry that the node has received; set by this package
	Damaged bool   // the node has a damaged file
}

// DiskFullError is a raftlog.ErrDiskFull that names the node that is short of space.
type DiskFullError struct{ Node string }

func (e *DiskFullError) Error() string { return "the disk of node " + e.Node + " is full" }

// Unwrap returns raftlog.ErrDiskFull.
func (e *DiskFullError) Unwrap() error { return raftlog.ErrDiskFull }

// AskSpace returns the report of another member of the cluster. The call fails if that member has
// no report. It also fails if the member needs entries that this node has truncated. Such a member
// will get a snapshot instead of these entries, so its report does not apply.
func (n *Node) AskSpace(ctx context.Context, id string) (SpaceReport, error) {
	var report SpaceReport
	text, err := n.forwarder.get(ctx, id, spacePath)
	if err != nil {
		return report, err
	}
	if err := json.Unmarshal(text, &report); err != nil {
		return report, err
	}

	first, err := n.raftLog.FirstIndex()
	// raft also needs the term of the member's last entry, so this log must still have that entry.
	if err == nil && max(report.LastLog, 1) < first {
		err = fmt.Errorf("node %s needs a snapshot", id)
	}
	return report, err
}

func (f *forwarder) handleSpace(w http.ResponseWriter, _ *http.Request) {
	report, ok := f.node.opts.Space()
	if !ok {
		w.WriteHeader(http.StatusServiceUnavailable)
		return
	}
	report.LastLog = f.node.raft.LastIndex()
	_ = json.NewEncoder(w).Encode(report) // the caller may be gone
}
