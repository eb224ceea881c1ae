package commit

import (
	"context"
	"errors"
	"fmt"
	"time"

	"queen/internal/record"
	"queen/internal/sinkapi"
	"queen/stages"
)

// Crash points of this package (contract S15).
const (
	AfterIntent  = "after_intent"
	BeforeCommit = "before_commit"
	AfterCommit  = "after_commit"
)

// OutputSpec are the values that shape the bytes and keys of the windows that this process begins;
// an intent records them (contract B1).
type OutputSpec struct {
	Format, Compression      string
	Level                    int
	Layout, Align            string
	Prefix, Bucket, Endpoint string
	Writer, Encoder          string
}

// UploadFinder looks for a window that an earlier life uploaded completely.
type UploadFinder interface {
	// Finished returns the upload that fits the intent, or false when the bucket holds none. A look
	// that failed is an error.
	Finished(ctx context.Context, job *stages.Job) (*stages.Uploaded, bool, error)
}

// Turns lets one window at a time through Begin to Finish.
type Turns chan struct{}

// NewTurns returns the turns of one pass.
func NewTurns() Turns { return make(Turns, 1) }

func (t Turns) take(ctx context.Context) error {
	select {
	case t <- struct{}{}:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (t Turns) give() { <-t }

// Options is what Begin and Finish of one pass need besides the ledger.
type Options struct {
	Ledger *Ledger
	Turns  Turns
	Pins   OutputSpec
	// how long a request of the old owner may still be in flight; a window waits for it before
	// another encoder redoes it
	Latency  time.Duration
	Finisher UploadFinder
	// Known reports whether this binary can write the intent: as it is, with another encoder (then
	// repinned differs), or not at all (then err is a whole sentence).
	Known func(in sinkapi.Intent) (repinned sinkapi.Intent, err error)
	Crash func(point string)
	// Check is called right before the intent of a new window is written, and returns the queue as
	// it is by then. Its error ends the pass, and nothing is written. nil = the queue is taken as
	// it was when adopted.
	Check func(ctx context.Context, w stages.Window) (sinkapi.QueueInfo, error)
	// After is called when a window is committed, while its turn and its slot are still held. nil
	// does nothing.
	After func(ctx context.Context, c Committed)
	// Slot is the memory to write one window. All of it is taken before the intent (no
	// hold-and-wait), and Finish gives it back.
	Slot Slot
}

// Slot is one window's share of the node's memory: Take waits for all that the window needs. Give
// is safe without Take, and twice.
type Slot interface {
	Take(ctx context.Context, w stages.Window) error
	Give()
}

// IntentStage fixes a window: it writes the intent (or finds it, in a redo). When this node has
// applied the intent, IntentStage lists the window from a view in which that intent is the open
// one.
type IntentStage struct {
	o Options
	g *Ledger
}

var _ stages.Stage[stages.Window, *stages.Job] = (*IntentStage)(nil)

// NewBegin returns the stage.
func NewBegin(o Options) *IntentStage { return &IntentStage{o: o, g: o.Ledger} }

// Do waits for the queue's turn and emits one job for a window. The turn is given back by Finish.
func (b *IntentStage) Do(ctx context.Context, w stages.Window, emit func(*stages.Job) error) error {
	if err := b.o.Turns.take(ctx); err != nil {
		return err
	}
	if err := b.o.Slot.Take(ctx, w); err != nil {
		return err
	}
	job := &stages.Job{Queue: b.g.queue, Redo: w.Reason == stages.Redo}
	var err error
	if job.Redo {
		err = b.redo(ctx, w, job)
	} else {
		err = b.first(ctx, w, job)
	}
	if err == nil && job.Finished == nil {
		err = b.list(ctx, job)
	}
	if err != nil {
		return fmt.Errorf("begin window %d of %s: %w", w.K, b.g.queue.Name, err)
	}
	return emit(job)
}

// Drain has nothing left to emit.
func (b *IntentStage) Drain(context.Context, func(*stages.Job) error) error { return nil }

func (b *IntentStage) first(ctx context.Context, w stages.Window, job *stages.Job) error {
	if b.g.open != nil || w.K != b.g.k+1 {
		return errData("window %d does not follow the pointer at %d", w.K, b.g.k)
	}
	p := b.o.Pins
	job.Intent = sinkapi.Intent{
		K:           w.K,
		Start:       w.KeyStart,
		End:         w.End,
		At:          record.MicrosOf(b.g.store().Now()).ISO(),
		Format:      p.Format,
		Compression: p.Compression,
		Level:       p.Level,
		Layout:      p.Layout,
		Align:       p.Align,
		Prefix:      p.Prefix,
		Bucket:      p.Bucket,
		Endpoint:    p.Endpoint,
		Writer:      p.Writer,
		Encoder:     p.Encoder,
	}
	if w.Start != record.Beginning {
		job.Intent.From = &w.Start
	}
	queue := b.g.queue
	if b.o.Check != nil {
		var err error
		if queue, err = b.o.Check(ctx, w); err != nil {
			return err
		}
	}
	job.Intent.Key = queue.Key
	if err := b.intent(ctx, job.Intent); err != nil {
		return err
	}
	b.o.Crash(AfterIntent)
	return nil
}

// redo continues with the open intent as it was written, whatever the present settings say.
func (b *IntentStage) redo(ctx context.Context, w stages.Window, job *stages.Job) error {
	if b.g.open == nil || b.g.open.K != w.K {
		return errData("window %d is to be redone and its intent is not open", w.K)
	}
	job.Intent = *b.g.open
	repinned, err := b.known(job.Intent)
	if err != nil {
		return errFatal("window %d was begun with values this binary does not know: %w", w.K, err)
	}
	if safe := b.g.store().Log.SafeTime(); job.Intent.End > safe {
		// Such a window may still get new records, so two listings of it may differ (contract S5).
		return errFatal("the row %s ends window %d at %s and the log's safe time is %s: no sink wrote that; "+
			"restore the row or delete it",
			b.g.key(intent), w.K, job.Intent.End.ISO(), safe.ISO())
	}
	up, ok, err := b.o.Finisher.Finished(ctx, job)
	if err != nil {
		return err
	}
	if ok {
		up.Job, job.Finished = job, up
		return nil
	}
	if repinned != job.Intent {
		// This encoder puts different bytes under the same keys. So record that first, and let the
		// old owner's requests that are still in flight land before ours.
		repinned.NotBefore = b.g.store().Log.SafeTime().Add(b.o.Latency)
		job.Intent = repinned
		if err := b.intent(ctx, repinned); err != nil {
			return err
		}
	}
	return b.await(ctx, w, job.Intent.NotBefore)
}

// known calls Known, unless the intent has something that no binary may accept (contract B1).
func (b *IntentStage) known(in sinkapi.Intent) (sinkapi.Intent, error) {
	if in.Unknown != "" {
		return in, errors.New(in.Unknown)
	}
	return b.o.Known(in)
}

// await waits until the safe time has reached t; before that, a request of the old owner may still
// be in flight. t is on the log clock: if this process ends, the next one waits for the rest, and a
// drain does not shorten the wait. The safe time from which t was computed is not older than our
// claim of the queue, because the rows of this pass were read through the log after the claim, and
// the old owner begins no request after that. The log clock may leap, which makes no request
// faster. So whatever was left of the wait when this process first saw t also has to pass on its
// own clock.
//
// The slot is given back during the wait, since nothing is written.
func (b *IntentStage) await(ctx context.Context, w stages.Window, t record.Micros) error {
	store := b.g.store()
	quiet := b.g.quietFor(t)
	for waited := false; ; waited = true {
		left := max(t.Sub(store.Log.SafeTime()), quiet.Sub(store.Now()))
		if left <= 0 && waited {
			return b.o.Slot.Take(ctx, w)
		}
		if left <= 0 {
			return nil
		}
		if !waited {
			b.o.Slot.Give()
		}
		if err := b.g.lease.Check(); err != nil {
			return err
		}
		if err := pause(ctx, min(left, time.Second)); err != nil {
			return err
		}
	}
}

func (b *IntentStage) intent(ctx context.Context, in sinkapi.Intent) error {
	value, err := sinkapi.MarshalEntry(in)
	if err != nil {
		return err
	}
	if _, err := b.g.write(ctx, "intent", intent, value); err != nil {
		return err
	}
	b.g.open = &in
	return nil
}

// list waits until this node has applied the intent, and lists the window.
func (b *IntentStage) list(ctx context.Context, job *stages.Job) error {
	wait := time.Millisecond
	for {
		l, err := b.g.store().Log.Listing(ctx, b.g.queue.ID, b.g.store().Sink, job.Intent.K)
		if err == nil {
			if l.K != job.Intent.K || l.End != job.Intent.End {
				return errData("the log lists window %d up to %d, the intent says %d up to %d",
					l.K, l.End, job.Intent.K, job.Intent.End)
			}
			job.Listing = l
			return nil
		}
		if !errors.Is(err, sinkapi.ErrNoIntent) {
			return fmt.Errorf("list: %w", err)
		}
		// Another owner may have committed the window meanwhile; then the intent never opens here
		// and the lease says why.
		if err := b.g.lease.Check(); err != nil {
			return err
		}
		if err := pause(ctx, wait); err != nil {
			return err
		}
		wait = min(2*wait, 100*time.Millisecond)
	}
}

// pause waits for d or until ctx ends, even while the process is stopping.
func pause(ctx context.Context, d time.Duration) error { return Backoff{}.Wait(ctx, d) }
