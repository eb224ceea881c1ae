package status

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/rs/zerolog"

	"queen/commit"
	"queen/internal/base/logline"
	"queen/stages"
	"queen/stages/record"
)

// State is the state of a queue as operators see it; docs/reference/status.md explains each.
type State string

// The states of a queue.
const (
	Claiming  State = "claiming"
	Held      State = "held"
	Restoring State = "restoring"
	Filling   State = "filling"
	Intent    State = "intent"
	Upload    State = "upload"
	Commit    State = "commit"
	Drained   State = "drained"
	Fenced    State = "fenced"
	Failed    State = "failed"
	Missing   State = "missing"
	Crashed   State = "crashed"
	Released  State = "released"
	Paused    State = "paused"
	Off       State = "off" // only in the console: no node's settings select the queue
)

// Label returns the name that people read. To them, a fill is something that happens to a column.
func (s State) Label() string {
	if s == Filling {
		return "collecting"
	}
	return string(s)
}

// Writing reports whether a window has closed and is on its way to the lake.
func (s State) Writing() bool { return s == Intent || s == Upload || s == Commit }

// exempt reports whether the state is exempt from the limit on the lake lag. This node is not
// expected to mirror a queue in such a state.
func (s State) exempt() bool {
	return s == Held || s == Fenced || s == Missing || s == Drained || s == Paused
}

// Source provides the values of a queue that have to be polled, because no event reports their
// changes. Its methods are called with no lock held.
type Source interface {
	Progress() Progress
	// UnreportedLosses returns the number of lost records that no committed window lists yet.
	UnreportedLosses() int64
	// Table returns nil if the sink publishes no Iceberg tables.
	Table() *TableProgress
}

// Progress is the result of polling a Source.
type Progress struct {
	LeaseValid bool
	Partitions int
	Buffered   int64         // bytes in the open window
	MaxWindow  time.Duration // the age at which the open window closes, or 0 if there is none
	// CompleteThrough is the time up to which the lake has all records of the queue. It is
	// record.Beginning unless the queue has caught up with the log.
	CompleteThrough record.Micros
}

// Queue receives the events of one queue. It is safe for concurrent use.
type Queue struct {
	reporter *Reporter
	name     string
	source   Source

	mu         sync.Mutex
	state      State
	heldBy     string
	owned      bool // this node owns the queue, even if the queue has failed or crashed
	redo       bool
	stopped    bool          // set by Failed or Crashed, until an attempt succeeds or the queue leaves this node
	blocked    bool          // set by Blocked, until Restored is called
	since      time.Time     // when the queue was claimed, or began to wait for an owner
	k          uint64        // last committed window
	end        record.Micros // the end of window k, or record.Beginning
	through    record.Micros // the lake is complete up to this time; record.Beginning if unknown
	stats      *queueStats   // nil until something is counted
	checkpoint checkpoint
	window     windowProgress // of window k+1
	lastError  *LastError
	lostAt     time.Time // when the last window with lost records was committed

	failedCheckpoint uint64 // last window whose checkpoint could not be written
}

// checkpoint is the last checkpoint of a queue.
type checkpoint struct {
	k         uint64 // its window, or 0
	written   bool   // this process wrote the checkpoint; otherwise it is only assumed to exist
	positions int
}

// NewQueue returns the status of a queue, in state Claiming.
func (r *Reporter) NewQueue(name string, source Source) *Queue {
	return &Queue{
		reporter:  r,
		name:      name,
		source:    source,
		state:     Claiming,
		since:     r.opts.Now(),
		end:       record.Beginning,
		through:   record.Beginning,
		stats:     r.opts.Carryover.stats[name],
		lastError: r.opts.Carryover.lastErrors[name],
	}
}

// State returns the current state.
func (q *Queue) State() State {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.state
}

// Lag records the queue's progress and returns how far the lake trails safeTime, if that is known.
func (q *Queue) Lag(progress Progress) (lag time.Duration, known bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.lagLocked(progress)
}

// Enter changes the state and nothing else.
func (q *Queue) Enter(state State) { q.update(func() { q.enterLocked(state) }) }

