package node

import (
	"context"
	"errors"
	"net"
	"strconv"

	"github.com/rs/zerolog"

	"queen/broker"
	"queen/broker/raftnode"
	"queen/broker/raftnode/peer"
	"queen/broker/state"
	"queen/internal/base/logline"
	"queen/internal/config"
)

// openBroker opens the broker. In cluster mode, it first listens on the raft port, and the broker
// takes ownership of that listener.
func (n *Node) openBroker(ctx context.Context) error {
	opts := broker.Options{
		Dir:         n.opts.Config.Dir,
		NodeID:      n.opts.Config.NodeID,
		Now:         n.opts.Now,
		Rand:        n.opts.Rand,
		Fatal:       n.opts.Fatal,
		Restart:     n.opts.Restart,
		Stopping:    n.stopping,
		DiskReserve: n.opts.Config.Limits.DiskReserve,
		NoBallast:   n.opts.NoBallast,
		FilterBytes: dedupFilterBytes(n.opts.Memory),
		Key:         n.key,
		Log:         logline.Named(n.opts.Log, "broker"),

		DefaultRetention: state.DefaultRetention(n.opts.Config.DefaultRetention),

		WriteTimeout:    n.opts.Config.WriteTimeout,
		EraseDeadline:   n.opts.Config.EraseDeadline,
		ScrubInterval:   n.opts.Config.ScrubInterval,
		ForceRecover:    n.opts.Config.ForceRecover == n.opts.Config.NodeID,
		UpgradeInterval: n.opts.Config.UpgradeInterval,
		JumpLimit: raftnode.JumpLimit{
			Max:       n.opts.Config.MaxClockJump,
			Confirmed: n.opts.Config.ConfirmedDate,
			NoDelay:   n.opts.MaySleep,
		},
	}
	if s := n.opts.Config.Sink; s != nil && s.HasQueues() {
		opts.SinkWait = raftnode.SinkWait{Sink: s.Name, Wait: s.RetentionWait()}
	}
	if id := n.opts.Config.ForceRecover; id != 0 && !opts.ForceRecover {
		opts.Log.Warn().Int("names", id).Int("node", opts.NodeID).
			Msg("ignoring QUEEN_RAFT_FORCE_RECOVER because it names another node")
	}

	if c := n.opts.Config.Cluster; c != nil {
		l, err := net.Listen("tcp", c.Listen)
		if err != nil {
			return listenError(c.Listen, "QUEEN_RAFT_LISTEN", err)
		}
		opts.Cluster = clusterOptions(n.opts.Config, l)
		opts.Cluster.TLS = n.raftTLS
		opts.Cluster.Failures = n.newAuthGuard("raft", peer.MaxHandshakes)
	}

	b, err := broker.New(opts)
	if err != nil {
		if opts.Cluster != nil {
			err = errors.Join(err, opts.Cluster.Listener.Close())
		}
		return err
	}
	n.broker = b
	return b.Open(ctx)
}

func clusterOptions(c config.Config, l net.Listener) *broker.Cluster {
	out := &broker.Cluster{
		Self:     peerMember(c.Cluster.Self),
		Token:    c.Cluster.Token.Reveal(),
		Listener: l,
		Join:     c.Cluster.Join,
	}
	out.Self.ID = strconv.Itoa(c.NodeID)
	for _, p := range c.Cluster.Peers {
		out.InitialVoters = append(out.InitialVoters, peerMember(p))
	}
	return out
}

func peerMember(p config.Peer) peer.Member {
	return peer.Member{ID: strconv.Itoa(p.ID), Raft: p.Raft, HTTP: p.HTTP}
}

// logCluster logs the cluster configuration.
func (n *Node) logCluster(log zerolog.Logger) {
	c := n.opts.Config.Cluster
	if c == nil {
		return
	}

	var ids []int
	for _, p := range c.Peers {
		ids = append(ids, p.ID)
	}

	e := log.Info().Str("raft", c.Listen)
	switch {
	case c.Join:
		e.Msg("join mode: waiting to be added to a cluster, unless already a member")
	case len(ids) == 0:
		e.Msg("running in cluster mode without QUEEN_RAFT_PEERS, so a new node waits for a leader; " +
			"to start a new single node, unset QUEEN_RAFT_LISTEN and use an empty directory")
	default:
		e.Ints("nodes", ids).Msg("running in cluster mode")
	}
}

// dedupFilterBytes returns the memory budget of the deduplication filters, given the memory limit
// of the process. It returns 0 if the limit is unknown.
func dedupFilterBytes(memory uint64) int64 {
	return int64(min(memory/8, 4<<30))
}
