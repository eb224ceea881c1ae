// Package rolling keeps the lowest recent values of a measurement, in bounded memory. The lowest
// values show whether a quantity that rises and falls, such as used disk space, grows over time.
package rolling

import "time"

// Min divides time into steps of length Step, and keeps the lowest value of each step within the
// last Span. It is not safe for concurrent use.
type Min struct {
	Step, Span time.Duration

	steps []step // oldest first
}

type step struct {
	start  time.Time
	lowest int64
}

// Add records a value, and forgets the steps that began Span or more before now.
func (m *Min) Add(now time.Time, value int64) {
	for len(m.steps) > 0 && now.Sub(m.steps[0].start) >= m.Span {
		m.steps = m.steps[1:]
	}
	last := len(m.steps) - 1
	if last >= 0 && now.Sub(m.steps[last].start) < m.Step {
		m.steps[last].lowest = min(m.steps[last].lowest, value)
		return
	}
	m.steps = append(m.steps, step{start: now, lowest: value})
}

// Lowest returns the lowest value of the steps that began after end-period, and at or before end.
// ok is false if there is no such step.
func (m *Min) Lowest(end time.Time, period time.Duration) (lowest int64, ok bool) {
	begin := end.Add(-period)
	for _, s := range m.steps {
		if s.start.After(begin) && !s.start.After(end) && (!ok || s.lowest < lowest) {
			lowest = s.lowest
			ok = true
		}
	}
	return lowest, ok
}
