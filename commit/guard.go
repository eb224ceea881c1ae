package commit

import (
	"context"
	"errors"
	"fmt"

	"queen/stages"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// LakeGuard keeps the owner of a queue from overwriting windows that the broker does not know.
//
// The keys of a window contain its number, and only the broker's commit pointer says which number
// is next. A broker that was restored to window 5 would write window 6 over that of a lake which
// ends at window 9. The fence cannot prevent this, because that broker holds the lease.
//
// Call CheckPosition after acquiring the lease and recovering the position, and CheckWindow from
// Options.BeforeWindow. If either finds such a window, it returns a Fatal error that wraps a
// *LakeAheadError.
type LakeGuard struct {
	Lease *Lease
	Lake  Lake
}

// CheckPosition fails if the lake has a window that is neither committed at p nor covered by p's
// open intent.
func (g LakeGuard) CheckPosition(ctx context.Context, p Position) error {
	key, err := p.FindUnexplained(ctx, g.Lake)
	return g.judge(key, err, p.K)
}

// CheckWindow fails if a new window already has a manifest. This catches two cases that
// CheckPosition misses: another broker has since begun to write to the same prefix, or the lake has
// an old window that CheckPosition did not probe.
func (g LakeGuard) CheckWindow(ctx context.Context, w stages.Window) error {
	if w.Reason == stages.Redo {
		return nil // an earlier attempt may have written the manifest
	}

	key, err := g.Lake.Conflict(ctx, w.K, nil)
	return g.judge(key, err, w.K-1)
}

// judge returns the outcome of a search for an object after the last committed window.
func (g LakeGuard) judge(key string, err error, committed uint64) error {
	if err != nil || key == "" {
		return err
	}
	if err := g.Lease.Check(); err != nil {
		return err // the lake is not to blame: the next owner may have written the object
	}
	_, queue := g.Lake.Location()
	return &Error{Kind: Fatal, Err: &LakeAheadError{Queue: queue, Key: key, Committed: committed}}
}

// ErrLakeAhead means that the bucket contains windows which the broker does not know, for example
// because the broker runs on a new or a restored data directory. Writing would overwrite them.
var ErrLakeAhead = errors.New("the bucket already holds windows that this broker has not written")

// LakeAheadError is ErrLakeAhead with the object that a LakeGuard has found.
type LakeAheadError struct {
	Queue     string
	Key       string // of the object
	Committed uint64 // the last window that the broker has committed, or 0
}

func (e *LakeAheadError) Error() string {
	return fmt.Sprintf("queue %q: %v (%s): use another prefix", e.Queue, ErrLakeAhead, e.Key)
}

func (e *LakeAheadError) Unwrap() error { return ErrLakeAhead }

// Lake finds the windows of a queue that a bucket holds. upload.Lake implements it. Conflict and
// AnyAfter return the key of an object, or "" if they find none.
type Lake interface {
	// Location returns the key prefix and the name of the queue under which the Lake looks.
	Location() (prefix, queue string)
	// Conflict looks for a manifest of window k that does not describe the intent own, which may be nil.
	Conflict(ctx context.Context, k uint64, own *sinkapi.Intent) (key string, err error)
	// AnyAfter looks for an object of a window after window k, which ends at end.
	AnyAfter(ctx context.Context, k uint64, end record.Micros) (key string, err error)
}

// FindUnexplained looks in the bucket for an object that belongs neither to a committed window nor to
// the open intent. It returns the object's key, or "" if there is no such object.
func (p Position) FindUnexplained(ctx context.Context, lake Lake) (key string, err error) {
	if p.Redo == nil {
		return lake.AnyAfter(ctx, p.K, p.At)
	}
	if key, err := lake.Conflict(ctx, p.Redo.K, p.Redo); key != "" || err != nil {
		return key, err
	}
	return lake.AnyAfter(ctx, p.Redo.K, p.Redo.End)
}
