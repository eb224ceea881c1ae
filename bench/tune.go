package bench

import (
	"cmp"
	"context"
	"fmt"
	"runtime"
	"strconv"
	"time"

	"queen/internal/base/fdlimit"
	"queen/internal/config"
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

// Tune compares the user's settings with other concurrencies, with more memory, and with a bucket
// that answers at once. It does so under pushes if Options.PushRate is set, and stops measuring at
// the limit. The Runner must have exactly one build.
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

		Format:       describe(sink, r.opts.Columns != ""),
		OpenFiles:    fdlimit.Current().Limit,
		RealBucket:   r.opts.Bucket != nil,
		smallObjects: sink.TargetBytes < 64<<20 || sink.Layout != "merged",
	}
	t.planSteps(int(sink.MemoryBytes>>20), int(config.MemoryLimit()>>20))

	limit -= min(limit/10, cleanupTime)
	limited, cancel := context.WithDeadline(ctx, r.started.Add(limit))
	defer cancel()

	d := r.newDataset(r.shape())
	overloaded := isOverloaded()
	err = r.measure(limited, d, t, limit)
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

// planSteps chooses the settings to try. machineMB is 0 if the machine's memory is unknown.
func (t *Tuning) planSteps(memoryMB, machineMB int) {
	for _, n := range concurrencies(t.Current, t.Cores) {
		t.Steps = append(t.Steps, Step{Setting: n, MemoryMB: memoryMB})
	}
	t.InstantStore = t.current()

	// Like the setting's default, the trial takes at most a quarter of the machine. It has the
	// highest concurrency, because memory for more workers is of no use unless the setting allows
	// them too.
	more := max(2*memoryMB, 512)
	if machineMB > 0 {
		more = min(more, machineMB/4)
	}
	if more > memoryMB {
		t.MoreMemory = Step{Setting: t.Steps[len(t.Steps)-1].Setting, MemoryMB: more}
	}
}

// measure runs the steps of t, until limit has passed since the Runner was created.
func (r *Runner) measure(ctx context.Context, d *Dataset, t *Tuning, limit time.Duration) error {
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
	for _, s := range t.allSteps() {
		trials = append(trials, t.trial(d, s))
	}

	if err := r.growBacklog(ctx, d, t, backfillsEnd); err != nil {
		return err
	}
	r.Logf("mirroring %s MB with each setting", Number(d.MB))
	return r.RunRounds(ctx, trials, r.opts.Builds, rounds, deadline)
}

// collect fills in the results of measure, which the time limit may have interrupted, and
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

	for _, s := range t.allSteps() {
		name := t.trial(d, s).Name
		s.setResults(results, name)
		t.AckedRate = min(t.AckedRate, results.Summary(name).AckedRate)
		t.Runs = min(t.Runs, len(results[name]))
	}

	if t.Runs > 0 && results.Summary(t.trial(d, &t.Steps[0]).Name).Windows < steadyWindows {
		t.Notes = append(t.Notes, fmt.Sprintf(
			"The backlog filled fewer than %d windows. A longer backfill may be faster.", steadyWindows))
	}
	t.evaluate()
}

func (t *Tuning) trial(d *Dataset, s *Step) Trial {
	trial := Trial{
		Name:     fmt.Sprintf("concurrency %d with %d MB", s.Setting, s.MemoryMB),
		Shape:    d.shape,
		Settings: s.settings(),
		Distant:  s != &t.InstantStore,
		Pushes:   t.PushRate > 0,
	}
	if !trial.Distant {
		trial.Name = "instant bucket"
	}
	return trial
}

func (s *Step) settings() Settings {
	return Settings{concurrencySetting: strconv.Itoa(s.Setting), memorySetting: strconv.Itoa(s.MemoryMB)}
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

// estimateRound times the highest concurrency, and returns the seconds that one run of all steps
// would take, including the starts and stops of the broker.
func (r *Runner) estimateRound(ctx context.Context, d *Dataset, t *Tuning) (seconds float64, err error) {
	begin := time.Now()
	run, err := r.Backfill(ctx, t.trial(d, &t.Steps[len(t.Steps)-1]), r.opts.Builds[0])
	elapsed := time.Since(begin).Seconds()
	t.first = cmp.Or(t.first, run)

	cpuSeconds := run.Cores * run.Seconds
	workers := float64(max(1, run.Concurrency))
	for _, s := range t.allSteps() {
		seconds += elapsed + max(0, cpuSeconds/float64(s.Setting)-cpuSeconds/workers)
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
		if growth < 1.25 {
			return nil
		}
		if err := r.fill(ctx, d, min(most, int(float64(d.Records)*min(growth, maxGrowth))+1)); err != nil {
			return err
		}
	}
	return nil
}
