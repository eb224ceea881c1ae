package main

import (
	"context"
	"fmt"
	"runtime"
	"slices"
	"strconv"
)

const (
	// nearBest is the share of the best throughput that a lower concurrency is preferred at.
	nearBest = 0.9
	// busyShare is the share of its cores, or of its budget, from which a backfill counts as using
	// them up.
	busyShare = 0.8
)

// What limits a backfill. docs/tuning.md says what to do about each.
const (
	limitUpload  = "upload"
	limitMemory  = "memory budget"
	limitCPU     = "read and encode (CPU)"
	limitSetting = "the concurrency setting"
	limitWaiting = "waiting (disk, other processes)"
)

// tuning is the result of a sweep of the fetch concurrency.
type tuning struct {
	NoSinkP99Ms float64 `json:"noSinkP99Ms"`
	Steps       []step  `json:"steps"`
	Fastest     int     `json:"fastest"`     // the lowest setting that is near the best throughput
	Recommended int     `json:"recommended"` // the same among those that meet latencyTarget, or else 1
}

// step is a backfill under pushes with one value of the setting.
type step struct {
	Setting int    `json:"setting"`
	Distant sample `json:"distant"`
	Instant sample `json:"instant"`
	Limit   string `json:"limit"`
}

// tune doubles the fetch concurrency until it exceeds the cores. Each value runs against both
// stores, since the difference shows how much the upload costs.
func (b *bench) tune(ctx context.Context) error {
	const noSink = "tune, no sink"
	name := func(n int) string { return fmt.Sprintf("tune, concurrency %d", n) }
	cores := runtime.NumCPU()
	trials := []trial{b.noSinkTrial(noSink)}
	var values []int
	for n := 1; n <= min(2*cores, 64); n *= 2 {
		values = append(values, n)
		instant := trial{name: name(n), shape: oneQueue, settings: concurrency(n), pushes: true}
		distant := instant
		distant.name += distantSuffix
		distant.distant = true
		trials = append(trials, instant, distant)
	}
	if err := b.repeat(ctx, trials, b.builds[:1]); err != nil {
		return err
	}
	results := b.report.Samples[measuredBuild]
	var steps []step
	for _, n := range values {
		steps = append(steps, step{
			Setting: n,
			Distant: results.summary(name(n) + distantSuffix),
			Instant: results.summary(name(n)),
		})
	}
	b.report.Tuning = newTuning(steps, results.summary(noSink).PushP99Ms, cores)
	return nil
}

// newTuning interprets steps, which are in ascending order.
func newTuning(steps []step, noSinkP99Ms float64, cores int) *tuning {
	for i := range steps {
		steps[i].Limit = steps[i].limit(cores)
	}
	t := &tuning{NoSinkP99Ms: noSinkP99Ms, Steps: steps, Fastest: lowestNearBest(steps)}
	t.Recommended = lowestNearBest(slices.DeleteFunc(slices.Clone(steps), t.slowsPushes))
	return t
}

func (t *tuning) slowsPushes(s step) bool { return s.Distant.PushP99Ms > latencyTarget*t.NoSinkP99Ms }

// lowestNearBest returns the lowest setting with nearly the best throughput, or 1 for no steps.
func lowestNearBest(steps []step) int {
	var best float64
	for _, s := range steps {
		best = max(best, s.Distant.MBPerSecond)
	}
	for _, s := range steps {
		if s.Distant.MBPerSecond >= nearBest*best {
			return s.Setting
		}
	}
	return 1
}

// effective returns the concurrency that the sink used.
func (s step) effective() int {
	if s.Distant.Concurrency == 0 {
		return s.Setting
	}
	return s.Distant.Concurrency
}

// limit names what keeps the backfill to the distant store from being faster.
func (s step) limit(cores int) string {
	storeMatters := s.Distant.MBPerSecond < distantTarget*s.Instant.MBPerSecond
	switch {
	case storeMatters && s.Distant.Reserved >= busyShare:
		return limitMemory // no room to encode ahead of the upload
	case storeMatters:
		return limitUpload
	case s.effective() < min(s.Setting, cores):
		return limitMemory
	case s.Distant.Cores < busyShare*float64(min(s.effective(), cores)):
		return limitWaiting
	case s.effective() < cores:
		return limitSetting
	}
	return limitCPU
}

func (t *tuning) text() string {
	table := [][]string{
		{"concurrency", "effective", "MB/s", "instant store", "cores", "push p99", "ratio", "limited by"},
		{"no sink", "", "", "", "", number(t.NoSinkP99Ms) + " ms", "", ""},
	}
	var recommended step
	for _, s := range t.Steps {
		if s.Setting == t.Recommended {
			recommended = s
		}
		table = append(table, []string{
			strconv.Itoa(s.Setting),
			strconv.Itoa(s.effective()),
			number(s.Distant.MBPerSecond),
			number(s.Instant.MBPerSecond),
			fmt.Sprintf("%.2f", s.Distant.Cores),
			number(s.Distant.PushP99Ms) + " ms",
			fmt.Sprintf("%.2f", ratio(s.Distant.PushP99Ms, t.NoSinkP99Ms)),
			s.Limit,
		})
	}
	text := align(table) + fmt.Sprintf("\nRecommended: %s=%d, limited by %s.\n",
		concurrencySetting, t.Recommended, recommended.Limit)
	if t.slowsPushes(recommended) {
		text += fmt.Sprintf("No value keeps push p99 within %v times that without a sink.\n", latencyTarget)
	}
	if t.Fastest > t.Recommended {
		text += fmt.Sprintf("If push latency does not matter, %d is faster.\n", t.Fastest)
	}
	return text
}
