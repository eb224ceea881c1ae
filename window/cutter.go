package window

import (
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

// Rules determine when a window closes. The first rule that applies closes the window.
type Rules struct {
	// Target is the size at which a window closes, at least 1. The size is counted in uncompressed
	// bytes (see record.Weight).
	Target int64
	// MaxAge closes a window when its first record is this far behind the watermark. With a MaxAge of
	// 0 or less, a window closes as soon as the source has read all available records.
	MaxAge time.Duration
	// MinInterval limits how often MaxAge closes a window: the watermark must also be at least this
	// far past the end of the previous window. With a MaxAge of 0 and a MinInterval of 5 s, a busy
	// queue gets one window every 5 s, and the first record after a quiet time does not wait.
	// MinInterval delays neither window 1 nor any other rule. Zero means no limit.
	MinInterval time.Duration
	// Align sets the boundaries that no window crosses.
	Align Align
	// MaxAppends limits the appends in a window, because their listing must fit in memory. Appends
	// that share a timestamp stay together even above the limit. Zero means no limit.
	MaxAppends int64
}

// Deadline returns the watermark at which a window closes at the latest, if its first record is at
// the timestamp first. It uses only MaxAge, MinInterval and Align.
func (r Rules) Deadline(first record.Micros) record.Micros {
	deadline := first.Add(max(r.MaxAge, r.MinInterval))
	if u := r.Align.unit(); u > 0 {
		return min(deadline, first.Floor(u).Add(u))
	}
	return deadline
}

// Align is the calendar unit that no window crosses, spelled as in QUEEN_S3_ALIGN and in an intent.
type Align string

// The alignments.
const (
	Hour Align = "hour"
	Day  Align = "day"
	None Align = "none"
)

// unit is the length of the alignment unit, 0 for none.
func (a Align) unit() time.Duration {
	switch a {
	case Hour:
		return time.Hour
	case Day:
		return 24 * time.Hour
	default:
		return 0
	}
}

// floor returns the last boundary at or below t. With the alignment None, it returns t.
func (a Align) floor(t record.Micros) record.Micros {
	if u := a.unit(); u > 0 {
		return t.Floor(u)
	}
	return t
}

// Cutter is the window stage of one queue. It takes Batches and emits Windows, and uses no clock,
// no I/O and no goroutine. Do adds appends and closes windows. Fill only adds appends, so that a
// window can grow while no pipeline runs.
//
// Each batch carries a watermark, which promises that all appends with an earlier timestamp have
// arrived.
//
// A window may have millions of appends, but the cutter's memory is constant. For the appends below
// the watermark, the cutter keeps only totals, which suffice for every closing rule. A timestamp at
// or above the watermark may still get more appends, so each such timestamp gets separate totals.
// With batches from package source, there is at most one such timestamp.
//
// Invariants:
//
//  1. Windows are contiguous: window k+1 starts at the End of window k. Only a window with the
//     reason Loss is empty.
//  2. A new window never ends above the watermark. A redo (a window that is repeated after a
//     failure) keeps the end that its intent specifies.
//  3. A window never splits a timestamp: its records are exactly those with Start <= ts < End.
//  4. Watermarks and timestamps never decrease. An append below an earlier watermark is an error,
//     because its window may already be closed.
//  5. The rules Target, Align and MaxAppends produce the same windows no matter how the appends are
//     divided into batches. The other rules depend on when the watermark moves.
//
// The cutter takes the following steps for each timestamp s at or below the watermark, in order.
// Then it takes them once more, with the watermark as s.
//
//	boundary b in (start, s]:   close at b; if empty, move start to the last boundary <= s
//	open weight >= Target:      close at s (or at b, with reason Size)
//	open + s over MaxAppends:   close at s
//	s below the watermark:      add s to the open window
//	at the watermark only:      close there for age, pressure, drain, flush or loss
//
// All records of a backlog are old, so the age rule would cut a backlog into one tiny window for
// each batch. The age rule is therefore suspended while the source is still reading a
// backlog. The cutter recognizes that state by an append whose timestamp equals the watermark.
type Cutter struct {
	rules Rules

	mu         sync.Mutex // Do and Drain run on one goroutine; Status, Force and SetMaxAppends on others
	k          uint64     // number of the next window
	position   record.Micros
	start      record.Micros // the next window's KeyStart (see skipBoundaries); may be Beginning
	boundary   record.Micros // the first boundary above start, or math.MaxInt64 if there is none
	skipBefore record.Micros // earlier appends belong to windows that were already cut
	redo       *sinkapi.Intent
	force      stages.Reason // "" = none
	firstFlush record.Micros // the earliest request of FlushThrough that was waiting; Beginning = none
	lastFlush  record.Micros // the latest request of FlushThrough; Beginning = none
	loss       record.Micros // see ReportLoss; 0 = none
	paused     bool          // Do closes nothing
	watermark  record.Micros
	open       totals           // the open window; it contains only appends below the watermark
	pending    []timestampGroup // timestamps at or above the watermark, in order
}

// totals summarizes the open window.
type totals struct {
	first   record.Micros // timestamp of the first append; meaningless when there is none
	weight  int64
	appends int64
}

// timestampGroup sums the appends that share one timestamp and are not in the open window yet.
type timestampGroup struct {
	ts      record.Micros
	weight  int64
	appends int64
}

var _ stages.Stage[stages.Batch, stages.Window] = (*Cutter)(nil)

// New returns a cutter whose first window is number nextK and starts at position. position is
// Beginning for a queue that is read from its start. redo is the intent of a window that was begun
// but not committed, or nil. Such an intent determines the first window, whatever the rules say.
func New(rules Rules, position record.Micros, nextK uint64, redo *sinkapi.Intent) (*Cutter, error) {
	switch {
	case rules.Target < 1:
		return nil, fmt.Errorf("window: target %d: want at least 1 byte", rules.Target)
	case rules.Align != Hour && rules.Align != Day && rules.Align != None:
		return nil, fmt.Errorf("window: align %q: want hour, day or none", rules.Align)
	case rules.MinInterval < 0:
		return nil, fmt.Errorf("window: minimum interval %v: want 0 or more", rules.MinInterval)
	case rules.MaxAppends < 0:
		return nil, fmt.Errorf("window: at most %d appends: want 0 or more", rules.MaxAppends)
	case nextK < 1:
		return nil, fmt.Errorf("window: k counts from 1")
	case redo != nil && redo.K != nextK:
		return nil, fmt.Errorf("window: the intent to redo is for window %d, the next window is %d", redo.K, nextK)
	case redo != nil && redo.End <= position:
		return nil, fmt.Errorf("window: the intent to redo ends at %d, the position is %d", redo.End, position)
	}

	c := &Cutter{
		rules:      rules,
		k:          nextK,
		position:   position,
		watermark:  record.Beginning,
		skipBefore: position,
		firstFlush: record.Beginning,
		lastFlush:  record.Beginning,
	}
	c.startAt(position)
	if redo != nil {
		c.redo = redo
		c.skipBefore = redo.End
	}
	return c, nil
}

// From returns the timestamp from which the source must read. That is the latest of the position
// given to New, the end of a redo, and the watermark of the last batch.
func (c *Cutter) From() record.Micros {
	c.mu.Lock()
	defer c.mu.Unlock()
	return max(c.skipBefore, c.watermark)
}

// Fill takes a batch like Do, but closes no window. This lets a window grow while no pipeline runs.
// due reports whether the next call of Do will emit a window.
func (c *Cutter) Fill(in stages.Batch) (due bool, err error) {
	if err := c.addBatch(in); err != nil {
		return false, err
	}
	c.mu.Lock()
	due = c.redo != nil
	if !due {
		_, due = c.findCut()
	}
	c.mu.Unlock()
	c.shrinkPending()
	return due, nil
}

// Do takes the appends and the watermark of a batch, and emits every window that is then due.
func (c *Cutter) Do(_ context.Context, in stages.Batch, emit func(stages.Window) error) error {
	if err := c.addBatch(in); err != nil {
		return err
	}

	for !c.isPaused() {
		w, ok := c.nextWindow()
		if !ok {
			break
		}
		if err := emit(w); err != nil {
			return err
		}
	}

	c.shrinkPending()
	return nil
}

// SetPaused pauses or resumes the closing of windows. While paused, Do only adds appends, as Fill
// does. After the pause, the next batch closes the windows that have become due. Pausing does not
// affect Drain.
func (c *Cutter) SetPaused(on bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.paused = on
}

func (c *Cutter) isPaused() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.paused
}

