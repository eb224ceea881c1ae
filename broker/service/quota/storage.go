package quota

import (
	"context"
	"errors"
	"fmt"
	"time"
)

const (
	// Measuring a tenant with 10,000 queues before each request would take too long, so expensive
	// measurements are reused. The cost of a measurement is the number of parts, such as queues and
	// segments, that it adds up. Every partsPerReuse parts allow one reuse, within
	// maxMeasurementAge. For example, a measurement of 6,400 parts is reused 100 times, and a
	// tenant with a few queues is measured every time.
	partsPerReuse     = 64
	maxMeasurementAge = time.Second

	// measureTimeout limits how long a request waits for a scan of its tenant's entries.
	measureTimeout = 5 * time.Second

	// maxCopies is how many requests of a tenant may be between BeginCopy and EndCopy.
	maxCopies = 8
)

// ErrStorageReserved means that a request fits into the quota, but not together with other requests
// that are in progress. The request may fit once the others have been stored and measured.
var ErrStorageReserved = errors.New("requests in progress may fill the storage quota: try again")

// StorageError means that a request does not fit into its tenant's quota of stored bytes.
type StorageError struct{ Stored, Request, Quota int64 }

func (e *StorageError) Error() string {
	return fmt.Sprintf("storage quota exceeded, nothing was stored: %d bytes are stored, the request has %d, "+
		"and the quota is %d: shorten retention, delete data, or ask for a higher quota", e.Stored, e.Request, e.Quota)
}

// storageAccount keeps concurrent requests from each taking the same free space. A request adds its
// size to reserved when it begins, and to released once its command is applied. Both totals only
// grow.
//
// A measurement of the stored bytes includes every request that was released before the measurement
// began. So it misses at most storageAccount.reserved - measurement.released bytes.
type storageAccount struct {
	reserved, released int64
	latest             measurement
}

type measurement struct {
	bytes    int64
	released int64 // storageAccount.released when the measurement began
	began    time.Time
	reuses   int // how many more requests may use the measurement
}

// Reserve reserves n bytes of a quota, or fails with a *StorageError or ErrStorageReserved. quota
// must not be 0. The caller calls Release once the bytes are stored, or the request has failed.
func (t *Tenant) Reserve(ctx context.Context, quota, n int64) error {
	m, reused := t.beginMeasurement()
	if !reused {
		ctx, cancel := context.WithTimeout(ctx, measureTimeout)
		defer cancel()
		storage, err := t.limiter.measurer.Storage(ctx, t.id, quota-n)
		if err != nil {
			return err
		}
		m.bytes = storage.Total()
		m.reuses = storage.Parts / partsPerReuse
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	account := &t.storage
	if !reused {
		account.latest = m
	}

	if n > quota-m.bytes {
		return &StorageError{Stored: m.bytes, Request: n, Quota: quota}
	}
	if m.bytes+n+account.reserved-m.released > quota {
		return ErrStorageReserved
	}
	account.reserved += n
	return nil
}

// beginMeasurement returns the latest measurement if it may be used again, or else a new
// measurement that the caller completes.
func (t *Tenant) beginMeasurement() (m measurement, reused bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := t.limiter.now()
	latest := &t.storage.latest
	if latest.reuses == 0 || now.Sub(latest.began) >= maxMeasurementAge {
		return measurement{released: t.storage.released, began: now}, false
	}
	latest.reuses--
	return *latest, true
}

// Release ends a reservation of n bytes.
func (t *Tenant) Release(n int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.storage.released += n
}

// BeginCopy limits the concurrent requests that copy stored data, such as acks that create dead
// letters. Such a request cannot reserve its size, which is not known in advance. BeginCopy waits
// until the tenant has fewer than maxCopies of them. If it succeeds, the caller must call EndCopy.
func (t *Tenant) BeginCopy(ctx context.Context) error {
	select {
	case t.copies <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// EndCopy ends what BeginCopy began.
func (t *Tenant) EndCopy() { <-t.copies }
