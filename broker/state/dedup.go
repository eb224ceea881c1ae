package state

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"queen/broker/segment"
	"queen/broker/state/dedup"
	"queen/stages/record"
)

// The newest transaction IDs are buffered in memory (package dedup), and later moved to pebble.
// Each queue has a dedup marker: a position in the queue's log. The IDs before the marker are in
// pebble. Startup restores the other IDs from the frames (stored appends) after the marker.
//
// Only the raft log determines when IDs are moved, so all nodes have the same data at the same
// index. There are three cases:
//
//   - The IDs of one queue are moved to pebble at the end of a raft entry that begins a new bucket
//     (one hour of IDs) for the queue, or that may have removed or given up a frame after the
//     marker. So startup needs no such frame, and removed frames may be deleted or erased.
//   - The IDs of one queue are discarded by a retain command that finds them all expired.
//   - The IDs of all queues are moved at the end of a raft entry that exceeds a limit: more than
//     maxRecent IDs in memory, or more than maxRecentBytes of frames to read at startup.

// Limits for IDs that are only in memory at the end of a raft entry.
const (
	maxRecent      = 16 << 10 // about 1 MB of IDs; pushes wait a few milliseconds while they are moved
	maxRecentBytes = 64 << 20 // bytes of the frames that hold these IDs
)

// dedupMarker records which transaction IDs of a queue are in pebble.
type dedupMarker struct {
	below  segment.Tail  // the IDs of all frames below this position are in pebble
	last   record.Micros // timestamp of the last of these frames
	stored uint64        // how many of these IDs are in the newest bucket
}

func (p dedupMarker) append() []byte {
	return binary.BigEndian.AppendUint64(appendTail(p.below, p.last), p.stored)
}

func decodeDedupMarker(value []byte) (p dedupMarker, err error) {
	r := newValueReader(value)
	p = dedupMarker{below: readTail(r), last: record.Micros(r.I64()), stored: r.U64()}
	return p, r.End()
}

// dedupTx adapts the transaction to dedup.Tx.
type dedupTx struct{ *transaction }

var _ dedup.Tx = dedupTx{}

func (t dedupTx) Get(key []byte, read func(value []byte) error) error {
	v, done, err := dbOf(t.s).Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return nil
	}
	if err != nil {
		return wrapCorruption(err)
	}
	return errors.Join(read(v), done.Close())
}

// Append is a pebble merge, which concatenates the values (concat.go).
func (t dedupTx) Append(key, value []byte) error { return t.batch.Merge(key, value, nil) }

// Rewrite bypasses the batch, so readers can call Rewrite too. The read lock is enough to keep
// Apply from appending to the entry between Get and Rewrite.
func (t dedupTx) Rewrite(key, value []byte) error { return dbOf(t.s).Set(key, value, pebble.NoSync) }

func (t dedupTx) DeleteRange(lower, upper []byte) error {
	return t.batch.DeleteRange(lower, upper, nil)
}

// addRecentBytes counts the bytes of frames whose IDs are only in memory.
func (s *State) addRecentBytes(q *queue, bytes int64) {
	q.recentBytes += bytes
	s.recentBytes += bytes
	if !q.unstored {
		q.unstored = true
		s.unstored = append(s.unstored, q)
	}
}

// storeIDs moves IDs from memory to pebble in the cases that the top of this file lists. The frames
// of the raft entry must be in the segments.
func (tx *transaction) storeIDs() error {
	s := tx.s
	if s.ids.RecentCount() > s.maxRecent || s.recentBytes > s.maxRecentBytes {
		bytes := 512 // room for the meta entry
		for _, q := range s.unstored {
			bytes += q.ids.PendingBytes() + 64 // 64 is room for the queue's dedup marker
		}
		if err := tx.reserve(bytes); err != nil {
			return err
		}

		for _, q := range s.unstored {
			q.unstored = false
			if err := tx.storeQueueIDs(q); err != nil {
				return err
			}
		}
		s.unstored = s.unstored[:0]
		return nil
	}

	for _, q := range tx.touched {
		_, newBucket := q.ids.Pending()
		markerPassed := q.removed.Below > q.dedupMarker.last+1 || slices.Contains(tx.gaveUp, q)
		if (newBucket || markerPassed) && s.queues[q.config.ID] == q {
			if err := tx.storeQueueIDs(q); err != nil {
				return err
			}
		}
	}
	return nil
}

