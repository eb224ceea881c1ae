package bench

import (
	"cmp"
	"context"
	"fmt"
	"runtime"
	"slices"
	"time"
)

// DefaultTuneTime is how long Tune should take, unless the user says otherwise.
const DefaultTuneTime = 3 * time.Minute

const (
	minRuns = 3 // runs of each concurrency, to see how much the results vary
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
)

// Tune runs backfills with a fetch concurrency of 1, 2, 4 and so on up to the number of cores, for
// about the given time. Each value runs against the bucket, and against a simulated store without
// latency (the instant store). The difference shows how much the upload costs. The Runner must
// have exactly one build.
func (r *Runner) Tune(ctx context.Context, limit time.Duration) (*Tuning, error) {
	o := r.opts
	cores := runtime.GOMAXPROCS(0) // unlike NumCPU, this respects the CPU limit of a container
	var values []int
	for n := 1; n < min(cores, 64); n *= 2 {
		values = append(values, n)
	}
	values = append(values, min(cores, 64))

	deadline := r.started.Add(limit)
	noSinkTime := limit / 36 // 5 s with DefaultTuneTime
	d, err := r.growBacklog(ctx, values, noSinkTime, deadline)
	if err != nil {
		return nil, err
	}
	var trials []Trial
	if o.PushRate > 0 {
		trials = append(trials, r.NoSinkTrial(noSinkTrialName, noSinkTime))
	}
	for _, n := range values {
		trials = append(trials, r.tuneTrial(n, true), r.tuneTrial(n, false))
	}
	if err := r.RunRounds(ctx, trials, o.Builds, maxRuns, deadline); err != nil {
		return nil, err
	}

	results := r.Samples[o.Builds[0].Name]
	throughput := func(s Sample) float64 { return s.MBPerSecond }
	latency := func(s Sample) float64 { return s.PushP99Ms }
	first := r.tuneTrial(1, true).Name
	t := &Tuning{
		Cores:       cores,
		BacklogMB:   d.MB,
		PushRate:    o.PushRate,
		Runs:        len(results[first]),
		NoSinkP99Ms: newSpread(results.values(noSinkTrialName, latency)),
		Notes:       r.Notes(d.MB),
	}
	t.AckedRate = results.Summary(noSinkTrialName).AckedRate
	for _, n := range values {
		name := r.tuneTrial(n, true).Name
		summary := results.Summary(name)
		t.AckedRate = min(t.AckedRate, summary.AckedRate)
		t.Steps = append(t.Steps, Step{
			Setting:            n,
			Effective:          cmp.Or(summary.Concurrency, n),
			MBPerSecond:        newSpread(results.values(name, throughput)),
			InstantMBPerSecond: newSpread(results.values(r.tuneTrial(n, false).Name, throughput)),
			PushP99Ms:          newSpread(results.values(name, latency)),
			Cores:              summary.Cores,
			Reserved:           summary.Reserved,
		})
	}
	if results.Summary(first).Windows < steadyWindows {
		t.Notes = append(t.Notes, fmt.Sprintf(
			"The backlog filled fewer than %d windows. A longer backfill may be faster.", steadyWindows))
	}
	t.Evaluate()
	return t, nil
}

func (r *Runner) tuneTrial(n int, distant bool) Trial {
	name := fmt.Sprintf("concurrency %d", n)
	if !distant {
		name += ", instant store"
	}
	return Trial{Name: name, Shape: OneQueue, Settings: Concurrency(n), Distant: distant, Pushes: r.opts.PushRate > 0}
}

// growBacklog returns the largest backlog with which minRuns rounds still end before the deadline.
// The speed of the machine and the bucket is unknown, so growBacklog starts with a small backlog.
// It times backfills at the lowest and the highest concurrency, and pushes more records while there
// is time for them.
func (r *Runner) growBacklog(
	ctx context.Context, values []int, noSinkTime time.Duration, deadline time.Time,
) (*Dataset, error) {
	d := r.newDataset(OneQueue)
	most := r.recordsIn(r.opts.SizeMB)
	records := min(most, r.recordsIn(firstBacklogMB), firstBacklogRecords)
	for {
		begin := time.Now()
		added := records - d.Records
		if err := r.fill(ctx, d, records); err != nil || records == most {
			return d, err
		}
		fillSeconds := time.Since(begin).Seconds() * float64(records) / float64(added)

		var seconds []float64 // includes starting and stopping the broker
		for _, n := range []int{1, slices.Max(values)} {
			begin = time.Now()
			s, err := r.Backfill(ctx, r.tuneTrial(n, true), r.opts.Builds[0])
			if err != nil {
				return nil, err
			}
			seconds = append(seconds, time.Since(begin).Seconds())
			r.Logf("sizing the backlog: %.0f MB at concurrency %d: %v", d.MB, n, s)
		}
		var roundSeconds float64
		for _, n := range values {
			roundSeconds += 2 * max(seconds[0]/float64(n), seconds[1]) // each value runs against two stores
		}

		// growth is the factor by which the backlog can still grow. The remaining time must suffice
		// to push the new records, time the backfills again, and run minRuns rounds. A tenth of the
		// time is kept for runs that are slower than predicted.
		left := 0.9 * (time.Until(deadline) - minRuns*noSinkTime).Seconds()
		growth := (left + fillSeconds) / (fillSeconds + seconds[0] + seconds[1] + minRuns*roundSeconds)
		if growth < 1.5 {
			return d, nil
		}
		records = min(most, int(float64(records)*min(growth, maxGrowth))+1)
	}
}
