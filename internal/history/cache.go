package history

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"queen/internal/base/retry"
	"queen/internal/sinkstate"
	"queen/stages"
	"queen/stages/record"
)

// Limits of the cache, besides those in Options.
const (
	maxEntries = 512 // each may hold a table of maxInMemory bytes
	maxLoading = 256 // including the loads that wait for their turn; see share
	// maxWindows limits concurrent loads of windows, and maxLookups concurrent loads of metadata.
	// maxDownloads limits concurrent loads of large windows, because unpacking them takes CPU time
	// from pushes. Each limit is a number of slots.
	maxWindows   = 8
	maxLookups   = 8
	maxDownloads = 2
	// maxSpeculative limits the entries that were requested only by read-ahead (ifSmall), so that
	// they cannot evict all other entries.
	maxSpeculative = maxEntries / 4
)

// MaxRequests is the maximum number of concurrent requests that a History sends to the bucket.
const MaxRequests = maxWindows + maxLookups + maxDownloads

const (
	// retryDelay is the minimum wait before a failed load is retried.
	retryDelay = 3 * time.Second
	// abandonTime counts from the last request for an entry. After that time, a waiting load is
	// cancelled, and a failure is no longer reported.
	abandonTime = time.Minute
	// stallTime is how long all loads may go without progress before they count as stalled.
	stallTime = 2 * time.Second
	// idleTime is how long an unused entry stays in the cache.
	idleTime = 5 * time.Minute
	// A window may be evicted once it has been unused for inUseTime. While a reader is blocked, a
	// window in use may be evicted too, turnTime after it was loaded. So readers take turns if
	// their windows do not fit in the cache together.
	inUseTime = time.Second
	turnTime  = 10 * time.Second
)

type kind uint8

const (
	windowKind     kind = iota // the records of window k
	checkpointKind             // the positions after window k
	endKind                    // the end of window k
	oldestKind                 // the oldest window from k on that is served
)

type key struct {
	queue record.QueueID
	kind  kind
	k     uint64
	since record.Micros // only for oldestKind
	// partition limits a windowKind to the object of one partition; see unpackWindow.
	partition string
}

// share returns the key that groups the loads of one kind for one queue. A group may use half of
// the maxLoading loads that the other groups leave: 128, or 100 if the others run 56. So a request
// for a thousand windows does not block the other queues.
func (k key) share() key { return key{queue: k.queue, kind: k.kind} }

// value is the result of a load. The kind of its key determines which fields are set.
type value struct {
	table *table
	first uint64
	time  record.Micros
}

// loadFunc reads a value from the bucket. It calls reserve before it writes to the disk, and may
// release disk space by passing a negative number.
type loadFunc func(ctx context.Context, reserve func(bytes int64) error) (value, error)

type entry struct {
	key
	name string // of the queue
	value
	err   error          // of the last load; stays while the load is repeated
	skips map[int32]Skip // for Failure.Skips

	isLoading    bool
	isOutdated   bool      // its load may have read the manifest before an erasure
	isWanted     bool      // requested by a reader, not only by a read-ahead
	mayBeLarge   bool      // requested with a need other than ifSmall
	hasDownload  bool      // its load holds one of cache.downloads
	loaded, used time.Time // loaded is zero before the first load has ended
	held         int64     // bytes on the disk
	number       uint64    // of its last load
}

// need selects what get does on a cache miss.
type need uint8

const (
	ifCached need = iota // fail with errNotCached
	ifSmall              // load a window, unless it is large; see admitLarge
	soon                 // load it, if a download slot is free
	now                  // load it
)

var (
	errNotCached = errors.New("not in the cache")
	// errAbandoned ends a load that nobody waits for, that is outdated, or that must release its disk
	// space to an older load.
	errAbandoned = errors.New("the load was abandoned")
	// errLarge ends the load of a large window that holds no download slot. The error is cached
	// only for ifSmall requests.
	errLarge   = errors.New("the window is large")
	errDiskLow = errors.New("the window does not fit on this node's disk, above its reserve")
)

