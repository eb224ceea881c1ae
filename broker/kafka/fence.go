package kafka

import (
	"bytes"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"queen/broker/kafka/kafkastore"
	"queen/broker/state/kv"
	"queen/stages/record"
)

// The coordinator checks in memory that a commit comes from a current member, and then proposes the
// commit. Any time can pass between these steps. Meanwhile another member may have taken over the
// partition, even at another coordinator, and have committed a higher offset. The late commit must
// not move that offset back (invariant 6).
//
// So each group has a KV entry, its fence. A commit reads the version of the fence, then checks the
// member, and is applied only if the fence still has that version. The value of the fence is the
// coordinator's raft term and the group's snapshot (group_snapshot.go). A fence with an outdated value is
// rewritten before a commit, and before the members of a generation get their partitions.

const (
	// fenceLifetime keeps the fences of unused groups from piling up. While a group has members, a
	// heartbeat rewrites its fence after each fenceRenewal.
	fenceLifetime = record.Micros(10 * time.Minute / time.Microsecond)
	fenceRenewal  = 3 * time.Minute
	// fenceAttempts is how often a change is tried, because the fence may be renewed at any time.
	fenceAttempts = 3
)

// encodeFence returns the value of a fence. snapshot is nil until the group has assigned partitions.
func encodeFence(term uint64, snapshot []byte) []byte {
	if snapshot == nil {
		return fmt.Appendf(nil, `{"term":%d}`, term)
	}
	return fmt.Appendf(nil, `{"term":%d,"roster":%s}`, term, snapshot)
}

// entryStore is the part of service.Call that reads and writes the listener's KV entries.
type entryStore interface {
	LocalEntry(key string) (kv.Entry, error)
	ChangeEntries(...kv.Op) (*kv.Outcome, error)
}

// groupHandle is one request's access to a group, in memory and in the KV store.
type groupHandle struct {
	coordinator *coordinator
	store       entryStore
	name        string
}

// groupFunc runs under the lock of the group's coordinator.
type groupFunc = func(g *group, now time.Time) error

func (h groupHandle) use(f groupFunc) error {
	_, err := h.coordinator.withGroup(h.name, f)
	return err
}

// write changes the group's offsets, for as long as allowed returns no error. It may take several
// commands, so after an error, some of ops may have been applied.
func (h groupHandle) write(ops []kv.Op, allowed groupFunc) error {
	term, err := h.coordinator.withGroup(h.name, allowed)
	inSameTerm := func(g *group, now time.Time) error {
		if h.coordinator.term != term { // the client may have committed elsewhere in between
			return kerr.NotCoordinator
		}
		return allowed(g, now)
	}
	for batch := range slices.Chunk(ops, kv.MaxOps-1) {
		if err == nil {
			err = h.writeBatch(batch, inSameTerm)
		}
	}
	return err
}

func (h groupHandle) writeBatch(ops []kv.Op, allowed groupFunc) error {
	for range fenceAttempts {
		version, err := h.updateFence(false, allowed)
		if err != nil {
			return err
		}
		fence := kv.Op{Kind: kv.Check, Key: kafkastore.FenceKey(h.name), Expect: &version, Required: true}
		out, err := h.store.ChangeEntries(append([]kv.Op{fence}, ops...)...)
		if err != nil || out.Conflict == nil {
			return err
		}
	}
	return kerr.CoordinatorNotAvailable
}

// updateFence rewrites the fence if it is outdated, or if renew is set. It returns a version that
// was read before allowed was last called, because the fence protects only such a check.
func (h groupHandle) updateFence(renew bool, allowed groupFunc) (version uint64, _ error) {
	key := kafkastore.FenceKey(h.name)
	for range fenceAttempts {
		stored, err := h.store.LocalEntry(key)
		if err != nil {
			return 0, err
		}

		var snapshot []byte
		term, err := h.coordinator.withGroup(h.name, func(g *group, now time.Time) error {
			snapshot = g.snapshot
			return allowed(g, now)
		})
		if err != nil {
			return 0, err
		}

		value := encodeFence(term, snapshot)
		if !renew && bytes.Equal(stored.Value, value) {
			return stored.Version, nil
		}

		renew = false
		put := kv.Op{Kind: kv.Put, Key: key, Value: value, TTL: fenceLifetime, Expect: &stored.Version}
		if _, err := h.store.ChangeEntries(put); err != nil {
			return 0, err
		}
	}
	return 0, kerr.CoordinatorNotAvailable
}