// CaughtUp reports an attempt that succeeded and had no window to write.
func (q *Queue) CaughtUp() {
	q.update(func() {
		q.stopped = false
		q.window = windowProgress{}
	})
}

// Claimed reports that this node acquired the lease.
func (q *Queue) Claimed() {
	q.update(func() {
		q.heldBy = ""
		q.owned = true
		q.since = q.reporter.opts.Now()
	})
	q.logInfo().Msg("this node owns the queue")
}

// Restored reports the position that was recovered from the KV store.
func (q *Queue) Restored(position commit.Position) {
	var last checkpoint
	q.update(func() {
		if !q.owned {
			q.owned = true
			q.since = q.reporter.opts.Now()
		}
		if q.blocked && position.K > q.k {
			q.lastError = nil // an operator has resumed the queue, so the error is out of date
		}
		q.blocked = false
		if q.stats != nil && (position.Resumed || q.k == 0) {
			q.stats.unreportedK = position.K // the losses counted so far are still in no window
		}

		if position.K != q.k {
			q.window = windowProgress{}
		}

		q.state = Filling
		q.k = position.K
		q.redo = position.Redo != nil
		q.end = record.Beginning
		if position.K > 0 {
			q.end = position.At
		}
		q.through = max(q.through, position.At)

		due := position.K - position.K%uint64(max(1, q.reporter.opts.Config.CheckpointEvery))
		if due != q.failedCheckpoint && due > q.checkpoint.k {
			q.checkpoint = checkpoint{k: due}
		}
		last = q.checkpoint
	})

	// Nothing is restored from a checkpoint. The checkpoint fields of this log line describe the
	// last checkpoint that this process wrote.
	line := q.logInfo().Uint64("committed_k", position.K).Bool("redo", position.Redo != nil)
	if last.written {
		line = line.Uint64("checkpoint_k", last.k)
	} else {
		line = line.Str("checkpoint_k", "none")
	}
	line.Int("positions", last.positions).Msg(logline.QueueRestored)
}

// WarnAboutName logs up to two warnings about the queue's name. inferredType is the type that query
// engines may mistake the name for, such as "a number". similar is another queue whose name differs
// only in case. An empty argument logs nothing.
func (q *Queue) WarnAboutName(inferredType, similar string) {
	if inferredType != "" {
		q.logWarn().Str("taken_for", inferredType).
			Msg("readers that infer partition types may not read this queue name as text; " +
				"declare the types as `queen lake ddl` does, or rename the queue")
	}
	if similar != "" {
		q.logWarn().Str("other", similar).
			Msg("two queue names differ only in case, so case-insensitive stores and catalogs merge them; " +
				"mirror only one, or rename one")
	}
}

// FirstRecord reports the timestamp of the first record of a queue that has no window yet.
func (q *Queue) FirstRecord(ts record.Micros) { q.update(func() { q.through = max(q.through, ts) }) }

// WindowCut reports a closed window.
func (q *Queue) WindowCut(w stages.Window) {
	if w.Reason == stages.Pressure {
		budget := q.reporter.opts.Budget
		q.logInfo().Uint64("k", w.K).Int64("buffered", w.Weight).Int64("appends", w.Appends).
			Int64("total", budget.Used()).Int64("limit", budget.Limit()).
			Msg("memory budget reached: closing this queue's window early")
	}
}

// Fetched reports the result of a read of record bodies.
func (q *Queue) Fetched(err error) {
	q.update(func() {
		if err != nil {
			q.statsLocked().fetchErrors++
			q.setErrorLocked(err)
		} else {
			q.statsLocked().fetches++
		}
	})
}

// BucketChanged logs that an earlier attempt at window k may have left keys in oldBucket.
func (q *Queue) BucketChanged(k uint64, oldBucket, keys string) {
	q.logWarn().Uint64("k", k).Str("left_in", oldBucket).Str("key", keys).
		Msg("the window being redone was begun in another bucket; its objects there are orphaned")
}

// WaitingForOldUploads logs that the redo of a window waits, because its encoder has changed.
func (q *Queue) WaitingForOldUploads(k uint64, remaining time.Duration) {
	q.logWarn().Uint64("k", k).Stringer("wait", remaining.Round(time.Second)).
		Msg("another version began this window; waiting until none of its uploads can arrive any more")
}

