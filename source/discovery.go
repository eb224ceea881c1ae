package source

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"queen/stages"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// Options configures a Discovery.
type Options struct {
	Log      sinkapi.Log
	Guard    time.Duration   // how far watermarks stay below the safe time
	Interval time.Duration   // between polls
	OnPoll   func(err error) // called with the result of every poll; may be nil
}

// Validate returns an error if the options are invalid.
func (opts Options) Validate() error {
	switch {
	case opts.Log == nil:
		return fmt.Errorf("discovery: a log is required")
	case opts.Guard < 0:
		return fmt.Errorf("discovery: guard %v: want 0 or more", opts.Guard)
	case opts.Interval <= 0:
		return fmt.Errorf("discovery: interval %v: want more than 0", opts.Interval)
	}
	return nil
}

// OpenWindow is the window that a queue is filling. window.Cutter implements the interface.
type OpenWindow interface {
	// From returns the timestamp at which reading continues. The window already includes all
	// earlier appends.
	From() record.Micros
	// Fill takes the next appends and reports whether a window is due.
	Fill(stages.Batch) (due bool, err error)
	// HasPending reports whether the window may become due just because time passes.
	HasPending() bool
}

// Discovery polls the log for new appends, once per interval for all queues of a sink. A queue is
// idle while its pipeline is not running. Discovery adds new appends to the open window of each
// idle queue, and wakes the queue's owner when that window is due to close. Until then, a queue
// costs only a Feed and the reads of its append headers.
//
// Three rules make sure that no append is missed:
//
//   - Each poll asks for the queues that have an append after the previous poll's safe time. Every
//     append that the previous poll could not see has such a timestamp.
//   - Appends are read only up to the watermark, which is the safe time minus the guard. So a queue
//     that a poll reports stays in the set unread until the watermark has passed that poll's safe
//     time. With a guard of 5 s, the queue is read at every poll for about 5 s.
//   - A queue is added to the set unread as soon as its pipeline ends. So is a new queue.
type Discovery struct {
	opts Options

	mu     sync.Mutex
	feeds  map[record.QueueID]*Feed
	unread map[*Feed]struct{} // idle feeds that may have unread appends
	open   map[*Feed]struct{} // idle feeds with a non-empty window, which may become due by age
	safe   record.Micros      // safe time of the last poll; polls have reported all earlier appends
	polled bool               // safe is set
}

// Feed is Discovery's state for one queue.
type Feed struct {
	d      *Discovery
	queue  record.QueueID
	window OpenWindow
	start  func()

	// Guarded by d.mu.
	changedAt record.Micros // safe time of the last poll that reported the queue
	running   bool          // a pipeline owns the window, so Discovery must not fill the window
	closed    bool
}

// NewDiscovery returns a Discovery that polls once Run is called.
func NewDiscovery(opts Options) (*Discovery, error) {
	if err := opts.Validate(); err != nil {
		return nil, err
	}
	return &Discovery{
		opts:   opts,
		feeds:  map[record.QueueID]*Feed{},
		unread: map[*Feed]struct{}{},
		open:   map[*Feed]struct{}{},
		safe:   record.Beginning,
	}, nil
}

