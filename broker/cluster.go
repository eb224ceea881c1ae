package broker

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"time"

	"queen/broker/command"
	"queen/broker/datadir"
	"queen/broker/raftnode"
	"queen/broker/raftnode/peer"
	"queen/internal/base/authfail"
)

// Cluster configures a node as a member of a cluster.
type Cluster struct {
	Self peer.Member // the node's ID, and the addresses at which others reach it
	// InitialVoters and Join are as in raftnode.Cluster.
	InitialVoters []peer.Member
	Join          bool
	Token         string       // shared by all nodes of the cluster
	Listener      net.Listener // accepts connections on the raft port
	// TLS returns a new configuration of mutual TLS for each connection between nodes. Nil: no encryption.
	TLS func() *tls.Config
	// Failures is told of each wrong token or certificate. It may be nil.
	Failures *authfail.Guard
	// Dial opens a connection to host:port; nil means plain TCP.
	Dial func(ctx context.Context, address string) (net.Conn, error)
}

// Validate reports all problems at once.
func (c *Cluster) Validate() error {
	if c == nil {
		return nil
	}
	var errs []error
	if c.Token == "" {
		errs = append(errs, errors.New("broker: Cluster.Token is required"))
	}
	if c.Listener == nil {
		errs = append(errs, errors.New("broker: Cluster.Listener is required"))
	}
	return errors.Join(errs...)
}

// handshakeID returns the ID by which nodes tell their own cluster from other clusters: the latest
// recovery ID, or else the cluster ID. storedID is the cluster ID from FORMAT, or zero.
//
// The state may have no cluster ID until a leader is elected. Meanwhile the node advertises
// storedID, so that a peer that has lost its disk learns that the cluster already exists.
func (b *Broker) handshakeID(storedID [16]byte) [16]byte {
	if id, ok := b.state.RecoveryID(); ok {
		return id
	}
	if id, ok := b.state.ClusterID(); ok {
		return id
	}
	return storedID
}

func (b *Broker) isRecovered() bool {
	_, recovered := b.state.RecoveryID()
	return recovered
}

func (b *Broker) peerOptions(storedID [16]byte) peer.Options {
	c := b.opts.Cluster
	return peer.Options{
		Self:           c.Self,
		Token:          c.Token,
		Listener:       c.Listener,
		Dial:           c.Dial,
		TLS:            c.TLS,
		Failures:       c.Failures,
		ClusterID:      func() [16]byte { return b.handshakeID(storedID) },
		Recovered:      b.isRecovered,
		ClusterVersion: b.state.ClusterVersion,
		MinPeerVersion: command.MinPeerVersion,
		MaxVersion:     b.opts.maxClusterVersion,
		Now:            b.opts.Now,
		Log:            b.opts.Log,
	}
}

// openPeerPort opens the raft port to the other nodes. It returns nil in single-node mode.
func (b *Broker) openPeerPort(storedID [16]byte) (*raftnode.Cluster, error) {
	c := b.opts.Cluster
	if c == nil {
		return nil, nil
	}
	var err error
	if b.mux, err = peer.New(b.peerOptions(storedID)); err != nil {
		return nil, err
	}
	return &raftnode.Cluster{Mux: b.mux, Self: c.Self, InitialVoters: c.InitialVoters, Join: c.Join}, nil
}

// closePeerPort closes the raft port. If the raft node was started, it has closed the port already.
func (b *Broker) closePeerPort() error {
	switch {
	case b.opts.Cluster == nil:
		return nil
	case b.mux != nil:
		return b.mux.Close()
	}
	return b.opts.Cluster.Listener.Close()
}

// readyPollInterval is the poll interval of a node that waits for its cluster.
const readyPollInterval = 50 * time.Millisecond

// awaitCluster waits until this node has caught up, and has learned the cluster ID from a leader.
// awaitCluster then writes the ID to FORMAT and marks the broker ready. A failure is fatal.
func (b *Broker) awaitCluster(ctx context.Context, clusterID [16]byte) {
	tick := time.NewTicker(readyPollInterval)
	defer tick.Stop()

	for {
		appliedID, known := b.state.ClusterID()
		select {
		case <-b.node.CaughtUp():
			if known {
				if err := b.persistClusterID(clusterID, appliedID); err != nil {
					b.fatal(err)
					return
				}
				close(b.ready)
				return
			}
			b.tryBootstrap(ctx)
		default:
		}

		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// tryBootstrap proposes a cluster ID if this node is the leader. If the proposal is not applied,
// the next poll or the next leader tries again.
func (b *Broker) tryBootstrap(ctx context.Context) {
	if !b.node.IsLeader() {
		return
	}
	var clusterID [16]byte
	if _, err := io.ReadFull(b.opts.Rand, clusterID[:]); err != nil {
		b.fatal(fmt.Errorf("generate cluster ID: %w", err))
		return
	}
	err := b.proposeBootstrap(ctx, clusterID)
	if err != nil && !isRetriable(err) && ctx.Err() == nil {
		b.fatal(fmt.Errorf("bootstrap cluster: %w", err))
	}
}

func (b *Broker) persistClusterID(storedID, appliedID [16]byte) error {
	if storedID != appliedID && storedID != [16]byte{} {
		return datadir.ClusterMismatchError(b.opts.Dir, "the replicated state of node "+strconv.Itoa(b.opts.NodeID),
			appliedID, storedID)
	}
	return datadir.StoreClusterID(b.disk, b.opts.Dir, appliedID)
}

// Ready returns a channel that is closed once this node has first caught up with the cluster
// (raftnode.Node.CaughtUp). From then on the node serves reads and accepts commands.
func (b *Broker) Ready() <-chan struct{} { return b.ready }