// FormatChanged logs that the queue's next window will have another format than its last one.
func (q *Queue) FormatChanged(from, to string) {
	q.logWarn().Str("from", from).Str("to", to).
		Msg("the queue's format has changed; the views of `queen lake ddl` for Trino and Athena will fail, " +
			"and after a change to JSONL, other views must be printed again")
}

// AlignmentChanged logs that the keys of the queue's next window will have other directories.
func (q *Queue) AlignmentChanged(from, to string) {
	q.logWarn().Str("from", from).Str("to", to).
		Msg("the alignment has changed; run `queen lake ddl` after the next window, or views miss the new objects")
}

// UploadFound reports that window k needs no new upload.
func (q *Queue) UploadFound(k uint64) {
	q.logInfo().Uint64("k", k).
		Msg("the window being redone was uploaded whole before the restart; committing it from its manifest")
}

// WindowEncoded reports a window that has been encoded, but not committed yet.
func (q *Queue) WindowEncoded(e Encoding) {
	q.update(func() {
		q.statsLocked().throughput.encoded(e)
		q.statsLocked().recordOverhead = e.RecordOverhead
	})
}

// WindowCommitted reports a committed window.
func (q *Queue) WindowCommitted(c commit.CommittedWindow) {
	p := c.Pointer
	lost := c.Lost.Records
	var encoding Encoding
	var elapsed time.Duration

	q.update(func() {
		encoding, elapsed = q.statsLocked().throughput.committed(p.K, q.since, p.MinTS.Time(), q.reporter.opts.Now())
		q.state = Filling
		q.redo = false
		q.stopped = false
		q.window = windowProgress{wasted: wastedTime{countedTo: q.reporter.opts.Now()}}
		if q.lastError != nil && !q.lastError.Recovered {
			q.lastError = new(*q.lastError) // copy it, because earlier reports point to the old value
			q.lastError.Recovered = true
		}

		q.k = p.K
		q.end = p.End
		q.through = max(q.through, p.End)
		q.statsLocked().addWindow(c, lost)
		q.statsLocked().payloadBytes += encoding.PayloadBytes
		if lost > 0 {
			q.lostAt = q.reporter.opts.Now()
		}
	})

	q.reporter.counters.windowRecords.Observe(float64(p.Records))
	q.reporter.counters.windowBytes.Observe(float64(p.Bytes))

	lag := q.reporter.opts.SafeTime().Sub(p.End)
	line := q.logInfo().Uint64("k", p.K).Int64("records", p.Records).Int64("bytes", p.Bytes).Str("t_end", p.End.ISO()).
		Float64("lag_seconds", seconds(lag)).Int64("lost", lost)
	if encoding.K != 0 { // otherwise the window is empty, or another process has uploaded it
		line = line.Int64("payload_bytes", encoding.PayloadBytes).
			Float64("payload_mb_per_second", mbPerSecond(encoding.PayloadBytes, elapsed)).
			Int("fetch_concurrency", encoding.Workers)
	}
	if slices.ContainsFunc(c.Mismatches, func(n int64) bool { return n > 0 }) {
		line = line.Dict("mismatches", mismatchesByName(c))
	}
	line.Msg(logline.WindowCommitted)

	for _, r := range c.Lost.Examples {
		q.logWarn().Uint64("k", p.K).Str("partition", r.Partition).Int64("from", r.From).Int64("to", r.To).
			Msg("records went away before the sink read them")
	}
	more := c.Lost.Ranges - len(c.Lost.Examples)
	if more > 0 {
		q.logWarn().Uint64("k", p.K).Int("more", more).Msg("more partitions lost records; see the window's manifest")
	}
}

// CheckpointWritten reports the checkpoint of window k.
func (q *Queue) CheckpointWritten(k uint64, positions int) {
	q.update(func() { q.checkpoint = checkpoint{k: k, written: true, positions: positions} })
}