// cache loads values in the background, and keeps them. A load outlives the request that started
// it, because a download may take longer than a consumer lets a fetch wait.
//
// The bytes of all entries and loads stay within Options.CacheBytes, unless one window alone is larger.
// Readers pin nothing: a reader whose table is evicted gets fewer records, and asks again.
type cache struct {
	opts    *Options
	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup

	windows, lookups, downloads slots
	// progressed is when a load last received a response or wrote to the disk, or when the cache
	// stopped being idle.
	progressed atomic.Int64 // Unix nanoseconds

	mu      sync.Mutex
	entries map[key]*entry
	loading int
	shares  map[key]int // loading, by key.share
	started uint64      // counts the loads
	held    int64       // the sum of entry.held
	blocked *entry      // the oldest load that waits for bytes
	// generations has the highest sinkstate.HistoryQueue.Generation of each queue that has had an erasure.
	generations map[record.QueueID]int64
}

func newCache(opts *Options) *cache {
	c := &cache{
		opts:      opts,
		windows:   slots{free: maxWindows},
		lookups:   slots{free: maxLookups},
		downloads: slots{free: maxDownloads},
		entries:   map[key]*entry{},
		shares:    map[key]int{},

		generations: map[record.QueueID]int64{},
	}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	c.running.Go(func() {
		for retry.Sleep(c.ctx, stallTime/4) == nil {
			c.expire()
			c.dropErased()
			for queue := range c.stalledQueues() {
				c.opts.Loaded(queue)
			}
		}
	})
	return c
}

func (c *cache) close() {
	c.mu.Lock()
	c.cancel()
	c.mu.Unlock()
	c.running.Wait()
	c.removeIf(func(*entry) bool { return true })
}

func (c *cache) noteProgress() { c.progressed.Store(c.opts.Now().UnixNano()) }

// isStalled reports whether no load has made progress for stallTime. The result is meaningful only
// while a load runs.
func (c *cache) isStalled() bool {
	return c.opts.Now().Sub(time.Unix(0, c.progressed.Load())) >= stallTime
}

// stalledQueues returns the names of the queues whose loads are stalled.
func (c *cache) stalledQueues() map[string]bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.loading == 0 || !c.isStalled() {
		return nil
	}

	queues := map[string]bool{}
	for _, e := range c.entries {
		if e.isLoading {
			queues[e.name] = true
		}
	}
	return queues
}

// dropErased calls setGeneration for the queues with cached windows, so that erased records leave the disk even if
// nobody reads the queue again.
func (c *cache) dropErased() {
	queues := map[record.QueueID]string{}
	c.mu.Lock()
	for _, e := range c.entries {
		if e.kind == windowKind && c.opts.Generation != nil {
			queues[e.queue] = e.name
		}
	}
	c.mu.Unlock()

	for id, name := range queues {
		c.setGeneration(id, c.opts.Generation(name))
	}
}

// setGeneration drops the windows of a queue if an erasure has changed its manifests since they were requested.
// That includes the windows that are being loaded. A reader with an older view of the state gets the new windows.
func (c *cache) setGeneration(queue record.QueueID, generation int64) {
	if generation == 0 {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if generation <= c.generations[queue] {
		return
	}

	c.generations[queue] = generation
	for _, e := range c.entries {
		switch {
		case e.queue != queue || e.kind != windowKind:
		case e.isLoading:
			e.isOutdated = true
		default:
			c.remove(e)
		}
	}
}

// get returns a value, the error of its last load, or sinkstate.ErrHistoryPending.
func (c *cache) get(queue string, k key, when need, load loadFunc) (value, error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	e := c.entries[k]
	if e != nil && errors.Is(e.err, errLarge) {
		if when == ifSmall {
			return value{}, errLarge
		}
		e = nil
	}

	mayLoad := c.shares[k.share()] < maxLoading-c.loading && c.ctx.Err() == nil
	switch {
	case e == nil && when == ifCached:
		return value{}, errNotCached
	case e == nil && (!mayLoad || !c.hasRoomFor(when)):
		return value{}, sinkstate.ErrHistoryPending
	case e == nil:
		e = &entry{key: k, name: queue}
		c.entries[k] = e
		c.start(e, load)
	case e.err != nil && !e.isLoading && mayLoad && c.opts.Now().Sub(e.loaded) >= retryDelay:
		c.start(e, load)
	}

	e.used = c.opts.Now()
	e.isWanted = e.isWanted || when == ifCached || when == now
	e.mayBeLarge = e.mayBeLarge || when != ifSmall
	if e.loaded.IsZero() {
		return value{}, sinkstate.ErrHistoryPending
	}
	return e.value, withoutStoreText(e.err)
}

// hasRoomFor reports whether a read-ahead may start. It returns true for requests that are not
// read-aheads. The caller holds mu.
func (c *cache) hasRoomFor(when need) bool {
	if when != ifSmall {
		return when != soon || c.downloads.isFree()
	}

	speculative := 0
	at := c.opts.Now()
	for _, e := range c.entries {
		if !e.mayBeLarge && at.Sub(e.used) < turnTime {
			speculative++
		}
	}
	return speculative < maxSpeculative
}

// has reports whether an entry is loaded without an error, or is being loaded.
func (c *cache) has(k key) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.entries[k]
	return e != nil && e.err == nil
}

