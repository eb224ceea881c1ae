// Package history reads records from the lake after retention has removed them from the log
// (docs/history.md). It implements sinkstate.History. The lake is the only copy, and the sink's
// manifests and checkpoints are the only index.
//
// A read takes three steps:
//
//  1. Find the range of windows (bucket.go). It ends at the commit pointer, and begins with the
//     oldest window that is within the queue's sinkHistoryDays and whose objects still exist.
//  2. Find the first window that may contain the offset, by a binary search of the checkpoints
//     (seek.go).
//  3. Download that window, verify its hashes, and unpack it into a table (table.go).
//
// A search by time bisects the same checkpoints by another field (search.go).
//
// No method blocks on the bucket. A step that lacks an object starts a load in the cache
// (cache.go), and fails with sinkstate.ErrHistoryPending. The progress of a seek is cached by offset,
// so that the next attempt continues there. There is no state per reader.
//
// A table has a hole for each run of erased records, so that their offsets do not count as lost. An erasure moves no
// record, so it outdates only the tables: the cached progress of seeks and searches, and the starts, stay true.
//
// Offsets repeat after a queue is deleted, and after a resume. So a record is served only if it is
// not older than its partition, and if no resume has excluded it (sinkapi.Inherited).
package history

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"github.com/rs/zerolog"

	"queen/internal/lake"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/upload/s3client"
)

// Options configures a History.
type Options struct {
	// Client reads the bucket of Lake. It must not be the sink's client, or uploads would wait for downloads.
	Client *s3client.Client
	Lake   string // s3://bucket/prefix
	// CheckpointEvery is QUEEN_S3_CHECKPOINT_EVERY. A seek first reads the checkpoints whose window
	// number is a multiple of it.
	CheckpointEvery int

	Dir        string        // for files without a name
	CacheBytes int64         // limits those files together
	MaxFiles   int           // limits their number
	Room       func() int64  // how many more bytes the disk may take; if negative, the files are freed
	MaxAge     time.Duration // of anything in the cache

	// Loaded is called when a load for a queue has ended, with or without an error, and repeatedly while
	// the load is stalled. It must not block.
	Loaded func(queue string)
	// Generation, which may be nil, returns sinkstate.HistoryQueue.Generation for a queue.
	Generation func(queue string) int64
	Now        func() time.Time
	Log        zerolog.Logger
}

// History implements sinkstate.History. The caller must call Close.
type History struct {
	opts   Options
	prefix string
	store  lake.Store
	cache  *cache

	seeks  recent[seekKey, progress]
	starts recent[record.PartitionID, start]
	scans  recent[timeKey, timeScan]
	// rewritten saves findOldest from reading the same rewritten windows again.
	rewritten recent[record.QueueID, windowRange]

	downloaded, skipped atomic.Int64
}

var _ sinkstate.History = (*History)(nil)

// start caches the lowest offset of a partition. It is valid while the history begins with the same
// window.
type start struct {
	window uint64
	offset int64
}

// New returns a History. It sends no request until a method needs an object.
func New(opts Options) *History {
	h := &History{opts: opts}
	_, h.prefix = sinkapi.Location{Lake: opts.Lake}.Split()
	h.store = countingStore{Bucket: lake.Bucket{Client: opts.Client}, history: h}
	h.cache = newCache(&h.opts)
	return h
}

// Close cancels the downloads, and frees the cache.
func (h *History) Close() { h.cache.close() }

// Start implements sinkstate.History.
func (h *History) Start(p *sinkstate.HistoryPartition) (int64, error) {
	s, err := h.findStart(p)
	if errors.Is(err, sinkstate.ErrHistoryPending) && h.cache.isStalled() {
		err = sinkstate.ErrHistoryStalled
	}
	return s.offset, err
}

// KnownStart implements sinkstate.History.
func (h *History) KnownStart(id record.PartitionID) (int64, bool) {
	s, known := h.starts.get(id)
	return s.offset, known
}

