package commit

import (
	"context"
	"encoding/hex"
	"fmt"
	"io"

	"queen/stages/record"
	"queen/stages/sinkapi"
)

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
// Options repeat that check before each window (see LakeGuard). lake must use the bucket and the tenant
// of the upload stage, which Open does not see.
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

	guard := LakeGuard{Lease: lease, Lake: lake}
	if err := guard.CheckPosition(ctx, position); err != nil {
		return nil, err
	}

	opts := Options{Ledger: ledger, WindowLock: NewWindowLock(), Output: output, BeforeWindow: guard.CheckWindow}
	return &Writer{Position: position, Lease: lease, Options: opts}, nil
}
