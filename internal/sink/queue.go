package sink

import (
	"context"
	"sync"
	"time"

	"queen/commit"
	"queen/encode"
	"queen/internal/record"
	"queen/internal/sinkapi"
	"queen/source"
	"queen/stages"
	"queen/upload"
	"queen/window"
)

// queueRunner is one queue of a sink.
//
// Most queues have nothing to do most of the time, so a queue is a row (this struct) and has no
// goroutine: discovery reads the headers of new appends into the row's open window. When there is
// work (a lease to claim, a window that is due or has to be redone) the row gets a goroutine, which
// runs live until nothing is left to do. One run of the pipeline is a pass. The number of live rows
// is limited; the others wait in line (activity.go).
//
//	look ---- missing, held by another node, name refused ----> timer, look again
//	  | lease acquired
//	adopt (read the rows) --- no window due ---> idle row; discovery fills its window and wakes it
//	  | a window is due
//	pass: headers -> window -> begin -> encode -> upload -> finish
//	  | all due windows committed -> idle row
//	  | retry         -> timer, adopt again, next pass: an open intent is redone
//	  | lease lost    -> wait a TTL, look again
//	  | failed        -> wait 60 s, look again
//
// Locking: the fields above mu never change, or have a lock of their own. live shares those below
// it with discovery (wake), the refresh of leases (lostLease), the list of queues (compare,
// forget), a drain, and status and metrics. Do not wait for a request or a goroutine while holding
// mu. The locks of feeds, the cutter, the sink, the listeners and the broker's applied state may be
// taken under mu, never the other way round. So discovery holds no lock when it calls wake.
type queueRunner struct {
	s      *Sink
	name   string
	lease  *commit.Lease
	status status // what people see

	mu         sync.Mutex
	activity   activity
	woken      bool        // there is something new since live last looked
	draining   bool        // the sink stops, and this row has been told
	leaving    bool        // it is being given back to the other nodes (give.go)
	cutShort   bool        // it leaves without finishing its open window: the next owner redoes that
	owned      bool        // this process held the lease when it last looked
	called     bool        // placement wants this node to claim it
	looked     bool        // a claim by this process has been answered
	adopted    *adopted    // from the last adoption; nil before the first
	pass       *pass       // the one that is running; nil when none is
	timer      *time.Timer // ends the sleep
	partitions int         // at the last count
	failures   int         // consecutive failed attempts; a committed window, a finished pass or a rest resets it
	faults     int         // the same for data faults, but a rest does not reset it
	nameNoted  bool        // noteName has looked at its name
	bucketTold uint64      // last window for which a changed bucket was logged
}

// adopted is what the rows said when this process last read them, and the open window that goes on
// from there. prepare makes it, and run uses it. The fields at, entering and stale change, under
// the queue's lock.
type adopted struct {
	q      *queueRunner
	info   sinkapi.QueueInfo
	ledger *commit.Ledger
	cutter *window.Cutter // the open window: filled by discovery, or by the pass that runs
	feed   *source.Feed
	at     commit.Position // where the last committed window ends; its Manifest is not kept

	// no window is committed under the present prefix yet: another life of the queue may have left
	// some there (checkFresh)
	entering bool
	stale    bool // the rows may have changed, or the queue is another one now: adopt again
	unread   bool // the queue starts at its beginning, and none of its records has been read yet (reading)
}

// pass is the handle on one run of the pipeline, for those who may have to end it.
type pass struct {
	cancel context.CancelCauseFunc
	stop   chan struct{} // closed by drain
	once   sync.Once
}

// drain ends the reading. What is in the pipeline already is finished.
func (p *pass) drain() { p.once.Do(func() { close(p.stop) }) }

// run is one pass. It reads on from where the open window has been filled, up to the ceiling, and
// writes every window that is due. It returns nil when all of these are committed.
func (q *queueRunner) run(ctx context.Context, a *adopted) error {
	if err := q.checkFresh(ctx, a); err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	p := q.enter(a, cancel)
	defer q.leave()
	defer q.guardLease(ctx, cancel)()

	slot := &reservation{q: q}
	defer slot.Give()
	options := q.commitOptions(a.ledger, slot)
	headers := source.Headers{
		Log:   q.s.o.Log,
		Queue: a.info.ID,
		From:  a.cutter.From(),
		Guard: q.s.cfg.SafeGuard,
		Drain: p.stop,
	}
	up := upload.NewStage(q.s.uploadOptions(q.client()))
	defer up.Close(ctx)
	finish := commit.NewFinish(options)

	r := stages.NewPipeline(ctx)
	stages.Source(r, "headers", headers.Generate).
		Via(stages.Via(r, "window", noting(a.cutter, a.reading), 1)).
		Via(stages.Via(r, "begin", noting(commit.NewBegin(options), q.cut), 0)).
		Via(stages.Via(r, "encode", noting(q.s.shared.encoders.around(q.encoder()), q.uploading), 0)).
		Via(stages.Via(r, "upload", up, 1)).
		To(stages.Sink(r, "finish", q.committing(finish)))
	return r.Wait()
}

// runLoop is what the queue's goroutine runs. It returns when there is nothing to do, or nothing
// before a timer ends, or when others in line go first.
func (q *queueRunner) runLoop(ctx context.Context) {
	for q.beginIteration() {
		if q.handoffReady() {
			q.handOver(ctx)
			return
		}
		ended, err := q.attempt(ctx)
		if ended {
			return
		}
		if err == nil {
			continue
		}
		v := q.capHandoffDelay(q.handleError(ctx, err))
		if q.sleep(v) {
			return
		}
		// The sink stops and a window is open: it is tried again until the grace is over.
		if q.s.backoff.Wait(ctx, v.wait) != nil {
			q.sleep(retryDecision{wait: never, rest: true})
			return
		}
	}
}

