package bench

import (
	"cmp"
	"fmt"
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

// doubt returns why the runs cannot justify any change, or "" if they can.
func (t *Tuning) doubt() string {
	switch {
	case t.Overloaded:
		return "other work was using this machine's cores. Run the command again on an idle machine"
	case t.Runs > 0 && t.BacklogMB < minEvidenceMB:
		return fmt.Sprintf("a backlog of %s MB is too small to compare values. "+
			"It takes %d MB: raise --max-mb or --time", Number(t.BacklogMB), minEvidenceMB)
	case t.Runs < minRuns:
		return fmt.Sprintf("it takes %d runs of each value to tell a difference from noise, "+
			"and there was time for %d. Raise --time", minRuns, t.Runs)
	}
	return ""
}

// current returns the step with the user's own concurrency.
func (t *Tuning) current() Step {
	return t.Steps[slices.IndexFunc(t.Steps, func(s Step) bool { return s.Setting == t.Current })]
}

// choose returns the concurrency to use, and why. It leaves the current value only for a value that
// runs another number of workers, and whose runs were all better.
func (t *Tuning) choose() (_ Step, reason string) {
	current := t.current()
	calmer := slices.DeleteFunc(slices.Clone(t.Steps), func(s Step) bool {
		return t.workers(s) >= t.workers(current) || !s.PushP99Ms.below(1/LatencyTarget, current.PushP99Ms)
	})
	if current.SlowsPushes && len(calmer) > 0 {
		s := best(harmless(calmer))
		return s, fmt.Sprintf("push p99 falls from %s to %s ms",
			Number(current.PushP99Ms.Median), Number(s.PushP99Ms.Median))
	}

	faster := slices.DeleteFunc(slices.Clone(t.Steps), func(s Step) bool {
		return t.workers(s) <= t.workers(current) || s.SlowsPushes ||
			!current.MBPerSecond.below(nearBest, s.MBPerSecond)
	})
	if len(faster) > 0 {
		s := lowestNearBest(faster)
		return s, fmt.Sprintf("it is %.1f times as fast as %d",
			s.MBPerSecond.Median/current.MBPerSecond.Median, t.Current)
	}
	return current, "no other value was clearly better"
}

// Verdict says in one sentence which concurrency to use.
func (t *Tuning) Verdict() string {
	if t.Recommended == t.Current {
		return fmt.Sprintf("Keep %s=%d: %s.", concurrencySetting, t.Current, t.Reason)
	}
	return fmt.Sprintf("Set %s=%d: %s.", concurrencySetting, t.Recommended, t.Reason)
}

// table returns the speed of each concurrency, or "" if not all were measured.
func (t *Tuning) table() string {
	if t.Runs == 0 {
		return ""
	}
	table := [][]string{{"CONCURRENCY", "MB/S", "CORES"}}
	if t.PushRate > 0 {
		table = [][]string{{"CONCURRENCY", "MB/S", "CORES", "PUSH P99 MS"}, {"no sink", "", "", t.NoSinkP99Ms.String()}}
	}
	for _, s := range t.Steps {
		cells := []string{t.label(s), s.MBPerSecond.String(), fmt.Sprintf("%.1f", s.Cores), s.PushP99Ms.String()}
		table = append(table, cells[:len(table[0])])
	}
	return t.heading() + "\n" + Align(table) + "\n"
}

func (t *Tuning) heading() string {
	return fmt.Sprintf("Cores: %d. Backlog: %s MB. Pushes: %s.\n"+
		"Runs of each value: %d, shown as median (lowest-highest).\n",
		t.Cores, Number(t.BacklogMB), t.pushesText(), t.Runs)
}

// label names a concurrency in a table.
func (t *Tuning) label(s Step) string {
	var remarks []string
	if s.Setting == t.Current {
		remarks = append(remarks, "current")
	}
	if t.workers(s) < s.Setting {
		remarks = append(remarks, fmt.Sprintf("used %d", t.workers(s)))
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
