package bench

import (
	"cmp"
	"context"
	"fmt"
	"runtime"
	"slices"
	"time"
)

// How long Tune may take, unless the user says otherwise.
const (
	DefaultTime       = time.Minute
	DefaultSearchTime = 10 * time.Minute // with Options.Search
)

const (
	minRuns = 3 // runs of each step, to see how much the results vary
	maxRuns = 7

	// The first backlog is small enough for a slow link to the bucket, and for tiny payloads.
	firstBacklogMB      = 16
	firstBacklogRecords = 100_000

	// maxGrowth is the largest factor by which the backlog grows in one step. A small backfill is a
	// poor predictor of how long a much larger backfill takes.
	maxGrowth = 8

	// steadyWindows is how many windows a backfill needs for encoding and uploading to mostly
	// overlap.
	steadyWindows = 3

	noSinkTrialName = "no sink"

	cleanupTime = 5 * time.Second // for stopping a broker, and for removing its files
)

// Tune compares the user's fetch concurrency with other values, under pushes if Options.PushRate is
// set. It stops measuring at the limit. The Runner must have exactly one build.
//
// With Options.Search, Tune measures both with and without pushes, and finds out what limits each
// value. That takes half of the time. If a backfill is limited by something other than its workers,
// Tune spends the other half on the window size and the memory budget.
func (r *Runner) Tune(ctx context.Context, limit time.Duration) (*Advice, error) {
	setup, err := ReadSetup(r.opts.Builds[0].Settings.List(), r.opts.Prefix)
	if err != nil {
		return nil, err
	}
	sink := setup.Config.Sink
	cores := runtime.GOMAXPROCS(0) // unlike NumCPU, this respects the CPU limit of a container
	step := Step{WindowMB: int(sink.TargetBytes >> 20), MemoryMB: int(sink.MemoryBytes >> 20)}
	var steps []Step
	for _, step.Setting = range concurrencies(sink.FetchConcurrency, cores) {
		steps = append(steps, step)
	}
	newTuning := func(pushRate int) *Tuning {
		return &Tuning{
			Cores:     cores,
			Current:   sink.FetchConcurrency,
			Threads:   sink.Threads,
			MachineMB: r.opts.MachineMB,
			PushRate:  pushRate,
			Steps:     slices.Clone(steps),
		}
	}
	advice := &Advice{search: r.opts.Search}
	if r.opts.Search || r.opts.PushRate == 0 {
		advice.Quiet = newTuning(0)
	}
	if r.opts.PushRate > 0 {
		advice.Busy = newTuning(r.opts.PushRate)
	}

	limit -= min(limit/10, cleanupTime)
	limited, cancel := context.WithDeadline(ctx, r.started.Add(limit))
	defer cancel()
	if r.opts.Search {
		limit /= 2
	}
	d := r.newDataset(r.shape())
	overloaded := isOverloaded()
	err = r.sweepConcurrency(limited, d, advice.tunings(), limit)
	if err != nil && (ctx.Err() != nil || limited.Err() == nil) {
		return nil, err
	}
	overloaded = overloaded || isOverloaded()
	for _, t := range advice.tunings() {
		t.Overloaded = overloaded
		r.collect(t, d)
	}
	if r.opts.Search {
		if err := r.sweepSizes(limited, d, advice.tunings(), r.started.Add(2*limit)); err != nil {
			if ctx.Err() != nil {
				return nil, err
			}
			// The machine may lack the time, the memory or the disk for the larger sizes.
			advice.Notes = append(advice.Notes,
				fmt.Sprintf("Larger windows and budgets could not be measured: %v.", err))
			for _, t := range advice.tunings() {
				t.Sizes = nil
			}
		}
	}
	advice.Notes = append(advice.Notes, r.Notes(d.MB)...)
	return advice, nil
}

