package bench

import (
	"cmp"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
)

// What a measurement needs to count as evidence for a change.
const (
	minEvidenceMB      = 50  // a smaller backfill mostly measures its first and last request
	minPushesPerSecond = 50  // with fewer, the p99 of a run is that of a single push
	minIdleShare       = 0.7 // of the cores, before and after the runs
)

// The thresholds by which a limit is named.
const (
	// memoryGain is how many times as fast a backfill must become to be worth more memory.
	memoryGain = 1.2
	// bucketGain is the slowdown from which the bucket is the limit.
	bucketGain = 1.5
	// busyShare is the share of the time from which cores count as busy.
	busyShare = 0.75
	// enoughOpenFiles allows a window all its requests at once, about 32. A limit of 1,024 allows
	// 8.
	enoughOpenFiles = 4000
)

// Verdict says what limits a backfill, and what to do about it.
type Verdict struct {
	Limit  string `json:"limit"`  // cores, setting, bucket, memory or unknown
	Reason string `json:"reason"` // a sentence with the evidence
	Change string `json:"change"` // a sentence with the advice
}

func unknownLimit(why, change string) Verdict {
	return Verdict{Limit: "unknown", Reason: "The limit is unknown: " + why + ".", Change: change}
}

// evaluate derives the verdict from the measurements, unless they cannot justify any change.
func (t *Tuning) evaluate() {
	const longer = "Keep your settings, and run the command again with a longer --time"

	t.Recommended = t.Current
	switch {
	case t.Overloaded:
		t.Verdict = unknownLimit("other work was using this machine's cores",
			"Keep your settings, and run the command again on an idle machine.")
	case t.Runs > 0 && t.BacklogMB < minEvidenceMB:
		t.Verdict = unknownLimit(fmt.Sprintf("a backlog of %s MB is too small", Number(t.BacklogMB)),
			fmt.Sprintf("%s, and a --max-mb above %d.", longer, minEvidenceMB))
	case t.Runs < minRuns:
		t.Verdict = unknownLimit(fmt.Sprintf("it takes %d runs to tell a difference from noise, "+
			"and there was time for %d", minRuns, t.Runs), longer+".")
	default:
		for _, s := range t.allSteps() {
			s.SlowsPushes = !t.FewPushes && t.NoSinkP99Ms.below(1/LatencyTarget, s.PushP99Ms)
		}
		t.Recommended, t.Verdict = t.choose()
		t.protectPushes()
	}
}

// current returns the step with the user's own concurrency.
func (t *Tuning) current() Step {
	return t.Steps[slices.IndexFunc(t.Steps, func(s Step) bool { return s.Setting == t.Current })]
}

// protectPushes advises fewer workers instead, if all their runs were clearly better for the
// pushes.
func (t *Tuning) protectPushes() {
	current := t.current()
	calmer := slices.DeleteFunc(slices.Clone(t.Steps), func(s Step) bool {
		return t.workers(s) >= t.workers(current) || !s.PushP99Ms.below(1/LatencyTarget, current.PushP99Ms)
	})
	if current.SlowsPushes && len(calmer) > 0 {
		s := best(harmless(calmer))
		t.Recommended = s.Setting
		t.Change = fmt.Sprintf("The backfill slows pushes, so set %s=%d: push p99 falls from %s to %s ms.",
			concurrencySetting, s.Setting, Number(current.PushP99Ms.Median), Number(s.PushP99Ms.Median))
	}
}

// choose returns the concurrency to use, and the verdict. It advises other settings only if all
// their runs were faster, and if more workers or more busy cores explain the difference.
func (t *Tuning) choose() (concurrency int, _ Verdict) {
	current := t.current()
	faster := slices.DeleteFunc(slices.Clone(t.Steps), func(s Step) bool {
		return t.workers(s) <= t.workers(current) || !current.MBPerSecond.below(nearBest, s.MBPerSecond)
	})
	if len(faster) > 0 {
		return t.advise("setting", lowestNearBest(harmless(faster)))
	}

	top := best(t.Steps)
	if top.MBPerSecond.below(1/memoryGain, t.MoreMemory.MBPerSecond) && t.MoreMemory.Cores > top.Cores {
		return t.advise("memory", t.MoreMemory)
	}
	return t.Current, t.fixedLimit()
}

// advise recommends the settings of a faster step, unless they slow pushes.
func (t *Tuning) advise(limit string, s Step) (concurrency int, _ Verdict) {
	current := t.current()
	changed := s.settings()
	maps.DeleteFunc(changed, func(name, value string) bool { return current.settings()[name] == value })
	settings := strings.Join(changed.List(), " and ")

	v := Verdict{
		Limit: limit,
		Reason: fmt.Sprintf("The %s limits the backfill: with %s, it was %.1f times as fast.",
			limit, settings, s.MBPerSecond.Median/current.MBPerSecond.Median),
		Change: "Set " + settings + ".",
	}
	if s.SlowsPushes && (!current.SlowsPushes || current.PushP99Ms.below(nearBest, s.PushP99Ms)) {
		v.Change = fmt.Sprintf("Keep your settings, unless push p99 may rise from %s to %s ms.",
			Number(current.PushP99Ms.Median), Number(s.PushP99Ms.Median))
		return t.Current, v
	}
	return s.Setting, v
}

