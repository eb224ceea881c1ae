package kafka

import (
	"bytes"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"queen/broker/kafkastore"
	"queen/broker/kv"
	"queen/stages/record"
)

// The coordinator checks in memory that a commit comes from a current member, and then proposes the
// commit. Any time can pass between these steps. Meanwhile another member may have taken over the
// partition, even at another coordinator, and have committed a higher offset. The late commit must
// not move that offset back (invariant 6).
//
// So each group has a KV entry, its fence. A commit reads the version of the fence, then checks the
// member, and is applied only if the fence still has that version. The version changes in two ways:
//
//   - The fence is deleted before the members of a generation get their partitions.
//   - A commit rewrites a fence that is missing, or that is from another raft term.

const (
	// fenceLifetime keeps the fences of unused groups from piling up.
	fenceLifetime = record.Micros(10 * time.Minute / time.Microsecond)
	// fenceAttempts is how often a change is tried, because the fence may expire at any time.
	fenceAttempts = 3
)

// entryStore is the part of api.Call that reads and writes the listener's KV entries.
type entryStore interface {
	LocalEntry(key string) (kv.Entry, error)
	ChangeEntries(...kv.Op) (*kv.Outcome, error)
}

// deleteFence makes the changes of a group's offsets fail that are in flight.
func deleteFence(store entryStore, group string) error {
	_, err := store.ChangeEntries(kv.Op{Kind: kv.Delete, Key: kafkastore.FenceKey(group)})
	return err
}

// offsetWriter changes the offsets of one group, for as long as allowed returns no error.
type offsetWriter struct {
	coordinator *coordinator
	store       entryStore
	key         groupKey
	allowed     func(*group, time.Time) error
}

func (w offsetWriter) check() (term uint64, err error) {
	return w.coordinator.withGroup(w.key, w.allowed)
}

// write applies ops, in several commands if necessary. After an error, some may have been applied.
func (w offsetWriter) write(ops []kv.Op) error {
	term, err := w.check()
	for batch := range slices.Chunk(ops, kv.MaxOps-1) {
		if err == nil {
			err = w.writeBatch(term, batch)
		}
	}
	return err
}

func (w offsetWriter) writeBatch(term uint64, ops []kv.Op) error {
	for range fenceAttempts {
		version, ok, err := w.fenceVersion(term)
		if err != nil {
			return err
		}
		// Only a check that comes after reading the fence is protected by the fence.
		currentTerm, err := w.check()
		switch {
		case err != nil:
			return err
		case currentTerm != term:
			return kerr.NotCoordinator
		case !ok:
			continue
		}
		fence := kv.Op{Kind: kv.Check, Key: kafkastore.FenceKey(w.key.name), Expect: &version, Required: true}
		out, err := w.store.ChangeEntries(append([]kv.Op{fence}, ops...)...)
		if err != nil || out.Conflict == nil {
			return err
		}
	}
	return kerr.CoordinatorNotAvailable
}

// fenceVersion returns the version of a fence that was written in term. If several commits rewrite
// the fence at once, all use the fence of the first. ok is false if another change came in between.
func (w offsetWriter) fenceVersion(term uint64) (version uint64, ok bool, err error) {
	key := kafkastore.FenceKey(w.key.name)
	value := fmt.Appendf(nil, `{"term":%d}`, term)
	fence, err := w.store.LocalEntry(key)
	if err != nil || bytes.Equal(fence.Value, value) {
		return fence.Version, err == nil, err
	}
	put := kv.Op{Kind: kv.Put, Key: key, Value: value, TTL: fenceLifetime, Expect: &fence.Version}
	out, err := w.store.ChangeEntries(put)
	if err != nil {
		return 0, false, err
	}
	return out.Results[0].Version, bytes.Equal(out.Results[0].Value, value), nil
}
