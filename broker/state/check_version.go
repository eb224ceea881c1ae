package state

import (
	"fmt"

	"queen/broker/command"
)

// VersionError refuses a command that a member with an older build could not apply, or would misread.
type VersionError struct {
	Subject string // what needs the version
	Needed  int
	Version int // of the cluster
}

func (e *VersionError) Error() string {
	return fmt.Sprintf("%s needs cluster version %d, but the cluster is at version %d: run this release on every "+
		"node, without QUEEN_RAFT_CLUSTER_VERSION_MS=0, and try again", e.Subject, e.Needed, e.Version)
}

// CheckVersion returns a *VersionError if a command has to wait for a higher cluster version. Every node checks
// that before it proposes a command, because apply would be too late for the older members.
func (s *State) CheckVersion(kind command.Kind, body []byte) error {
	version := s.ClusterVersion()
	if kind == command.KindExclude && version < command.Version11 {
		return &VersionError{Subject: "making a pause permanent", Needed: command.Version11, Version: version}
	}
	return checkColumnTypes(kind, body, version)
}
