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
	"queen/broker/peer"
	"queen/broker/raftnode"
)

// Cluster configures a node as one of several.
type Cluster struct {
	Self     peer.Member   // the node's id, and the addresses at which others reach it
	First    []peer.Member // the first voters, including this node; used when the log is empty
	Join     bool          // the log is empty: wait until a leader adds this node
	Token    string        // shared by all nodes of the cluster
	Listener net.Listener  // of the raft port
	TLS      *tls.Config   // for the streams between nodes; nil: not encrypted
	// Dial opens a connection to host:port; nil: TCP.
	Dial func(ctx context.Context, address string) (net.Conn, error)
}

// Validate reports all problems at once.
func (c *Cluster) Validate() error {
	if c == nil {
		return nil
	}
	var errs []error
	if c.Token == "" {
		errs = append(errs, errors.New("broker: a cluster and no token"))
	}
	if c.Listener == nil {
		errs = append(errs, errors.New("broker: a cluster and no raft port"))
	}
	return errors.Join(errs...)
}

// joinCluster opens the raft port to the other nodes. It returns nil for a node that is alone. had
// is the seed in the folder; zeros: none. It is used until the state has a seed again, which may
// need a leader: a founder that lost its disk asks whether there is a cluster.
func (b *Broker) joinCluster(had [16]byte) (*raftnode.Cluster, error) {
	c := b.o.Cluster
	if c == nil {
		return nil, nil
	}
	seed := func() [16]byte {
		if seed, known := b.state.Seed(); known {
			return seed
		}
		return had
	}
	last, err := b.store.LastIndex()
	if err != nil {
		return nil, fmt.Errorf("raft log: %w", err)
	}
	port, err := peer.New(peer.Options{
		Self:     c.Self,
		Token:    c.Token,
		Listener: c.Listener,
		Dial:     c.Dial,
		TLS:      c.TLS,
		Seed:     seed,
		Begun:    had == [16]byte{} && last > raftnode.FreshEntries,
		Now:      b.o.Now,
		Log:      b.o.Log,
	})
	if err != nil {
		return nil, err
	}
	b.port = port
	return &raftnode.Cluster{Port: port, Self: c.Self, First: c.First, Join: c.Join}, nil
}

// leaveCluster closes the raft port. If there is a node, it has closed the port already.
func (b *Broker) leaveCluster() error {
	switch {
	case b.o.Cluster == nil:
		return nil
	case b.port != nil:
		return b.port.Close()
	}
	return b.o.Cluster.Listener.Close()
}

// settleEvery is the poll interval of a node that waits for its cluster.
const settleEvery = 50 * time.Millisecond

// settle waits until this node has applied what was in its log at boot, and has the cluster's seed,
// which a leader proposes. Then it stores the seed in the folder. If that fails, the node stops.
func (b *Broker) settle(ctx context.Context, seed [16]byte) {
	tick := time.NewTicker(settleEvery)
	defer tick.Stop()
	for {
		have, known := b.state.Seed()
		select {
		case <-b.node.CaughtUp():
			if known {
				if err := b.keepSeed(seed, have); err != nil {
					b.fatal(err)
					return
				}
				close(b.settled)
				return
			}
			b.tryFound(ctx)
		default:
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// tryFound proposes a seed if this node leads. The result shows in the state; if nothing came of
// it, the next round or the next leader tries again.
func (b *Broker) tryFound(ctx context.Context) {
	if !b.node.Leads() {
		return
	}
	var seed [16]byte
	if _, err := io.ReadFull(b.o.Rand, seed[:]); err != nil {
		b.fatal(fmt.Errorf("cluster seed: %w", err))
		return
	}
	if _, err := b.node.Propose(ctx, command.KindFound, seed[:]); err != nil && !nextRound(err) && ctx.Err() == nil {
		b.fatal(fmt.Errorf("found the cluster: %w", err))
	}
}

func (b *Broker) keepSeed(had, have [16]byte) error {
	if had != have && had != [16]byte{} {
		return twoClusters(b.o.Dir, "the cluster of node "+strconv.Itoa(b.o.NodeID), have, had)
	}
	return markClustered(b.disk, b.o.Dir, have)
}

// Settled returns a channel that is closed once this node has applied what was in its log at the
// start. From then on it can be read and accepts commands.
func (b *Broker) Settled() <-chan struct{} { return b.settled }
