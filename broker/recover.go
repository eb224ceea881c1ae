package broker

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/broker/command"
	"queen/broker/datadir"
	"queen/broker/protocol"
	"queen/broker/raftnode"
	"queen/broker/raftnode/peer"
	"queen/broker/raftnode/raftlog"
	"queen/broker/raftnode/snapshot"
	"queen/internal/base/durable"
	"queen/internal/sinkstate"
)

// A recovery makes this node the only member of a new cluster that has the old cluster's data. The
// recovery runs before raft starts: at the first start after Restore, and for Options.ForceRecover.
//
// Invariants:
//
//   - The old and the new cluster have different entries at the same log indexes, so they must
//     never exchange raft messages. Each recovery generates a new ID, and the handshake rejects a
//     node with another ID.
//   - The old cluster may still run, so the new cluster is unconfirmed (state.Recovery).
//   - A recovery that has begun is finished by the next start, whatever options that start has.
//   - ForceRecover has no effect if the previous start also had ForceRecover.
//
// The file RECOVERY holds one of these lines.
const (
	recoveryFromBackup = "from backup\n" // written by Restore: a recovery is due
	recoveryStarted    = "started\n"     // a forced recovery has begun
	recoveryDone       = "done\n"        // the previous start had ForceRecover
	// recoveryNeeded follows raftlog.ErrDiverged. The node must not return by itself: the other history
	// could by then arrive as a snapshot, and replace the only copy of this one.
	recoveryNeeded = "diverged\n"
)

// IsRestoredDir reports whether Restore has made dir, and no node has started on it yet.
func IsRestoredDir(disk vfs.FS, dir string) bool {
	stage, _ := datadir.ReadSmallFile(disk, filepath.Join(dir, datadir.RecoveryFile)) // Open reports errors
	return stage == recoveryFromBackup
}

// rejectIfDiverged fails if this node has met another history, unless it is started for a recovery.
func (b *Broker) rejectIfDiverged() error {
	stage, _ := datadir.ReadSmallFile(b.disk, b.path(datadir.RecoveryFile)) // recoverIfRequested reports errors
	if stage == recoveryNeeded && !b.opts.ForceRecover {
		return fmt.Errorf("data directory %s: %w", b.opts.Dir, raftlog.ErrDiverged)
	}
	return nil
}

// recoverIfRequested runs a recovery if one is due. storedID is the cluster ID from FORMAT.
func (b *Broker) recoverIfRequested(ctx context.Context, storedID [16]byte) error {
	path := b.path(datadir.RecoveryFile)
	stage, err := datadir.ReadSmallFile(b.disk, path)
	missing := errors.Is(err, fs.ErrNotExist)
	switch {
	case missing && !b.opts.ForceRecover:
		return nil
	case missing, stage == recoveryNeeded:
		err = b.forceRecover(ctx, storedID)
	case err != nil:
		return fmt.Errorf("data directory: %w", err)
	case stage == recoveryFromBackup:
		if err = raftnode.MarkRestored(b.logStore); err == nil {
			err = b.recoverCluster()
		}
	case stage == recoveryStarted:
		err = b.recoverCluster()
	case stage != recoveryDone:
		return fmt.Errorf("%s is corrupt (%q): restore the directory from a backup", path, stage)
	case b.opts.ForceRecover:
		b.opts.Log.Warn().Msg("ignoring QUEEN_RAFT_FORCE_RECOVER because the previous start had it too: " +
			"unset it; to recover again, first start once without it")
		return nil
	}
	if err != nil {
		return fmt.Errorf("recover cluster: %w", err)
	}

	if b.opts.ForceRecover {
		return durable.WriteFile(b.disk, b.opts.Dir, datadir.RecoveryFile, []byte(recoveryDone))
	}
	if err := b.disk.Remove(path); err != nil {
		return fmt.Errorf("data directory: %w", err)
	}
	return durable.SyncDir(b.disk, b.opts.Dir)
}

