package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"time"

	"queen/internal/cli/bench"
)

// scenario measures one build. Every successful call returns the same rows in the same order.
type scenario func(*suite, context.Context, bench.Build) ([]row, error)

// scenarios are the measurements outside the table of backfills, by the names that -only takes.
var scenarios = map[string]scenario{
	"abuse":      (*suite).abuse,
	"audit":      (*suite).audit,
	"follower":   (*suite).follower,
	"start":      (*suite).start,
	"backlog":    (*suite).popBacklog,
	"churn":      (*suite).churn,
	"columns":    (*suite).columns,
	"compaction": (*suite).compaction,
	"iceberg":    (*suite).iceberg,
	"idle":       (*suite).idle,
	"kafka":      (*suite).kafka,
	"link":       (*suite).link,
	"pop":        (*suite).popCosts,
	"push":       (*suite).push,
	"restart":    (*suite).restart,
	"scale":      (*suite).scale,
	"takeover":   (*suite).takeover,
	"tenants":    (*suite).tenants,
}

// runScenario runs a scenario once. If -check-speed would then judge a single measurement, it runs
// the scenario -runs times instead, and returns the medians.
func (b *suite) runScenario(ctx context.Context, measure scenario, bin bench.Build) ([]row, error) {
	rows, err := measure(b, ctx, bin)
	needsRuns := func(r row) bool { return (r.Min > 0 || r.Max > 0) && r.Runs < b.runs }
	if err != nil || !b.checkSpeed || !slices.ContainsFunc(rows, needsRuns) {
		return rows, err
	}
	runs := [][]row{rows}
	for len(runs) < b.runs {
		b.Logf("run %d of %d", len(runs)+1, b.runs)
		rows, err = measure(b, ctx, bin)
		if err != nil {
			return rows, err
		}
		runs = append(runs, rows)
	}
	return medianRows(runs), nil
}

// medianRows returns each row from the run in which it had the median ratio, so that a value stays
// with the reference that was measured beside it. The memory is the maximum of all runs.
func medianRows(runs [][]row) []row {
	var medians []row
	for i := range runs[0] {
		var rows []row
		var memoryMiB float64
		for _, run := range runs {
			rows = append(rows, run[i])
			memoryMiB = max(memoryMiB, run[i].MemoryMiB)
		}
		slices.SortFunc(rows, func(a, b row) int {
			return cmp.Or(cmp.Compare(a.Ratio, b.Ratio), cmp.Compare(a.Value, b.Value))
		})
		median := rows[len(rows)/2]
		median.Runs = len(runs)
		median.MemoryMiB = memoryMiB
		medians = append(medians, median)
	}
	return medians
}

// defaultGuard is the default of QUEEN_S3_SAFE_GUARD_MS.
const defaultGuard = 5 * time.Second

// push measures the CPU cost of pushes to a new broker without a sink.
func (b *suite) push(ctx context.Context, bin bench.Build) ([]row, error) {
	dir, err := os.MkdirTemp(b.Work, "push-")
	if err != nil {
		return nil, err
	}
	p, err := bench.Start(ctx, bin, dir, nil)
	if err != nil {
		return nil, err
	}
	defer p.Kill()
	records := b.SizeMB * 1e6 / bench.EventBytes
	before := cpuNow(p.PID())
	if err := b.LiveProducer(p).PushAll(ctx, records); err != nil {
		return nil, err
	}
	after := cpuNow(p.PID())
	return []row{{
		Name:  "push, batches of 100",
		Value: bench.Ratio(float64(records), (after.cpu - before.cpu).Seconds()),
		Unit:  "msg/CPU-s",
		Cores: after.coresSince(before),
	}}, nil
}

// scale compares backfills of the same records in few and in many partitions.
func (b *suite) scale(ctx context.Context, bin bench.Build) ([]row, error) {
	const perAppend = 10
	mean, _ := b.Source.Sizes()
	var trials []bench.Trial
	for _, n := range []int{10, min(100_000, max(11, b.SizeMB*1e6/mean/perAppend))} {
		trials = append(trials, bench.Trial{
			Name:     fmt.Sprintf("%d partitions", n),
			Shape:    bench.Shape{Queues: 1, Partitions: n, PerAppend: perAppend},
			Settings: jsonlZstd,
		})
	}
	if err := b.repeat(ctx, trials, []bench.Build{bin}); err != nil {
		return nil, err
	}
	few := b.Samples[bin.Name].Summary(trials[0].Name)
	many := b.Samples[bin.Name].Summary(trials[1].Name)
	r := row{
		Name:      "backfill, " + trials[1].Name,
		Runs:      len(b.Samples[bin.Name][trials[1].Name]),
		Value:     many.Seconds,
		Unit:      "s",
		Cores:     many.Cores,
		MemoryMiB: many.MemoryMiB,
		BoundMiB:  b.memoryBound(3),
	}
	return []row{r.atMost(1.5, few.Seconds, trials[0].Name)}, nil
}

