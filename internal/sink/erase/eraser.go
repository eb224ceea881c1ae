package erase

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"queen/encode"
	"queen/internal/base/retry"
	"queen/internal/iceberg"
	"queen/internal/sinkstate"
	"queen/stages"
	"queen/stages/record"
	"queen/upload"
	"queen/upload/s3client"
)

const (
	// sliceTime is how long a slice begins further work. The queue's table takes no windows meanwhile.
	sliceTime = 20 * time.Second
	// The delay after an error doubles from firstRetry on, up to lastRetry. After a file that cannot be changed, it
	// doubles up to lastFileRetry.
	firstRetry    = time.Second
	lastRetry     = 15 * time.Second
	lastFileRetry = 5 * time.Minute
	// maxReasonRunes limits a text in the entry, which may quote the store or a file.
	maxReasonRunes = 600
)

// Env is what an Eraser uses of the node that owns the queue.
type Env struct {
	Entry
	Local sinkstate.LocalKV
	Clock stages.Now

	// Windows has a client that sends requests only under the queue's lease, and notes them in Unanswered.
	Windows    upload.Lake
	Unanswered *s3client.Unanswered
	Upload     upload.StageOptions // with the same client
	Formats    encode.Registry
	Format     encode.Format // of the sink; its level applies to every file with the same compression

	// Table is the queue's table, which the sink publishes only if CatchUp is not nil. CatchUp returns once the table
	// has every window that is committed at the call. Nobody else publishes windows during a call of the Eraser.
	Table   *iceberg.Publisher
	CatchUp func(context.Context) error
	// InGlue reports whether readers of AWS Glue see a version of the table, or a later one.
	InGlue func(ctx context.Context, version int64) bool

	// Dir holds the files that are being read and written, which have no name. "" is the system's directory.
	// Room, which may be nil, returns how many bytes its disk may still take.
	Dir  string
	Room func() int64
	// Ended is called when this node has stored that an erasure is done or refused.
	Ended func(sinkstate.ErasureProgress)
	// Reserve calls fn with bytes of the memory budget, or fails at once. It may cancel fn at any time.
	Reserve func(ctx context.Context, bytes int64, fn func(context.Context, Permit) error) error
}

// Permit is the memory that Env.Reserve has granted.
type Permit interface {
	// Grow makes the permit hold at least this many bytes in all, or fails at once. Calls must not overlap.
	Grow(bytes int64) error
	// Progress says that the work has not stalled. It is cheap, and safe for concurrent use.
	Progress()
}

// Eraser does the owner's work for the erasures of one queue. It must not be called concurrently.
type Eraser struct {
	env Env
	session

	// These are valid during a slice.
	state    *state
	deadline time.Time

	// These are valid within withMemory.
	named     record.Runs
	permit    Permit
	transfers *semaphore.Weighted // limits the objects that are worked on at once
	codec     *semaphore.Weighted // lets one file at a time be decoded, or be uploaded in parts

	memoryMu sync.Mutex
	memory   memoryNeeds
}

// session is what an Eraser remembers of one erasure between its slices. The next owner finds it out again.
type session struct {
	id         record.Micros
	isLocated  bool
	windows    []window
	unfinished record.Runs     // see locateWindows
	counted    map[string]bool // the compacted files that the check has read
	pass       pass
	failures   int // in a row

	// No write of the hint that is older than the table's version hintVersion arrives after hintSafeAt.
	hintVersion int64
	hintSafeAt  time.Time
}

// New returns an Eraser. It sends no request.
func New(env Env) *Eraser {
	return &Eraser{env: env, transfers: semaphore.NewWeighted(maxTransfers), codec: semaphore.NewWeighted(1)}
}

// fileError says that a file cannot be read or changed, and that a retry is unlikely to help.
type fileError struct {
	key    string
	reason error
}

func (e *fileError) Error() string { return fmt.Sprintf("%s: %v", e.key, e.reason) }

