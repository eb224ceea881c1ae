package state

import (
	"bytes"
	"cmp"
	"errors"

	"github.com/cockroachdb/pebble/v2"

	"queen/broker/state/kv"
)

// Limits of scans, in steps. A step is one version of a key, and takes 0.1 to 0.5 µs.
const (
	maxScanSteps = 50_000  // for all getPrefix operations of a batch together
	maxPageSteps = 8 << 10 // for one page of ScanDocuments
	maxDueSteps  = 8 << 10 // for one search for timers that are due
)

// limitedReader is a kv.Reader that limits the total steps of all its scans. A scan that reaches
// the limit ends with a *kv.ScanLimitError.
//
// pebble keeps a deleted key until a compaction removes it, and a scan steps over every such key.
// So even a scan that returns nothing can take arbitrarily long. Nodes compact at different times,
// so a limitedReader stops at a different point on each node. No effect of a command may depend on
// that point.
type limitedReader struct {
	from  pebble.Reader
	steps int // steps that are left
}

func (r *limitedReader) Get(key []byte) ([]byte, error) { return get(r.from, key) }

// Scan may exceed the step limit by the versions of at most two keys.
func (r *limitedReader) Scan(lower, upper []byte, fn func(key, value []byte) bool) error {
	if r.steps <= 0 {
		return &kv.ScanLimitError{}
	}

	var it *pebble.Iterator
	stepsTaken := func() int { return it.Stats().ForwardStepCount[pebble.InternalIterCall] }
	// pebble cannot limit the number of steps, but it can stop at a limit key. And pebble calls
	// SkipPoint for every key, deleted or not. So once the steps are used up, SkipPoint lowers the
	// limit key, which stops the iterator before the next key.
	limit := []byte{0xff} // initially above every key
	var last []byte
	it, err := r.from.NewIter(&pebble.IterOptions{
		LowerBound: lower,
		UpperBound: upper,
		SkipPoint: func(key []byte) bool {
			if stepsTaken() >= r.steps {
				last = bytes.Clone(key)
				limit[0] = 0
			}
			return false
		},
	})
	if err != nil {
		return wrapCorruption(err)
	}

	at := it.SeekGEWithLimit(lower, limit)
	for at == pebble.IterValid && fn(it.Key(), it.Value()) {
		at = it.NextWithLimit(limit)
	}
	r.steps -= stepsTaken()

	err = it.Error()
	if err := cmp.Or(err, it.Close()); err != nil {
		return wrapCorruption(err)
	}
	if at == pebble.IterAtLimit {
		return &kv.ScanLimitError{Last: last}
	}
	return nil
}

// abortUnlessFailed stops the state after a background read has failed, because no client would see
// that error. The caller must not hold the lock.
func (s *State) abortUnlessFailed(err error) error {
	if errors.Is(err, ErrFailed) {
		return err
	}
	return s.abort(err)
}
