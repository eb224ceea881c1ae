package sink

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"queen/commit"
	"queen/internal/record"
)

// Phases of a sink and states of a queue, as status shows them.
const (
	phaseStarting = "starting"
	phaseRunning  = "running"
	phaseStopped  = "stopped"
	phaseBackoff  = "backoff" // only in the sink's entry: it failed and will be replaced

	stateClaiming  = "claiming"
	stateHeld      = "held"
	stateRestoring = "restoring"
	stateFilling   = "filling"
	stateIntent    = "intent"
	stateUpload    = "upload"
	stateCommit    = "commit"
	stateDrained   = "drained"
	stateFenced    = "fenced"
	stateFailed    = "failed"
	stateMissing   = "missing"
	stateCrashed   = "crashed"
	stateReleased  = "released"
)

// status is what people see of a queue.
type status struct {
	mu      sync.Mutex
	state   string
	heldBy  string
	watched bool // owned here: counts for health
	redo    bool
	since   time.Time
	k       uint64
	end     record.Micros // tEnd of the last window; Beginning when there is none
	through record.Micros // complete up to here: it never goes back. Beginning when nothing is known
	done    *queueStats   // by this process; nil while it is nothing
	point   point
	fault   *fault // the last one
}

// point is the last checkpoint of a queue.
type point struct {
	k         uint64 // its window; 0 = there is none. An adoption assumes that the last one that was due was written
	written   bool   // by this process
	positions int    // in it
	missed    uint64 // window of the last one that this process could not write
}

// hear takes an event of the queue.
func (p *point) hear(event any) {
	switch e := event.(type) {
	case checkpointWritten:
		*p = point{k: e.k, written: true, positions: e.positions, missed: p.missed}
	case checkpointFailed:
		p.missed = e.k
	case restored:
		if e.due != p.missed && e.due > p.k {
			*p = point{k: e.due, missed: p.missed}
		}
	}
}

// queueStats are what a process has done for a queue.
type queueStats struct {
	windows, records, lost int64
	bytes                  []formatBytes // of objects, in the order in which the formats came up: nearly always one
	fetched, unfetched     int64         // calls for bodies, and those that failed
}

// formatBytes are the bytes of the objects of one format.
type formatBytes struct {
	format string
	n      int64
}

// window counts a window.
func (f *queueStats) window(c commit.Committed) {
	f.windows++
	f.records += c.Pointer.Records
	f.lost += lostRecords(c.Lost)
	i := slices.IndexFunc(f.bytes, func(b formatBytes) bool { return b.format == c.Intent.Format })
	if i < 0 {
		i = len(f.bytes)
		f.bytes = append(f.bytes, formatBytes{format: c.Intent.Format})
	}
	f.bytes[i].n += c.Pointer.Bytes
}

// allBytes is the sum over all formats.
func (f *queueStats) allBytes() (n int64) {
	for _, b := range f.bytes {
		n += b.n
	}
	return n
}

// fault is an error as people see it.
type fault struct {
	message string
	at      time.Time
}

// hear takes an event of the queue.
func (t *status) hear(event any, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.point.hear(event)
	switch e := event.(type) {
	case entered:
		t.state = e.state
	case claimed:
		t.heldBy = ""
		t.watched = true
		t.since = now
	case restored:
		if !t.watched { // the lease was kept while a crashed queue waited
			t.watched = true
			t.since = now
		}
		t.state = stateFilling
		t.k = e.at.K
		t.redo = e.at.Redo != nil
		t.end = record.Beginning
		if e.at.K > 0 {
			t.end = e.at.At
		}
		t.raiseThrough(e.at.At)
	case firstSeen:
		t.raiseThrough(e.ts)
	case windowCommitted:
		t.state = stateFilling
		t.redo = false
		t.k = e.c.Pointer.K
		t.end = e.c.Pointer.End
		t.doing().window(e.c)
		t.raiseThrough(e.c.Pointer.End)
	case heldElsewhere:
		t.state = stateHeld
		t.heldBy = e.holder
		t.forget()
	case queueMissing:
		t.state = stateMissing
		t.heldBy = ""
		t.forget()
	case fenced:
		t.state = stateFenced
		t.heldBy = e.holder
		t.forget()
		if e.twin {
			t.fail(fmt.Errorf("%w: %s", e.err, twinHint), now)
		} else {
			t.fail(e.err, now)
		}
	case drained:
		t.state = stateDrained
		t.forget()
	case released:
		t.state = stateReleased
		t.heldBy = ""
		t.forget()
	default:
		t.hearFault(event, now)
	}
}

// hearFault is for what goes wrong while the queue stays this node's. The caller holds the lock.
func (t *status) hearFault(event any, now time.Time) {
	switch e := event.(type) {
	case failed:
		t.state = stateFailed // still watched: its lag goes on growing
		t.fail(e.err, now)
	case crashed:
		t.state = stateCrashed // still watched, or a queue that crashes each minute would be green for ever
		t.fail(e.err, now)
	case waiting:
		t.fail(e.err, now)
	case lookFailed:
		if t.watched {
			t.fail(e.err, now)
		}
	case bodiesRead:
		if e.err != nil {
			t.doing().unfetched++
			t.fail(e.err, now)
		} else {
			t.doing().fetched++
		}
	}
}

func (t *status) fail(err error, now time.Time) { t.fault = &fault{message: err.Error(), at: now} }

// forget clears what is known only of a queue that runs here.
func (t *status) forget() { t.watched, t.through, t.redo = false, record.Beginning, false }

// doing returns the figures to add to. The caller holds the lock.
func (t *status) doing() *queueStats {
	if t.done == nil {
		t.done = &queueStats{}
	}
	return t.done
}

