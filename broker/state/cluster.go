package state

import (
	"fmt"

	"queen/broker/command"
	"queen/internal/sinkstate"
)

// ClusterVersion returns the cluster version. Until the bootstrap command is applied, that is
// command.MinClusterVersion.
func (s *State) ClusterVersion() int { return int(s.clusterVersion.Load()) }

// checkClusterVersion returns command.ErrVersion unless this build can run a cluster at version.
func (s *State) checkClusterVersion(version int) error {
	switch {
	case version < command.MinClusterVersion:
		return fmt.Errorf("%w: cluster version %d, this build needs at least %d",
			command.ErrVersion, version, command.MinClusterVersion)
	case version > s.opts.MaxClusterVersion:
		return fmt.Errorf("%w: cluster version %d, this build supports up to %d: upgrade this node",
			command.ErrVersion, version, s.opts.MaxClusterVersion)
	}
	return nil
}

// RecoveryID returns the random ID of the latest recovery from a backup or a lost quorum; ok is
// false if there was none.
func (s *State) RecoveryID() (id [16]byte, ok bool) {
	id = s.identity.Load().recovery
	return id, id != [16]byte{}
}

// identity holds the IDs by which nodes recognize their cluster. An ID is zero until it is set.
type identity struct{ cluster, recovery [16]byte }

// publishMeta copies the parts of meta that are read without the lock.
func (s *State) publishMeta() {
	if old := s.identity.Load(); old == nil || old.cluster != s.meta.clusterID || old.recovery != s.meta.recoveryID {
		s.identity.Store(&identity{cluster: s.meta.clusterID, recovery: s.meta.recoveryID})
	}
	s.clusterVersion.Store(int64(s.meta.clusterVersion))
	s.now.Store(int64(s.meta.now))
	s.applied.Store(s.meta.applied)
}

// bootstrapEffect sets the cluster ID and the cluster version. If two leaders have each proposed a
// bootstrap command, the first in the log wins.
type bootstrapEffect struct{ command.Bootstrap }

func (f bootstrapEffect) apply(tx *transaction) (any, error) {
	if tx.s.meta.clusterID != [16]byte{} {
		return nil, nil
	}
	tx.s.meta.clusterID = f.ClusterID
	tx.s.ids.ClusterID = f.ClusterID
	return upgradeEffect{version: f.Version}.apply(tx)
}

// upgradeEffect raises the cluster version. A lower version is ignored.
type upgradeEffect struct{ version int }

func (f upgradeEffect) apply(tx *transaction) (any, error) {
	if err := tx.s.checkClusterVersion(f.version); err != nil {
		return nil, err
	}
	tx.s.meta.clusterVersion = max(tx.s.meta.clusterVersion, f.version)
	return nil, nil
}

// recoverEffect sets the recovery ID, and notes that later records of the old cluster are lost.
type recoverEffect struct{ id [16]byte }

func (f recoverEffect) apply(tx *transaction) (any, error) {
	tx.s.meta.recoveryID = f.id
	return nil, tx.addGaps(recoveries, "", sinkstate.Span{From: tx.now(), To: tx.now() + maxTTLStep})
}
