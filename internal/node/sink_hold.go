package node

import (
	"context"
	"maps"
	"slices"

	"github.com/google/uuid"

	"queen/broker/command"
	"queen/broker/state"
	"queen/commit"
	"queen/internal/logline"
	"queen/stages/record"
)

// checkAllSinkHolds checks every queue of the default tenant at startup, because a sink may have
// been renamed or removed.
func (n *Node) checkAllSinkHolds() {
	var queues []*state.QueueConfig
	// Read fails only if the state is closed or has failed, which is reported elsewhere.
	_ = n.broker.State().Read(func(r *state.Reader) error {
		queues = r.Queues(uuid.MustParse(record.DefaultTenant))
		return nil
	})
	n.checkSinkHolds(queues...)
}

// checkSinkHolds checks the option retentionSinkHold of the given queues, which belong to one
// tenant. The option keeps records until the named sink has mirrored them. If that sink does not
// mirror the queue, records stay for the maximum time and can fill the disk. checkSinkHolds logs
// one warning for each such sink name.
func (n *Node) checkSinkHolds(queues ...*state.QueueConfig) {
	unmirrored := map[string][]string{} // queue names by sink name
	for _, q := range queues {
		if sink := q.Option(command.OptRetentionSinkHold).Str; sink != "" && !n.mayMirror(sink, q) {
			unmirrored[sink] = append(unmirrored[sink], q.Name)
		}
	}
	log := logline.Named(n.opts.Log, "queen")
	for _, sink := range slices.Sorted(maps.Keys(unmirrored)) {
		names := unmirrored[sink]
		log.Warn().Str("sink", sink).Str("queue", names[0]).Int("other_queues", len(names)-1).
			Stringer("tenant", uuid.UUID(queues[0].Tenant)).
			Msg("retentionSinkHold names no running sink of this queue, so records are kept for " +
				"retentionSinkHoldMaxSeconds: compare it with QUEEN_S3_SINK and QUEEN_S3_QUEUES")
	}
}

// mayMirror reports whether the named sink may be mirroring a queue. If the sink runs only on other
// nodes, its queues are not known here, and the answer is true.
func (n *Node) mayMirror(sink string, q *state.QueueConfig) bool {
	tenant := uuid.UUID(q.Tenant).String()
	if n.sink != nil {
		if local := n.sink.Settings(tenant); local != nil && local.Name == sink {
			return local.All || slices.Contains(local.Queues, q.Name)
		}
	}
	if n.opts.Config.Cluster == nil {
		return false
	}
	nodes, err := n.broker.LocalKV(tenant).Prefix(context.Background(), commit.PresencePrefix(sink))
	return err != nil || len(nodes) > 0
}
