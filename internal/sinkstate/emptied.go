package sinkstate

import (
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// EmptiedPrefix begins the KV keys of all Emptied entries.
const EmptiedPrefix = "emptied:"

// EmptiedKey returns the KV key of the Emptied entry of a sink and a queue. With an empty queue
// name, it returns the prefix of all such keys of the sink.
func EmptiedKey(sink, queue string) string {
	return EmptiedPrefix + sink + ":" + record.EscapeName(queue)
}

// CancelledKey returns the key of the KV entry that a delete writes when it cancels a remirror. The value is the
// commit pointer from before the remirror. The sink deletes the entry once it has looked for that window. With an
// empty queue name, CancelledKey returns the prefix of all such keys of the sink.
func CancelledKey(sink, queue string) string {
	return "cancelled:" + sink + ":" + record.EscapeName(queue)
}

// Emptied is the KV entry that says that a bucket has lost a committed window of a queue, and
// probably all windows before that one. The queue's owner writes the entry, and an acknowledgement
// sets Windows to 0. Both use compare-and-set. Until then, retention and deletes keep the records of
// those windows.
type Emptied struct {
	Sink  string `json:"sink"`
	Queue string `json:"queue"`
	K     uint64 `json:"k"` // the last window whose manifest was missing
	// Span has the timestamps of the records that may be gone.
	Span Span `json:"span"`
	// Windows counts the windows that may be gone, and that nobody has acknowledged.
	Windows int64 `json:"windows"`
}

// IsReplaced reports whether the queue with this commit pointer has been rewound since the loss.
// The owner deletes the entry before the pause ends, because a later move would hide the rewind.
func (e Emptied) IsReplaced(p sinkapi.Pointer) bool {
	return p.Series.Origin == sinkapi.OriginRemirror && p.Series.First > e.K
}

// Explains reports whether a table lacks no other windows than the lost ones. Such a table is built
// again only with its next window, which may be long after the acknowledgement, and must not need a
// second one.
func (e Emptied) Explains(table Table, p sinkapi.Pointer) bool {
	if e.K == 0 || len(table.Excluded) == 0 {
		return false
	}
	last := table.Excluded[len(table.Excluded)-1]
	if last.To <= e.Span.To {
		return true
	}

	// A gap ends where the next window starts, which is later if hours without records lie between.
	lost := int64(e.K)
	if p.Series.Origin == sinkapi.OriginRemirror { // the table does not miss the replaced windows
		lost -= int64(p.Series.First - 1)
	}
	return last.From <= e.Span.From && table.Published.MissingWindows <= lost
}
