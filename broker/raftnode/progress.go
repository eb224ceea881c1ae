package raftnode

import (
	"sync"
	"time"
)

// progress is what this node knows about another node.
type progress struct {
	matched       uint64        // the highest entry that it is known to have
	lastAck       time.Duration // time of its last answer, monotonic
	snapshotIndex uint64        // the entry that the newest snapshot sent to it covers: it only lacks later ones
}

// logHold describes a part of the log that is kept for a follower.
type logHold struct {
	since time.Duration // monotonic
	below uint64        // the entry at which the log was to be cut at that time
}

// progressTracker records what this node heard from the others.
type progressTracker struct {
	elapsed func() time.Duration
	mu      sync.Mutex
	byID    map[string]progress
	holds   map[string]logHold
}

func newProgressTracker(elapsed func() time.Duration) *progressTracker {
	return &progressTracker{elapsed: elapsed, byID: map[string]progress{}, holds: map[string]logHold{}}
}

// recordAck records an answer. A follower that refuses entries may have lost its disk, and has no
// more than it says.
func (f *progressTracker) recordAck(id string, matched uint64, success bool) {
	now := f.elapsed()
	f.mu.Lock()
	defer f.mu.Unlock()
	p := f.byID[id]
	if p.lastAck = now; success {
		p.matched = max(p.matched, matched)
	} else {
		p.matched = min(p.matched, matched)
	}
	f.byID[id] = p
}

// recordSnapshot records that a node is being sent a snapshot. Once it has all of it, the node is
// silent for a while.
func (f *progressTracker) recordSnapshot(id string, index uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	p := f.byID[id]
	p.snapshotIndex = index
	f.byID[id] = p
}

// truncationLimit returns where the log may be cut for this node, when it is to be cut at index: at
// index, or lower if the node still needs entries. The time limit applies to each node separately,
// so that one that answers but makes no progress does not cost the others their log.
func (f *progressTracker) truncationLimit(id string, index uint64) uint64 {
	now := f.elapsed()
	f.mu.Lock()
	defer f.mu.Unlock()
	p, known := f.byID[id]
	reached := max(p.matched, p.snapshotIndex)
	if !known || now-p.lastAck > holdAckTimeout || reached >= index {
		delete(f.holds, id)
		return index
	}
	h, ok := f.holds[id]
	if !ok || reached >= h.below { // the entries that were kept until now have arrived
		h = logHold{since: now, below: index}
		f.holds[id] = h
	}
	if now-h.since > maxHoldTime {
		return index
	}
	return reached
}

// get returns what was heard of a node.
func (f *progressTracker) get(id string) (progress, bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	p, ok := f.byID[id]
	return p, ok
}

// reset drops all records: what a node had under an earlier leader it may have lost under another.
func (f *progressTracker) reset() {
	f.mu.Lock()
	defer f.mu.Unlock()
	clear(f.byID)
	clear(f.holds)
}
