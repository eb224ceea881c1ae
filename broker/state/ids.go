package state

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"queen/broker/dedup"
	"queen/broker/segment"
	"queen/internal/record"
)

// Transaction ids. The newest ids of all queues are only in RAM (package dedup). The U row of a
// queue says up to which position of its log the ids are in rows. A boot reads the frames after
// that position, so that the same ids are in RAM again. The entries alone decide when ids are moved
// to rows, so every node has the same rows at the same index:
//
//   - The ids of one queue are moved at the end of an entry that begins a new bucket for it, or
//     that removes its last record: the frames that hold the ids may then be deleted (reclaim.go).
//   - The ids of all queues are moved at the end of an entry that exceeds a limit: more than
//     maxRecent ids in RAM, or more than maxRecentBytes of frames to read at boot.

// Limits for ids that are only in RAM at the end of an entry.
const (
	maxRecent      = 16 << 10 // ids, 1 MB: pushes wait some milliseconds while they are moved to rows
	maxRecentBytes = 64 << 20 // bytes of the frames that hold them
)

// idPlace says which ids of a queue are in rows.
type idPlace struct {
	below  segment.Tail // all ids in frames below this position
	stored uint64       // how many of them are in the newest bucket; 0 if an earlier build wrote them
}

func (p idPlace) append() []byte {
	return binary.BigEndian.AppendUint64(appendPlace(p.below), p.stored)
}

func decodeIDPlace(row []byte) (p idPlace, err error) {
	r, err := versioned(row)
	if err != nil {
		return p, err
	}
	p = idPlace{below: segment.Tail{Seg: r.U32(), Len: r.I64()}, stored: r.U64()}
	return p, r.End()
}

// idTx adapts the transaction to dedup.Tx.
type idTx struct{ *transaction }

var _ dedup.Tx = idTx{}

func (t idTx) Get(key []byte, read func(row []byte) error) error {
	v, done, err := t.s.db.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return nil
	}
	if err != nil {
		return damage(err)
	}
	return errors.Join(read(v), done.Close())
}

// Append relies on the merger, which concatenates values (concat.go).
func (t idTx) Append(key, value []byte) error { return t.rows.Merge(key, value, nil) }

func (t idTx) DeleteRange(lower, upper []byte) error { return t.rows.DeleteRange(lower, upper, nil) }

// noteRecent counts the bytes of frames whose ids are only in RAM.
func (s *State) noteRecent(q *queue, bytes int64) {
	q.recentBytes += bytes
	s.recentBytes += bytes
	if !q.unstored {
		q.unstored = true
		s.unstored = append(s.unstored, q)
	}
}

// storeIDs moves ids from RAM to rows where that is due. The frames of the entry must be in the
// segments.
func (tx *transaction) storeIDs() error {
	s := tx.s
	if s.ids.Recent() > s.maxRecent || s.recentBytes > s.maxRecentBytes {
		bytes := 512 // the meta row
		for _, q := range s.unstored {
			bytes += q.ids.Bytes() + 64 // and its U row
		}
		if err := tx.expect(bytes); err != nil {
			return err
		}
		for _, q := range s.unstored {
			q.unstored = false
			if err := tx.storeIDsOf(q); err != nil {
				return err
			}
		}
		s.unstored = s.unstored[:0]
		return nil
	}
	for _, q := range tx.touched {
		if _, begun := q.ids.Pending(); (begun || q.dead()) && s.queues[q.row.ID] == q {
			if err := tx.storeIDsOf(q); err != nil {
				return err
			}
		}
	}
	return nil
}

func (tx *transaction) storeIDsOf(q *queue) error {
	n, begun := q.ids.Pending()
	if n == 0 {
		return nil
	}
	if err := q.ids.Store(idTx{transaction: tx}); err != nil {
		return err
	}
	if begun { // an hour of ids may have expired and freed memory for missing filters
		tx.s.startRefill([]record.QueueID{q.row.ID})
	}
	tx.s.recentBytes -= q.recentBytes
	q.recentBytes = 0
	q.idsBelow = &idPlace{below: q.tail, stored: q.ids.Stored()}
	return tx.set(queueKey(tableIDs, q.row.ID), q.idsBelow.append())
}

func (s *State) loadIDPlace(key, row []byte) error {
	q, err := s.owner(key)
	if err == nil {
		q.idsBelow = new(idPlace)
		*q.idsBelow, err = decodeIDPlace(row)
	}
	return err
}

// storedIDs returns how many ids of the newest bucket are in rows. It is used at boot.
func (q *queue) storedIDs() uint64 {
	if q.idsBelow == nil {
		return 0
	}
	return q.idsBelow.stored
}

// loadIDs loads the remembered ids of a queue. budget is the number of ids that may still be read,
// shared by all queues.
func (s *State) loadIDs(q *queue, budget *int) error {
	id := q.row.ID
	if q.idsBelow == nil {
		q.idsBelow = &idPlace{below: q.tail}
		if q.tail != (segment.Tail{}) { // an earlier build wrote one row per id
			if err := s.db.Set(queueKey(tableIDs, id), q.idsBelow.append(), pebble.NoSync); err != nil {
				return err
			}
		}
	}
	place := *q.idsBelow
	var err error
	if q.ids, err = dedup.Load(id, &s.ids, s.rows, s.meta.now-q.idTimes().window, budget, place.stored); err != nil {
		return err
	}
	var frames []record.Header
	for h, err := range s.segments.View(id).After(place.below) {
		if err != nil {
			return err
		}
		frames = append(frames, h)
	}
	list := segment.NewListing(id, frames)
	return s.segments.Bodies(context.Background(), &list, list.Appends, func(i int, b record.Body) error {
		s.noteRecent(q, int64(frames[i].Ref.Len))
		return recall(q, frames[i], b)
	})
}

// recall puts the ids of a frame back into RAM.
func recall(q *queue, h record.Header, b record.Body) error {
	offset := h.Base
	var scratch [36]byte
	for m, err := range segment.MessagesOf(b) {
		if err != nil {
			return err
		}
		r := dedup.Record{Offset: offset, Stamp: h.TS, ID: m.ID}
		if err := q.ids.Recall(h.Partition, dedup.HashOf(segment.TxText(m, scratch[:0])), r); err != nil {
			return fmt.Errorf("partition %d, offset %d: %w", h.Partition, offset, err)
		}
		offset++
	}
	return nil
}

// rows passes rows of ids to fn until it returns false. They are many, and are read once to build
// filters. So they are kept out of the part of the cache that is meant for the memtables, which are
// still small after a start.
func (s *State) rows(lower, upper []byte, fn func(key, value []byte) bool) error {
	release := s.cache.Reserve(cacheBytes - blockBytes)
	defer release()
	return scan(s.db, lower, upper, fn)
}
