package raftnode

import (
	"sync"
	"time"
)

// progress is the leader's view of one follower.
type progress struct {
	matched       uint64        // highest index known to be replicated
	lastAck       time.Duration // monotonic time of the follower's last response
	snapshotIndex uint64        // index of the latest snapshot sent to the follower
}

// logHold records that the leader delays truncating its log, because a follower still needs the
// entries.
type logHold struct {
	since time.Duration // monotonic time at which the hold started
	below uint64        // truncation index requested when the hold started
}

// progressTracker tracks the replication progress of the followers.
type progressTracker struct {
	elapsed func() time.Duration
	mu      sync.Mutex
	byID    map[string]progress
	holds   map[string]logHold
}

func newProgressTracker(elapsed func() time.Duration) *progressTracker {
	return &progressTracker{elapsed: elapsed, byID: map[string]progress{}, holds: map[string]logHold{}}
}

// recordAck records an AppendEntries response. A rejection can lower matched, because the follower
// may have lost its disk.
func (f *progressTracker) recordAck(id string, matched uint64, success bool) {
	now := f.elapsed()
	f.mu.Lock()
	defer f.mu.Unlock()
	p := f.byID[id]
	p.lastAck = now
	if success {
		p.matched = max(p.matched, matched)
	} else {
		p.matched = min(p.matched, matched)
	}
	f.byID[id] = p
}

// recordSnapshot records that a snapshot is being sent to a follower. The follower will not respond
// while it installs the snapshot.
func (f *progressTracker) recordSnapshot(id string, index uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	p := f.byID[id]
	p.snapshotIndex = index
	f.byID[id] = p
}

// truncationLimit returns the index at which the log may be truncated as far as one follower is
// concerned. That is index, or a lower index if the follower still needs earlier entries. The log
// is held for at most maxHoldTime. Each follower has its own hold, so a follower that responds
// without making progress does not use up the time of the other followers.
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
	if !ok || reached >= h.below { // the follower has caught up with the previous hold
		h = logHold{since: now, below: index}
		f.holds[id] = h
	}
	if now-h.since > maxHoldTime {
		return index
	}
	return reached
}

// get returns the progress of a follower.
func (f *progressTracker) get(id string) (progress, bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	p, ok := f.byID[id]
	return p, ok
}

// reset discards all progress, which is stale after a leader change.
func (f *progressTracker) reset() {
	f.mu.Lock()
	defer f.mu.Unlock()
	clear(f.byID)
	clear(f.holds)
}
