package commit

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sync/errgroup"

	"queen/stages/sinkapi"
)

// maxBatchOps is how many operations one batch may contain.
const maxBatchOps = 256

// maxConcurrentBatches is how many refresh batches are in flight at once. Batches that arrive
// during a sync of the log share the next log entry, so concurrent batches need fewer syncs.
const maxConcurrentBatches = 4

// Refresh rewrites the entries of all held leases, 256 to a batch, and returns the leases that
// turned out to be lost. Refresh skips a lease that is busy with another write, such as a commit,
// because that write renews the lease too. err combines the errors of the batches that failed. The
// next Refresh finds out the state of the leases in those batches.
func Refresh(ctx context.Context, kv sinkapi.KV, leases []*Lease) (lost []*Lease, err error) {
	batches := slices.Collect(slices.Chunk(leases, maxBatchOps))
	losses := make([][]*Lease, len(batches))
	errs := make([]error, len(batches))
	panics := make([]any, len(batches))

	var group errgroup.Group
	group.SetLimit(maxConcurrentBatches)
	for i, batch := range batches {
		group.Go(func() error {
			defer func() { panics[i] = recover() }()
			losses[i], errs[i] = refreshBatch(ctx, kv, batch)
			return nil
		})
	}
	_ = group.Wait() // each batch has its own error

	for _, p := range panics {
		if p != nil {
			// Panic again on the caller's goroutine, where the panic can be recovered.
			panic(p)
		}
	}
	return slices.Concat(losses...), errors.Join(errs...)
}

func refreshBatch(ctx context.Context, kv sinkapi.KV, leases []*Lease) (lost []*Lease, err error) {
	locked := make([]*Lease, 0, len(leases))
	ops := make([]sinkapi.Op, 0, len(leases))
	defer func() {
		for _, l := range locked {
			l.unlock()
		}
	}()

	for _, l := range leases {
		if !l.tryLock() {
			continue
		}
		if !l.Held() {
			l.unlock()
			continue
		}

		locked = append(locked, l)
		op, err := l.fence()
		if err != nil {
			return nil, err
		}
		op.Required = false
		ops = append(ops, op)
	}
	if len(ops) == 0 {
		return nil, nil
	}

	sent := locked[0].store.Now()
	results, _, err := kv.Batch(ctx, ops)
	if err != nil || len(results) != len(ops) {
		if errors.Is(err, sinkapi.ErrOutcomeUnknown) {
			for _, l := range locked {
				l.recordUnconfirmed(sent)
			}
		}
		return nil, fmt.Errorf("refresh %d leases: %w", len(ops), batchError(err))
	}

	for i, l := range locked {
		switch r := results[i]; {
		case r.Applied:
			l.recordWrite(r.Entry.Version, sent)
		case !l.observe(r.Entry):
			lost = append(lost, l)
		}
	}
	return lost, nil
}

// Release deletes the lease entries that these handles own, and returns how many leases it could
// not release. It retries for up to 10 s, then leaves the rest to expire. Release skips a lease
// that this process never tried to take, for example because the node lacks the queue's encryption
// key.
func Release(ctx context.Context, kv sinkapi.KV, leases []*Lease) (left int, err error) {
	leases = slices.DeleteFunc(slices.Clone(leases), func(l *Lease) bool { return !l.mayHold() })
	err = retryCleanup(ctx, func(ctx context.Context) (lastErr error) {
		var failed []*Lease
		for batch := range slices.Chunk(leases, maxBatchOps) {
			if err := releaseBatch(ctx, kv, batch); err != nil {
				failed = append(failed, batch...)
				lastErr = err
			}
		}
		leases = failed
		return lastErr
	})
	markReleased(leases)
	return len(leases), err
}

func releaseBatch(ctx context.Context, kv sinkapi.KV, leases []*Lease) error {
	byKey := map[string]*Lease{}
	read := sinkapi.Op{Kind: sinkapi.OpGetMany}
	for _, l := range leases {
		if err := l.lock(ctx); err != nil {
			return err
		}
		defer l.unlock()
		byKey[l.key()] = l
		read.Keys = append(read.Keys, l.key())
	}

	results, _, err := kv.Batch(ctx, []sinkapi.Op{read})
	if err != nil || len(results) != 1 {
		return fmt.Errorf("read %d leases to release: %w", len(leases), batchError(err))
	}

	var ops []sinkapi.Op
	for _, entry := range results[0].Entries {
		l := byKey[entry.Key]
		if doc := parseLease(entry.Value); doc.Instance == l.store.Instance && doc.Incarnation == l.incarnation {
			ops = append(ops, sinkapi.Op{Kind: sinkapi.OpDelete, Key: entry.Key, Expect: &entry.Version})
		}
	}
	if len(ops) > 0 {
		if err := deleteEntries(ctx, kv, ops); err != nil {
			return fmt.Errorf("release %d leases: %w", len(ops), err) // the retry resolves an unknown outcome
		}
	}

	markReleased(leases)
	return nil
}

// deleteEntries deletes entries, provided that they still have the versions that were just read. If
// a version has changed, the entry may still be ours, because a delayed write of this process may
// have been applied in between. So deleteEntries returns an error, and the caller reads the entries
// again.
func deleteEntries(ctx context.Context, kv sinkapi.KV, ops []sinkapi.Op) error {
	results, _, err := kv.Batch(ctx, ops)
	if err != nil || len(results) != len(ops) {
		return batchError(err)
	}
	for i, r := range results {
		if !r.Applied && r.Entry.Version != 0 {
			return fmt.Errorf("%s was modified concurrently", ops[i].Key)
		}
	}
	return nil
}

// markReleased marks the handles as released.
func markReleased(leases []*Lease) {
	for _, l := range leases {
		l.mu.Lock()
		l.held = false
		l.claimed = false
		l.lost = staleError("lease %s: released", l.key())
		l.mu.Unlock()
	}
}
