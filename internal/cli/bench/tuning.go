package bench

import (
	"cmp"
	"fmt"
	"math"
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
	// settings that reach this share.
	nearBest = 0.9
	// busyShare is the utilization at which the cores, or the memory budget, count as fully used.
	busyShare = 0.8
	// reachedShare is the share of the requested push rate below which the result has a warning.
	reachedShare = 0.9
)

// The largest window and memory budget that are tried, in MiB.
const (
	maxWindowMB = 1024
	maxMemoryMB = 2048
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

// Advice is the result of Tune.
type Advice struct {
	Quiet *Tuning  `json:"quiet,omitempty"` // for a broker that receives no pushes; nil if only Busy was measured
	Busy  *Tuning  `json:"busy,omitempty"`  // nil if the push rate is 0
	Notes []string `json:"notes,omitempty"`

	search bool // see Options.Search
}

func (a *Advice) tunings() []*Tuning {
	return slices.DeleteFunc([]*Tuning{a.Quiet, a.Busy}, func(t *Tuning) bool { return t == nil })
}

// Text returns the tables, and at the end the settings to use.
func (a *Advice) Text() string {
	if t := a.tunings()[0]; !a.search || t.Runs == 0 {
		return t.briefText() + strings.Join(slices.Concat(t.Notes, a.Notes, []string{t.Verdict()}), "\n") + "\n"
	}
	var out strings.Builder
	for _, t := range a.tunings() {
		fmt.Fprintf(&out, "%s BROKER\n%s\n", strings.ToUpper(t.load()), t.Text())
	}
	for _, note := range a.Notes {
		fmt.Fprintln(&out, note)
	}
	for _, t := range a.tunings() {
		if t.Settings != nil {
			fmt.Fprintf(&out, "Settings for a %s broker: %s\n", t.load(), strings.Join(t.Settings.List(), " "))
		}
	}
	return out.String()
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

// Tuning holds the measurements and the verdicts for one rate of pushes.
type Tuning struct {
	Cores      int     `json:"cores"`
	Current    int     `json:"current"`            // the user's QUEEN_S3_FETCH_CONCURRENCY, or its default
	FewPushes  bool    `json:"fewPushes,omitzero"` // too few for their p99 to count
	Overloaded bool    `json:"overloaded"`         // other work has used the cores
	Threads    int     `json:"threads"`            // QUEEN_S3_THREADS
	MachineMB  int     `json:"machineMB,omitzero"` // see Options.MachineMB
	BacklogMB  float64 `json:"backlogMB"`
	PushRate   int     `json:"pushRate"` // records per second, as requested
	// AckedRate is the records per second that the broker acknowledged. It is the median of the
	// runs of one step, or of the runs without a sink, whichever median is lowest.
	AckedRate   float64 `json:"ackedRate,omitzero"`
	Runs        int     `json:"runs"` // runs of each concurrency
	NoSinkP99Ms Spread  `json:"noSinkP99Ms,omitzero"`
	Steps       []Step  `json:"steps"` // by ascending concurrency

	// Sizes are the steps of sizesToTry. They have a backlog of their own, so their speed cannot be
	// compared with that of Steps.
	Sizes          []Step  `json:"sizes,omitempty"`
	SizesBacklogMB float64 `json:"sizesBacklogMB,omitzero"`
	SizesRuns      int     `json:"sizesRuns,omitzero"`

	// Recommended is Current, unless the runs show that another value is better. Reason says why.
	Recommended int    `json:"recommended"`
	Reason      string `json:"reason"`

	// Fastest, Limit and Settings are set only if the runs count as evidence.

	Fastest  int      `json:"fastest,omitzero"`   // the lowest value that is not clearly slower than the best
	Limit    string   `json:"limit,omitzero"`     // what limits the backfill at the recommended value
	Settings Settings `json:"settings,omitempty"` // the concurrency, window size and budget to use
	Noise    []string `json:"noise"`              // sentences about what the runs could not tell apart
	Notes    []string `json:"notes,omitempty"`
}

// Step is the result for one combination of settings.
type Step struct {
	Setting            int     `json:"setting"` // the fetch concurrency
	WindowMB           int     `json:"windowMB"`
	MemoryMB           int     `json:"memoryMB"`
	Effective          int     `json:"effective"` // the most workers that a window had
	MBPerSecond        Spread  `json:"mbPerSecond"`
	InstantMBPerSecond Spread  `json:"instantMBPerSecond,omitzero"`
	PushP99Ms          Spread  `json:"pushP99Ms,omitzero"`
	Cores              float64 `json:"cores"`
	Reserved           float64 `json:"reserved"` // peak memory, as a share of the memory budget

	SlowsPushes bool   `json:"slowsPushes"`
	Limit       string `json:"limit,omitzero"`
}

func (s Step) settings() Settings {
	return Concurrency(s.Setting).With(Settings{
		"QUEEN_S3_TARGET_MB": strconv.Itoa(s.WindowMB),
		"QUEEN_S3_MEMORY_MB": strconv.Itoa(s.MemoryMB),
	})
}

func (t *Tuning) load() string {
	if t.PushRate > 0 {
		return "busy"
	}
	return "quiet"
}

// Evaluate derives the limits, the recommendation and the remarks on noise from the measurements.
func (t *Tuning) Evaluate() {
	t.Recommended = t.Current
	if t.Reason = t.doubt(); t.Reason != "" {
		return
	}
	for i := range t.Steps {
		s := &t.Steps[i]
		s.Limit = t.limit(t.workers(*s))
	}
	for _, steps := range [][]Step{t.Steps, t.Sizes} {
		for i, s := range steps {
			steps[i].SlowsPushes = !t.FewPushes && t.NoSinkP99Ms.below(1/LatencyTarget, s.PushP99Ms)
		}
	}
	t.Fastest = lowestNearBest(t.Steps).Setting
	recommended, reason := t.choose()
	t.Reason = reason
	t.Recommended = recommended.Setting
	t.Limit = recommended.Limit
	t.Settings = recommended.settings()
	if t.SizesRuns >= minRuns {
		// Sizes[0] has the user's own sizes. If they are good enough, so is the chosen concurrency.
		sizes := harmless(t.Sizes)
		if t.Sizes[0].MBPerSecond.below(nearBest, best(sizes).MBPerSecond) {
			t.Settings = lowestNearBest(sizes).settings()
		}
	}
	t.Noise = t.noise()
}

// harmless returns the steps that do not slow pushes, or the first step if all do.
func harmless(steps []Step) []Step {
	kept := slices.DeleteFunc(slices.Clone(steps), func(s Step) bool { return s.SlowsPushes })
	if len(kept) == 0 {
		return steps[:1]
	}
	return kept
}

// sizesToTry returns the window sizes and memory budgets that may speed up an evaluated backfill.
// The first step has the user's own sizes, and later steps cost more. sizesToTry returns nothing if
// the workers are the limit, or if nothing larger can be tried.
//
// A larger window spreads the requests that begin and end an upload over more bytes, and a larger
// budget keeps more parts in flight. Often only both together help. The steps have the highest
// concurrency that pushes tolerate, because a faster upload needs more workers to feed it. A window
// must fit into the backlog, and a larger budget into a quarter of the machine's memory.
func (t *Tuning) sizesToTry(backlogMB float64) []Step {
	steps := harmless(t.Steps)
	top := steps[len(steps)-1]
	if !slices.Contains([]string{limitUpload, limitMemory, limitWaiting}, top.Limit) {
		return nil
	}
	mostMemoryMB := min(maxMemoryMB, cmp.Or(t.MachineMB/4, maxMemoryMB))
	var sizes []Step
	for _, factor := range []struct{ window, memory int }{
		{window: 1, memory: 1},
		{window: 1, memory: 4},
		{window: 4, memory: 1},
		{window: 4, memory: 4},
		{window: 8, memory: 4},
	} {
		s := Step{
			Setting:  top.Setting,
			WindowMB: max(top.WindowMB, min(factor.window*top.WindowMB, maxWindowMB)),
			MemoryMB: max(top.MemoryMB, min(factor.memory*top.MemoryMB, mostMemoryMB)),
		}
		fits := s.WindowMB == top.WindowMB || float64(s.WindowMB<<20) <= backlogMB*1e6
		if fits && !slices.Contains(sizes, s) {
			sizes = append(sizes, s)
		}
	}
	if len(sizes) == 1 {
		return nil
	}
	return sizes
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
	if len(t.Sizes) > 0 && t.SizesRuns < minRuns {
		remarks = append(remarks, fmt.Sprintf("The window size and the budget stay as they are: it takes %d runs "+
			"to tell a difference from noise, and there was time for %d. Raise --time.", minRuns, t.SizesRuns))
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
	fmt.Fprintln(&out, t.heading())
	table := [][]string{{"CONCURRENCY", "MB/S", "PUSH P99 MS", "INSTANT MB/S", "CORES", "LIMITED BY"}}
	if t.PushRate > 0 {
		table = append(table, []string{"no sink", "", t.NoSinkP99Ms.String(), "", "", ""})
	}
	for _, s := range t.Steps {
		instant := Number(s.InstantMBPerSecond.Median)
		cores := fmt.Sprintf("%.1f", s.Cores)
		limit := cmp.Or(s.Limit, "-")
		table = append(table, []string{t.label(s), s.MBPerSecond.String(), t.latencyText(s), instant, cores, limit})
	}
	fmt.Fprintln(&out, Align(table))
	fmt.Fprintln(&out, t.Verdict())
	if t.Limit == limitPushes && t.usableCores() < t.Cores-1 {
		fmt.Fprintf(&out, "With QUEEN_S3_THREADS=1, one queue could use %d cores instead of %d.\n",
			t.Cores-1, t.usableCores())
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
	if len(t.Sizes) > 0 {
		fmt.Fprint(&out, "\n", t.sizesText())
	}
	if t.Settings != nil && len(t.Sizes) < len(t.sizesToTry(math.Inf(1))) {
		fmt.Fprint(&out, "\nThe backlog was too small for larger windows. To try them, raise --time and --max-mb.\n")
	}
	return out.String()
}

func (t *Tuning) sizesText() string {
	table := [][]string{{"TARGET_MB", "MEMORY_MB", "MB/S", "PUSH P99 MS", "CORES"}}
	for _, s := range t.Sizes {
		table = append(table, []string{
			strconv.Itoa(s.WindowMB), strconv.Itoa(s.MemoryMB), s.MBPerSecond.String(), t.latencyText(s),
			fmt.Sprintf("%.1f", s.Cores),
		})
	}
	return fmt.Sprintf("Window size and memory budget, at concurrency %d. Backlog: %.0f MB. Runs: %d.\n\n%s",
		t.Sizes[0].Setting, t.SizesBacklogMB, t.SizesRuns, Align(table))
}

func (t *Tuning) latencyText(s Step) string {
	if t.PushRate == 0 {
		return "-"
	}
	return s.PushP99Ms.String()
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
