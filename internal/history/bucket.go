package history

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"sort"
	"time"

	"github.com/google/uuid"

	"queen/internal/lake"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/upload"
	"queen/upload/s3client"
)

// This file contains the functions that load cache entries from the bucket. They read only
// committed windows, which only an erasure changes.

// never is a timestamp after that of any record.
const never = record.Micros(math.MaxInt64)

// countingStore counts the bytes that are read from the bucket, and reports each response to the
// cache as progress.
type countingStore struct {
	lake.Bucket
	history *History
}

func (s countingStore) Open(ctx context.Context, key string) (io.ReadCloser, error) {
	body, err := s.Bucket.Open(ctx, key)
	if isOfOneObject(err) {
		s.history.cache.noteProgress()
	}
	return countingBody{ReadCloser: body, history: s.history}, err
}

type countingBody struct {
	io.ReadCloser
	history *History
}

func (b countingBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if n > 0 {
		b.history.downloaded.Add(int64(n))
		b.history.cache.noteProgress()
	}
	return n, err
}

func (h *History) readManifest(ctx context.Context, queue string, k uint64) (lake.Manifest, error) {
	return lake.ReadManifest(ctx, h.store, h.prefix, upload.ManifestKey(h.prefix, record.DefaultTenant, queue, k))
}

// window returns a table with a partition's records in window k. Even after an error, the result
// may contain the time at which the window ends.
func (h *History) window(p *sinkstate.HistoryPartition, k uint64, when need) (value, error) {
	get := func(part key) (value, error) {
		queue := p.Queue
		before := never
		if x, isExcluded := p.Excluded.Find(k); isExcluded {
			before = x.KeepBefore
		}
		return h.cache.get(queue, part, when, func(ctx context.Context, reserve func(int64) error) (value, error) {
			v, err := h.unpackWindow(ctx, queue, part, before, reserve)
			if s3client.IsNotFound(err) { // it may have expired since the start of the history was found
				h.cache.removeIf(func(e *entry) bool { return e.queue == part.queue && e.kind == oldestKind })
				if known, _ := h.rewritten.get(part.queue); known.has(k) {
					h.rewritten.set(part.queue, windowRange{})
				}
			}
			return v, err
		})
	}

	part := key{queue: p.QueueID, kind: windowKind, k: k}
	v, err := get(part)
	if err != nil || v.table != nil {
		return v, err
	}
	part.partition = p.Name
	return get(part)
}

// unpackWindow unpacks a window into a table, omitting the records with a timestamp >= before. If
// the window stores one object per partition and an object is unreadable, it returns neither a
// table nor an error. The caller must then read each partition separately.
func (h *History) unpackWindow(
	ctx context.Context, queue string, part key, before record.Micros, reserve func(int64) error,
) (value, error) {
	k := part.k
	m, err := h.readManifest(ctx, queue, k)
	if err != nil {
		end, _ := h.readEnd(ctx, queue, k) // only for the advice
		return value{time: end}, err
	}

	if part.partition != "" {
		isOther := func(o lake.DataObject) bool { return o.Partition != nil && *o.Partition != part.partition }
		m.Objects = slices.DeleteFunc(m.Objects, isOther)
	}

	var total int64
	var spooled int64 // one object at a time is copied to the disk, and checked before it is unpacked
	for _, o := range m.Objects {
		total += o.Bytes
		spooled = max(spooled, o.MaxBytes())
	}
	if total > smallObjectBytes || len(m.Objects) > smallObjects {
		if err := h.cache.admitLarge(part); err != nil {
			return value{}, err
		}
	}
	if err := reserve(spooled); err != nil {
		return value{}, err
	}

	w := tableWriter{dir: h.opts.Dir, reserve: reserve}
	err = lake.ReadObjects(ctx, h.store, &m, h.opts.Dir, lake.Visitor{
		Row: func(r lake.Row) error {
			if r.TS >= before {
				return nil
			}
			return w.add(r.Partition, r.Offset, r.TS, r.TxID, r.Payload)
		},
		Hole: func(run record.Run) error {
			if run.TS >= before {
				return nil
			}
			return w.addHole(run)
		},
	})
	t, err := w.finish(cmp.Or(err, reserve(-spooled)))
	if isOfOneObject(err) && part.partition == "" && len(m.Objects) > 0 && m.Objects[0].Partition != nil {
		return value{}, nil
	}
	return value{table: t, time: m.End}, err
}

// position returns the offset of a partition's first record after window k; see checkpoint.
func (h *History) position(p *sinkstate.HistoryPartition, k uint64) (offset int64, known bool, _ error) {
	c, known, err := h.checkpoint(p, k)
	return c.offset, known, err
}

// checkpointEntry is what a checkpoint says about a partition.
type checkpointEntry struct {
	offset  int64
	maxTime int64 // the latest event time of the records below offset, or unknownTime
}

