// Package committest is an in-memory key-value store that executes batches as the broker does: a
// batch is atomic, versions are unique and increasing, a required operation that fails rolls
// everything back, and entries expire on a clock that the test sets. Faults are scripted per batch.
// Unlike a broker, the store has no log and no tenants. The tests of package commit use it.
package committest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"queen/internal/sinkstate"
	"queen/stages"
	"queen/stages/sinkapi"
)

// Fault is a failure injected into a batch.
type Fault uint8

// The faults.
const (
	None              Fault = iota
	UnknownApplied          // the batch is applied, the response is lost
	UnknownNotApplied       // the batch is not applied, the response is lost
	NotLeader               // the batch is not applied, and the response says so
	Delayed                 // the response is lost, and the batch is applied only when the test calls KV.ApplyDelayed
)

// ErrNoLeader is returned for the NotLeader fault.
var ErrNoLeader = errors.New("no leader")

type storedEntry struct {
	value   []byte
	version uint64
	expires time.Time // zero = never
}

// KV implements sinkapi.KV.
type KV struct {
	Now stages.Now // the clock of TTLs

	mu      sync.Mutex
	entries map[string]storedEntry
	version uint64
	fault   func(ops []sinkapi.Op) Fault
	trace   func(line string)
	delayed [][]sinkapi.Op
}

var (
	_ sinkapi.KV        = (*KV)(nil)
	_ sinkstate.LocalKV = (*KV)(nil)
)

// New returns an empty store.
func New(now stages.Now) *KV {
	return &KV{Now: now, entries: map[string]storedEntry{}, version: 100}
}

// Script sets the function that chooses the fault of each batch; nil = none.
func (k *KV) Script(f func(ops []sinkapi.Op) Fault) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.fault = f
}

// Trace sets the function that gets each batch and its response as text.
func (k *KV) Trace(f func(line string)) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.trace = f
}

// Batch implements sinkapi.KV.
func (k *KV) Batch(ctx context.Context, ops []sinkapi.Op) ([]sinkapi.Result, *sinkapi.Conflict, error) {
	if err := ctx.Err(); err != nil {
		return nil, nil, context.Cause(ctx)
	}

	k.mu.Lock()
	defer k.mu.Unlock()
	fault := None
	if k.fault != nil {
		fault = k.fault(ops)
	}

	var results []sinkapi.Result
	var conflict *sinkapi.Conflict
	var err error
	switch fault {
	case NotLeader:
		err = ErrNoLeader
	case UnknownNotApplied:
		err = fmt.Errorf("kv: %w", sinkapi.ErrOutcomeUnknown)
	case Delayed:
		k.delayed = append(k.delayed, ops)
		err = fmt.Errorf("kv: %w", sinkapi.ErrOutcomeUnknown)
	default:
		results, conflict = k.apply(ops)
		if fault == UnknownApplied {
			results, conflict, err = nil, nil, fmt.Errorf("kv: %w", sinkapi.ErrOutcomeUnknown)
		}
	}

	if k.trace != nil {
		k.trace(render(ops, results, conflict, err))
	}
	return results, conflict, err
}

// ApplyDelayed applies the Delayed batches in order.
func (k *KV) ApplyDelayed() {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, ops := range k.delayed {
		results, conflict := k.apply(ops)
		if k.trace != nil {
			k.trace("late " + render(ops, results, conflict, nil))
		}
	}
	k.delayed = nil
}

// Get returns a live entry, with version 0 when there is none.
func (k *KV) Get(key string) sinkapi.Entry {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.get(key)
}

// Put writes an entry from outside, as another process would; ttl 0 = forever.
func (k *KV) Put(key, value string, ttl time.Duration) uint64 {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.put(sinkapi.Op{Key: key, Value: []byte(value), TTL: ttl, Forever: ttl == 0}).Version
}

// Delete removes an entry from outside.
func (k *KV) Delete(key string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	delete(k.entries, key)
}

// Keys returns the keys of all live entries in byte order.
func (k *KV) Keys() []string {
	k.mu.Lock()
	defer k.mu.Unlock()
	var live []string
	for _, key := range slices.Sorted(maps.Keys(k.entries)) {
		if k.get(key).Version != 0 {
			live = append(live, key)
		}
	}
	return live
}

// Entries implements sinkstate.LocalKV, for a node that has applied everything.
func (k *KV) Entries(ctx context.Context, keys []string) (entries []sinkstate.LiveEntry, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, key := range keys {
		if entry := k.get(key); entry.Version != 0 {
			entries = append(entries, k.withTTL(entry))
		}
	}
	return entries, ctx.Err()
}

// Prefix implements sinkstate.LocalKV.
func (k *KV) Prefix(ctx context.Context, prefix string) (entries []sinkstate.LiveEntry, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for key := range k.entries {
		if !strings.HasPrefix(key, prefix) {
			continue
		}
		if entry := k.get(key); entry.Version != 0 {
			entries = append(entries, k.withTTL(entry))
		}
	}
	slices.SortFunc(entries, func(a, b sinkstate.LiveEntry) int { return strings.Compare(a.Key, b.Key) })
	return entries, ctx.Err()
}

