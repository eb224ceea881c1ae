package commit

import (
	"context"
	"fmt"
	"sync"

	"queen/stages"
	"queen/stages/record"
	"queen/stages/typed"
)

// Reservation is a pipeline's share of the node's memory. See NewReservation.
type Reservation interface {
	// Acquire blocks until all the memory of a window with these typed columns is available.
	Acquire(ctx context.Context, w stages.Window, columns []typed.LakeColumn) error
	// AcquireAhead acquires the memory of a window that is encoded ahead. Such a window is listed
	// twice, so it needs memory for two listings. AcquireAhead never waits, and returns false if
	// the memory is not free.
	AcquireAhead(w stages.Window, columns []typed.LakeColumn) bool
	// Release frees the memory of window k, if any is held.
	Release(k uint64)
}

// Account is the source of a BudgetReservation's memory: a *stages.Account, or a wrapper that adds
// rules for waiting.
type Account interface {
	Acquire(ctx context.Context, bytes int64) (charged int64, err error)
	TryAcquire(bytes int64) bool
	Release(charged int64)
}

// WindowSize returns how many bytes a window needs at most while it is encoded and uploaded. That is
// the sum of the Memory of the format, rows.Memory or batches.Memory, encode.ColumnMemory,
// upload.Memory, one stages.ChunkBytes for the encoder and for each chunk that may wait for the
// upload, and listings times ListingBytes. listings is 2 if the window is encoded ahead, and
// otherwise 1.
type WindowSize func(w stages.Window, columns []typed.LakeColumn, listings int64) (bytes int64)

// ListingBytes returns the size of the listing of a window: at most 100 bytes per append. partitions is
// the number of the queue's partitions. If that is unknown, pass appends again.
func ListingBytes(appends, partitions int64) int64 {
	return appends*record.AppendBytes + min(appends, partitions)*record.PartitionBytes
}

// BudgetReservation is a Reservation that takes the memory of each window from a stages.Budget. Many
// pipelines may share the budget. It is safe for concurrent use, and serves one pipeline run.
//
// Two windows could deadlock if each held some memory and waited for more. So a window acquires all
// its memory at once, before its appends are listed, and never waits for memory while another window
// of its pipeline holds any.
type BudgetReservation struct {
	ledger  *Ledger
	account Account
	size    WindowSize

	mu   sync.Mutex
	held map[uint64]int64 // bytes, by window number
}

var _ Reservation = (*BudgetReservation)(nil)

// NewReservation returns the reservation for Options.Memory of one pipeline run on ledger's queue. Each
// window takes size bytes from account. A window that needs more than the whole budget runs when nothing
// else is held, and then exceeds the budget. To prevent that, limit windows with window.Rules.MaxAppends.
// Call Close when the pipeline has ended.
func NewReservation(ledger *Ledger, account Account, size WindowSize) *BudgetReservation {
	return &BudgetReservation{ledger: ledger, account: account, size: size, held: map[uint64]int64{}}
}

// Acquire implements Reservation. It fails if ctx ends, or if the log cannot be read.
func (r *BudgetReservation) Acquire(ctx context.Context, w stages.Window, columns []typed.LakeColumn) error {
	w, err := r.ledger.measure(ctx, w)
	if err != nil {
		return err
	}
	granted, err := r.account.Acquire(ctx, r.size(w, columns, 1))
	r.add(w.K, granted)
	return err
}

// AcquireAhead implements Reservation.
func (r *BudgetReservation) AcquireAhead(w stages.Window, columns []typed.LakeColumn) bool {
	bytes := r.size(w, columns, 2)
	if !r.account.TryAcquire(bytes) {
		return false
	}
	r.add(w.K, bytes)
	return true
}

func (r *BudgetReservation) add(k uint64, bytes int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.held[k] += bytes
}

// Held returns how many bytes window k holds.
func (r *BudgetReservation) Held(k uint64) int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.held[k]
}

// Keep reduces the memory of window k to at most bytes, and returns the rest to the budget. What
// remains is then held under the number as, which is k unless the memory must outlast the window.
func (r *BudgetReservation) Keep(k uint64, bytes int64, as uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	kept := min(r.held[k], max(0, bytes))
	r.account.Release(r.held[k] - kept)
	delete(r.held, k)
	if kept > 0 {
		r.held[as] += kept
	}
}

// Release implements Reservation.
func (r *BudgetReservation) Release(k uint64) { r.Keep(k, 0, k) }

// Close releases the memory of the windows that a failed pipeline has not committed.
func (r *BudgetReservation) Close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, bytes := range r.held {
		r.account.Release(bytes)
	}
	clear(r.held)
}

// measure returns w with its Appends and its Weight. They are unknown only for a redo, so measure reads
// the log only for a redo. Both stay 0 if the queue has been deleted.
func (l *Ledger) measure(ctx context.Context, w stages.Window) (stages.Window, error) {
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