// sweepConcurrency measures the Steps of each tuning, until limit has passed since the Runner was
// created. Each step runs against the bucket. In a search, it also runs against a simulated store without
// latency (the instant store). The difference shows how much the upload costs.
func (r *Runner) sweepConcurrency(ctx context.Context, d *Dataset, tunings []*Tuning, limit time.Duration) error {
	deadline := r.started.Add(limit)
	if err := r.fill(ctx, d, min(r.recordsIn(min(r.opts.SizeMB, firstBacklogMB)), firstBacklogRecords)); err != nil {
		return err
	}
	noSinkTime := min(limit/30, 5*time.Second)
	rounds := maxRuns
	if r.opts.SizeMB < minEvidenceMB { // more runs would not change the verdict
		noSinkTime /= 10
		rounds = 1
	}
	kinds := []runKind{bucketRun}
	if r.opts.Search {
		kinds = append(kinds, instantRun)
	}
	var trials []Trial
	for _, t := range tunings {
		if t.PushRate > 0 {
			trials = append(trials, r.NoSinkTrial(noSinkTrialName, noSinkTime))
		}
		for _, s := range t.Steps {
			for _, kind := range kinds {
				trials = append(trials, t.trial(d, s, kind))
			}
		}
	}
	estimateRound := func() (seconds float64, err error) {
		t := tunings[len(tunings)-1] // the slowest
		lowest, err := r.timeBackfill(ctx, d, t.trial(d, t.Steps[0], bucketRun))
		if err != nil {
			return 0, err
		}
		highest, err := r.timeBackfill(ctx, d, t.trial(d, t.Steps[len(t.Steps)-1], bucketRun))
		for _, s := range t.Steps {
			seconds += max(lowest/float64(s.Setting), highest)
		}
		return seconds * float64(len(tunings)*len(kinds)), err
	}
	backfillsEnd := deadline
	if r.opts.PushRate > 0 {
		backfillsEnd = deadline.Add(-minRuns * noSinkTime)
	}
	if err := r.growBacklog(ctx, d, backfillsEnd, estimateRound); err != nil {
		return err
	}
	r.Logf("mirroring %s MB with each value", Number(d.MB))
	return r.RunRounds(ctx, trials, r.opts.Builds, rounds, deadline)
}

// collect fills in the results of sweepConcurrency, which the time limit may have interrupted, and
// evaluates them.
func (r *Runner) collect(t *Tuning, d *Dataset) {
	results := r.Samples[r.opts.Builds[0].Name]
	t.BacklogMB = d.MB
	t.Runs = maxRuns
	if t.PushRate > 0 {
		if t.FewPushes = t.PushRate < minPushesPerSecond*d.shape.PerAppend; t.FewPushes {
			t.Notes = append(t.Notes, fmt.Sprintf("Push p99 was not judged: that takes %d pushes per second. "+
				"Raise --rate, or lower --batch.", minPushesPerSecond))
		}
		t.NoSinkP99Ms = newSpread(results.values(noSinkTrialName, pushP99))
		t.AckedRate = results.Summary(noSinkTrialName).AckedRate
	}
	for i := range t.Steps {
		s := &t.Steps[i]
		name := t.trial(d, *s, bucketRun).Name
		s.setResults(results, name)
		s.InstantMBPerSecond = newSpread(results.values(t.trial(d, *s, instantRun).Name, throughput))
		t.AckedRate = min(t.AckedRate, results.Summary(name).AckedRate)
		t.Runs = min(t.Runs, len(results[name]))
	}
	if t.Runs > 0 && results.Summary(t.trial(d, t.Steps[0], bucketRun).Name).Windows < steadyWindows {
		t.Notes = append(t.Notes, fmt.Sprintf(
			"The backlog filled fewer than %d windows. A longer backfill may be faster.", steadyWindows))
	}
	t.Evaluate()
}

