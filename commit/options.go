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

// OutputSpec holds the settings that determine the bytes and keys of new windows. Each intent
// records them (contract B1).
type OutputSpec struct {
	Format, Compression      string
	Level                    int
	Layout, Align            string
	Prefix, Bucket, Endpoint string
	Writer, Encoder          string
}

// UploadFinder looks for a window that an earlier attempt uploaded completely.
type UploadFinder interface {
	// FindUpload returns the upload that matches the job's intent, or false if there is none. A
	// failed lookup is an error.
	FindUpload(ctx context.Context, job *stages.Job) (*stages.Uploaded, bool, error)
}

// WindowLock allows one window at a time between IntentStage and CommitStage.
type WindowLock struct{ sem *semaphore.Weighted }

// NewWindowLock returns the lock for one pipeline run.
func NewWindowLock() WindowLock { return WindowLock{sem: semaphore.NewWeighted(1)} }

func (l WindowLock) lock(ctx context.Context) error {
	if l.sem.Acquire(ctx, 1) != nil {
		return context.Cause(ctx)
	}
	return nil
}

func (l WindowLock) unlock() { l.sem.Release(1) }

// Options configures the IntentStage and CommitStage of one pipeline run.
type Options struct {
	Ledger     *Ledger
	WindowLock WindowLock
	Output     OutputSpec
	// MaxRequestDuration is how long a request of the previous owner may stay in flight. A redo
	// with a different encoder waits this long.
	MaxRequestDuration time.Duration
	Uploads            UploadFinder
	// ResolveIntent returns the intent as this binary would write it: unchanged, or with a
	// different encoder. It fails if the intent is not supported.
	ResolveIntent func(in sinkapi.Intent) (resolved sinkapi.Intent, err error)
	// Crash is called at each crash point.
	Crash func(point string)
	// BeforeWindow, if set, is called before a window acquires its memory. An error ends the
	// pipeline run without a write.
	BeforeWindow func(ctx context.Context, w stages.Window) error
	// BeforeIntent, if set, is called right before a new intent is written and returns the queue's
	// current metadata. An error ends the pipeline run without a write.
	BeforeIntent func(ctx context.Context, w stages.Window) (sinkapi.QueueInfo, error)
	// AfterCommit, if set, is called after a commit while the window lock and memory are still
	// held.
	AfterCommit func(ctx context.Context, c CommittedWindow)
	// Memory is acquired in full before the intent (no hold-and-wait) and released after the
	// commit.
	Memory Reservation
}

// Reservation is one window's share of the node's memory. Acquire blocks until all of it is
// available. Release does nothing if none is held.
type Reservation interface {
	Acquire(ctx context.Context, w stages.Window) error
	Release()
}