// fixedLimit returns the verdict for a backfill that none of the tried settings made faster.
func (t *Tuning) fixedLimit() Verdict {
	current := t.current()
	workers := t.workers(current)
	gain := t.bucketSlowdown()
	// A run that mostly waited is too short to show that the bucket keeps up.
	keepsUp := gain < bucketGain && current.MBPerSecond.Median > t.InstantStore.MBPerSecond.Median/2
	busy := keepsUp && t.InstantStore.Cores >= busyShare*float64(workers)

	switch {
	case gain >= bucketGain && current.MBPerSecond.below(1/bucketGain, t.InstantStore.MBPerSecond):
		return Verdict{
			Limit: "bucket",
			Reason: fmt.Sprintf("The bucket limits the backfill: without its delays, it was %.1f times as fast.",
				t.InstantStore.MBPerSecond.Median/current.MBPerSecond.Median),
			Change: t.bucketAdvice(),
		}
	case busy && workers == t.usableCores():
		v := Verdict{
			Limit: "cores",
			Reason: fmt.Sprintf("The cores limit a long backfill to the instant bucket's %s MB/s; "+
				"a short one also waits for its first and last requests.", Number(t.InstantStore.MBPerSecond.Median)),
			Change: "Keep your settings, and add cores for a faster backfill.",
		}
		if workers < t.Cores-1 {
			v.Change = "Set QUEEN_S3_THREADS=1 if only one queue has a backlog, or add cores."
		} else if workers == t.Current { // the setting would leave new cores unused
			v.Change = "For a faster backfill, add cores, and then raise " + concurrencySetting + "."
		}
		return v
	case busy && workers < t.Current && t.MoreMemory.MemoryMB == 0:
		return Verdict{
			Limit:  "memory",
			Reason: fmt.Sprintf("The memory limits the backfill: it suffices for %d of %d cores.", workers, t.Cores),
			Change: "Give this machine or container more memory, and raise " + memorySetting + ".",
		}
	}
	return unknownLimit("cores were idle, but no change was clearly faster",
		"Keep your settings. Try a longer --time, or a faster disk with --dir.")
}

// bucketSlowdown returns the factor by which the bucket slows a long backfill. Every backfill waits
// for its first and last requests, which can be half of a run of seconds. So only the time beyond
// that of the first, small backlog counts.
func (t *Tuning) bucketSlowdown() float64 {
	seconds := t.BacklogMB/t.current().MBPerSecond.Median - t.first.Seconds
	mb := t.BacklogMB - t.first.Seconds*t.first.MBPerSecond
	return t.InstantStore.MBPerSecond.Median * seconds / mb
}

func (t *Tuning) bucketAdvice() string {
	switch {
	case t.smallObjects:
		return "Write fewer, larger objects, with QUEEN_S3_TARGET_MB=128 and QUEEN_S3_LAYOUT=merged."
	case t.OpenFiles < enoughOpenFiles:
		return fmt.Sprintf("Raise ulimit -n from %d to 8192 (as root, or with systemd's LimitNOFILE), "+
			"which allows more requests at once, and run the command again.", t.OpenFiles)
	case !t.RealBucket:
		return "Keep your settings, and measure your own bucket with --real-bucket."
	}
	return "Use a closer bucket or a faster link, or compress more."
}

// table returns the speed of each step, or "" if not all were measured.
func (t *Tuning) table() string {
	if t.Runs == 0 {
		return ""
	}

	table := [][]string{{"CONCURRENCY", "MEMORY MB", "MB/S", "CORES"}}
	if t.PushRate > 0 {
		table = [][]string{append(table[0], "PUSH P99 MS"), {"no sink", "", "", "", t.NoSinkP99Ms.String()}}
	}
	for _, s := range t.allSteps() {
		cells := []string{
			t.label(s), strconv.Itoa(s.MemoryMB), s.MBPerSecond.String(), fmt.Sprintf("%.1f", s.Cores),
			s.PushP99Ms.String(),
		}
		table = append(table, cells[:len(table[0])])
	}
	return t.heading() + "\n" + Align(table) + "\n"
}

func (t *Tuning) heading() string {
	return fmt.Sprintf("Format: %s.\nCores: %d. Backlog: %s MB. Pushes: %s.\n"+
		"Runs of each row: %d, shown as median (lowest-highest).\n",
		t.Format, t.Cores, Number(t.BacklogMB), t.pushesText(), t.Runs)
}

// label names a step in a table.
func (t *Tuning) label(s *Step) string {
	var remarks []string
	if s == &t.InstantStore {
		remarks = append(remarks, "instant bucket")
	} else if *s == t.current() {
		remarks = append(remarks, "current")
	}
	if t.workers(*s) < s.Setting {
		remarks = append(remarks, fmt.Sprintf("used %d", t.workers(*s)))
	}
	if len(remarks) == 0 {
		return strconv.Itoa(s.Setting)
	}
	return fmt.Sprintf("%d (%s)", s.Setting, strings.Join(remarks, ", "))
}

// concurrencies returns the values to try: the current one, and the powers of two that run another
// number of workers on so many cores.
func concurrencies(current, cores int) []int {
	values := []int{current}
	for n := 1; n < 2*min(cores, 64); n *= 2 {
		if min(n, cores) != min(current, cores) {
			values = append(values, min(n, cores))
		}
	}
	slices.SortFunc(values, cmp.Compare)
	return values
}

// isOverloaded reports whether this process cannot get most of its cores now. It tries to use them,
// because a load average would also count the work outside a container.
func isOverloaded() bool {
	usedCPU := func() time.Duration {
		var u syscall.Rusage
		_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u) // cannot fail
		return time.Duration(u.Utime.Nano() + u.Stime.Nano())
	}

	cores := runtime.GOMAXPROCS(0)
	for range 3 { // a short burst of other work does not count
		begin, before := time.Now(), usedCPU()
		var spinners sync.WaitGroup
		for range cores {
			spinners.Go(func() {
				for time.Since(begin) < 100*time.Millisecond { //nolint:revive // only uses CPU time
				}
			})
		}
		spinners.Wait()

		if (usedCPU() - before).Seconds() >= minIdleShare*float64(cores)*time.Since(begin).Seconds() {
			return false
		}
	}
	return true
}