// start runs a load. The caller holds mu.
func (c *cache) start(e *entry, load loadFunc) {
	if c.loading == 0 {
		c.noteProgress()
	}
	e.isLoading = true
	c.loading++
	c.shares[e.share()]++
	first := &c.lookups
	if e.kind == windowKind {
		first = &c.windows
	}

	c.running.Go(func() {
		first.acquire(e.queue) // after close, every load ends at once
		v, err := c.run(e, load)
		first.release()

		// Restart the load once a download slot is free, so that no manifest stays in memory during
		// the wait.
		if errors.Is(err, errLarge) && c.mayBeLarge(e) {
			c.downloads.acquire(e.queue)
			e.hasDownload = true
			v, err = c.run(e, load)
		}
		if e.hasDownload {
			e.hasDownload = false
			c.downloads.release()
		}

		c.finish(e, v, err)
		c.opts.Loaded(e.name)
	})
}

// run executes a load. The caller holds a slot.
func (c *cache) run(e *entry, load loadFunc) (v value, _ error) {
	c.mu.Lock()
	c.started++
	e.number = c.started
	c.mu.Unlock()

	err := c.reserve(e, 0)
	if err == nil {
		err = stages.CatchPanic(func() (err error) {
			v, err = load(c.ctx, func(bytes int64) error { return c.reserve(e, bytes) })
			return err
		})
	}
	return v, err
}

func (c *cache) mayBeLarge(e *entry) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return e.mayBeLarge
}

// admitLarge tries to acquire a download slot for a window whose manifest shows that it is large.
// If admitLarge fails, the load must return that error at once.
func (c *cache) admitLarge(k key) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.entries[k]
	e.hasDownload = e.hasDownload || (e.mayBeLarge && c.downloads.tryAcquire())
	if !e.hasDownload {
		return errLarge
	}
	return nil
}

func (c *cache) finish(e *entry, v value, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	isNew := err != nil && (e.err == nil || e.err.Error() != err.Error())
	e.value = v
	e.err = err
	e.isLoading = false
	e.loaded = c.opts.Now()
	c.loading--
	c.shares[e.share()]--
	if c.shares[e.share()] == 0 {
		delete(c.shares, e.share())
	}

	if v.table == nil {
		c.held -= e.held
		e.held = 0
	}

	switch {
	case errors.Is(err, errAbandoned) || c.ctx.Err() != nil, e.isOutdated, errors.Is(err, errLarge) && e.mayBeLarge:
		c.remove(e)
	case errors.Is(err, errLarge):
	case isNew:
		c.opts.Log.Warn().Str("queue", e.name).Err(err).Msg("cannot read the history from the bucket, retrying")
	case err == nil:
		e.used = e.loaded
	}

	for len(c.entries) > maxEntries && c.evict(func(*entry) bool { return true }) {
	}
	files := 0
	for _, other := range c.entries {
		if other.held > 0 {
			files++
		}
	}
	for ; files > c.opts.MaxFiles; files-- {
		c.evict(func(other *entry) bool { return other.held > 0 })
	}
}

// reserve blocks until a load may write more bytes to the disk.
func (c *cache) reserve(e *entry, bytes int64) error {
	for {
		var room int64
		if bytes > 0 {
			room = c.opts.Room()
		}
		if isDone, err := c.tryReserve(e, bytes, room); isDone {
			return err
		}
		_ = retry.Sleep(c.ctx, 50*time.Millisecond) // tryReserve notices a close
	}
}

