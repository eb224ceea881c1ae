package sinkapi

import (
	"time"

	"queen/stages/record"
)

// QueueOptions holds the options with which one queue name overrides the settings of its tenant's
// sinks. The zero value overrides nothing. The JSON form is the stored entry
// (docs/reference/formats.md section 8).
type QueueOptions struct {
	Enabled     *bool  `json:"enabled,omitempty"`     // the option sinkEnabled
	Format      string `json:"format,omitempty"`      // the option sinkFormat
	MaxWindowMs int64  `json:"maxWindowMs,omitempty"` // the option sinkMaxWindowMs
	// Since is when Enabled last changed, and Changed is when any of the three did. Both are on the log
	// clock, in microseconds since the epoch.
	Since   record.Micros `json:"since,omitempty"`
	Changed record.Micros `json:"changed"`
	// LongestWindowMs is the highest MaxWindowMs before Changed.
	LongestWindowMs int64 `json:"longestWindowMs,omitempty"`
}

// IsDisabled reports whether the queue has sinkEnabled=false.
func (o QueueOptions) IsDisabled() bool { return o.Enabled != nil && !*o.Enabled }

// Mirrored reports whether a sink mirrors the queue. selected says whether the sink's settings do.
func (o QueueOptions) Mirrored(selected bool) bool {
	if o.Enabled != nil {
		return *o.Enabled
	}
	return selected
}

// MaxWindow returns the option sinkMaxWindowMs, or 0.
func (o QueueOptions) MaxWindow() time.Duration {
	return time.Duration(o.MaxWindowMs) * time.Millisecond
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
	return RetentionWait(o.MaxWindow(), 0)
}

// RetentionWait returns how long retention keeps an expired record that a sink has not mirrored yet.
// The wait is two windows, plus the guard, plus a minute, which is enough for a sink that keeps up
// (contract S10).
func RetentionWait(maxWindow, guard time.Duration) record.Micros {
	return record.Micros(0).Add(2*maxWindow + guard + time.Minute)
}