func (k *KV) withTTL(entry sinkapi.Entry) sinkstate.LiveEntry {
	expires := k.entries[entry.Key].expires
	if expires.IsZero() {
		return sinkstate.LiveEntry{Entry: entry, TTL: -1}
	}
	return sinkstate.LiveEntry{Entry: entry, TTL: expires.Sub(k.Now())}
}

func (k *KV) get(key string) sinkapi.Entry {
	r, ok := k.entries[key]
	if !ok || (!r.expires.IsZero() && !r.expires.After(k.Now())) {
		return sinkapi.Entry{Key: key}
	}
	return sinkapi.Entry{Key: key, Value: bytes.Clone(r.value), Version: r.version}
}

func (k *KV) put(op sinkapi.Op) sinkapi.Entry {
	k.version += 7 // versions are opaque, so callers must not assume +1
	r := storedEntry{value: bytes.Clone(op.Value), version: k.version}
	if !op.Forever {
		r.expires = k.Now().Add(op.TTL)
	}
	k.entries[op.Key] = r
	return k.get(op.Key)
}

// apply runs a batch: single-key operations in the order of their keys, then the multi-key reads,
// which see the writes.
func (k *KV) apply(ops []sinkapi.Op) ([]sinkapi.Result, *sinkapi.Conflict) {
	mustBeValid(ops)
	order := make([]int, len(ops))
	for i := range order {
		order[i] = i
	}
	slices.SortStableFunc(order, func(a, b int) int { return strings.Compare(ops[a].Key, ops[b].Key) })

	undo := map[string]storedEntry{}
	beforeVersion := k.version
	for _, op := range ops {
		undo[op.Key] = k.entries[op.Key]
	}

	results := make([]sinkapi.Result, len(ops))
	for _, i := range order {
		results[i] = k.applySingleKey(ops[i])
		if ops[i].Required && !results[i].Applied {
			k.restore(undo)
			k.version = beforeVersion
			r := results[i]
			return nil, &sinkapi.Conflict{Index: i, Reason: r.Reason, Version: r.Entry.Version, Value: r.Entry.Value}
		}
	}

	for i, op := range ops {
		k.applyMultiKey(op, &results[i])
	}
	return results, nil
}

// restore rolls entries back; version 0 means that the entry did not exist.
func (k *KV) restore(undo map[string]storedEntry) {
	for key, r := range undo {
		if r.version == 0 {
			delete(k.entries, key)
		} else {
			k.entries[key] = r
		}
	}
}

func (k *KV) applySingleKey(op sinkapi.Op) (r sinkapi.Result) {
	now := k.get(op.Key)
	expect := op.Expect
	switch op.Kind {
	case sinkapi.OpGet:
		return sinkapi.Result{Entry: now, Found: now.Version != 0}
	case sinkapi.OpPutIfAbsent:
		expect = new(uint64)
	case sinkapi.OpPut, sinkapi.OpDelete:
	default:
		return r
	}

	if expect != nil && *expect != now.Version {
		reason := "version"
		if *expect == 0 {
			reason = "exists"
		} else if now.Version == 0 {
			reason = "absent"
		}
		return sinkapi.Result{Reason: reason, Entry: now}
	}

	if op.Kind == sinkapi.OpDelete {
		delete(k.entries, op.Key)
		return sinkapi.Result{Applied: true, Entry: now}
	}
	return sinkapi.Result{Applied: true, Entry: k.put(op)}
}

func (k *KV) applyMultiKey(op sinkapi.Op, r *sinkapi.Result) {
	switch op.Kind {
	case sinkapi.OpGetMany:
		keys := slices.Clone(op.Keys)
		slices.Sort(keys)
		for _, key := range keys {
			if entry := k.get(key); entry.Version != 0 {
				r.Entries = append(r.Entries, entry)
			}
		}
	case sinkapi.OpGetPrefix:
		for _, key := range slices.Sorted(maps.Keys(k.entries)) {
			if entry := k.get(key); strings.HasPrefix(key, op.Key) && key > op.After && entry.Version != 0 {
				r.More = len(r.Entries) == op.Limit
				if r.More {
					return
				}
				r.Entries = append(r.Entries, entry)
			}
		}
	}
}

// mustBeValid panics if the broker would reject the batch as a bad request. Such a batch is a bug
// in the code under test.
func mustBeValid(ops []sinkapi.Op) {
	written := map[string]bool{}
	for _, op := range ops {
		put := op.Kind == sinkapi.OpPut || op.Kind == sinkapi.OpPutIfAbsent
		if put || op.Kind == sinkapi.OpDelete {
			if written[op.Key] {
				panic("two writes of " + op.Key + " in one batch")
			}
			written[op.Key] = true
		}
		if (put && op.Forever == (op.TTL != 0)) || (put && op.TTL%time.Second != 0) {
			panic(fmt.Sprintf("put %s: want either a TTL in whole seconds or Forever, got %v and %v",
				op.Key, op.TTL, op.Forever))
		}
	}

	if len(ops) > 256 {
		panic("more than 256 operations")
	}
}