// CheckpointFailed reports that the checkpoint of window k is skipped.
func (q *Queue) CheckpointFailed(k uint64, err error) {
	q.update(func() { q.failedCheckpoint = k })
	q.logWarn().Uint64("k", k).Err(err).Msg("checkpoint not written; skipping it, mirroring is not affected")
}

// PipelineEnded reports that no window is being written any more.
func (q *Queue) PipelineEnded() {
	q.update(func() {
		if q.state.Writing() {
			q.state = Filling
		}
	})
}

// PreconditionLost counts a KV batch that was rolled back.
func (q *Queue) PreconditionLost() { q.reporter.counters.precondition.Inc() }

// EntryIgnored logs a KV entry that cannot be parsed.
func (q *Queue) EntryIgnored(key string) {
	q.logWarn().Str("key", key).Msg("ignoring a KV entry that cannot be parsed")
}

// Retrying reports a transient error of the named step.
func (q *Queue) Retrying(step string, err error) {
	q.update(func() { q.setErrorLocked(err) })
	q.reporter.logRetry(q.logWarn, step, err)
}

// Failed reports an error that suspends the queue. Its lag keeps growing.
func (q *Queue) Failed(err error) { q.stop(Failed, err).Msg("queue stopped") }

// Blocked is like Failed, for an error that an operator may resolve by resuming the queue.
func (q *Queue) Blocked(err error) {
	q.update(func() { q.blocked = true })
	q.Failed(err)
}

// Crashed is like Failed, for a panic.
func (q *Queue) Crashed(err error, stack []byte) {
	q.stop(Crashed, err).Bytes("stack", stack).Msg("queue stopped")
}

// Fenced reports that holder took the lease. sameName means that holder uses this node's instance
// name.
func (q *Queue) Fenced(err error, holder string, sameName bool) {
	line := q.logWarn().AnErr("why", err)
	if sameName {
		const hint = "another process runs under this node's name; give each its own QUEEN_S3_INSTANCE"
		line = line.Str("hint", hint)
		err = fmt.Errorf("%w: %s", err, hint)
	}
	q.update(func() {
		q.disownLocked(Fenced, holder)
		q.setErrorLocked(err)
	})
	line.Msg("queue fenced")
}

// HeldBy reports that another node owns the queue.
func (q *Queue) HeldBy(holder string) {
	q.update(func() { q.disownLocked(Held, holder) })
	if _, ok := q.reporter.throttle.allow("held "+q.name, longInterval); ok {
		q.logInfo().Str("owner", holder).Msg("another node owns this queue; it is left alone")
	}
}

// Paused reports that the queue waits to be mirrored again. why names an object that is in the way.
func (q *Queue) Paused(why error) {
	var first bool
	q.update(func() {
		first = q.lastError == nil || q.lastError.Message != why.Error()
		q.state = Paused
		q.window = windowProgress{}
		q.stopped = false
		q.through = record.Beginning
		q.setErrorLocked(why)
	})
	if first {
		q.logWarn().AnErr("why", why).Msg("queue paused")
	}
}

// Disabled reports that the queue's options have ended its mirroring.
func (q *Queue) Disabled() {
	first := q.State() != Paused
	q.update(func() { q.disownLocked(Paused, "") })
	if first {
		q.logInfo().Msg("queue not mirrored, because of its option sinkEnabled")
	}
}

// MarkersSkipped logs that the hours in [from, to) get no marker.
func (q *Queue) MarkersSkipped(from, to record.Micros, why string) {
	q.logWarn().Str("from", from.ISO()).Str("to", to.ISO()).Str("why", why).
		Msg("these hours get no marker, because their records cannot be counted")
}

// Missing reports that the queue does not exist.
func (q *Queue) Missing() { q.update(func() { q.disownLocked(Missing, "") }) }

// ReadsStopping logs the start of a shutdown or a handoff. buffered is the size of the open window,
// aged means that the lake lag is high, and closing means that this node will finish the window.
func (q *Queue) ReadsStopping(buffered int64, aged, closing, handoff bool) {
	message := "shutting down: stopping the reads"
	if handoff {
		message = "giving the queue back: stopping the reads"
	}
	q.logInfo().Int64("buffered", buffered).Bool("aged", aged).Bool("closing", closing).
		Str("state", string(q.State())).Msg(message)
}