// Drain emits at most one window: a redo, or the window that Force requested. Any other window
// stays open for Fill or the next pipeline. Timestamps at or above the watermark may be incomplete,
// so Drain drops their appends. The next source starts at From and reads these appends again.
func (c *Cutter) Drain(_ context.Context, emit func(stages.Window) error) error {
	c.mu.Lock()
	wanted := c.force != "" || c.redo != nil
	c.mu.Unlock()
	if wanted {
		if w, ok := c.nextWindow(); ok {
			if err := emit(w); err != nil {
				return err
			}
		}
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.pending = slices.DeleteFunc(c.pending, func(g timestampGroup) bool { return g.ts >= c.watermark })
	return nil
}

// Force requests that the next batch or Drain close the window at the watermark, with the given
// reason (Pressure or Drain). The request is dropped when the window closes for any reason, or
// turns out to be empty.
func (c *Cutter) Force(reason stages.Reason) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.force = reason
}

// FlushThrough requests that the records up to and including the timestamp t be mirrored soon.
// Their window closes as soon as the watermark has passed t, even if the window is not full.
//
// The watermark trails the log by the guard, so on a busy queue the next request may arrive before
// the watermark has passed t. A later request must not postpone an earlier one, or flushes in quick
// succession would never close a window. So the cutter keeps the earliest request that is still
// waiting, and the latest request.
func (c *Cutter) FlushThrough(t record.Micros) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lastFlush = max(c.lastFlush, t)
	if c.isFlushWaiting(t) && (t < c.firstFlush || !c.isFlushWaiting(c.firstFlush)) {
		c.firstFlush = t
	}
}

