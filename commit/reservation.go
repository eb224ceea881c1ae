package commit

import (
	"context"
	"fmt"
	"sync"

	"queen/stages"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// Reservation is a pipeline's share of the node's memory. See NewReservation.
type Reservation interface {
	// Acquire blocks until all the memory of a window with these typed columns is available.
	Acquire(ctx context.Context, w stages.Window, columns []sinkapi.LakeColumn) error
	// AcquireAhead acquires the memory of a window that is encoded ahead. Such a window is listed
	// twice, so it needs memory for two listings. AcquireAhead never waits, and returns false if
	// the memory is not free. It also returns false if the previous window may call Acquire again,
	// because the two windows could then deadlock.
	AcquireAhead(w stages.Window, columns []sinkapi.LakeColumn) bool
	// Release frees the memory of window k, if any is held.
	Release(k uint64)
}

// WindowSize returns how many bytes a window needs at most while it is encoded and uploaded, without its
// listing. It is the sum of the Memory of the format, rows.Memory or batches.Memory, encode.ColumnMemory,
// upload.Memory, and one stages.ChunkBytes for the encoder and for each chunk that may wait for the upload.
type WindowSize func(w stages.Window, columns []sinkapi.LakeColumn) (bytes int64)

// BudgetReservation is a Reservation that takes the memory of each window from a stages.Budget. Many
// pipelines may share the budget. It is safe for concurrent use, and serves one pipeline run.
type BudgetReservation struct {
	ledger  *Ledger
	account *stages.Account
	size    WindowSize

	mu   sync.Mutex
	held map[uint64]int64 // bytes, by window number
}

var _ Reservation = (*BudgetReservation)(nil)

// NewReservation returns the reservation for Options.Memory of one pipeline run on ledger's queue. Each
// window takes size bytes from account, and up to 100 bytes per append for its listing. A window that
// needs more than the whole budget runs when nothing else is held, and then exceeds the budget. To prevent
// that, limit windows with window.Rules.MaxAppends. Call Close when the pipeline has ended.
func NewReservation(ledger *Ledger, account *stages.Account, size WindowSize) *BudgetReservation {
	return &BudgetReservation{ledger: ledger, account: account, size: size, held: map[uint64]int64{}}
}

// Acquire implements Reservation. It fails if ctx ends, or if the log cannot be read.
func (r *BudgetReservation) Acquire(ctx context.Context, w stages.Window, columns []sinkapi.LakeColumn) error {
	w, err := r.ledger.Measure(ctx, w)
	if err != nil {
		return err
	}
	granted, err := r.account.Acquire(ctx, r.size(w, columns)+maxListingBytes(w))
	r.add(w.K, granted)
	return err
}

// AcquireAhead implements Reservation.
func (r *BudgetReservation) AcquireAhead(w stages.Window, columns []sinkapi.LakeColumn) bool {
	bytes := r.size(w, columns) + 2*maxListingBytes(w)
	if !r.account.TryAcquire(bytes) {
		return false
	}
	r.add(w.K, bytes)
	return true
}

// maxListingBytes assumes that each append belongs to a different partition.
func maxListingBytes(w stages.Window) int64 {
	return w.Appends * (record.AppendBytes + record.PartitionBytes)
}

func (r *BudgetReservation) add(k uint64, bytes int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.held[k] += bytes
}

// Release implements Reservation.
func (r *BudgetReservation) Release(k uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.account.Release(r.held[k])
	delete(r.held, k)
}

// Close releases the memory of the windows that a failed pipeline has not committed.
func (r *BudgetReservation) Close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, bytes := range r.held {
		r.account.Release(bytes)
	}
	clear(r.held)
}

// Measure returns w with its Appends and its Weight. They are unknown only for a redo, so Measure reads
// the log only for a redo. Both stay 0 if the queue has been deleted.
func (l *Ledger) Measure(ctx context.Context, w stages.Window) (stages.Window, error) {
	if w.Reason != stages.Redo {
		return w, nil
	}
	w.Appends = 0
	w.Weight = 0
	for h, err := range l.store().Log.Headers(ctx, l.queue.ID, w.Start, w.End) {
		if err != nil {
			return w, fmt.Errorf("count the appends of window %d: %w", w.K, err)
		}
		w.Appends++
		w.Weight += int64(h.Weight)
	}
	return w, nil
}