// attempt prepares the queue and runs a pass if one is due. ended says that the goroutine is not
// needed any more: the row rests, or is back in line. A panic comes back as an error, so that it
// stops this queue and neither the others nor the broker.
func (q *queueRunner) attempt(ctx context.Context) (ended bool, err error) {
	var a *adopted
	var fresh, due bool
	err = stages.CatchPanic(func() (err error) {
		if a, fresh, err = q.prepare(ctx); err == nil {
			due, err = q.due(ctx, a)
		}
		return err
	})
	switch {
	case err != nil:
		return false, err
	case !due:
		return q.markIdle(a), nil
	case fresh && q.yieldWorker():
		// queues in line may only have to be claimed, which is quick; writing this window is not
		return true, nil
	}
	if err := stages.CatchPanic(func() error { return q.run(ctx, a) }); err != nil {
		return false, err
	}
	q.settle()
	return q.yieldWorker(), nil
}

// due reports whether a pass has to run. When the sink stops or the queue leaves, only a window
// that has to be redone or was forced to close is worth one.
func (q *queueRunner) due(ctx context.Context, a *adopted) (bool, error) {
	if q.s.stopping() || q.handingOff() {
		return a.cutter.Wanted(), nil
	}
	return a.feed.Fill(ctx)
}

// enter notes that a pass begins. If reading has to end anyway, it does not start, and the pass
// only finishes what is open.
func (q *queueRunner) enter(a *adopted, cancel context.CancelCauseFunc) *pass {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.pass = &pass{cancel: cancel, stop: make(chan struct{})}
	a.cutter.Pause(false)
	if q.s.stopping() || q.leaving || a.stale {
		q.pass.drain()
	}
	return q.pass
}

// leave notes that the pass has ended.
func (q *queueRunner) leave() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.status.leave()
	q.pass = nil
}

// settle notes that a pass has committed all its windows.
func (q *queueRunner) settle() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.failures = 0
	q.faults = 0
}

// read reads bodies of appends from the log.
func (q *queueRunner) read(
	ctx context.Context, list *record.Listing, appends []record.Append, into func(int, record.Body) error,
) error {
	err := q.s.o.Log.Bodies(ctx, list, appends, into)
	if ctx.Err() == nil {
		q.s.emit(q, bodiesRead{err: err})
	}
	return err
}

func (q *queueRunner) encoder() *encode.Stage {
	return encode.New(q.s.shared.formats.Lookup, q.read, q.s.shared.pace.Readers(q.s.need.readers), &q.s.shared.chunks,
		q.s.cfg.Tenant)
}

// committing is the last step of the pipeline: it commits an uploaded window.
func (q *queueRunner) committing(finish *commit.CommitStage) func(context.Context, *stages.Uploaded) error {
	return func(ctx context.Context, up *stages.Uploaded) error {
		q.s.emit(q, entered{state: stateCommit})
		return finish.Do(ctx, up)
	}
}

// committed is called when a window is committed. It resets the count of failures. The end of a
// pass alone would not do: the pass of a busy queue may never end.
func (q *queueRunner) committed(c commit.Committed) {
	q.mu.Lock()
	q.adopted.moveTo(commit.Position{K: c.Pointer.K, At: c.Pointer.End, Manifest: c.Pointer.Manifest})
	q.failures = 0
	q.faults = 0
	if q.pass != nil && q.s.lined() {
		q.pass.drain() // others are in line: the rest of this backlog waits for its next turn
		q.adopted.cutter.Pause(true)
	}
	q.mu.Unlock()
	q.s.emit(q, windowCommitted{c: c})
}

func (q *queueRunner) commitOptions(ledger *commit.Ledger, slot *reservation) commit.Options {
	return commit.Options{
		Ledger:   ledger,
		Turns:    commit.NewTurns(),
		Pins:     q.s.pins,
		Latency:  requestDeadline,
		Finisher: finisher{q: q},
		Sort:     window.Sort,
		Known:    q.s.known,
		Crash:    q.s.crash,
		Slot:     slot,
		Check:    q.checkBegin,
		After:    q.checkpointing(slot),
	}
}

// finisher looks in the bucket for windows that an earlier life has uploaded completely.
type finisher struct{ q *queueRunner }

var _ commit.UploadFinder = finisher{}

func (f finisher) Finished(ctx context.Context, job *stages.Job) (*stages.Uploaded, bool, error) {
	s := f.q.s
	if in := job.Intent; (in.Bucket != s.pins.Bucket || in.Endpoint != s.pins.Endpoint) && f.q.tellBucket(in.K) {
		s.emit(f.q, bucketChanged{in: in})
	}
	up, ok, err := f.q.client().Finished(ctx, upload.Identity{
		Sink:   s.cfg.Name,
		Tenant: s.cfg.Tenant,
		Queue:  f.q.name,
	}, job.Intent)
	if ok {
		s.emit(f.q, foundFinished{k: job.Intent.K})
	}
	return up, ok, err
}

// tellBucket reports whether the log still has to say that the bucket has changed since window k
// was begun. That is so once, however often the window is redone.
func (q *queueRunner) tellBucket(k uint64) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	told := q.bucketTold
	q.bucketTold = k
	return told != k
}