// isFlushWaiting reports whether a record up to the timestamp t may still need a window.
func (c *Cutter) isFlushWaiting(t record.Micros) bool {
	return t >= c.watermark || (c.open.appends > 0 && c.open.first <= t) || (len(c.pending) > 0 && c.pending[0].ts <= t)
}

// isFlushDue reports whether the open window, which is not empty, must close for a request.
func (c *Cutter) isFlushDue(t record.Micros) bool { return c.open.first <= t && t < c.watermark }

// ReportLoss tells the cutter that a record with the timestamp t was lost. A manifest must list the
// loss, so the cutter emits a window that ends after t, even an empty one. The request is dropped
// when any window is emitted, or by a call with a t of 0.
func (c *Cutter) ReportLoss(t record.Micros) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.loss = t
}

// SetMaxAppends changes Rules.MaxAppends. The new limit applies to the open window too.
func (c *Cutter) SetMaxAppends(appends int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.rules.MaxAppends = appends
}

// addBatch adds the appends of a batch to pending and advances the watermark.
func (c *Cutter) addBatch(in stages.Batch) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	low := c.watermark
	if n := len(c.pending); n > 0 {
		low = max(low, c.pending[n-1].ts)
	}

	for _, m := range in.Appends {
		if m.TS < low {
			return fmt.Errorf("window %d: an append at %d came after %d", c.k, m.TS, low)
		}
		low = m.TS
		if m.TS < c.skipBefore {
			continue
		}

		if n := len(c.pending); n > 0 && c.pending[n-1].ts == m.TS {
			c.pending[n-1].weight += m.Weight
			c.pending[n-1].appends++
			continue
		}
		c.pending = append(c.pending, timestampGroup{ts: m.TS, weight: m.Weight, appends: 1})
	}

	if in.Watermark < c.watermark {
		return fmt.Errorf("window %d: the watermark went back from %d to %d", c.k, c.watermark, in.Watermark)
	}
	c.watermark = in.Watermark
	return nil
}

