package sinkstate

import (
	"cmp"

	"queen/stages/record"
)

// FillState says whether a fill has ended, and how.
type FillState string

// The states of a fill.
const (
	FillRunning   FillState = "running"
	FillDone      FillState = "done" // some files may have been skipped
	FillCancelled FillState = "cancelled"
)

// MaxSkippedFiles limits FillProgress.Skipped, because every change of a table writes the list to the log.
const MaxSkippedFiles = 32

// FillProgress describes a fill, which rewrites the files of a table that lack one of its typed columns.
type FillProgress struct {
	State FillState `json:"state"`
	// From is the first UTC day to fill, formatted as 2006-01-02. It is empty for all days.
	From string `json:"from,omitempty"`
	// Column is the highest column id that the table had when the fill began. The fill rewrites the files that
	// lack a column up to it. Column is 0 while the fill waits for the table to get the queue's columns.
	Column int `json:"column"`
	// NotBefore is set while a delayed fill has not begun. It is on the log clock.
	NotBefore record.Micros `json:"notBefore,omitempty"`
	// TotalFiles and TotalBytes are the files that lacked the column when the fill began.
	TotalFiles int64 `json:"totalFiles"`
	TotalBytes int64 `json:"totalBytes"`
	// Files and Bytes are the files that were rewritten so far. Dropped days keep them below the totals.
	Files int64 `json:"files"`
	Bytes int64 `json:"bytes"`
	// SkippedFiles counts the files that stay as they are. Skipped lists the first 32.
	SkippedFiles int64         `json:"skippedFiles"`
	Skipped      []SkippedFile `json:"skipped,omitempty"`
}

// Running reports whether the fill has not ended. p may be nil.
func (p *FillProgress) Running() bool { return p != nil && p.State == FillRunning }

// SkippedFile is a file of a table that cannot be rewritten.
type SkippedFile struct {
	Key    string `json:"key"`
	Reason string `json:"reason"` // a clause such as "it is not in the bucket"
}

// TableFill is the latest fill of a table. A table has one only from cluster version 11 on.
type TableFill struct {
	FillProgress
	// RequestedAt is on the log clock. It is 0 once the fill has ended, and in the fill that repeats earlier ones.
	RequestedAt record.Micros `json:"requestedAt,omitempty"`
	// Cursor is the last file that the fill has replaced or skipped.
	Cursor TableCursor `json:"cursor"`
	// FilledFrom is the earliest From of all fills that are done, or nil if there is no such fill.
	FilledFrom *string `json:"filledFrom,omitempty"`
	// Marked means that the bucket has a marker with the day FilledFrom. It is set from cluster version 12 on.
	Marked bool `json:"marked,omitempty"`
}

// Running reports whether the sink has to work on the fill. f may be nil.
func (f *TableFill) Running() bool { return f.Progress().Running() }

// Progress returns nil if f is nil.
func (f *TableFill) Progress() *FillProgress {
	if f == nil {
		return nil
	}
	return &f.FillProgress
}

// Restart returns a fill of the days from a date on that replaces f, which may be nil. If f is running,
// the new fill covers its days too.
func (f *TableFill) Restart(from string) *TableFill {
	if f.Running() {
		from = min(from, f.From)
	}
	next := &TableFill{FillProgress: FillProgress{State: FillRunning, From: from}}
	if f != nil {
		next.FilledFrom = f.FilledFrom
		next.Marked = f.Marked
	}
	return next
}

// Cancel ends the fill early.
func (f *TableFill) Cancel() { f.end(FillCancelled) }

// end clears the times, because Reset keeps a fill that has ended, and an earlier build would leave them out.
func (f *TableFill) end(state FillState) {
	f.State = state
	f.NotBefore = 0
	f.RequestedAt = 0
}

// Finish marks the fill as done.
func (f *TableFill) Finish() {
	f.end(FillDone)
	f.FilledFrom = new(min(f.From, *cmp.Or(f.FilledFrom, &f.From)))
	f.Marked = false
}

// afterReset returns the fill of a table that is built again. Such a table lists the original objects, so
// the earlier fills must be repeated. Apply calls this method for a remirror, so a change needs a new
// cluster version.
func (f *TableFill) afterReset() *TableFill {
	switch {
	case f != nil && f.FilledFrom != nil:
		return f.Restart(*f.FilledFrom)
	case f.Running():
		return f.Restart(f.From)
	}
	return f
}

// FillRequestPrefix and the escaped name of a queue together form the KV key of an entry that wakes the
// queue's owner after a fill was requested. The entry expires: the request itself is Table.Fill.
func FillRequestPrefix(sink string) string { return "fill:" + sink + ":" }

// FillRequestKey returns the KV key of that entry.
func FillRequestKey(sink, queue string) string {
	return FillRequestPrefix(sink) + record.EscapeName(queue)
}