// forceRecover runs a recovery, unless this node has no data or its cluster still has a quorum.
func (b *Broker) forceRecover(ctx context.Context, storedID [16]byte) error {
	last, err := b.logStore.LastIndex()
	if err != nil {
		return fmt.Errorf("raft log: %w", err)
	}
	if b.handshakeID(storedID) == [16]byte{} || max(last, b.state.Applied()) <= raftnode.BootstrapEntries {
		b.opts.Log.Warn().Str("dir", b.opts.Dir).
			Msg("ignoring QUEEN_RAFT_FORCE_RECOVER because the data directory has nothing to recover")
		return nil
	}

	if err := b.checkQuorumLost(ctx, storedID); err != nil {
		return err
	}
	if err := durable.WriteFile(b.disk, b.opts.Dir, datadir.RecoveryFile, []byte(recoveryStarted)); err != nil {
		return err
	}
	return b.recoverCluster()
}

// checkQuorumLost fails if this node and the other voters that can vote make a majority. A node in
// single-node mode has no cluster token, so it cannot ask other voters and skips the check.
func (b *Broker) checkQuorumLost(ctx context.Context, storedID [16]byte) error {
	r := b.recovery()
	voters, err := r.Voters()
	if err != nil || b.opts.Cluster == nil {
		return err
	}

	var others []string
	needed := len(voters)/2 + 1
	for _, m := range voters {
		if m.ID == r.Self.ID {
			needed--
			continue
		}

		canVote, err := raftnode.CanVote(ctx, peer.NewDialer(b.peerOptions(storedID)), m)
		if peer.IsRejected(err) {
			return fmt.Errorf("QUEEN_RAFT_FORCE_RECOVER is set, but node %s is running, so the quorum may not be "+
				"lost: unset it, or stop that node for good (%w)", m.ID, err)
		}
		if canVote {
			others = append(others, m.ID)
		}
	}

	if len(others) > 0 && len(others) >= needed {
		return fmt.Errorf("QUEEN_RAFT_FORCE_RECOVER is set, but the quorum is not lost (running voters: %s): "+
			"unset it, or stop the other nodes for good", strings.Join(others, ", "))
	}
	return ctx.Err()
}

func (b *Broker) recovery() raftnode.Recovery {
	self := peer.Member{ID: strconv.Itoa(b.opts.NodeID)}
	if b.opts.Cluster != nil {
		self = b.opts.Cluster.Self
	}
	return raftnode.Recovery{
		Dir:   b.path(datadir.RaftDir),
		Self:  self,
		Store: b.logStore,
		Base:  b.base,
		State: b.state,
	}
}

// recoverCluster runs a recovery. It may be repeated after a crash at any point.
func (b *Broker) recoverCluster() error {
	var id [16]byte
	if _, err := io.ReadFull(b.opts.Rand, id[:]); err != nil {
		return fmt.Errorf("generate recovery ID: %w", err)
	}

	err := b.recovery().Run(id, func(meta raftnode.SnapshotMeta) error {
		m, err := snapshot.Take(b.snapshotSource(b.path(datadir.SnapshotsDir),
			func(uint64) (raftnode.SnapshotMeta, error) { return meta, nil }))
		if err != nil {
			return fmt.Errorf("take a snapshot: %w", err)
		}
		b.snapshots.newest.Store(m)
		b.base = raftlog.Base{Index: m.Applied, Term: m.Term}
		return snapshot.Prune(b.disk, b.path(datadir.SnapshotsDir), m.Applied)
	})
	if err != nil {
		return err
	}

	b.opts.Log.Warn().Uint64("entry", b.state.Applied()).Hex("recovery_id", id[:]).
		Msg("cluster recovered: this node is its only member; other nodes must join with empty data directories")
	return nil
}

// Confirm gives the operator's answer to a cluster that is unconfirmed after a restore or a forced
// recovery (state.Recovery). For a copy, Confirm returns once the inherited sinks are removed; the leader
// finishes that work even if ctx ends first. The same answer may be repeated. Any other request to a
// cluster that is not unconfirmed fails with a sinkstate.Refusal, and changes nothing.
func (b *Broker) Confirm(ctx context.Context, answer protocol.Answer) (resp protocol.ConfirmResponse, _ error) {
	if err := answer.Check(); err != nil {
		return resp, sinkstate.Refusal(err.Error())
	}

	confirm := command.Confirm{Copy: answer == protocol.AnswerCopy}
	result, err := b.Propose(ctx, command.KindConfirm, confirm.Append(nil))
	if err := refusalOf(result, err); err != nil {
		return resp, err
	}
	resp, _ = result.(protocol.ConfirmResponse)

	for {
		changed := b.state.Changed()
		if b.state.Recovery().Removal == nil {
			return resp, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return resp, context.Cause(ctx)
		}
	}
}
