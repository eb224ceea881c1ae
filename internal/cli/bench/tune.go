package bench

import (
	"cmp"
	"context"
	"fmt"
	"runtime"
	"time"
)

// DefaultTime is how long Tune may take, unless the user says otherwise.
const DefaultTime = time.Minute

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
func (r *Runner) Tune(ctx context.Context, limit time.Duration) (*Advice, error) {
	setup, err := ReadSetup(r.opts.Builds[0].Settings.List(), r.opts.Prefix)
	if err != nil {
		return nil, err
	}

	sink := setup.Config.Sink
	t := &Tuning{
		Cores:    runtime.GOMAXPROCS(0), // unlike NumCPU, this respects the CPU limit of a container
		Current:  sink.FetchConcurrency,
		Threads:  sink.Threads,
		PushRate: r.opts.PushRate,
	}
	for _, n := range concurrencies(t.Current, t.Cores) {
		t.Steps = append(t.Steps, Step{Setting: n})
	}

	limit -= min(limit/10, cleanupTime)
	limited, cancel := context.WithDeadline(ctx, r.started.Add(limit))
	defer cancel()

	d := r.newDataset(r.shape())
	overloaded := isOverloaded()
	err = r.sweepConcurrency(limited, d, t, limit)
	if err != nil && (ctx.Err() != nil || limited.Err() == nil) {
		return nil, err
	}

	t.Overloaded = overloaded || isOverloaded()
	r.collect(t, d)

	if t.PushRate > 0 {
		return &Advice{Busy: t, Notes: r.Notes(d.MB)}, nil
	}
	return &Advice{Quiet: t, Notes: r.Notes(d.MB)}, nil
}

// sweepConcurrency measures the Steps of t against the bucket, until limit has passed since the
// Runner was created.
func (r *Runner) sweepConcurrency(ctx context.Context, d *Dataset, t *Tuning, limit time.Duration) error {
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

	var trials []Trial
	backfillsEnd := deadline
	if t.PushRate > 0 {
		trials = append(trials, r.NoSinkTrial(noSinkTrialName, noSinkTime))
		backfillsEnd = deadline.Add(-minRuns * noSinkTime)
	}
	for _, s := range t.Steps {
		trials = append(trials, t.trial(d, s))
	}

	if err := r.growBacklog(ctx, d, t, backfillsEnd); err != nil {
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
		name := t.trial(d, *s).Name
		s.setResults(results, name)
		t.AckedRate = min(t.AckedRate, results.Summary(name).AckedRate)
		t.Runs = min(t.Runs, len(results[name]))
	}

	if t.Runs > 0 && results.Summary(t.trial(d, t.Steps[0]).Name).Windows < steadyWindows {
		t.Notes = append(t.Notes, fmt.Sprintf(
			"The backlog filled fewer than %d windows. A longer backfill may be faster.", steadyWindows))
	}
	t.Evaluate()
}

func (t *Tuning) trial(d *Dataset, s Step) Trial {
	return Trial{
		Name:     fmt.Sprint("concurrency ", s.Setting),
		Shape:    d.shape,
		Settings: Concurrency(s.Setting),
		Distant:  true,
		Pushes:   t.PushRate > 0,
	}
}

func throughput(s Sample) float64 { return s.MBPerSecond }

func pushP99(s Sample) float64 { return s.PushP99Ms }

// setResults fills in the measurements of a step from the runs of its trial.
func (s *Step) setResults(results Samples, name string) {
	summary := results.Summary(name)
	s.Effective = cmp.Or(summary.Concurrency, s.Setting)
	s.MBPerSecond = newSpread(results.values(name, throughput))
	s.PushP99Ms = newSpread(results.values(name, pushP99))
	s.Cores = summary.Cores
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

// estimateRound times the lowest and the highest concurrency, and returns the seconds that one run
// of all Steps would take.
func (r *Runner) estimateRound(ctx context.Context, d *Dataset, t *Tuning) (seconds float64, err error) {
	lowest, err := r.timeBackfill(ctx, d, t.trial(d, t.Steps[0]))
	if err != nil {
		return 0, err
	}
	highest, err := r.timeBackfill(ctx, d, t.trial(d, t.Steps[len(t.Steps)-1]))
	for _, s := range t.Steps {
		seconds += max(lowest/float64(s.Setting), highest)
	}
	return seconds, err
}

// growBacklog grows d to the largest backlog with which minRuns rounds still end before the
// deadline. The speed of the machine and the bucket is unknown. So growBacklog times a few
// backfills, and pushes more records while there is time.
func (r *Runner) growBacklog(ctx context.Context, d *Dataset, t *Tuning, deadline time.Time) error {
	for most := r.recordsIn(r.opts.SizeMB); d.Records < most; {
		begin := time.Now()
		roundSeconds, err := r.estimateRound(ctx, d, t)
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