// unknownTime is above every result of eventtime.Clamp.
const unknownTime = math.MaxInt64

// checkpoint returns a partition's entry in the checkpoint of window k. A checkpoint is only a
// hint, so known is false if the checkpoint is missing, damaged or archived, is outside the
// history, or belongs to another partition.
func (h *History) checkpoint(p *sinkstate.HistoryPartition, k uint64) (_ checkpointEntry, known bool, _ error) {
	if _, isExcluded := p.Excluded.Find(k); isExcluded || k < p.First {
		return checkpointEntry{}, false, nil
	}

	queue := p.Queue
	load := func(ctx context.Context, reserve func(int64) error) (value, error) {
		w := tableWriter{dir: h.opts.Dir, reserve: reserve}
		objectKey := upload.CheckpointKey(h.prefix, record.DefaultTenant, queue, k)
		end, err := lake.ReadCheckpoint(ctx, h.store, objectKey, k, func(at lake.Position) error {
			id, _ := uuid.Parse(at.ID) // zero matches no partition
			maxTime := cmp.Or(at.MaxTime, new(int64(unknownTime)))
			return w.add(at.Name, at.Offset, record.Micros(*maxTime), "", id[:]) // in place of a row's timestamp
		})

		t, err := w.finish(err)
		if isOfOneObject(err) {
			return value{}, nil
		}
		return value{table: t, time: end}, err
	}

	v, err := h.cache.get(queue, key{queue: p.QueueID, kind: checkpointKind, k: k}, now, load)
	switch {
	case err != nil || v.table == nil:
		return checkpointEntry{}, false, err
	case v.time <= p.Created: // the partition contains no record yet
		return checkpointEntry{}, true, nil
	}

	s := v.table.find(p.Name, func(row) bool { return true })
	// The lost cluster used a different UUID for this partition.
	known = s.scan() && (k < p.Own || string(s.record().Payload) == string(p.UUID[:]))
	return checkpointEntry{offset: s.offset, maxTime: int64(s.ts)}, known, nil
}

// end returns the time at which window k ends.
func (h *History) end(q sinkstate.HistoryQueue, k uint64) (record.Micros, error) {
	load := func(ctx context.Context, _ func(int64) error) (value, error) {
		end, err := h.readEnd(ctx, q.Queue, k)
		return value{time: end}, err
	}
	v, err := h.cache.get(q.Queue, key{queue: q.QueueID, kind: endKind, k: k}, now, load)
	return v.time, err
}

// readEnd reads the time at which a window ends. If the window's manifest is unreadable, it uses a
// later manifest, so that a search by time can skip the window.
func (h *History) readEnd(ctx context.Context, queue string, k uint64) (record.Micros, error) {
	m, err := h.readManifest(ctx, queue, k)
	if err == nil {
		return m.End, nil
	}

	const maxMissing = 16
	for next, failure := k+1, err; next <= k+maxMissing && isDamage(failure); next++ {
		if m, failure = h.readManifest(ctx, queue, next); failure == nil {
			return m.Start, nil
		}
	}
	return 0, err
}

// isDamage reports whether an error shows that an object is missing, or that its content is wrong. Only such an
// object may be skipped. After any other error, such as a broken download or a 403, the object may be intact.
func isDamage(err error) bool { return s3client.IsNotFound(err) || errors.As(err, new(lake.Damage)) }

// isOfOneObject reports whether an error says that one object cannot be read, while others may be readable.
func isOfOneObject(err error) bool { return isDamage(err) || s3client.IsArchived(err) }

// oldest returns the number of the oldest window that is served, and the time of its oldest record.
// If no window is served yet, the result is a later number and the time never.
func (h *History) oldest(q sinkstate.HistoryQueue) (value, error) {
	load := func(ctx context.Context, _ func(int64) error) (value, error) {
		v, err := h.findOldest(ctx, q)
		if err == nil { // failures to read the earlier windows no longer matter
			h.cache.removeIf(func(e *entry) bool {
				return e.queue == q.QueueID && e.kind == windowKind && e.k < v.first
			})
		}
		return v, err
	}
	return h.cache.get(q.Queue, key{queue: q.QueueID, kind: oldestKind, k: q.First, since: q.Since}, now, load)
}

