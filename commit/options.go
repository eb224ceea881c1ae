package commit

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/semaphore"

	"queen/stages"
	"queen/stages/sinkapi"
	"queen/stages/typed"
)

// Crash points are the places at which tests stop the process to check recovery.
const (
	PointAfterIntent  = "after_intent"
	PointBeforeCommit = "before_commit"
	PointAfterCommit  = "after_commit"
)

// OutputSpec holds the settings that determine the bytes and keys of new windows. Each intent
// records these settings, so that a redo writes the same objects after the settings have changed.
type OutputSpec struct {
	Format, Compression      string
	Level                    int
	Layout, Align            string
	Prefix, Bucket, Endpoint string
	Writer, Encoder          string
}

// Format names an encoding of objects. encode.Format implements it.
type Format interface {
	Name() string
	Compression() string
	Level() int
	Writer() string
	Encoder() string
}

// WithFormat returns a copy of s whose format fields describe f.
func (s OutputSpec) WithFormat(f Format) OutputSpec {
	s.Format = f.Name()
	s.Compression = f.Compression()
	s.Level = f.Level()
	s.Writer = f.Writer()
	s.Encoder = f.Encoder()
	return s
}

// Location returns the lake that new windows are written to.
func (s OutputSpec) Location() sinkapi.Location {
	return sinkapi.NewLocation(s.Endpoint, s.Bucket, s.Prefix)
}

// UploadFinder looks for a window that an earlier attempt uploaded completely.
type UploadFinder interface {
	// FindUpload returns the upload that matches the job's intent, or false if there is none. A
	// failed lookup is an error.
	FindUpload(ctx context.Context, job *stages.Job) (*stages.Uploaded, bool, error)
}

// WindowLock keeps a window from writing its intent until the previous window is committed.
type WindowLock struct{ sem *semaphore.Weighted }

// NewWindowLock returns the lock for one pipeline run.
func NewWindowLock() WindowLock { return WindowLock{sem: semaphore.NewWeighted(1)} }

func (l WindowLock) lock(ctx context.Context) error {
	if l.sem.Acquire(ctx, 1) != nil {
		return context.Cause(ctx)
	}
	return nil
}

func (l WindowLock) tryLock() bool { return l.sem.TryAcquire(1) }

func (l WindowLock) unlock() { l.sem.Release(1) }

