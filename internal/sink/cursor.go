package sink

import (
	"cmp"
	"sync"
	"sync/atomic"

	"queen/commit"
	"queen/encode"
	"queen/internal/sink/status"
	"queen/source"
	"queen/stages"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/stages/typed"
	"queen/window"
)

// cursor is a queue's committed position and the open window that follows that position. The runner
// recovers the cursor from the KV store. The cursor is valid until an attempt fails, the sink lease
// is lost, the queue is deleted or its options change.
//
// A nil cursor is invalid and has no open intent.
type cursor struct {
	out    *queueOutput
	queue  sinkapi.QueueInfo
	ledger *commit.Ledger
	// settings are those of new windows, and format is what the settings name.
	settings queueSettings
	format   encode.Format
	// cutter holds the open window and decides where it ends. While a pipeline runs, the pipeline
	// passes new appends to the cutter. At other times, feed does.
	cutter *window.Cutter
	feed   *source.Feed
	stale  atomic.Bool
	// awaitingFirst is set while the queue has no window and none of its records has been read.
	// Only the goroutine that fills the cutter uses this field.
	awaitingFirst bool
	// columns are those of the last committed window, and hasCheckedDrops means that followColumns has seen them.
	// The runner's lock protects both.
	columns         []typed.LakeColumn
	hasCheckedDrops bool

	mu       sync.Mutex
	position commit.Position
	// windowAfter asks for a window that ends after this time, even one without records (see requestWindow).
	windowAfter record.Micros
}

var _ source.OpenWindow = (*cursor)(nil)

func newCursor(
	out *queueOutput, queue sinkapi.QueueInfo, ledger *commit.Ledger, position commit.Position,
) (*cursor, error) {
	settings := out.settings()
	codec := out.cfg.CodecOf(settings.format)
	format, err := out.shared.formats.Lookup(settings.format, codec, out.cfg.CompressionLevel)
	if err != nil {
		return nil, err
	}

	rules := out.rules(format, settings.maxWindow, queue.Partitions)
	cutter, err := window.New(rules, position.At, position.K+1, position.Redo)
	if err != nil {
		return nil, err
	}

	c := &cursor{
		out:           out,
		queue:         queue,
		ledger:        ledger,
		settings:      settings,
		format:        format,
		cutter:        cutter,
		awaitingFirst: position.K == 0 && position.Redo == nil,
	}
	c.advance(position)
	return c, nil
}

func (c *cursor) From() record.Micros { return c.cutter.From() }

func (c *cursor) HasPending() bool { return c.cutter.HasPending() }

// Fill adds a batch to the open window, and tells the cutter about lost records that no committed
// window lists yet. Fill is called only while no pipeline runs. So no uncommitted window can be
// listing the same losses at that moment.
func (c *cursor) Fill(b stages.Batch) (due bool, err error) {
	since := c.out.catalog.UnreportedLosses(c.out.name).Since
	if since != 0 && !c.isCurrent() {
		since = 0 // the next cursor lists the losses
	}
	c.cutter.ReportLoss(cmp.Or(since, c.requestedWindow()))
	c.observeBatch(b)
	return c.cutter.Fill(b)
}

// requestWindow closes the open window once the watermark has passed now. If the window is empty, it is
// committed without an object, like a window that only lists lost records. A request that is still
// waiting keeps its time, or repeated calls would postpone the window for ever.
func (c *cursor) requestWindow(now record.Micros) {
	c.mu.Lock()
	if c.windowAfter < c.position.At {
		c.windowAfter = now
	}
	c.mu.Unlock()

	c.cutter.FlushThrough(now)
	c.feed.Recheck()
}

// requestedWindow returns the time of the request that is waiting, or 0.
func (c *cursor) requestedWindow() record.Micros {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.windowAfter < c.position.At {
		return 0
	}
	return c.windowAfter
}

// observeBatch reports the queue's first record, from which its lag is measured.
func (c *cursor) observeBatch(b stages.Batch) {
	if c.awaitingFirst && len(b.Appends) > 0 {
		c.out.status.FirstRecord(b.Appends[0].TS)
		c.awaitingFirst = false
	}
}

// advance records the end of the last committed window.
func (c *cursor) advance(position commit.Position) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.position = position
}

// committed returns the end of the last committed window.
func (c *cursor) committed() commit.Position {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.position
}

func (c *cursor) valid() bool { return c != nil && !c.stale.Load() }

func (c *cursor) invalidate() {
	if c != nil && !c.stale.Swap(true) {
		c.feed.Close()
	}
}

func (c *cursor) hasOpenIntent() bool { return c != nil && c.ledger.HasOpenIntent() }

// mustFinish reports whether a shutdown, or a handoff to another node, has to wait for a window.
// That is the case if the window has an intent or was forced to close.
func (c *cursor) mustFinish() bool {
	return c.hasOpenIntent() || (c.valid() && c.cutter.EmitsOnDrain())
}

// progress returns the size of the open window. If no record is waiting to be mirrored, it also
// returns the time through which the lake is complete.
func (c *cursor) progress() status.Progress {
	progress := status.Progress{CompleteThrough: record.Beginning}
	if !c.valid() {
		return progress
	}

	position := c.committed()
	// Discovery fills the window concurrently. Read the feed first, so that every append that the
	// feed has passed on is visible in the cutter.
	through, quiet := c.feed.CompleteThrough()
	open := c.cutter.Status()
	progress.Buffered = open.Weight
	progress.MaxWindow = c.settings.maxWindow

	// Between cutting a window and committing it, the cutter is ahead of the position.
	if position.Redo != nil || open.Appends != 0 || open.K != position.K+1 {
		return progress
	}
	if !quiet {
		through = open.Watermark
	}

	// Check last that the queue still exists. If the queue is recreated after this check, all its
	// new records are later than the reported time, so the result stays true.
	if c.isCurrent() {
		progress.CompleteThrough = through
	}
	return progress
}

// outdated reports whether the queue's options have changed, or its last intent is finished.
func (c *cursor) outdated() bool { return !c.settings.active || c.settings != c.out.settings() }

// isCurrent reports whether the cursor's queue was neither deleted nor created again.
func (c *cursor) isCurrent() bool {
	current, ok := c.out.catalog.Find(c.out.name)
	return ok && current.ID == c.queue.ID
}
