package raftnode

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"queen/broker/command"
	"queen/broker/raftnode/peer"
)

// RaiseClusterVersion raises the cluster version if this node leads and every member, voter or
// learner, confirms that it supports the new version and does not pin the current version.
// Otherwise the error says what is in the way.
func (n *Node) RaiseClusterVersion(ctx context.Context, version int) error {
	members := n.Members()
	for _, s := range members {
		if string(s.ID) == n.opts.NodeID {
			continue
		}
		if err := n.opts.Cluster.Mux.ProbeVersion(ctx, string(s.ID), string(s.Address), version); err != nil {
			return err
		}
		if err := n.checkNotPinned(ctx, string(s.ID)); err != nil {
			return err
		}
	}

	// Acquire the lock only after the probes. Otherwise the probe of an unreachable member would
	// delay the removal of that member.
	if err := n.membershipLock.Acquire(ctx, 1); err != nil {
		return err
	}
	defer n.membershipLock.Release(1)
	if !slices.Equal(members, n.Members()) {
		return errors.New("the membership changed")
	}

	request, err := n.newRequestID()
	if err != nil {
		return err
	}
	if _, err := n.proposeLocal(ctx, command.KindUpgrade, request, command.AppendUpgrade(nil, version)); err != nil {
		return fmt.Errorf("propose cluster version %d: %w", version, err)
	}
	return nil
}

// checkNotPinned asks a member whether it pins the cluster version. A raise cannot be undone, so it
// must not depend on whether the one node that lacks the setting becomes the leader.
func (n *Node) checkNotPinned(ctx context.Context, id string) error {
	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	report, err := n.askVoter(ctx, id)
	if err != nil {
		return fmt.Errorf("ask node %s whether it pins the cluster version: %w", id, err)
	}
	if report.Pinned {
		return fmt.Errorf("node %s pins the cluster version: restart it without QUEEN_RAFT_CLUSTER_VERSION_MS=0", id)
	}
	return nil
}

// checkCanJoin rejects a node that is too old for the cluster or has the data of another cluster. A
// node that does not respond may be added: each later handshake with that node makes the same
// checks.
func (n *Node) checkCanJoin(ctx context.Context, m peer.Member) error {
	ctx, cancel := context.WithTimeout(ctx, min(probeTimeout, timeLeft(ctx)/2))
	defer cancel()
	switch _, err := n.opts.Cluster.Mux.ProbeClusterID(ctx, m.ID, m.Address()); {
	case errors.Is(err, peer.ErrTooOld), errors.Is(err, peer.ErrUnsupportedBuild):
		return changeErrorf("version_too_old", "%v", err)
	case errors.Is(err, peer.ErrWrongCluster):
		return changeErrorf("wrong_cluster", "%v: start it on an empty data directory with QUEEN_RAFT_JOIN=true", err)
	}
	return nil
}
