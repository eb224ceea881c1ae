package main

import (
	"context"
	"fmt"
	"os"
	"time"
)

// scenarios are the measurements outside the default run, by the names that -only takes.
var scenarios = map[string]func(*bench, context.Context, build) ([]row, error){
	"abuse":    (*bench).abuse,
	"backlog":  (*bench).popBacklog,
	"iceberg":  (*bench).iceberg,
	"idle":     (*bench).idle,
	"pop":      (*bench).popCosts,
	"push":     (*bench).push,
	"restart":  (*bench).restart,
	"scale":    (*bench).scale,
	"takeover": (*bench).takeover,
	"tenants":  (*bench).tenants,
}

// defaultGuard is the default of QUEEN_S3_SAFE_GUARD_MS.
const defaultGuard = 5 * time.Second

// push measures the CPU cost of pushes to a new broker without a sink.
func (b *bench) push(ctx context.Context, bin build) ([]row, error) {
	dir, err := os.MkdirTemp(b.work, "push-")
	if err != nil {
		return nil, err
	}
	p, err := start(ctx, bin, dir, nil)
	if err != nil {
		return nil, err
	}
	defer p.kill()
	records := b.SizeMB * 1e6 / eventBytes
	before := p.now()
	if err := b.liveProducer(p).pushAll(ctx, records); err != nil {
		return nil, err
	}
	after := p.now()
	return []row{{
		Name:  "push, batches of 100",
		Value: ratio(float64(records), (after.cpu - before.cpu).Seconds()),
		Unit:  "msg/CPU-s",
		Cores: after.coresSince(before),
	}}, nil
}

// scale compares backfills of the same records in few and in many partitions.
func (b *bench) scale(ctx context.Context, bin build) ([]row, error) {
	const perAppend = 10
	mean, _ := b.source.sizes()
	var trials []trial
	for _, n := range []int{10, min(100_000, max(11, b.SizeMB*1e6/mean/perAppend))} {
		trials = append(trials, trial{
			name:     fmt.Sprintf("%d partitions", n),
			shape:    shape{queues: 1, partitions: n, perAppend: perAppend},
			settings: jsonlZstd,
		})
	}
	if err := b.repeat(ctx, trials, []build{bin}); err != nil {
		return nil, err
	}
	few := b.report.Samples[bin.name].summary(trials[0].name)
	many := b.report.Samples[bin.name].summary(trials[1].name)
	r := row{
		Name:      "backfill, " + trials[1].name,
		Value:     many.Seconds,
		Unit:      "s",
		Cores:     many.Cores,
		MemoryMiB: many.MemoryMiB,
		BoundMiB:  b.memoryBound(3),
	}
	return []row{r.atMost(1.5, few.Seconds, trials[0].name)}, nil
}

// restart measures the time from exec until /health responds with 200.
func (b *bench) restart(ctx context.Context, bin build) ([]row, error) {
	d, err := b.dataset(ctx, oneQueue)
	if err != nil {
		return nil, err
	}
	var rows []row
	restart := func(after string) (*process, error) {
		begin := time.Now()
		p, err := start(ctx, bin, d.dirs[bin.name], nil)
		r := row{Name: fmt.Sprintf("restart after %s", after), Value: time.Since(begin).Seconds(), Unit: "s"}
		rows = append(rows, r.atMost(1, 5, "the limit for 10 GB"))
		return p, err
	}
	p, err := restart("a stop")
	if err != nil {
		return nil, err
	}
	err = b.liveProducer(p).pushAll(ctx, min(d.records, 500_000))
	p.kill()
	if err != nil {
		return nil, err
	}
	if p, err = restart("kill -9"); err != nil {
		return nil, err
	}
	return rows, p.stop()
}

// idle measures what a sink costs whose many queues are all mirrored.
func (b *bench) idle(ctx context.Context, bin build) ([]row, error) {
	const queues = 10_000
	d, err := b.dataset(ctx, shape{queues: queues, partitions: 1, perAppend: 1, records: queues})
	if err != nil {
		return nil, err
	}
	dir := d.dirs[bin.name]
	sink := b.newSink(b.instant.settings(), "*")
	p, err := start(ctx, bin, dir, sink.with(noWaits))
	if err != nil {
		return nil, err
	}
	defer p.kill()
	if err := waitMirrored(ctx, p, queues); err != nil {
		return nil, err
	}
	if err := p.stop(); err != nil {
		return nil, err
	}
	off, err := idleUsage(ctx, bin, dir, nil, 0)
	if err != nil {
		return nil, err
	}
	on, err := idleUsage(ctx, bin, dir, sink, queues)
	if err != nil {
		return nil, err
	}
	name := fmt.Sprintf("%d idle queues, ", queues)
	lag := row{Name: name + "lag", Value: on.lag, Unit: "s"}
	return []row{
		{Name: name + "CPU", Value: 100 * (on.cores - off.cores), Unit: "% of a core"},
		{Name: name + "memory", Value: on.memoryMiB - off.memoryMiB, Unit: "MiB"},
		lag.atMost(1, defaultGuard.Seconds()+2, "guard + 2 s"),
	}, nil
}

// usage is what a process needed over some time.
type usage struct {
	cores     float64
	memoryMiB float64
	lag       float64 // the largest, in seconds
}

func idleUsage(ctx context.Context, bin build, dir string, sink settings, queues int) (usage, error) {
	const interval = 20 * time.Second // two renewals of the leases
	p, err := start(ctx, bin, dir, sink)
	if err != nil {
		return usage{}, err
	}
	defer p.kill()
	if err := p.waitRestored(ctx, queues); err != nil {
		return usage{}, err
	}
	if err := sleep(ctx, defaultGuard); err != nil {
		return usage{}, err
	}
	before := p.now()
	if err := sleep(ctx, interval); err != nil {
		return usage{}, err
	}
	u := usage{cores: p.now().coresSince(before), memoryMiB: p.memoryMiB()}
	if u.lag, err = largestLag(ctx, p, queues); err != nil {
		return u, err
	}
	return u, p.stop()
}

// largestLag returns the largest lag of the queues that go to benchBucket. It fails unless as many
// queues as expected have one.
func largestLag(ctx context.Context, p *process, expected int) (float64, error) {
	sinks, err := p.sinks(ctx)
	if err != nil {
		return 0, err
	}
	var largest float64
	var found int
	for _, sink := range sinks {
		for _, q := range sink.Queues {
			if sink.Bucket.Name == benchBucket && q.LagSeconds != nil {
				largest = max(largest, *q.LagSeconds)
				found++
			}
		}
	}
	if found != expected {
		return 0, p.errorf("/status shows a lag for %d of %d queues", found, expected)
	}
	return largest, nil
}
