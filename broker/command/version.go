package command

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
)

// The cluster version says which commands every member can apply. A leader raises the version once
// all members support the next version. The version is never lowered.
//
// To add a kind of command, increment MaxClusterVersion and return the new value from
// Kind.ClusterVersion. A new field or a changed effect needs a new version too.
const (
	// MinClusterVersion is the version of a new cluster, and of builds from before cluster versions
	// existed.
	MinClusterVersion = 1
	// MaxClusterVersion is the highest version that this build supports.
	MaxClusterVersion = 8

	// RegistrationVersion added no command. From this version on, retention and deletes respect the
	// registrations of sinks, and a sink may write a window that has no records and only lists lost
	// records.
	RegistrationVersion = 4
	// BoundedWorkVersion limits the work that one command may cause, and what a tenant may store
	// (docs/reference/costs.md).
	BoundedWorkVersion = 5
	// ContinuedWorkVersion added no command. From this version on, two more jobs may be spread over
	// several commands: searching for the duplicates of a push, and copying a sink's list of lost
	// records when the sink is renamed or resumed.
	ContinuedWorkVersion = 6
	// LifecycleVersion delays and limits the retries of a message, and lets partitions, groups and
	// dead letters expire. It adds the queue options from OptRetryDelayMax to
	// OptDeadLetterRetentionSeconds.
	LifecycleVersion = 7
	// ColumnsVersion adds the queue option OptColumns.
	ColumnsVersion = 8
)

// ClusterVersionOf returns the cluster version that a command needs. That is the version of the
// command's kind, unless the body uses something newer. A body that cannot be decoded is rejected
// elsewhere.
func ClusterVersionOf(kind Kind, body []byte) int {
	isNewer := false
	switch kind {
	case KindConfigure:
		c, _ := DecodeConfigure(body)
		if slices.ContainsFunc(c.Options, func(o Option) bool { return o.Number == OptColumns }) {
			return ColumnsVersion
		}
		isNewer = slices.ContainsFunc(c.Options, func(o Option) bool { return o.Number >= OptRetryDelayMax })
	case KindTransaction:
		t, _ := DecodeTransaction(body)
		isNewer = t.Addressee != ""
	case KindExpire:
		e, _ := DecodeExpire(body)
		isNewer = e.IsCleanup()
	default:
	}
	if isNewer {
		return LifecycleVersion
	}
	return kind.ClusterVersion()
}

// ClusterVersion returns the cluster version that introduced the kind, or 0 if this build does not
// know the kind.
func (k Kind) ClusterVersion() int {
	switch k {
	case KindBootstrap, KindTick, KindPush, KindKV, KindConfigure, KindRetain, KindDelete:
		return 1
	case KindUpgrade, KindRecover:
		return 2
	case KindPop, KindAck, KindLease, KindGroup, KindTransaction, KindFire:
		return 3
	case KindExpire, KindSweep:
		return BoundedWorkVersion
	case KindKeepAlive:
		return LifecycleVersion
	}
	return 0
}

// AppendUpgrade appends the body of a command that raises the cluster version.
func AppendUpgrade(dst []byte, version int) []byte {
	return binary.BigEndian.AppendUint32(dst, uint32(version))
}

// DecodeUpgrade returns the cluster version of an upgrade command. The error is ErrVersion if this
// build does not support that version.
func DecodeUpgrade(body []byte) (int, error) {
	if len(body) != 4 {
		return 0, fmt.Errorf("upgrade body has %d bytes, expected 4", len(body))
	}
	version := int(binary.BigEndian.Uint32(body))
	return version, CheckUpgrade(version)
}

// CheckUpgrade returns ErrVersion unless this build can run a cluster that was raised to version.
func CheckUpgrade(version int) error {
	if version <= MinClusterVersion || version > MaxClusterVersion {
		return fmt.Errorf("%w: cluster version %d, this build supports up to %d: upgrade this node",
			ErrVersion, version, MaxClusterVersion)
	}
	return nil
}

// DecodeRecover returns the recovery ID of a recover command. Zeros are rejected, because the state
// uses zeros to mean "no ID".
func DecodeRecover(body []byte) (id [16]byte, err error) {
	if len(body) != len(id) || [16]byte(body) == id {
		return id, errors.New("recover body must be 16 bytes, not all zero")
	}
	return [16]byte(body), nil
}