func fileErrorf(key, format string, args ...any) error {
	return &fileError{key: key, reason: fmt.Errorf(format, args...)}
}

// waitError says that the work can go on after a delay.
type waitError struct {
	delay time.Duration
	what  string
}

func (e *waitError) Error() string { return e.what }

// errSliceOver means that the next slice can go on at once.
var errSliceOver = errors.New("the slice is over")

// Step works on the queue's erasure for a slice, and returns how long to wait before the next call. The wait ends early
// if someone else changes the entry, whose version Step returns too. The error is only for the log.
func (e *Eraser) Step(ctx context.Context) (delay time.Duration, version uint64, err error) {
	s, err := e.env.load(ctx)
	if err != nil {
		return firstRetry, 0, err
	}
	if !s.NeedsOwner() {
		return lastRetry, s.version, nil
	}

	if s.ID != e.id {
		e.session = session{id: s.ID, counted: map[string]bool{}}
		e.memory = memoryNeeds{}
	}
	e.state = s
	e.deadline = e.env.Clock().Add(sliceTime)
	before := s.ErasureProgress
	s.Waiting = ""

	delay, err = e.handle(ctx, stages.CatchPanic(func() error { return e.run(ctx) }))
	if s.NeedsOwner() && s.ErasureProgress != before && !errors.Is(err, errChanged) {
		err = cmp.Or(err, e.save(ctx))
	}
	if errors.Is(err, errChanged) {
		return firstRetry, 0, nil
	}
	return delay, s.version, err
}

func (e *Eraser) save(ctx context.Context) error { return e.env.store(ctx, e.state) }

// end stores a final state, and deletes the names of the records.
func (e *Eraser) end(ctx context.Context, final sinkstate.ErasureState) error {
	s := e.state
	pieces := e.env.replacePieces(s.Pieces, nil)
	s.State = final
	s.Step = ""
	s.Pieces = 0
	s.Failure = nil
	s.FinishedAt = e.env.Now()
	if err := e.env.store(ctx, s, pieces...); err != nil {
		return err
	}

	e.session = session{}
	e.env.Ended(s.ErasureProgress)
	return nil
}

// handle notes in the state what the error of a slice means, and returns the delay before the next slice.
func (e *Eraser) handle(ctx context.Context, err error) (time.Duration, error) {
	s := e.state
	refusal, isRefusal := errors.AsType[sinkstate.Refusal](err)
	failure, isFailure := errors.AsType[*fileError](err)
	wait, isWait := errors.AsType[*waitError](err)
	backoff := retry.Backoff{First: firstRetry, Max: lastRetry}

	switch {
	case err == nil || errors.Is(err, errSliceOver):
		e.failures = 0
		return 0, nil
	case errors.Is(err, errChanged):
		return 0, err
	case isWait:
		s.Waiting = wait.what
		return wait.delay, nil
	case isRefusal && (s.isUnchanged() || refusal == errOutdated):
		s.Refusal = string(refusal)
		return 0, e.end(ctx, sinkstate.ErasureRefused)
	case isFailure && s.isUnchanged():
		s.Refusal = fmt.Sprintf("nothing was erased, because of the file %s: %.*s",
			failure.key, maxReasonRunes, failure.reason)
		return 0, e.end(ctx, sinkstate.ErasureRefused)
	case isFailure:
		reason := fmt.Sprintf("%.*s", maxReasonRunes, failure.reason)
		s.Failure = &sinkstate.SkippedFile{Key: failure.key, Reason: reason}
		backoff.Max = lastFileRetry
	default:
		s.Waiting = fmt.Sprintf("%.*s", maxReasonRunes, err)
	}

	e.failures++
	return backoff.Delay(e.failures - 1), err
}

// isUnchanged reports whether the erasure has changed nothing so far, so that it can still be refused.
func (s *state) isUnchanged() bool {
	return s.State == sinkstate.ErasureChecking || (s.Step == sinkstate.EraseFromLog && s.Next == 0)
}

