package bench

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// The thresholds by which results are judged.
const (
	// DistantTarget is the throughput that a backfill must reach with a distant bucket, as a share
	// of its throughput with a store that responds instantly.
	DistantTarget = 0.85
	// LatencyTarget is the factor by which a throttled backfill may raise the p99 of pushes.
	LatencyTarget = 1.5
	// nearBest is the share of the best throughput that is good enough. Tuning prefers the lowest
	// concurrency that reaches this share.
	nearBest = 0.9
	// busyShare is the utilization at which the cores, or the memory budget, count as fully used.
	busyShare = 0.8
	// reachedShare is the share of the requested push rate below which the result has a warning.
	reachedShare = 0.9
)

// What limits a backfill. docs/tuning.md says what to do about each.
const (
	limitUpload  = "upload"
	limitMemory  = "memory budget"
	limitCPU     = "read and encode (CPU)"
	limitPushes  = "CPU (one core is kept for pushes)"
	limitSetting = "the concurrency setting"
	limitWaiting = "waiting (disk, other processes)"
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

// Tuning is the result of a sweep of the fetch concurrency.
type Tuning struct {
	Cores     int     `json:"cores"`
	BacklogMB float64 `json:"backlogMB"`
	PushRate  int     `json:"pushRate"` // records per second, as requested
	// AckedRate is the records per second that the broker acknowledged. It is the median of the runs
	// of one step, or of the runs without a sink, whichever median is lowest.
	AckedRate   float64 `json:"ackedRate,omitzero"`
	Runs        int     `json:"runs"` // runs of each concurrency
	NoSinkP99Ms Spread  `json:"noSinkP99Ms,omitzero"`
	Steps       []Step  `json:"steps"` // in ascending order

	// Fastest, Recommended and Limit are verdicts. With fewer than minRuns runs, they are not set.

	Fastest int `json:"fastest,omitzero"` // the lowest value that is not clearly slower than the best
	// Recommended is chosen like Fastest, but only among the values that do not slow pushes. It is
	// 1 if all values slow pushes.
	Recommended int      `json:"recommended,omitzero"`
	Limit       string   `json:"limit,omitzero"` // what limits the backfill at the recommended value
	Noise       []string `json:"noise"`          // sentences about what the runs could not tell apart
	Notes       []string `json:"notes,omitempty"`
}

// Step is the result for one value of the fetch concurrency.
type Step struct {
	Setting            int     `json:"setting"`
	Effective          int     `json:"effective"` // Setting, capped by the cores and the memory budget
	MBPerSecond        Spread  `json:"mbPerSecond"`
	InstantMBPerSecond Spread  `json:"instantMBPerSecond"`
	PushP99Ms          Spread  `json:"pushP99Ms,omitzero"`
	Cores              float64 `json:"cores"`
	Reserved           float64 `json:"reserved"` // peak memory, as a share of the memory budget

	SlowsPushes bool   `json:"slowsPushes"`
	Limit       string `json:"limit,omitzero"`
}

// Evaluate derives the limits, the recommendation and the remarks on noise from the measurements.
// With fewer than minRuns runs the noise is unknown, so Evaluate gives no verdicts.
func (t *Tuning) Evaluate() {
	if t.Runs < minRuns {
		t.Noise = []string{fmt.Sprintf("No recommendation: it takes %d runs of each value to tell a difference "+
			"from noise, and there was time for %d. Raise --time.", minRuns, t.Runs)}
		return
	}
	for i := range t.Steps {
		s := &t.Steps[i]
		s.Limit = t.limit(t.workers(*s))
		s.SlowsPushes = t.NoSinkP99Ms.below(1/LatencyTarget, s.PushP99Ms)
	}
	t.Fastest = lowestNearBest(t.Steps).Setting
	recommended := t.Steps[0]
	harmless := slices.DeleteFunc(slices.Clone(t.Steps), func(s Step) bool { return s.SlowsPushes })
	if len(harmless) > 0 {
		recommended = lowestNearBest(harmless)
	}
	t.Recommended = recommended.Setting
	t.Limit = recommended.Limit
	t.Noise = t.noise()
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

// usableCores returns the cores that a backfill may use. The sink keeps one core free for pushes.
func (t *Tuning) usableCores() int {
	if t.PushRate > 0 {
		return max(1, t.Cores-1)
	}
	return t.Cores
}

// workers returns how many workers the sink ran in a step.
func (t *Tuning) workers(s Step) int { return min(s.Effective, t.usableCores()) }

// limit names what keeps a backfill with this many workers from being faster. Steps with the same
// number of workers differ only by noise, so limit judges those steps together. For example, on two
// cores under pushes, concurrency 1 and 2 both run one worker.
func (t *Tuning) limit(workers int) string {
	var setting int      // the highest of the steps
	var reserved float64 // the highest of the steps
	var cores []float64
	storeMatters := true
	for _, s := range t.Steps {
		if t.workers(s) == workers {
			setting = max(setting, s.Setting)
			reserved = max(reserved, s.Reserved)
			cores = append(cores, s.Cores)
			storeMatters = storeMatters && s.slowedByStore()
		}
	}
	usable := t.usableCores()
	switch {
	case storeMatters && reserved >= busyShare:
		return limitMemory // no room to encode ahead of the upload
	case storeMatters:
		return limitUpload
	case workers < min(setting, usable):
		return limitMemory
	case Percentile(cores, 50) < busyShare*float64(workers):
		return limitWaiting
	case workers < usable:
		return limitSetting
	case usable < t.Cores:
		return limitPushes
	}
	return limitCPU
}

// slowedByStore reports whether even the fastest run with the bucket missed DistantTarget, and was
// slower than every run with the instant store. A median alone can miss the target by chance.
func (s Step) slowedByStore() bool {
	return s.MBPerSecond.Max < min(DistantTarget*s.InstantMBPerSecond.Median, s.InstantMBPerSecond.Min)
}

func (t *Tuning) noise() []string {
	remarks := []string{}
	top := best(t.Steps).MBPerSecond
	var sameSpeed, sameLatency []string
	for _, s := range t.Steps {
		if s.MBPerSecond.overlaps(top) {
			sameSpeed = append(sameSpeed, strconv.Itoa(s.Setting))
		}
		if t.PushRate > 0 && s.PushP99Ms.overlaps(t.NoSinkP99Ms) {
			sameLatency = append(sameLatency, strconv.Itoa(s.Setting))
		}
	}
	if len(sameSpeed) > 1 {
		remarks = append(remarks, fmt.Sprintf(
			"The differences in MB/s between concurrency %s cannot be told apart from noise.", enumerate(sameSpeed)))
	}
	if len(sameLatency) > 0 {
		remarks = append(remarks, fmt.Sprintf(
			"The effect of concurrency %s on push p99 cannot be told apart from noise.", enumerate(sameLatency)))
	}
	return remarks
}

// enumerate joins items as in a sentence: "1, 2 and 4".
func enumerate(items []string) string {
	last := len(items) - 1
	if last == 0 {
		return items[0]
	}
	return strings.Join(items[:last], ", ") + " and " + items[last]
}

// Text returns the result as a table and a recommendation.
func (t *Tuning) Text() string {
	var out strings.Builder
	fmt.Fprintf(&out, "Cores: %d. Backlog: %.0f MB. Pushes: %s.\n", t.Cores, t.BacklogMB, t.pushesText())
	fmt.Fprintf(&out, "Runs of each value: %d, shown as median (lowest-highest).\n\n", t.Runs)
	table := [][]string{{"CONCURRENCY", "MB/S", "PUSH P99 MS", "INSTANT MB/S", "CORES", "LIMITED BY"}}
	if t.PushRate > 0 {
		table = append(table, []string{"no sink", "", t.NoSinkP99Ms.String(), "", "", ""})
	}
	for _, s := range t.Steps {
		setting := strconv.Itoa(s.Setting)
		if t.workers(s) < s.Setting {
			setting += fmt.Sprintf(" (used %d)", t.workers(s))
		}
		latency := "-"
		if t.PushRate > 0 {
			latency = s.PushP99Ms.String()
		}
		instant := Number(s.InstantMBPerSecond.Median)
		cores := fmt.Sprintf("%.1f", s.Cores)
		limit := cmp.Or(s.Limit, "-")
		table = append(table, []string{setting, s.MBPerSecond.String(), latency, instant, cores, limit})
	}
	fmt.Fprintln(&out, Align(table))
	if t.Recommended > 0 {
		fmt.Fprintf(&out, "Recommended: %s=%d, limited by %s.\n", concurrencySetting, t.Recommended, t.Limit)
	}
	if !slices.ContainsFunc(t.Steps, func(s Step) bool { return !s.SlowsPushes }) {
		fmt.Fprintf(&out, "No value keeps push p99 within %v times that without a sink.\n", LatencyTarget)
	}
	if t.Fastest > t.Recommended {
		fmt.Fprintf(&out, "If push latency does not matter, %d is faster.\n", t.Fastest)
	}
	for _, line := range slices.Concat(t.Noise, t.Notes) {
		fmt.Fprintln(&out, line)
	}
	return out.String()
}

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

// RateWarning returns a warning if the broker did not keep up with the pushes, and "" otherwise.
func (t *Tuning) RateWarning() string {
	if t.AckedRate == 0 || t.AckedRate >= reachedShare*float64(t.PushRate) {
		return ""
	}
	return fmt.Sprintf("the broker acknowledged only %s of the requested %d records/s, so push p99 "+
		"includes the time that pushes waited for their turn: lower --rate", Number(t.AckedRate), t.PushRate)
}