// Run polls immediately and then once per interval, until ctx ends. A failed poll is reported to
// OnPoll, and the next poll covers the failed poll's time range.
func (d *Discovery) Run(ctx context.Context) {
	tick := time.NewTicker(d.opts.Interval)
	defer tick.Stop()

	for {
		err := d.Poll(ctx)
		if ctx.Err() != nil {
			return
		}
		if d.opts.OnPoll != nil {
			d.opts.OnPoll(err)
		}

		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// Poll polls once, for callers that keep their own schedule instead of calling Run. Poll is not
// safe for concurrent use.
func (d *Discovery) Poll(ctx context.Context) error {
	changed, safe, err := d.opts.Log.ChangedQueues(ctx, d.since())
	if err != nil {
		return fmt.Errorf("poll for changed queues: %w", err)
	}

	watermark := safe.Add(-d.opts.Guard)
	for _, f := range d.recordChanges(changed, safe) {
		start := d.pollFeed(ctx, f, watermark)
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if start {
			d.wake(f)
		}
	}
	return nil
}

// pollFeed fills an idle feed up to the watermark and reports whether its pipeline must run. A
// failed read also starts the pipeline, which then meets the same error and reports it.
func (d *Discovery) pollFeed(ctx context.Context, f *Feed, watermark record.Micros) bool {
	d.mu.Lock()
	_, unread := d.unread[f]
	d.mu.Unlock()
	if f.window.From() > watermark {
		return false // the feed's last pipeline has already read beyond this watermark
	}

	due, err := f.fill(ctx, watermark, unread)
	if due || err != nil {
		return true
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	if f.changedAt < watermark {
		delete(d.unread, f)
	}
	if f.window.HasPending() && !f.closed {
		d.open[f] = struct{}{}
	} else {
		delete(d.open, f)
	}
	return false
}

// Watch registers a queue, replacing the queue's earlier feed. The new feed counts as running, so
// the caller owns the window until it calls Done. After that, Discovery calls start when a window
// is due. start runs on the polling goroutine and must not block.
func (d *Discovery) Watch(queue record.QueueID, window OpenWindow, start func()) *Feed {
	since := d.since()
	d.mu.Lock()
	defer d.mu.Unlock()
	if old := d.feeds[queue]; old != nil {
		d.removeFeed(old)
	}
	f := &Feed{d: d, queue: queue, window: window, start: start, changedAt: since, running: true}
	d.feeds[queue] = f
	return f
}

// watermark returns the current watermark.
func (d *Discovery) watermark() record.Micros { return d.opts.Log.SafeTime().Add(-d.opts.Guard) }

// since returns the first timestamp that no poll has covered yet. The first poll begins just after
// the current safe time. Older appends are not missed, because every new feed is read anyway.
func (d *Discovery) since() record.Micros {
	safe := d.opts.Log.SafeTime()
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.polled {
		d.safe = safe
		d.polled = true
	}
	if d.safe == math.MaxInt64 {
		return d.safe
	}
	return d.safe + 1
}

// recordChanges records the result of a poll and returns the idle feeds that need filling.
func (d *Discovery) recordChanges(changed []record.QueueID, safe record.Micros) []*Feed {
	d.mu.Lock()
	defer d.mu.Unlock()

	d.safe = max(d.safe, safe)
	for _, q := range changed {
		f := d.feeds[q]
		if f == nil {
			continue
		}
		f.changedAt = d.safe
		if !f.running {
			d.unread[f] = struct{}{}
		}
	}

	idle := make([]*Feed, 0, len(d.unread)+len(d.open))
	for f := range d.unread {
		idle = append(idle, f)
	}
	for f := range d.open {
		if _, isUnread := d.unread[f]; !isUnread {
			idle = append(idle, f)
		}
	}
	slices.SortFunc(idle, func(a, b *Feed) int { return cmp.Compare(a.queue, b.queue) })
	return idle
}

// wake asks the owner of an idle feed to start its pipeline.
func (d *Discovery) wake(f *Feed) {
	d.mu.Lock()
	ok := !f.closed && !f.running
	if ok {
		delete(d.unread, f)
		delete(d.open, f)
		f.running = true
	}
	d.mu.Unlock()
	if ok {
		f.start()
	}
}

// removeFeed drops a feed. The caller holds the lock.
func (d *Discovery) removeFeed(f *Feed) {
	f.closed = true
	delete(d.unread, f)
	delete(d.open, f)
	if d.feeds[f.queue] == f {
		delete(d.feeds, f.queue)
	}
}

// maxFillAppends limits the appends that one fill reads. A larger backlog is left to the pipeline.
const maxFillAppends = 4096

// Fill reads appends into the window. It stops at the current watermark, or after about 4096
// appends. Fill reports whether the pipeline must run, because a window is due or there is more to
// read. Call Fill only while you own the window (after Watch or start, and before Done), and not
// during a pipeline run.
func (f *Feed) Fill(ctx context.Context) (due bool, err error) {
	return f.fill(ctx, f.d.watermark(), true) // read the safe time before the headers, so none is missed
}

// fill advances the window to the watermark, reading headers only if unread is set. fill never
// stops among appends that share a timestamp, because the next read could not continue in the
// middle.
func (f *Feed) fill(ctx context.Context, watermark record.Micros, unread bool) (due bool, err error) {
	batch := stages.Batch{Watermark: watermark}
	more := false
	if from := f.window.From(); unread && from < watermark {
		for h, err := range f.d.opts.Log.Headers(ctx, f.queue, from, watermark) {
			if err != nil {
				return false, err
			}
			if n := len(batch.Appends); n >= maxFillAppends && batch.Appends[n-1].TS != h.TS {
				batch.Watermark = h.TS
				more = true
				break
			}
			batch.Appends = append(batch.Appends, stages.AppendSize{TS: h.TS, Weight: int64(h.Weight)})
		}
	}

	due, err = f.window.Fill(batch)
	return due || more, err
}

// Done notes that the pipeline has ended, for whatever reason. The next poll may call start
// again.
func (f *Feed) Done() {
	f.d.mu.Lock()
	defer f.d.mu.Unlock()
	if f.closed {
		return
	}
	f.running = false
	f.d.unread[f] = struct{}{}
}

// Recheck makes the next poll fill the window of an idle queue, even if the queue has no new appends.
func (f *Feed) Recheck() {
	f.d.mu.Lock()
	defer f.d.mu.Unlock()
	if !f.closed && !f.running {
		f.d.open[f] = struct{}{}
	}
}

// CompleteThrough returns a time before which every record of an idle queue is either committed or
// in the open window. ok is false while the queue's pipeline runs.
//
// If a feed has nothing unread, the queue has no unseen append up to the last poll's safe time.
// That time is one guard ahead of the poll's watermark. So between polls, the result can follow the
// current watermark up to that time. This keeps the reported lake lag independent of when the log
// clock ticks.
func (f *Feed) CompleteThrough() (through record.Micros, ok bool) {
	from := f.window.From()
	watermark := f.d.watermark()
	f.d.mu.Lock()
	defer f.d.mu.Unlock()
	if f.running || f.closed {
		return 0, false
	}
	if _, isUnread := f.d.unread[f]; isUnread {
		return from, true
	}
	return max(from, min(watermark, f.d.safe)), true
}

// Close unregisters the feed. Its start function is not called again, except by a concurrent Poll.
// The caller must stop a running pipeline itself.
func (f *Feed) Close() {
	f.d.mu.Lock()
	defer f.d.mu.Unlock()
	f.d.removeFeed(f)
}