// run goes on with the check or the steps until they end, or until it returns an error.
func (e *Eraser) run(ctx context.Context) error {
	s := e.state
	if e.env.isOutdated(s) {
		return errOutdated
	}
	if err := e.prepareTable(ctx); err != nil {
		return err
	}
	if !e.isLocated {
		if err := e.withMemory(ctx, 0, e.locateWindows); err != nil {
			return err
		}
	}

	if s.State == sinkstate.ErasureChecking {
		if err := e.withMemory(ctx, iceberg.ReadMemory, func(limited context.Context) error {
			return e.check(ctx, limited)
		}); err != nil {
			return err
		}
		s.State = sinkstate.ErasureChecked
		return e.save(ctx)
	}

	steps := []struct {
		step, next sinkstate.ErasureStep
		run        func(context.Context) error
	}{
		{step: sinkstate.EraseFromLog, next: sinkstate.EraseFromManifests, run: e.eraseFromLog},
		{step: sinkstate.EraseFromManifests, next: sinkstate.EraseFromTable, run: e.markManifests},
		{step: sinkstate.EraseFromTable, next: sinkstate.EraseFromObjects, run: e.eraseFromTable},
	}
	for _, step := range steps {
		if s.Step != step.step {
			continue
		}
		if err := step.run(ctx); err != nil {
			return err
		}

		s.Failure = nil
		s.begin(step.next)
		if err := e.save(ctx); err != nil {
			return err
		}
	}

	if err := e.eraseFromObjects(ctx); err != nil {
		return err
	}
	return e.end(ctx, sinkstate.ErasureDone)
}

// eraseFromLog stores the cutoff, and waits until retention has applied it.
func (e *Eraser) eraseFromLog(ctx context.Context) error {
	s := e.state
	return e.withMemory(ctx, 0, func(limited context.Context) error {
		if s.isUnchanged() {
			// The operator may have taken hours to confirm, and a group may have gone back meanwhile.
			if err := e.inspectLog(limited); err != nil {
				return err
			}
			if err := e.probeOverwrite(limited); err != nil {
				return err
			}

			if s.Log.Named > 0 {
				s.Cutoff = max(s.Cutoff, s.Last+1)
			}
			s.Next = s.First
			if err := e.save(ctx); err != nil {
				return err
			}
		}

		deadLetters, err := e.env.Log.Erase(limited, s.Queue, e.named)
		s.DeadLetters += deadLetters
		return err
	})
}

// inspectLog sets the state's Log.
func (e *Eraser) inspectLog(ctx context.Context) error {
	from, err := e.findOldestRecord(ctx)
	if err != nil {
		return err
	}
	e.state.Log, err = e.env.Log.Inspect(ctx, e.state.Queue, e.named, from, e.state.TrimLog)
	return err
}

func (e *Eraser) markManifests(ctx context.Context) error {
	if err := e.forEachWindow(ctx, e.markWindow); err != nil {
		return err
	}
	e.state.Generation++
	return nil
}

// eraseFromObjects first repeats the table's step, in case the table has been built again since the last slice.
func (e *Eraser) eraseFromObjects(ctx context.Context) error {
	if err := e.eraseFromTable(ctx); err != nil {
		return err
	}
	return e.forEachWindow(ctx, func(ctx context.Context, w window) error {
		return e.rewriteWindow(ctx, w, e.recordsOf(w))
	})
}

// Settle finds out which content the objects of window k have, after an iceberg.ReplacingError. It needs no
// erasure, whose entry may have been lost with all disks.
func (e *Eraser) Settle(ctx context.Context, k uint64) error {
	return e.reserve(ctx, 0, func(ctx context.Context) error {
		m, err := e.env.Windows.OpenManifest(ctx, k)
		if m == nil {
			return err
		}
		w := windowOf(m)
		if err := e.needManifest(w); err != nil {
			return err
		}
		return e.rewriteWindow(ctx, w, nil)
	})
}

func (e *Eraser) isSliceOver() bool { return !e.env.Clock().Before(e.deadline) }