// sweepSizes measures the Sizes of the tunings that may gain from them. It has fewer and faster
// trials than sweepConcurrency, so it can afford the larger backlog that large windows need.
func (r *Runner) sweepSizes(ctx context.Context, d *Dataset, tunings []*Tuning, deadline time.Time) error {
	mostMB := float64(r.opts.SizeMB)
	tunings = slices.DeleteFunc(tunings, func(t *Tuning) bool { return len(t.sizesToTry(mostMB)) == 0 })
	if len(tunings) == 0 {
		return nil
	}
	estimateRound := func() (seconds float64, err error) {
		for _, t := range tunings {
			sizes := t.sizesToTry(mostMB)
			slowest, err := r.timeBackfill(ctx, d, t.trial(d, sizes[0], sizesRun))
			if err != nil {
				return 0, err
			}
			seconds += slowest * float64(len(sizes))
		}
		return seconds, nil
	}
	if err := r.growBacklog(ctx, d, deadline, estimateRound); err != nil {
		return err
	}
	var trials []Trial
	for _, t := range tunings {
		t.Sizes = t.sizesToTry(d.MB)
		for _, s := range t.Sizes {
			trials = append(trials, t.trial(d, s, sizesRun))
		}
	}
	if err := r.RunRounds(ctx, trials, r.opts.Builds, maxRuns, deadline); err != nil {
		return err
	}

	results := r.Samples[r.opts.Builds[0].Name]
	for _, t := range tunings {
		t.SizesBacklogMB = d.MB
		for i, s := range t.Sizes {
			name := t.trial(d, s, sizesRun).Name
			t.Sizes[i].setResults(results, name)
			t.SizesRuns = len(results[name])
		}
		t.Evaluate()
	}
	return nil
}

// runKind says why a step is run. The samples of different kinds are kept apart.
type runKind int

const (
	bucketRun  runKind = iota // a concurrency, against the bucket
	instantRun                // a concurrency, against the instant store
	sizesRun                  // a window size and a memory budget, against the bucket
)

func (t *Tuning) trial(d *Dataset, s Step, kind runKind) Trial {
	name := fmt.Sprintf("%s, concurrency %d", t.load(), s.Setting)
	switch kind {
	case instantRun:
		name += ", instant store"
	case sizesRun:
		name += fmt.Sprintf(", window %d, memory %d", s.WindowMB, s.MemoryMB)
	}
	return Trial{
		Name:     name,
		Shape:    d.shape,
		Settings: s.settings(),
		Distant:  kind != instantRun,
		Pushes:   t.PushRate > 0,
	}
}

func throughput(s Sample) float64 { return s.MBPerSecond }

func pushP99(s Sample) float64 { return s.PushP99Ms }

// setResults fills in the measurements of a step from the runs of its trial against the bucket.
func (s *Step) setResults(results Samples, name string) {
	summary := results.Summary(name)
	s.Effective = cmp.Or(summary.Concurrency, s.Setting)
	s.MBPerSecond = newSpread(results.values(name, throughput))
	s.PushP99Ms = newSpread(results.values(name, pushP99))
	s.Cores = summary.Cores
	s.Reserved = summary.Reserved
}

// timeBackfill returns the seconds that a trial takes, including the start and the stop of the
// broker.
func (r *Runner) timeBackfill(ctx context.Context, d *Dataset, t Trial) (float64, error) {
	begin := time.Now()
	s, err := r.Backfill(ctx, t, r.opts.Builds[0])
	if err != nil {
		return 0, err
	}
	r.logDetail("sizing the backlog: %.0f MB, %s: %v", d.MB, t.Name, s)
	return time.Since(begin).Seconds(), nil
}

// growBacklog grows d to the largest backlog with which minRuns rounds still end before the
// deadline. The speed of the machine and the bucket is unknown. So growBacklog calls estimateRound,
// which times a few backfills and returns the seconds of a round, and pushes more records while
// there is time.
func (r *Runner) growBacklog(
	ctx context.Context, d *Dataset, deadline time.Time, estimateRound func() (float64, error),
) error {
	for most := r.recordsIn(r.opts.SizeMB); d.Records < most; {
		begin := time.Now()
		roundSeconds, err := estimateRound()
		if err != nil {
			return err
		}
		// growth is the factor by which the backlog can still grow. The remaining time must suffice
		// to push the new records, time the backfills again, and run minRuns rounds. A tenth of the
		// time is kept for runs that are slower than predicted.
		left := 0.9 * time.Until(deadline).Seconds()
		growth := (left + d.fillSeconds) / (d.fillSeconds + time.Since(begin).Seconds() + minRuns*roundSeconds)
		if growth < 1.5 {
			return nil
		}
		if err := r.fill(ctx, d, min(most, int(float64(d.Records)*min(growth, maxGrowth))+1)); err != nil {
			return err
		}
	}
	return nil
}