// figures returns what was done for the queue, and whether it runs here, which gives it gauges.
func (t *status) figures() (done queueStats, runs bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.done != nil {
		done = *t.done
		done.bytes = slices.Clone(done.bytes)
	}
	return done, t.watched && t.state != stateCrashed
}

// checkpoint returns the last checkpoint, and how many windows came after it.
func (t *status) checkpoint() (p point, age uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.point, t.k - min(t.k, t.point.k)
}

// now returns the state.
func (t *status) now() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.state
}

// leave is the end of a pass.
func (t *status) leave() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.state == stateIntent || t.state == stateUpload || t.state == stateCommit {
		t.state = stateFilling
	}
}

// raiseThrough raises what the queue is complete through. The caller holds the lock.
func (t *status) raiseThrough(m record.Micros) {
	t.through = max(t.through, m)
}

func lostRecords(lost []record.Range) (n int64) {
	for _, r := range lost {
		n += r.To - r.From + 1
	}
	return n
}

// Status returns the block `s3` of GET /status. Its keys come out in alphabetical order.
func (s *Sink) Status() any {
	s.mu.Lock()
	phase := s.phase
	started := s.started
	u := s.unit
	s.mu.Unlock()
	var uptime int64
	if phase == phaseRunning {
		uptime = s.o.Now().Sub(started).Milliseconds()
	}
	entry := s.report()
	for k, v := range map[string]any{
		"tenant": s.cfg.Tenant, "source": "env", "cluster": nil, "phase": phase, "error": nil, "restarts": u.restarts,
		"lastExit": text(short(u.lastExit)), "uptimeMs": uptime, "backoffMs": u.backoff.Milliseconds(),
	} {
		entry[k] = v
	}
	if phase == phaseBackoff {
		phase = phaseRunning // the block's own phase knows no other
	}
	return map[string]any{
		"mode": "in-process", "phase": phase, "threads": s.cfg.Threads,
		"controlPlane": map[string]any{"error": nil},
		"sinks":        []any{entry},
	}
}

// report is what the sink says of itself.
func (s *Sink) report() map[string]any {
	bucket, reachable := s.bucket.report()
	bucket["name"], bucket["endpoint"], bucket["region"], bucket["prefix"] = s.cfg.Bucket, s.cfg.Endpoint, s.cfg.Region,
		s.cfg.Prefix
	health, healthy := s.health()
	rows := []any{}
	held := 0
	all := s.all()
	for _, q := range all {
		row, owned := q.report()
		if owned {
			held++
		}
		rows = append(rows, row)
	}
	s.mu.Lock()
	running := s.phase == phaseRunning
	s.mu.Unlock()
	return map[string]any{
		"ok": healthy && reachable, "sink": s.cfg.Name, "instance": s.cfg.Instance, "version": Version,
		"running": running,
		"bucket":  bucket, "format": s.pins.Format, "compression": s.pins.Compression, "layout": s.pins.Layout,
		"align":     s.pins.Align,
		"health":    health,
		"placement": s.placement(len(all), held),
		"memory":    map[string]any{"bufferedBytes": s.shared.budget.Used(), "limitBytes": s.cfg.MemoryBytes},
		"queues":    rows,
	}
}

// report is the queue's row.
func (q *queueRunner) report() (row map[string]any, owned bool) {
	owned = q.lease.Check() == nil // a node that is cut off is told nothing, but its lease expires all the same
	q.mu.Lock()
	lag, lagKnown := q.lag()
	buffered := q.buffered()
	partitions := q.partitions
	q.mu.Unlock()
	t := &q.status
	done, _ := t.figures()
	t.mu.Lock()
	defer t.mu.Unlock()
	safe := q.s.o.Log.SafeTime() // read under the lock, so that completeThrough is never above it
	state := t.state
	if !owned && slices.Contains([]string{stateRestoring, stateFilling, stateIntent, stateUpload, stateCommit}, state) {
		state = stateClaiming // it claims the queue as soon as the log answers
	}
	row = map[string]any{
		"name": q.name, "ownedHere": owned, "heldBy": text(t.heldBy), "state": state, "k": t.k, "tEnd": moment(t.end),
		"completeThrough": moment(t.through), "safeTime": nil, "lagSeconds": nil, "redo": t.redo,
		"bufferedBytes": buffered,
		"partitions":    0, "windowsCommitted": done.windows, "records": done.records, "bytes": done.allBytes(),
		"recordsLost": done.lost, "lastError": nil,
	}
	if t.watched {
		row["safeTime"], row["partitions"] = moment(safe), partitions
	}
	if lagKnown {
		row["lagSeconds"] = seconds(lag)
	}
	if t.fault != nil {
		row["lastError"] = map[string]any{"at": iso(t.fault.at), "message": t.fault.message}
	}
	return row, owned
}

// seconds is a duration of whole microseconds as people write it: 2.595, where Duration.Seconds
// says 2.5949999999999998.
func seconds(d time.Duration) float64 { return float64(d.Microseconds()) / 1e6 }

// buffered is the weight of the open window in bytes. The caller holds the lock.
func (q *queueRunner) buffered() int64 {
	a := q.current()
	if a == nil {
		return 0
	}
	return a.cutter.Status().Weight
}

// shortest is how many characters of a text status shows.
const shortest = 512

// short cuts a text to what status shows of it.
func short(s string) string {
	if r := []rune(s); len(r) > shortest {
		return string(r[:shortest])
	}
	return s
}

func text(s string) any {
	if s == "" {
		return nil
	}
	return s
}

func moment(m record.Micros) any {
	if m == record.Beginning {
		return nil
	}
	return m.ISO()
}