// nextWindow returns the next window that is due, if any.
func (c *Cutter) nextWindow() (stages.Window, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.redo != nil {
		return c.takeRedo(), true
	}
	x, ok := c.findCut()
	if !ok {
		return stages.Window{}, false
	}
	return c.closeWindow(x), true
}

// cut is where the open window must close, and why.
type cut struct {
	end    record.Micros
	reason stages.Reason
}

// findCut moves pending timestamps into the open window until a cut is due, and returns that cut.
// A second call returns the same cut.
func (c *Cutter) findCut() (cut, bool) {
	taken := 0
	defer func() { c.pending = c.pending[taken:] }()
	for _, g := range c.pending {
		if g.ts > c.watermark {
			break
		}
		if x, ok := c.cutBefore(g); ok {
			return x, true
		}
		if g.ts == c.watermark {
			break
		}

		c.addToWindow(g)
		taken++
	}
	return c.cutAtWatermark(len(c.pending) > taken && c.pending[taken].ts == c.watermark)
}

// shrinkPending frees the capacity that the last batch added to pending.
func (c *Cutter) shrinkPending() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.pending = slices.Clone(c.pending)
}

// takeRedo returns the window of the open intent and moves the position to its end.
func (c *Cutter) takeRedo() stages.Window {
	w := stages.Window{K: c.k, Start: c.position, KeyStart: c.redo.Start, End: c.redo.End, Reason: stages.Redo}
	c.position = w.End
	c.redo = nil
	c.loss = 0
	c.startAt(w.End)
	c.k++
	return w
}

// cutBefore reports whether the open window must close before g is added. If the window is empty,
// cutBefore instead moves its start to the last boundary at or below g.ts.
func (c *Cutter) cutBefore(g timestampGroup) (cut, bool) {
	if c.open.appends == 0 {
		c.skipBoundaries(g.ts)
		return cut{}, false
	}
	if x, ok := c.cutBySizeOrBoundary(g.ts); ok {
		return x, true
	}
	if limit := c.rules.MaxAppends; limit > 0 && c.open.appends+g.appends > limit {
		return cut{end: g.ts, reason: stages.Pressure}, true
	}
	return cut{}, false
}

// cutAtWatermark applies the rules that close a window at the watermark. reading means that the
// source may send more appends whose timestamp equals the watermark.
func (c *Cutter) cutAtWatermark(reading bool) (cut, bool) {
	if c.open.appends == 0 {
		if c.loss != 0 && c.watermark > max(c.loss, c.start) && !reading {
			c.skipBoundaries(c.watermark - 1) // so that the window starts before it ends
			return cut{end: c.watermark, reason: stages.Loss}, true
		}
		if c.start != record.Beginning {
			c.skipBoundaries(c.watermark)
		}
		if !reading {
			c.force = ""
		}
		return cut{}, false
	}

	if x, ok := c.cutBySizeOrBoundary(c.watermark); ok {
		return x, true
	}
	switch limit := c.rules.MaxAppends; {
	case !reading && c.isAgeDue():
		return cut{end: c.watermark, reason: stages.Age}, true
	case limit > 0 && c.open.appends >= limit:
		return cut{end: c.watermark, reason: stages.Pressure}, true
	case c.force != "":
		return cut{end: c.watermark, reason: c.force}, true
	case !reading && (c.isFlushDue(c.firstFlush) || c.isFlushDue(c.lastFlush)):
		return cut{end: c.watermark, reason: stages.Flush}, true
	default:
		return cut{}, false
	}
}

