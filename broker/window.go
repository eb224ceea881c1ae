package broker

import (
	"fmt"

	"queen/stages/record"
	"queen/stages/sinkapi"
)

// openWindowBounds returns the time range [start, end) of window k, from the sink's KV entries
// under prefix. It fails with ErrNoIntent unless the intent of window k is open. That means that
// the intent is for k, and that the commit pointer is at k-1 (or absent for k = 1). This function
// and package commit both parse the entries with sinkapi, so they always agree on the range (design
// invariant 2).
func openWindowBounds(
	get func(key string) ([]byte, error), prefix string, k uint64,
) (start, end record.Micros, err error) {
	value, err := get(prefix + "intent")
	if err != nil {
		return 0, 0, err
	}

	// An unreadable intent counts as absent. The sink overwrites such an intent, so this node has
	// simply not applied the new intent yet.
	intent, err := sinkapi.ParseIntentWithoutColumns(value)
	if err != nil || intent.K != k {
		return 0, 0, sinkapi.ErrNoIntent
	}

	if value, err = get(prefix + "committed"); err != nil {
		return 0, 0, err
	}
	if start, err = windowStart(get, prefix, value, k); err != nil {
		return 0, 0, err
	}
	if start > intent.End {
		return 0, 0, fmt.Errorf("intent of window %d ends at %d, before its start %d", k, intent.End, start)
	}
	return start, intent.End, nil
}

// windowStart returns where window k starts: at the commit pointer or, for the first window, at the
// sink's start position.
func windowStart(
	get func(key string) ([]byte, error), prefix string, committed []byte, k uint64,
) (at record.Micros, err error) {
	if committed != nil {
		pointer, err := sinkapi.ParsePointerWithoutColumns(committed)
		switch {
		case err != nil:
			return 0, fmt.Errorf("KV entry %scommitted: %w", prefix, err)
		case pointer.K+1 != k:
			return 0, sinkapi.ErrNoIntent
		}
		return pointer.End, nil
	}

	if k != 1 {
		return 0, sinkapi.ErrNoIntent
	}

	value, err := get(prefix + "start")
	switch {
	case err != nil:
		return 0, err
	case value == nil:
		return 0, fmt.Errorf("KV entry %sstart is missing", prefix)
	}
	if at, err = sinkapi.ParseStart(value); err != nil {
		return 0, fmt.Errorf("KV entry %sstart: %w", prefix, err)
	}
	return at, nil
}