// findStart returns where a partition's history begins. If it fails only because the oldest records
// cannot be read, the result still contains their window, and the offset -1. Later windows can then
// be served.
func (h *History) findStart(p *sinkstate.HistoryPartition) (start, error) {
	h.cache.setGeneration(p.QueueID, p.Generation) // every read and every search begins here
	if p.LogStart == 0 || p.First > p.Last {
		s := start{window: p.Last + 1, offset: p.LogStart}
		h.starts.set(p.ID, start{offset: s.offset})
		return s, nil
	}
	if p.Lake.Lake != h.opts.Lake {
		return start{}, fmt.Errorf("the history is in %s, but this node's settings name %s", p.Lake.Lake, h.opts.Lake)
	}

	oldest, err := h.oldest(p.HistoryQueue)
	if err != nil {
		return start{}, err
	}
	s, known := h.starts.get(p.ID)
	if known && s.window == oldest.first {
		h.starts.set(p.ID, s)
		return s, nil
	}

	s = start{window: oldest.first}
	known = oldest.time <= p.Created // the partition has begun within the history, at offset 0
	if !known {
		s.offset, known, err = h.position(p, oldest.first-1)
	}
	if err == nil && known {
		s.offset, err = h.passGaps(p, s)
	} else if err == nil {
		var found progress
		found, _, err = h.seek(p, seekKey{partition: p.ID, window: oldest.first, findsErased: true}, now)
		s.offset = found.offset
		if isOfOneObject(err) {
			return start{window: oldest.first, offset: -1}, err
		}
	}
	if err != nil {
		return start{}, err
	}

	remembered := s
	if s.offset >= p.LogStart { // the history contains no record yet, so this changes with the log
		s.offset = p.LogStart
		remembered = start{offset: p.LogStart}
	}
	h.starts.set(p.ID, remembered)
	return s, nil
}

// passGaps returns the offset of a start, moved past each gap that no record of the history precedes.
//
// The offsets before a gap may have no record either, because the loader only estimates where the gap begins if the
// lake's last checkpoint is missing. A checkpoint usually shows that they have one, so that no window is downloaded.
func (h *History) passGaps(p *sinkstate.HistoryPartition, s start) (int64, error) {
	offset := p.Gaps.Skip(s.offset)
	next := slices.IndexFunc(p.Gaps, func(gap record.Gap) bool { return gap.From > offset })
	if next < 0 {
		return offset, nil
	}

	k := seekKey{partition: p.ID, window: s.window, offset: offset, findsErased: true}
	at, isStarted := h.seeks.get(k)
	if !isStarted {
		at = progress{window: s.window, offset: offset, limit: p.Last + 1}
	}
	err := h.bisect(p, &at)
	h.seeks.set(k, at)
	if err != nil {
		return 0, err
	}
	if at.window <= p.Last {
		position, known, err := h.position(p, at.window)
		if err != nil || (known && at.offset < position && position <= p.Gaps[next].From) {
			return offset, err
		}
	}

	found, _, err := h.seek(p, k, now)
	if isOfOneObject(err) { // the window may contain a record
		return offset, nil
	}
	for _, gap := range p.Gaps[next:] {
		if gap.To <= found.offset {
			offset = gap.To
		}
	}
	return offset, err
}

// maxLead limits how many windows a partition may read ahead of the other partitions of its
// request.
const maxLead = 64

// Request latency dominates the time to load a small window, so up to maxReadAhead small windows
// are prefetched for a sequential consumer. A small window stores at most smallObjectBytes in at
// most smallObjects objects. The next windows are expected to be small only if the current window
// unpacks to at most smallTableBytes.
const (
	maxReadAhead     = 16
	smallObjects     = 16
	smallObjectBytes = 256 << 10
	smallTableBytes  = 1 << 20
)

// Seek implements sinkstate.History.
//
// A window contains the records of all partitions. If a small partition ran ahead of a large
// partition, the windows between them would be evicted and downloaded again. So while a request
// gets records from window 7, it may load window 8, but its other partitions wait before they load
// window 9.
func (h *History) Seek(reads []*sinkstate.HistoryRead) {
	lowest := map[record.QueueID]uint64{} // of the windows that have records for the request
	tables := make([]*table, len(reads))
	for i, r := range reads {
		tables[i], r.Err = h.seekCached(r)
		if tables[i] != nil {
			lowest[r.QueueID] = min(r.Window, cmp.Or(lowest[r.QueueID], r.Window))
		}
	}

	hasReadFar := map[record.QueueID]bool{}
	for i, r := range reads {
		served := lowest[r.QueueID]
		switch {
		case errors.Is(r.Err, errNotCached):
			r.Err = sinkstate.ErrHistoryPending
			if isAhead := served > 0 && r.Window > served+1 && r.Window <= served+maxLead; !isAhead {
				_, _ = h.window(&r.HistoryPartition, r.Window, now) // the next Seek gets the result
			}
		case tables[i] != nil && r.Window == served && !hasReadFar[r.QueueID]:
			hasReadFar[r.QueueID] = h.readAhead(r, tables[i].size)
		}
	}
}