// restart measures the time from exec until /health responds with 200.
func (b *suite) restart(ctx context.Context, bin bench.Build) ([]row, error) {
	d, err := b.Dataset(ctx, bench.OneQueue)
	if err != nil {
		return nil, err
	}
	var rows []row
	restart := func(after string) (*bench.Process, error) {
		begin := time.Now()
		p, err := bench.Start(ctx, bin, d.Dirs[bin.Name], nil)
		r := row{Name: fmt.Sprintf("restart after %s", after), Value: time.Since(begin).Seconds(), Unit: "s"}
		rows = append(rows, r.atMost(1, 5, "the limit for 10 GB"))
		return p, err
	}
	p, err := restart("a stop")
	if err != nil {
		return nil, err
	}
	err = b.LiveProducer(p).PushAll(ctx, min(d.Records, 500_000))
	p.Kill()
	if err != nil {
		return nil, err
	}
	if p, err = restart("kill -9"); err != nil {
		return nil, err
	}
	return rows, p.Stop()
}

const (
	shortIdleTime = 20 * time.Second // the sink leases are renewed twice
	longIdleTime  = 5 * time.Minute  // the state is flushed once
)

// idle measures the cost of a sink that has many queues and nothing left to mirror.
func (b *suite) idle(ctx context.Context, bin bench.Build) ([]row, error) {
	some, err := b.idleQueues(ctx, bin, 1000, longIdleTime)
	if err != nil {
		return nil, err
	}
	many, err := b.idleQueues(ctx, bin, 10_000, shortIdleTime)
	return append(some, many...), err
}

func (b *suite) idleQueues(ctx context.Context, bin bench.Build, queues int, interval time.Duration) ([]row, error) {
	d, err := b.Dataset(ctx, bench.Shape{Queues: queues, Partitions: 1, PerAppend: 1, Records: queues})
	if err != nil {
		return nil, err
	}
	dir := d.Dirs[bin.Name]
	sink := b.NewSink(b.Destination(false), "*")
	p, err := bench.Start(ctx, bin, dir, sink.With(bench.NoWaits))
	if err != nil {
		return nil, err
	}
	defer p.Kill()
	if err := bench.WaitMirrored(ctx, p, queues); err != nil {
		return nil, err
	}
	if err := p.Stop(); err != nil {
		return nil, err
	}
	off, err := idleUsage(ctx, bin, dir, nil, 0, shortIdleTime)
	if err != nil {
		return nil, err
	}
	on, err := idleUsage(ctx, bin, dir, sink, queues, interval)
	if err != nil {
		return nil, err
	}
	name := fmt.Sprintf("%d idle queues, ", queues)
	lag := row{Name: name + "lag", Value: on.lag, Unit: "s"}
	rows := []row{
		{Name: name + "CPU", Value: 100 * (on.cores - off.cores), Unit: "% of a core"},
		{Name: name + "memory", Value: on.memoryMiB - off.memoryMiB, Unit: "MiB"},
		{Name: name + "a scrape", Value: on.scrapeSeconds, Unit: "CPU-s"},
		lag.atMost(1, defaultGuard.Seconds()+2, "guard + 2 s"),
	}
	if interval >= longIdleTime {
		rows = append(rows, row{Name: name + "written", Value: on.writtenGB, Unit: "GB/day"})
	}
	return rows, nil
}

// usage is what a process needed over some time.
type usage struct {
	cores         float64
	memoryMiB     float64
	writtenGB     float64 // per day
	scrapeSeconds float64 // CPU time
	lag           float64 // the largest lake lag of any queue, in seconds
}

func idleUsage(
	ctx context.Context, bin bench.Build, dir string, sink bench.Settings, queues int, interval time.Duration,
) (usage, error) {
	p, err := bench.Start(ctx, bin, dir, sink)
	if err != nil {
		return usage{}, err
	}
	defer p.Kill()
	if err := p.WaitRestored(ctx, queues); err != nil {
		return usage{}, err
	}
	if err := bench.Sleep(ctx, defaultGuard); err != nil {
		return usage{}, err
	}
	// Startup has read the raft log into large pages, and Linux counts such a page in full for each write.
	if err := forEachFile(dir, ".wal", evictFromPageCache); err != nil {
		return usage{}, err
	}
	before := cpuNow(p.PID())
	written := ioCounter(p.PID(), "write_bytes")
	if err := bench.Sleep(ctx, interval); err != nil {
		return usage{}, err
	}
	u := usage{cores: cpuNow(p.PID()).coresSince(before), memoryMiB: memoryMiB(p.PID())}
	u.writtenGB = (ioCounter(p.PID(), "write_bytes") - written) / 1e9 * float64(24*time.Hour/interval)
	if u.scrapeSeconds, err = scrapeCPU(ctx, p); err != nil {
		return u, err
	}
	if u.lag, err = largestLag(ctx, p, queues); err != nil {
		return u, err
	}
	return u, p.Stop()
}

// largestLag returns the largest lake lag among the queues that are mirrored to bench.StoreBucket.
// It fails unless exactly expected queues report a lag.
func largestLag(ctx context.Context, p *bench.Process, expected int) (float64, error) {
	sinks, err := p.Sinks(ctx)
	if err != nil {
		return 0, err
	}
	var largest float64
	var found int
	for _, sink := range sinks {
		for _, q := range sink.Queues {
			if sink.Bucket.Name == bench.StoreBucket && q.LagSeconds != nil {
				largest = max(largest, *q.LagSeconds)
				found++
			}
		}
	}
	if found != expected {
		return 0, p.Errorf("/status shows a lag for %d of %d queues", found, expected)
	}
	return largest, nil
}