// isAgeDue reports whether the open window, which is not empty, must close because of its age.
func (c *Cutter) isAgeDue() bool {
	oldEnough := c.watermark.Sub(c.open.first) >= c.rules.MaxAge
	tooSoon := c.k > 1 && c.watermark < c.position.Add(c.rules.MinInterval)
	return oldEnough && !tooSoon
}

// cutBySizeOrBoundary returns a cut at limit if the window has reached its target weight. If limit
// has reached the boundary, the cut is at the boundary instead, whatever the weight.
func (c *Cutter) cutBySizeOrBoundary(limit record.Micros) (cut, bool) {
	switch {
	case c.open.weight >= c.rules.Target:
		return cut{end: min(limit, c.boundary), reason: stages.Size}, true
	case limit >= c.boundary:
		return cut{end: c.boundary, reason: stages.Boundary}, true
	default:
		return cut{}, false
	}
}

// startAt sets the start of the empty window, and the boundary that the window must not cross.
func (c *Cutter) startAt(t record.Micros) {
	c.start = t
	c.boundary = math.MaxInt64
	if u := c.rules.Align.unit(); u > 0 && t != record.Beginning {
		c.boundary = t.Floor(u).Add(u)
	}
}

// skipBoundaries moves the start of an empty window to the last boundary at or below t. The skipped
// range contains no records, and so needs no object or commit. For a queue read from the beginning,
// the first timestamp determines the start.
func (c *Cutter) skipBoundaries(t record.Micros) {
	if c.start == record.Beginning || t >= c.boundary {
		c.startAt(c.rules.Align.floor(t))
	}
}

// addToWindow adds a timestamp to the open window.
func (c *Cutter) addToWindow(g timestampGroup) {
	if c.open.appends == 0 {
		c.open.first = g.ts
	}
	c.open.weight += g.weight
	c.open.appends += g.appends
}

// closeWindow ends the open window at the cut x and returns it. The next window starts at the cut.
func (c *Cutter) closeWindow(x cut) stages.Window {
	w := stages.Window{
		K:        c.k,
		Start:    c.position,
		KeyStart: c.start,
		End:      x.end,
		Weight:   c.open.weight,
		Appends:  c.open.appends,
		Reason:   x.reason,
	}

	c.k++
	c.position = x.end
	c.startAt(x.end)
	c.open = totals{}
	c.force = ""
	c.loss = 0
	return w
}

// Status describes the open window.
type Status struct {
	K uint64 // the window's number
	// Start is the KeyStart that the window will have, or Beginning if that is not known yet.
	Start     record.Micros
	First     record.Micros // timestamp of its first append; meaningless when Appends is 0
	Weight    int64         // bytes of all appends received and not yet cut
	Appends   int64         // the number of appends received and not yet cut
	Watermark record.Micros // the watermark of the last batch
}

// Status returns the state of the cutter.
func (c *Cutter) Status() Status {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := Status{
		K:         c.k,
		Start:     c.start,
		First:     c.open.first,
		Weight:    c.open.weight,
		Appends:   c.open.appends,
		Watermark: c.watermark,
	}

	if s.Appends == 0 && len(c.pending) > 0 {
		s.First = c.pending[0].ts
	}
	for _, g := range c.pending {
		s.Weight += g.weight
		s.Appends += g.appends
	}
	return s
}

// HasPending reports whether a window may become due just because time passes. That is the case if
// the cutter holds appends, a reported loss or a redo.
func (c *Cutter) HasPending() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.open.appends > 0 || len(c.pending) > 0 || c.redo != nil || c.loss != 0
}

// EmitsOnDrain reports whether Drain would emit a window: a redo, or the window that Force
// requested.
func (c *Cutter) EmitsOnDrain() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.redo != nil || (c.force != "" && c.open.appends > 0)
}
