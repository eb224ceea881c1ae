package sinkstate

import (
	"time"

	"queen/stages/record"
	"queen/stages/sinkapi"
)

// QueueOptions holds the options with which one queue name overrides the settings of its tenant's
// sinks. The zero value overrides nothing. The JSON form is the stored entry.
type QueueOptions struct {
	Enabled     *bool  `json:"enabled,omitempty"`     // the option sinkEnabled
	Format      string `json:"format,omitempty"`      // the option sinkFormat
	MaxWindowMs int64  `json:"maxWindowMs,omitempty"` // the option sinkMaxWindowMs
	TableDays   int64  `json:"tableDays,omitempty"`   // the option sinkTableDays
	AutoColumns *bool  `json:"autoColumns,omitempty"` // the option sinkAutoColumns
	HistoryDays int64  `json:"historyDays,omitempty"` // the option sinkHistoryDays
	// ByNameOnly means that no pattern selects the queue, because it was created as a compacted Kafka topic.
	// Programs keep their own state in such topics, and Kafka Connect keeps passwords there.
	ByNameOnly bool `json:"byNameOnly,omitempty"`
	// NextByNameOnly means that the next queue with this name gets ByNameOnly. Only a delete below cluster
	// version 10 sets it.
	NextByNameOnly bool `json:"nextByNameOnly,omitempty"`
	// Excluded means that the options keep the name from the sinks, and that no sink owes any of its records.
	Excluded bool `json:"excluded,omitempty"`
	// PausedAfter is set if the options have taken the queue from a sink that had selected it while it had
	// records. It is the timestamp of the newest record at that time.
	PausedAfter record.Micros `json:"pausedAfter,omitempty"`
	// Resumed means that sinkEnabled=true has replaced false. A remirror then keeps the start of the sink's
	// selection, instead of beginning at the oldest record.
	Resumed bool `json:"resumed,omitempty"`
	// Since is when Enabled or ByNameOnly last changed, and Changed is when any field above did. Both are
	// on the log clock, in microseconds since the epoch.
	Since   record.Micros `json:"since,omitempty"`
	Changed record.Micros `json:"changed"`
	// LongestWindowMs is the highest MaxWindowMs before Changed.
	LongestWindowMs int64 `json:"longestWindowMs,omitempty"`
}

// IsDisabled reports whether the queue has sinkEnabled=false.
func (o QueueOptions) IsDisabled() bool { return o.Enabled != nil && !*o.Enabled }

// Mirrored reports whether a sink mirrors the queue. selected says how the sink's settings choose it.
func (o QueueOptions) Mirrored(selected Selected) bool {
	if o.Enabled != nil {
		return *o.Enabled
	}
	return selected == ByName || (selected == ByPattern && !o.ByNameOnly)
}

// MaxWindow returns the option sinkMaxWindowMs, or 0.
func (o QueueOptions) MaxWindow() time.Duration {
	return time.Duration(o.MaxWindowMs) * time.Millisecond
}

// DropBefore returns the first UTC date that the queue's table keeps at the time now, or "" if it keeps
// all days. The table has the current day and TableDays whole days before it.
func (o QueueOptions) DropBefore(now record.Micros) string {
	if o.TableDays == 0 {
		return ""
	}
	return now.Time().UTC().AddDate(0, 0, -int(o.TableDays)).Format(time.DateOnly)
}

// DropDue returns since when a table has to drop days. due is false if it has nothing to drop at the time
// now.
func (o QueueOptions) DropDue(t Table, now record.Micros) (since record.Micros, due bool) {
	if !t.InCatalog() || t.Published.DroppedBefore >= o.DropBefore(now) {
		return 0, false
	}
	return max(o.Changed, t.Published.FirstDay().Add(time.Duration(o.TableDays+1)*24*time.Hour)), true
}

// MinWait returns the lowest Registration.Wait that suits the queue's windows, or 0 if the queue has
// no window age of its own. oldest is where the sink's unfinished work begins. A window that began
// before the last change keeps its longer wait, or retention would remove its records at once.
func (o QueueOptions) MinWait(oldest record.Micros) record.Micros {
	if oldest <= o.Changed {
		o.MaxWindowMs = max(o.MaxWindowMs, o.LongestWindowMs)
	}
	if o.MaxWindowMs == 0 {
		return 0
	}
	return sinkapi.RetentionWait(o.MaxWindow())
}