// Options configures the IntentStage and CommitStage of one pipeline run. Pass the same Options to
// both stages. Ledger, WindowLock and Output are required. Invalid options or columns fail a window
// before its intent is written.
type Options struct {
	Ledger     *Ledger
	WindowLock WindowLock
	Output     OutputSpec
	// Columns, if set, returns the queue option `columns` as it is now. Both stages call it for
	// each window, possibly at the same time. Without Columns, the option is taken from the QueueInfo
	// of the Ledger.
	Columns func() []typed.Column
	// Dropped is like Columns, for the queue option `droppedColumns`.
	Dropped func() []typed.Column
	// MaxRules, if set, returns typed.Schema.MaxRules for a new window.
	MaxRules func() typed.Rules
	// InferColumns, if set, appends the automatic columns that a new window needs to the schema. It
	// is called before the intent, and may use the window's memory. A redo does not call it.
	InferColumns func(ctx context.Context, w stages.Window, schema typed.Schema) (typed.Schema, error)
	// Uploads, if set, lets a redo (a window that is repeated after a failure) skip the upload if
	// an earlier attempt completed it. Without Uploads, a redo encodes the window again.
	Uploads UploadFinder
	// MaxRequestDuration is how long a request of the previous owner may stay in flight. A redo
	// waits this long if ResolveIntent has changed the intent.
	MaxRequestDuration time.Duration
	// ResolveIntent, if set, is called before a redo. It returns the intent as this binary would
	// write it: unchanged, or with a different encoder. It fails if the intent is not supported.
	// Without ResolveIntent, the intent stays unchanged.
	ResolveIntent func(in sinkapi.Intent) (resolved sinkapi.Intent, err error)
	// Moved, if set, is called with the intent of a window that was begun in another lake, and is
	// now redone in the lake of Output.
	Moved func(begun sinkapi.Intent)
	// Waiting, if set, is called when the redo of window k begins to wait for MaxRequestDuration.
	Waiting func(k uint64, remaining time.Duration)
	// Crash, if set, is called at each crash point.
	Crash func(point string)
	// BeforeWindow, if set, is called once for each window, after the previous window is committed.
	// The window holds no memory yet, unless it is encoded ahead (see IntentStage). An error ends
	// the pipeline run without a write.
	BeforeWindow func(ctx context.Context, w stages.Window) error
	// BeforeIntent, if set, is called just before a new intent is built. It returns the queue's
	// current metadata. An error ends the pipeline run without a write.
	BeforeIntent func(ctx context.Context, w stages.Window) (sinkapi.QueueInfo, error)
	// AfterIntent, if set, is called when a window's objects may appear in the bucket.
	AfterIntent func()
	// BeforeCommit, if set, is called when a window is uploaded. An error ends the pipeline run without
	// a write.
	BeforeCommit func(ctx context.Context) error
	// AfterCommit, if set, is called after a commit while the window lock and memory are still
	// held.
	AfterCommit func(ctx context.Context, c CommittedWindow)
	// Memory, if set, limits the memory of windows. A window holds its memory from before its intent
	// until its commit (see NewReservation). Without Memory, no window is encoded ahead.
	Memory Reservation
}

// check returns an error if a required field is missing or invalid. A redo follows the stored intent,
// so an invalid value in an intent would still fail after the program is corrected.
func (o Options) check() error {
	switch out := o.Output; {
	case o.Ledger == nil || o.WindowLock.sem == nil:
		return errors.New("the fields Ledger and WindowLock are required")
	case out.Format == "":
		return errors.New("the output names no format: use OutputSpec.WithFormat")
	case out.Layout != "merged" && out.Layout != "per-partition":
		return fmt.Errorf("the layout is %q: use merged or per-partition", out.Layout)
	case !slices.Contains([]string{"hour", "day", "none"}, out.Align):
		return fmt.Errorf("the alignment is %q: use hour, day or none", out.Align)
	}
	return nil
}

// withDefaults fills in the optional fields that the stages call unconditionally.
func (o Options) withDefaults() Options {
	if o.Columns == nil {
		o.Columns = func() []typed.Column { return o.Ledger.queue.Columns }
	}
	if o.Dropped == nil {
		o.Dropped = func() []typed.Column { return o.Ledger.queue.Dropped }
	}
	if o.MaxRules == nil {
		o.MaxRules = func() typed.Rules { return typed.LatestRules }
	}
	if o.Waiting == nil {
		o.Waiting = func(uint64, time.Duration) {}
	}
	if o.Uploads == nil {
		o.Uploads = noUploads{}
	}
	if o.ResolveIntent == nil {
		o.ResolveIntent = func(in sinkapi.Intent) (sinkapi.Intent, error) { return in, nil }
	}
	if o.Moved == nil {
		o.Moved = func(sinkapi.Intent) {}
	}
	if o.Crash == nil {
		o.Crash = func(string) {}
	}
	if o.Memory == nil {
		o.Memory = unlimitedMemory{}
	}
	return o
}

type noUploads struct{}

func (noUploads) FindUpload(context.Context, *stages.Job) (*stages.Uploaded, bool, error) {
	return nil, false, nil
}

type unlimitedMemory struct{}

func (unlimitedMemory) Acquire(context.Context, stages.Window, []typed.LakeColumn) error { return nil }
func (unlimitedMemory) AcquireAhead(stages.Window, []typed.LakeColumn) bool              { return false }
func (unlimitedMemory) Release(uint64)                                                   {}