// tryReserve grants disk space to loads in the order in which they started. Otherwise a stream of
// small windows could starve a large window.
func (c *cache) tryReserve(e *entry, bytes, room int64) (isDone bool, _ error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.blocked == e {
		c.blocked = nil
	}

	// A blocked read-ahead holds a download slot, which a reader's load may be waiting for. So when
	// deciding what to evict, consider the readers of all loads, not only of this load.
	var isReaderWaiting, hasFiles bool
	for _, other := range c.entries {
		isReaderWaiting = isReaderWaiting || (other.isLoading && other.isWanted)
		hasFiles = hasFiles || (!other.isLoading && other.held > 0)
	}

	isForgotten := c.opts.Now().Sub(e.used) > abandonTime
	isBehind := bytes > 0 && c.blocked != nil && c.blocked.number < e.number
	wouldDeadlock := isBehind && e.held > 0 && !hasFiles // each would wait for the bytes of the other
	isGranted := bytes <= 0 || (!isBehind && c.makeRoom(e, bytes, room, isReaderWaiting))
	isProgress := isGranted && bytes != 0

	switch {
	case c.ctx.Err() != nil, e.isOutdated, wouldDeadlock, isForgotten && !isProgress:
		return true, errAbandoned
	case isGranted:
		c.held += bytes
		e.held += bytes
		if isProgress {
			c.noteProgress()
		}
		return true, nil
	case isBehind:
		return false, nil
	case c.held == e.held: // waiting cannot free anything
		return true, errDiskLow
	}
	c.blocked = e
	return false, nil
}

// makeRoom evicts windows that have had their turn until e can grow by bytes, within both CacheBytes
// and the room on the disk. It reports whether e can. The caller holds mu.
func (c *cache) makeRoom(e *entry, bytes, room int64, isReaderWaiting bool) bool {
	at := c.opts.Now()
	hasHadItsTurn := func(other *entry) bool {
		isTurnOver := isReaderWaiting && at.Sub(other.loaded) >= turnTime
		return other.held > 0 && (at.Sub(other.used) >= inUseTime || isTurnOver)
	}
	heldBefore := c.held
	fits := func() bool {
		isWithinLimit := c.held+bytes <= c.opts.CacheBytes || c.held == e.held
		return isWithinLimit && c.held+bytes-heldBefore <= room
	}
	for !fits() && c.evict(hasHadItsTurn) {
	}
	return fits()
}

// evict removes the least recently used entry for which may is true, and reports whether it found
// such an entry. The caller holds mu.
func (c *cache) evict(may func(*entry) bool) bool {
	var oldest *entry
	for _, e := range c.entries {
		if !e.isLoading && may(e) && (oldest == nil || e.used.Before(oldest.used)) {
			oldest = e
		}
	}
	if oldest != nil {
		c.remove(oldest)
	}
	return oldest != nil
}

// remove deletes an entry and frees its disk space. The caller holds mu.
func (c *cache) remove(e *entry) {
	delete(c.entries, e.key)
	c.held -= e.held
	if e.table != nil {
		e.table.close()
	}
}

// removeIf removes the entries that match, except for those that are being loaded.
func (c *cache) removeIf(matches func(*entry) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, e := range c.entries {
		if !e.isLoading && matches(e) {
			c.remove(e)
		}
	}
}

func (c *cache) heldBytes() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.held
}

// expire evicts the entries that are idle or too old. If the disk is low on space, it also evicts
// all entries on disk, because the log needs the space.
func (c *cache) expire() {
	at := c.opts.Now()
	isDiskLow := c.heldBytes() > 0 && c.opts.Room() < 0
	c.removeIf(func(e *entry) bool {
		maxAge := c.opts.MaxAge
		if e.kind == oldestKind && e.err == nil { // objects expire without notice
			maxAge = idleTime
		}
		return at.Sub(e.used) >= idleTime || at.Sub(e.loaded) >= maxAge || (isDiskLow && e.held > 0)
	})
}

// recent is a bounded map that evicts the entries that were set longest ago. The zero value is
// empty.
type recent[K comparable, V any] struct {
	mu         sync.Mutex
	young, old map[K]V
}

// maxRecent is how many entries a recent map keeps at least. It keeps at most twice as many.
const maxRecent = 16 << 10

func (r *recent[K, V]) get(k K) (v V, found bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if v, found = r.young[k]; !found {
		v, found = r.old[k]
	}
	return v, found
}

func (r *recent[K, V]) set(k K, v V) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.young == nil || len(r.young) >= maxRecent {
		r.old = r.young
		r.young = map[K]V{}
	}
	r.young[k] = v
}
