package commit

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"

	"queen/stages"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// ErrLakeAhead means that the bucket contains windows which the broker does not know, for example
// because the broker runs on a new or a restored data directory. Writing would overwrite them.
var ErrLakeAhead = errors.New("the bucket already holds windows that this broker has not written")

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

// NewIncarnation returns a random id that distinguishes a process from others with the same instance
// name.
func NewIncarnation(entropy io.Reader) (string, error) {
	id := make([]byte, 8)
	if _, err := io.ReadFull(entropy, id); err != nil {
		return "", fmt.Errorf("generate an incarnation id: %w", err)
	}
	return hex.EncodeToString(id), nil
}

// Writer is the right to write a queue's windows, for one run of a pipeline.
type Writer struct {
	Position // where the run begins
	Lease    *Lease
	// Options are for NewIntentStage and NewCommitStage. Optional fields may be set before those
	// calls.
	Options Options
}

// Open acquires the sink lease of a queue, and recovers the queue's position. A queue that the sink has not
// mirrored before begins at its first record. Open is for a program that is the only one with its
// Store.Instance, so it takes over the lease of an earlier run. entropy is for NewIncarnation.
//
// Open fails with ErrLakeAhead if lake finds a window that the broker does not know. The Writer's
// Options repeat that check before each window. lake must use the bucket and the tenant of the upload
// stage, which Open does not see.
func Open(
	ctx context.Context, store *Store, queue sinkapi.QueueInfo, output OutputSpec, lake Lake, entropy io.Reader,
) (*Writer, error) {
	prefix, name := lake.Location()
	if prefix != output.Prefix || name != queue.Name {
		return nil, fmt.Errorf("the lake is checked for queue %q under the prefix %q, but the windows of %q go to %q: "+
			"use the same values for both, or the lake is not protected", name, prefix, queue.Name, output.Prefix)
	}

	incarnation, err := NewIncarnation(entropy)
	if err != nil {
		return nil, err
	}
	lease := NewLease(store, NewKeys(store.Sink, record.EscapeName(queue.Name)), incarnation)
	claim, err := lease.Acquire(ctx, true)
	if err != nil {
		return nil, err
	}
	if !claim.Held {
		err := fmt.Errorf("lease of queue %q: held by %s", queue.Name, claim.Holder)
		return nil, &Error{Kind: Fenced, Holder: claim.Holder, Err: err}
	}

	ledger := NewLedger(lease, queue, nil)
	position, err := ledger.Recover(ctx, func() (record.Micros, error) { return record.Beginning, nil })
	if err != nil {
		return nil, err
	}

	refuse := func(key string, err error) error {
		if key == "" {
			return err
		}
		// After the lease has expired, the next owner may have written the object.
		return cmp.Or(lease.Check(), fatalError("queue %q: %w (%s): use another prefix", queue.Name, ErrLakeAhead, key))
	}
	if err := refuse(position.FindUnexplained(ctx, lake)); err != nil {
		return nil, err
	}

	opts := Options{Ledger: ledger, WindowLock: NewWindowLock(), Output: output}
	opts.BeforeWindow = func(ctx context.Context, w stages.Window) error {
		if w.Reason == stages.Redo {
			return nil
		}
		return refuse(lake.Conflict(ctx, w.K, nil))
	}
	return &Writer{Position: position, Lease: lease, Options: opts}, nil
}
