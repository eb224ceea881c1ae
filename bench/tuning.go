package bench

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// The thresholds by which results are judged.
const (
	// LatencyTarget is the factor by which a throttled backfill may raise the p99 of pushes.
	LatencyTarget = 1.5
	// nearBest is the share of the best throughput that is good enough. Tuning prefers the lowest
	// concurrency that reaches this share.
	nearBest = 0.9
	// reachedShare is the share of the requested push rate below which the result has a warning.
	reachedShare = 0.9
)

// Spread is one measurement over several runs.
type Spread struct {
	Median float64 `json:"median"`
	Min    float64 `json:"min"`
	Max    float64 `json:"max"`
}

func newSpread(values []float64) Spread {
	return Spread{Median: Percentile(values, 50), Min: Percentile(values, 0), Max: Percentile(values, 100)}
}

func (s Spread) String() string {
	return fmt.Sprintf("%s (%s-%s)", Number(s.Median), Number(s.Min), Number(s.Max))
}

// overlaps reports whether the difference between s and other may be noise.
func (s Spread) overlaps(other Spread) bool { return s.Min <= other.Max && other.Min <= s.Max }

// below reports whether the median of s is less than share times the median of other, and the
// difference is too large to be noise.
func (s Spread) below(share float64, other Spread) bool {
	return s.Median < share*other.Median && !s.overlaps(other)
}

// Advice is the result of Tune. Either Quiet or Busy is set.
type Advice struct {
	Quiet *Tuning  `json:"quiet,omitempty"` // measured without pushes
	Busy  *Tuning  `json:"busy,omitempty"`  // measured under pushes
	Notes []string `json:"notes,omitempty"`
}

// Text returns the table, and at the end what limits the backfill and what to change.
func (a *Advice) Text() string {
	t := cmp.Or(a.Busy, a.Quiet)
	return t.table() + strings.Join(slices.Concat(t.Notes, a.Notes, []string{t.Reason, t.Change}), "\n") + "\n"
}

// RateWarning returns a warning if the broker did not keep up with the pushes, and "" otherwise.
func (a *Advice) RateWarning() string {
	t := a.Busy
	if t == nil || t.AckedRate == 0 || t.AckedRate >= reachedShare*float64(t.PushRate) {
		return ""
	}
	return fmt.Sprintf("the broker acknowledged only %s of the requested %d records/s, so push p99 "+
		"includes the time that pushes waited for their turn: lower --rate", Number(t.AckedRate), t.PushRate)
}

// Tuning holds the measurements and the verdict for one rate of pushes.
type Tuning struct {
	Cores      int     `json:"cores"`
	Current    int     `json:"current"`            // the user's QUEEN_S3_FETCH_CONCURRENCY, or its default
	FewPushes  bool    `json:"fewPushes,omitzero"` // too few for their p99 to count
	Overloaded bool    `json:"overloaded"`         // other work has used the cores
	Threads    int     `json:"threads"`            // QUEEN_S3_THREADS
	BacklogMB  float64 `json:"backlogMB"`
	PushRate   int     `json:"pushRate"` // records per second, as requested
	// AckedRate is the records per second that the broker acknowledged. It is the median of the
	// runs of one step, or of the runs without a sink, whichever median is lowest.
	AckedRate   float64 `json:"ackedRate,omitzero"`
	Runs        int     `json:"runs"` // runs of each concurrency
	NoSinkP99Ms Spread  `json:"noSinkP99Ms,omitzero"`
	Steps       []Step  `json:"steps"` // by ascending concurrency

	// These two steps show what holds back a backfill that a higher concurrency does not speed up.
	MoreMemory   Step `json:"moreMemory,omitzero"` // zero if the machine has no memory to spare
	InstantStore Step `json:"instantStore"`        // the current settings, without the bucket's delays

	Format       string `json:"format"`    // with its options, in words
	OpenFiles    int    `json:"openFiles"` // the limit of the process
	RealBucket   bool   `json:"realBucket"`
	smallObjects bool   // the settings cause many more requests than the defaults do
	first        Sample // the backfill of the first backlog

	Recommended int `json:"recommended"` // Current, unless the runs show that another value is better
	Verdict

	Notes []string `json:"notes,omitempty"`
}

// Step is the result for one combination of settings.
type Step struct {
	Setting     int     `json:"setting"` // the fetch concurrency
	MemoryMB    int     `json:"memoryMB"`
	Effective   int     `json:"effective"` // the most workers that a window had
	MBPerSecond Spread  `json:"mbPerSecond"`
	PushP99Ms   Spread  `json:"pushP99Ms,omitzero"`
	Cores       float64 `json:"cores"`

	SlowsPushes bool `json:"slowsPushes"`
}

// allSteps returns the steps that are measured.
func (t *Tuning) allSteps() []*Step {
	var all []*Step
	for i := range t.Steps {
		all = append(all, &t.Steps[i])
	}
	if t.MoreMemory.MemoryMB > 0 {
		all = append(all, &t.MoreMemory)
	}
	return append(all, &t.InstantStore)
}

// harmless returns the steps that do not slow pushes, or the first step if all do.
func harmless(steps []Step) []Step {
	kept := slices.DeleteFunc(slices.Clone(steps), func(s Step) bool { return s.SlowsPushes })
	if len(kept) == 0 {
		return steps[:1]
	}
	return kept
}

// best returns the step with the highest median throughput.
func best(steps []Step) Step {
	return slices.MaxFunc(steps, func(a, b Step) int { return cmp.Compare(a.MBPerSecond.Median, b.MBPerSecond.Median) })
}

// lowestNearBest returns the first step that is not clearly slower than the best step.
func lowestNearBest(steps []Step) Step {
	top := best(steps).MBPerSecond
	return steps[slices.IndexFunc(steps, func(s Step) bool { return !s.MBPerSecond.below(nearBest, top) })]
}

// usableCores returns the cores that the backfill of one queue may use. While pushes arrive, the
// sink keeps one core free, and divides the others among the windows that it may encode at once.
func (t *Tuning) usableCores() int {
	if t.PushRate > 0 {
		return max(1, (t.Cores-1)/max(1, t.Threads))
	}
	return t.Cores
}

// workers returns how many workers the sink ran in a step.
func (t *Tuning) workers(s Step) int { return min(s.Effective, t.usableCores()) }

func (t *Tuning) pushesText() string {
	if t.PushRate == 0 {
		return "none"
	}
	text := fmt.Sprintf("%d records/s requested", t.PushRate)
	if t.AckedRate > 0 {
		text += fmt.Sprintf(", %s acknowledged", Number(t.AckedRate))
	}
	return text
}