// findOldest skips the windows that are too old, and then the windows whose objects have expired.
//
// A binary search for the first existing window could hit a single deleted object, and conclude
// that all earlier windows have expired. So a missing manifest never advances the search. Only a
// listing does, because it shows which objects remain.
//
// A window whose objects an erasure has rewritten can outlive its successors. So it is served only if nothing is
// missing between it and the next window that has an original object, or if what is missing cannot have expired.
func (h *History) findOldest(ctx context.Context, q sinkstate.HistoryQueue) (_ value, err error) {
	k := q.First + uint64(sort.Search(int(q.Last+1-q.First), func(i int) bool {
		if err != nil {
			return true
		}
		m, failure := h.readManifest(ctx, q.Queue, q.First+uint64(i))
		if !isOfOneObject(failure) {
			err = failure
		}
		return failure != nil || m.End > q.Since
	}))
	if err != nil {
		return value{}, err
	}

	var survivor value // the first of the rewritten windows before k, if nothing is missing since then
	oldestOr := func(v value) value { return cmp.Or(survivor, v) }
	for k <= q.Last {
		m, err := h.readManifest(ctx, q.Queue, k)
		switch {
		case s3client.IsNotFound(err):
		case isOfOneObject(err):
			// Without the manifest, only a listing shows whether the window is too old. If it is not, reading
			// the window reports the error.
			next, err := h.nextStored(ctx, q, k-1)
			if err != nil || next == k {
				return oldestOr(value{first: k, time: never}), err
			}
			k = next
			survivor = value{}
			continue
		case err != nil:
			return value{}, err
		case m.Records == 0:
			k++
			continue
		case m.End > q.Since:
			objects := slices.DeleteFunc(slices.Clone(m.Objects), lake.DataObject.IsRewritten)
			isRewritten := len(objects) == 0
			if isRewritten {
				objects = m.Objects
			}

			exists, err := h.hasObjects(ctx, objects)
			if err != nil || (exists && !isRewritten) {
				return oldestOr(value{first: k, time: *m.MinTS}), err
			}
			if exists {
				survivor = oldestOr(value{first: k, time: *m.MinTS})
				k = h.passRewritten(q.QueueID, survivor.first, k)
				continue
			}
			if survivor.first > 0 && isRewritten {
				if isLost, err := h.cannotExpireBefore(ctx, q.Queue, &m, survivor.first); isLost || err != nil {
					return survivor, err
				}
			}
		}

		survivor = value{}
		if k, err = h.nextStored(ctx, q, k); err != nil {
			return value{}, err
		}
	}
	return oldestOr(value{first: k, time: never}), nil
}

// cannotExpireBefore returns m.CannotExpireBefore for an earlier window.
func (h *History) cannotExpireBefore(ctx context.Context, queue string, m *lake.Manifest, k uint64) (bool, error) {
	var manifests [2]lake.Object
	for i, k := range []uint64{m.K, k} {
		for o, err := range h.store.List(ctx, upload.ManifestKey(h.prefix, record.DefaultTenant, queue, k)) {
			if err != nil {
				return false, fmt.Errorf("list the manifest of window %d: %w", k, err)
			}
			manifests[i] = o
		}
	}
	return m.CannotExpireBefore(manifests[0], manifests[1]), nil
}

// windowRange is the windows from first to last. The zero value has no window.
type windowRange struct{ first, last uint64 }

func (r windowRange) has(k uint64) bool { return r.first <= k && k <= r.last }

// passRewritten notes that the windows from first to k are rewritten and complete, and returns the next window that
// is not known to be. One erasure may rewrite thousands of windows, and findOldest runs every few minutes.
func (h *History) passRewritten(queue record.QueueID, first, k uint64) uint64 {
	if known, _ := h.rewritten.get(queue); known.has(k) {
		k = known.last
	}
	h.rewritten.set(queue, windowRange{first: first, last: k})
	return k + 1
}

// hasObjects checks the bucket for the first and the last object of a window.
func (h *History) hasObjects(ctx context.Context, objects []lake.DataObject) (exists bool, err error) {
	_, exists, err = h.opts.Client.Head(ctx, objects[0].Key)
	if exists && len(objects) > 1 {
		_, exists, err = h.opts.Client.Head(ctx, objects[len(objects)-1].Key)
	}
	return exists, err
}

// nextStored returns the first window after k with a data object on a day that is served, or
// q.Last+1.
func (h *History) nextStored(ctx context.Context, q sinkstate.HistoryQueue, k uint64) (uint64, error) {
	// Keys are sorted by window, except on a day on which QUEEN_S3_ALIGN has changed. So look a little further.
	const maxCandidates = 500
	root := sinkapi.DataRoot(h.prefix, record.DefaultTenant, q.Queue)
	next, candidates := q.Last+1, 0
	for o, err := range h.opts.Client.List(ctx, root, root+"dt="+q.Since.Time().UTC().Format(time.DateOnly)) {
		if err != nil {
			return 0, fmt.Errorf("list the windows after window %d: %w", k, err)
		}
		if stored := lake.WindowOf(h.prefix, o.Key); stored > k {
			next = min(next, stored)
			candidates++
		}
		if candidates == maxCandidates {
			break
		}
	}
	return next, nil
}
