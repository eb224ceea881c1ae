package broker

import (
	"fmt"

	"queen/internal/record"
	"queen/internal/sinkapi"
)

// openWindow returns the bounds [position, tEnd) of window k. It reads them from the rows with the
// key prefix base. It fails with ErrNoIntent unless the intent of k is the open one: intent.k = k,
// and the pointer is at k-1 (for k = 1 there is no pointer). Both this function and package commit
// read the rows with package stages, so they always agree (design invariant 2).
func openWindow(get func(key string) ([]byte, error), base string, k uint64) (start, end record.Micros, err error) {
	row, err := get(base + "intent")
	if err != nil {
		return 0, 0, err
	}
	// An unreadable intent counts as absent: the sink overwrites it, and this node has not applied
	// that yet.
	intent, err := sinkapi.ParseIntent(row)
	if err != nil || intent.K != k {
		return 0, 0, sinkapi.ErrNoIntent
	}
	if row, err = get(base + "committed"); err != nil {
		return 0, 0, err
	}
	if start, err = position(get, base, row, k); err != nil {
		return 0, 0, err
	}
	if start > intent.End {
		return 0, 0, fmt.Errorf("the intent of window %d ends at %d, below its position %d", k, intent.End, start)
	}
	return start, intent.End, nil
}

// position returns where window k starts: at the end of the pointer, or, for the first window, at
// the start of the queue.
func position(
	get func(key string) ([]byte, error), base string, committed []byte, k uint64,
) (at record.Micros, err error) {
	if committed != nil {
		pointer, err := sinkapi.ParsePointer(committed)
		switch {
		case err != nil:
			return 0, fmt.Errorf("row %scommitted: %w", base, err)
		case pointer.K+1 != k:
			return 0, sinkapi.ErrNoIntent
		}
		return pointer.End, nil
	}
	if k != 1 {
		return 0, sinkapi.ErrNoIntent
	}
	row, err := get(base + "start")
	switch {
	case err != nil:
		return 0, err
	case row == nil:
		return 0, fmt.Errorf("row %sstart is missing", base)
	}
	if at, err = sinkapi.ParseStart(row); err != nil {
		return 0, fmt.Errorf("row %sstart: %w", base, err)
	}
	return at, nil
}