// readAhead prefetches the windows that follow the window of a read, given the unpacked size of
// that window. It reports whether it looked beyond the next window.
func (h *History) readAhead(r *sinkstate.HistoryRead, size int64) (isFar bool) {
	windows := int64(1)
	at, _ := h.seeks.get(seekKey{partition: r.ID, offset: r.Offset})
	if at.readsOn && size <= smallTableBytes {
		windows = maxReadAhead
	}
	// The cache must also have room for this window, and for the object that is being unpacked.
	windows = min(windows, h.opts.CacheBytes/size-2)

	when := soon
	for k := r.Window + 1; k <= r.Last && int64(k-r.Window) <= windows && r.Excluded.Skip(k) == k; k++ {
		if _, err := h.window(&r.HistoryPartition, k, when); errors.Is(err, errLarge) {
			break
		}
		when = ifSmall
	}
	return windows > 1
}

// seekCached sets the results of a read, and returns the table that contains its records, if there
// are any. With errNotCached, r.Window is the window that must be loaded.
func (h *History) seekCached(r *sinkstate.HistoryRead) (*table, error) {
	r.Start = -1
	s, err := h.findStart(&r.HistoryPartition)
	if err != nil && s.window == 0 {
		return nil, err
	}
	r.Start = s.offset
	if !r.Gaps.InRange(r.Offset, s.offset) {
		return nil, nil
	}

	k := seekKey{partition: r.ID, offset: r.Offset}
	known, _ := h.seeks.get(k)
	if known.window < s.window {
		h.seeks.set(k, progress{window: s.window, limit: r.Last + 1, offset: max(r.Offset, s.offset)})
	}

	found, t, err := h.seek(&r.HistoryPartition, k, ifCached)
	r.Window = found.window
	if isDamage(err) && r.Start >= 0 { // without a start, Kafka's tools cannot move a group
		h.noteSkip(r)
	}
	if err != nil {
		return nil, err
	}

	r.Next = found.offset
	if skipped := r.Gaps.Records(r.Offset, r.Next) - found.erased; skipped > 0 && !found.isCounted {
		found, _ = h.seeks.get(k)
		found.isCounted = true
		h.seeks.set(k, found)
		h.skipped.Add(skipped)
		h.opts.Log.Warn().Str("queue", r.Queue).Str("partition", r.Name).Int64("from", r.Offset).Int64("to", r.Next-1).
			Msg("a consumer skips records that neither the lake nor the log has")
	}
	if t != nil {
		r.Largest = t.largest
	}
	return t, nil
}

// Read implements sinkstate.History.
func (h *History) Read(r *sinkstate.HistoryRead, visit func(record.Record, record.Micros) error) error {
	v, err := h.window(&r.HistoryPartition, r.Window, ifCached)
	if err != nil {
		return nil // the next Seek loads the window again
	}

	// The consumer will ask for the offset after its last record, which then needs no bisection.
	next := progress{window: r.Window, offset: r.Next}
	afterLast := r.Next
	defer func() {
		if afterLast > r.Next {
			h.seeks.set(seekKey{partition: r.ID, offset: afterLast}, next)
		}
	}()

	s := findOffset(v.table, &r.HistoryPartition, r.Next)
	for s.scan() {
		// Leave a gap in the offsets to Seek, which skips and counts it.
		if s.first != next.offset || s.first >= r.LogStart {
			return nil
		}
		if s.isHole {
			next.passHole(s.row)
			continue
		}

		rec := s.record()
		if s.err != nil {
			break
		}
		if err := visit(rec, s.ts); err != nil {
			return err
		}
		next.offset++
		next.erased = 0
		afterLast = next.offset
	}

	switch {
	case s.err == nil:
		next.window++
		next.readsOn = true
	case !errors.Is(s.err, os.ErrClosed):
		return s.err
	}
	return nil
}

// Stats contains the metrics of a History.
type Stats struct {
	Downloaded int64 // bytes that were read from the bucket
	Skipped    int64 // offsets that consumers skipped, because neither the lake nor the log stores them
	Cached     int64 // bytes on the disk, including downloads in progress
}

// Stats returns the current metrics.
func (h *History) Stats() Stats {
	return Stats{Downloaded: h.downloaded.Load(), Skipped: h.skipped.Load(), Cached: h.cache.heldBytes()}
}
