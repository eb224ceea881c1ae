package commit

import (
	"context"
	"time"

	"golang.org/x/sync/semaphore"

	"queen/internal/sinkapi"
	"queen/stages"
)

// Crash points of this package (contract S15).
const (
	PointAfterIntent  = "after_intent"
	PointBeforeCommit = "before_commit"
	PointAfterCommit  = "after_commit"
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
	// FindUpload returns the upload that fits the intent, or false when the bucket holds none. A look
	// that failed is an error.
	FindUpload(ctx context.Context, job *stages.Job) (*stages.Uploaded, bool, error)
}

// WindowLock lets one window at a time through Begin to Finish.
type WindowLock struct{ sem *semaphore.Weighted }

// NewWindowLock returns the turns of one pass.
func NewWindowLock() WindowLock { return WindowLock{sem: semaphore.NewWeighted(1)} }

func (l WindowLock) lock(ctx context.Context) error {
	if l.sem.Acquire(ctx, 1) != nil {
		return context.Cause(ctx)
	}
	return nil
}

func (l WindowLock) unlock() { l.sem.Release(1) }

// Options is what Begin and Finish of one pass need besides the ledger.
type Options struct {
	Ledger     *Ledger
	WindowLock WindowLock
	Output     OutputSpec
	// how long a request of the old owner may still be in flight; a window waits for it before
	// another encoder redoes it
	MaxRequestDuration time.Duration
	Uploads            UploadFinder
	// ResolveIntent reports whether this binary can write the intent: as it is, with another encoder (then
	// resolved differs), or not at all (then err is a whole sentence).
	ResolveIntent func(in sinkapi.Intent) (resolved sinkapi.Intent, err error)
	Crash         func(point string)
	// BeforeIntent is called right before the intent of a new window is written, and returns the queue as
	// it is by then. Its error ends the pass, and nothing is written. nil = the queue is taken as
	// it was when adopted.
	BeforeIntent func(ctx context.Context, w stages.Window) (sinkapi.QueueInfo, error)
	// AfterCommit is called when a window is committed, while its turn and its slot are still held. nil
	// does nothing.
	AfterCommit func(ctx context.Context, c CommittedWindow)
	// Memory is the memory to write one window. All of it is taken before the intent (no
	// hold-and-wait), and Finish gives it back.
	Memory Reservation
}

// Reservation is one window's share of the node's memory: Take waits for all that the window needs. Give
// is safe without Take, and twice.
type Reservation interface {
	Acquire(ctx context.Context, w stages.Window) error
	Release()
}