// Drained reports that the queue is ready for shutdown.
func (q *Queue) Drained() {
	q.update(func() { q.disownLocked(Drained, "") })
	q.logInfo().Msg("queue drained")
}

// HandoffBegun logs why the queue is handed off.
func (q *Queue) HandoffBegun(p Placement) {
	q.logInfo().Int("held", p.Held).Int("share", p.Share).Int("nodes", p.Nodes).Int("queues", p.Queues).
		Msg("this node holds more than its share: giving one queue back")
}

// Released reports that a handoff has released the lease.
func (q *Queue) Released() {
	q.update(func() { q.disownLocked(Released, "") })
	q.reporter.counters.givenBack.Inc()
	q.logInfo().Msg("queue released")
}

// HandoffSettled logs the new owner of a released queue; "" means that no node took it.
func (q *Queue) HandoffSettled(owner string) {
	if owner == "" {
		q.logInfo().Msg("no node took the queue given back; moving on")
		return
	}
	q.logInfo().Str("owner", owner).Msg("the queue given back is held by another node")
}

func (q *Queue) logInfo() *zerolog.Event { return q.reporter.log.Info().Str("queue", q.name) }
func (q *Queue) logWarn() *zerolog.Event { return q.reporter.log.Warn().Str("queue", q.name) }

// update calls fn with the lock held. Logging happens without the lock, because a write to the log
// output may block.
func (q *Queue) update(fn func()) {
	q.mu.Lock()
	defer q.mu.Unlock()
	fn()
}

// stop records an error and returns the start of its log line.
func (q *Queue) stop(state State, err error) *zerolog.Event {
	q.update(func() {
		q.enterLocked(state)
		q.stopped = true
		q.setErrorLocked(err)
	})
	return q.reporter.log.Error().Str("queue", q.name).AnErr("why", err)
}

func (q *Queue) setErrorLocked(err error) {
	q.lastError = &LastError{
		At:        record.MicrosOf(q.reporter.opts.Now()).ISO(),
		Message:   err.Error(),
		Err:       err,
		LakeAhead: q.blocked,
	}
}

func (q *Queue) enterLocked(state State) {
	if q.state.exempt() {
		q.since = q.reporter.opts.Now()
	}
	q.state = state
}

func (q *Queue) disownLocked(state State, holder string) {
	q.state = state
	q.since = q.reporter.opts.Now()
	q.stopped = false
	q.window = windowProgress{}
	q.heldBy = holder
	q.owned = false
	q.redo = false
	q.through = record.Beginning
}

func (q *Queue) lagLocked(progress Progress) (lag time.Duration, known bool) {
	if q.owned {
		q.through = max(q.through, progress.CompleteThrough)
	}
	if q.through == record.Beginning {
		return 0, false
	}
	return max(0, q.reporter.opts.SafeTime().Sub(q.through)), true
}

func (q *Queue) statsLocked() *queueStats {
	if q.stats == nil {
		q.stats = &queueStats{}
	}
	return q.stats
}

// queueSnapshot is a consistent view of a queue, for the status, the health verdict and the
// metrics.
type queueSnapshot struct {
	QueueReport
	owned       bool
	stopped     bool
	since       time.Time
	lag         time.Duration // valid if LagSeconds is set
	maxWindow   time.Duration
	stats       queueStats
	checkpointK uint64
}

