package state

import "queen/broker/command"

// ClusterVersion returns the cluster version, at least command.MinClusterVersion.
func (s *State) ClusterVersion() int {
	return max(int(s.clusterVersion.Load()), command.MinClusterVersion)
}

// RecoveryID returns the random ID of the latest recovery from a backup or a lost quorum; ok is
// false if there was none.
func (s *State) RecoveryID() (id [16]byte, ok bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.meta.recoveryID, s.meta.recoveryID != [16]byte{}
}

// upgradeEffect raises the cluster version. A lower version is ignored.
type upgradeEffect struct{ version int }

func (f upgradeEffect) apply(tx *transaction) (any, error) {
	tx.s.meta.clusterVersion = max(tx.s.meta.clusterVersion, f.version)
	return nil, nil
}

// recoverEffect sets the recovery ID, and raises the cluster version to the version that introduced
// the recover command. The upgrade is safe, because the node that wrote the command was the only
// member of the cluster.
type recoverEffect struct{ id [16]byte }

func (f recoverEffect) apply(tx *transaction) (any, error) {
	tx.s.meta.recoveryID = f.id
	return upgradeEffect{version: command.KindRecover.ClusterVersion()}.apply(tx)
}