func (tx *transaction) storeQueueIDs(q *queue) error {
	n, newBucket := q.ids.Pending()
	if n == 0 {
		return nil
	}

	if err := q.ids.Store(dedupTx{transaction: tx}); err != nil {
		return err
	}
	// An hour of IDs may have expired, which frees memory for Bloom filters that did not fit.
	if newBucket {
		tx.s.startRebuild([]record.QueueID{q.config.ID})
	}

	tx.s.recentBytes -= q.recentBytes
	q.recentBytes = 0
	q.dedupMarker = dedupMarker{below: q.tail, last: q.last, stored: q.ids.StoredCount()}
	return tx.set(queueKey(tableIDs, q.config.ID), q.dedupMarker.append())
}

// hasExpiredIDs reports whether a retain command would drop transaction IDs of a queue. A push also
// drops expired IDs, but no push reaches an idle queue, or any queue while the disk is full.
func (s *State) hasExpiredIDs(q *queue) bool {
	return q.ids.HasExpired(s.meta.now, q.config.dedupHorizon())
}

func (tx *transaction) dropExpiredIDs(q *queue) error {
	if !tx.s.hasExpiredIDs(q) {
		return nil
	}
	err := q.ids.DropExpired(dedupTx{transaction: tx}, tx.s.meta.now, q.config.dedupHorizon())
	if err != nil || !q.ids.Empty() {
		return err
	}
	// All buckets are gone. Move the dedup marker to the end of the log, or startup would restore
	// IDs of a dropped bucket. This raft entry cannot have added frames to the queue yet, because a
	// new frame would have started a bucket.
	return tx.storeQueueIDs(q)
}

func (s *State) loadDedupMarker(key, value []byte) error {
	q, err := s.queueForKey(key)
	if err == nil {
		q.dedupMarker, err = decodeDedupMarker(value)
	}
	return err
}

// loadIDs loads the stored IDs of a queue. budget is the number of IDs that may still be read,
// shared by all queues.
func (s *State) loadIDs(q *queue, budget *int) error {
	id := q.config.ID
	marker := q.dedupMarker
	var err error
	since := s.meta.now - q.dedupTimes().window
	if q.ids, err = dedup.Load(id, &s.ids, s.scanIDs, since, budget, marker.stored); err != nil {
		return err
	}

	var frames []record.Header
	for h, err := range s.segments.View(id).After(marker.below) {
		if err != nil {
			return err
		}
		frames = append(frames, h)
	}

	list := segment.NewListing(id, frames)
	return s.segments.Bodies(context.Background(), &list, list.Appends, func(i int, b record.Body) error {
		s.addRecentBytes(q, int64(frames[i].Ref.Len))
		return restoreIDs(q, frames[i], b)
	})
}

// restoreIDs puts the IDs of a frame back into memory.
func restoreIDs(q *queue, h record.Header, b record.Body) error {
	offset := h.Base
	var scratch [36]byte
	for m, err := range segment.MessagesOf(b) {
		if err != nil {
			return err
		}

		text := segment.TxText(m, scratch[:0])
		hash, r := dedup.HashOf(text), dedup.Record{Offset: offset, TS: h.TS, ID: m.ID}
		isRun := h.Flags&record.FlagNumbered != 0
		if isRun {
			first, _ := dedup.ParseNumberedID(text) // Check has parsed the same text
			hash, r = first.Run(int(h.Count), h.Base, h.TS)
		}

		if err := q.ids.Restore(h.Partition, hash, r); err != nil {
			return fmt.Errorf("partition %d, offset %d: %w", h.Partition, offset, err)
		}
		if isRun {
			break
		}
		offset++
	}
	return nil
}

// scanIDs scans stored transaction IDs until fn returns false. The IDs are numerous and read only
// once, so caching them would waste memory. pebble shares its cache between blocks and memtables,
// and the memtables are still small after startup. scanIDs reserves the memtables' share, so that
// the scan cannot fill it.
func (s *State) scanIDs(lower, upper []byte, fn func(key, value []byte) bool) error {
	release := dbOf(s).cache.Reserve(cacheBytes - blockCacheBytes)
	defer release()
	return scan(dbOf(s), lower, upper, fn)
}