func (q *Queue) snapshot() queueSnapshot {
	q.countLosses()
	progress := q.source.Progress()
	q.mu.Lock()
	defer q.mu.Unlock()

	lag, lagKnown := q.lagLocked(progress)
	stats := q.stats.clone()
	report := QueueReport{
		BufferedBytes:    progress.Buffered,
		CompleteThrough:  timestamp(q.through),
		HeldBy:           NullString(q.heldBy),
		K:                q.k,
		LastError:        q.lastError,
		Name:             q.name,
		OwnedHere:        progress.LeaseValid,
		Records:          stats.records,
		RecordsLost:      stats.lost,
		Redo:             q.redo,
		State:            q.state,
		TEnd:             timestamp(q.end),
		WindowsCommitted: stats.windows,
		PayloadBytes:     stats.payloadBytes,
		RecordOverhead:   stats.recordOverhead,
		Stuck:            q.stuckErrorLocked(),
	}

	for _, b := range stats.bytes {
		report.Bytes += b.n
	}
	if !progress.LeaseValid && (q.state == Restoring || q.state == Filling || q.state.Writing()) {
		report.State = Claiming // this node reclaims the queue as soon as the cluster responds
	}
	if q.owned {
		// Read under the lock, so that CompleteThrough is never above SafeTime.
		report.SafeTime = timestamp(q.reporter.opts.SafeTime())
		report.Partitions = progress.Partitions
		report.PayloadMBPerSecond = stats.throughput.current(q.since, q.reporter.opts.Now())
	}
	if lagKnown {
		report.LagSeconds = new(seconds(lag))
	}

	return queueSnapshot{
		QueueReport: report,
		owned:       q.owned,
		stopped:     q.stopped,
		since:       q.since,
		lag:         lag,
		maxWindow:   progress.MaxWindow,
		stats:       stats,
		checkpointK: q.checkpoint.k,
	}
}

// lossVisibility is how long a deleted queue stays in the status and the metrics after a loss, so
// that Prometheus has time to scrape the loss.
const lossVisibility = 15 * time.Minute

// LostRecently reports whether the queue has lost records within lossVisibility.
func (q *Queue) LostRecently() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return !q.lostAt.IsZero() && q.reporter.opts.Now().Sub(q.lostAt) < lossVisibility
}

// countLosses counts the lost records of an owned queue. It does not wait for the window that lists
// the losses, because that window cannot be committed while the bucket is down.
//
// Until a sink has reached its bucket, no queue has an owner, so the losses of every queue are
// counted.
func (q *Queue) countLosses() {
	var k uint64
	var owned bool
	q.update(func() { k, owned = q.k, q.owned && q.state != Claiming && q.state != Restoring })
	if !owned && !q.reporter.awaitsBucket() {
		return
	}
	unreported := q.source.UnreportedLosses()
	q.update(func() {
		if unreported > 0 && q.k == k { // otherwise a commit may have counted them meanwhile
			q.statsLocked().addUnreported(k, unreported)
		}
	})
}

// queueStats counts what this process has done for a queue.
type queueStats struct {
	windows, records, lost int64
	fetches, fetchErrors   int64
	bytes                  []formatBytes // almost always one element
	payloadBytes           int64
	recordOverhead         float64
	throughput             throughput
	mismatches             mismatchCounts
	// unreported is how many of the records in lost are not listed by any window up to unreportedK.
	unreported  int64
	unreportedK uint64
}

// formatBytes is the total size of the objects of one format.
type formatBytes struct {
	format string
	n      int64
}

// addUnreported records that a total of n records were lost after window k. It adds to s.lost only
// the part of n that earlier calls have not counted.
func (s *queueStats) addUnreported(k uint64, n int64) {
	if k != s.unreportedK { // another node has committed since
		s.unreportedK = k
		s.unreported = 0
	}
	s.lost += max(0, n-s.unreported)
	s.unreported = max(s.unreported, n)
}

func (s *queueStats) addWindow(c commit.CommittedWindow, lost int64) {
	s.windows++
	s.records += c.Pointer.Records
	s.mismatches = s.mismatches.plus(c)
	s.addUnreported(c.Pointer.K-1, lost)
	s.unreported -= lost
	s.unreportedK = c.Pointer.K
	i := slices.IndexFunc(s.bytes, func(b formatBytes) bool { return b.format == c.Intent.Format })
	if i < 0 {
		i = len(s.bytes)
		s.bytes = append(s.bytes, formatBytes{format: c.Intent.Format})
	}
	s.bytes[i].n += c.Pointer.Bytes
}

// clone returns a deep copy. The receiver may be nil.
func (s *queueStats) clone() (c queueStats) {
	if s != nil {
		c = *s
		c.bytes = slices.Clone(s.bytes)
	}
	return c
}
