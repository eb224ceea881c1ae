package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
)

const (
	statusInterval = 500 * time.Millisecond
	// noSinkMBPerSecond makes the latency trial without a sink about as long as a backfill on one
	// core. A shorter one would miss the broker's periodic flushes.
	noSinkMBPerSecond = 80
)

// trial is a measurement that is repeated: a backfill, unless run is set.
type trial struct {
	name     string
	shape    shape
	settings settings
	distant  bool
	pushes   bool // measure the latency of pushes to another queue meanwhile

	run       func(ctx context.Context, bin build) (sample, error)
	reference bool // run measures another program, so one sample serves all builds
}

// sample is the result of one run of a trial.
type sample struct {
	Seconds     float64 `json:"seconds"`
	MBPerSecond float64 `json:"mbPerSecond,omitzero"` // of payload
	Windows     float64 `json:"windows,omitzero"`
	StoredMB    float64 `json:"storedMB,omitzero"`
	Cores       float64 `json:"cores,omitzero"`
	MemoryMiB   float64 `json:"memoryMiB,omitzero"` // peak, over the same broker with the sink off
	Reserved    float64 `json:"reserved,omitzero"`  // peak, as a share of the memory budget
	PushP99Ms   float64 `json:"pushP99Ms,omitzero"`
	Concurrency int     `json:"concurrency,omitzero"` // effective
}

// samples are the runs of each trial, by its name.
type samples map[string][]sample

// summary returns the medians of a trial's runs, but the maximum of the memory.
func (s samples) summary(name string) sample {
	of := func(p float64, field func(sample) float64) float64 {
		var values []float64
		for _, one := range s[name] {
			values = append(values, field(one))
		}
		return percentile(values, p)
	}
	return sample{
		Seconds:     of(50, func(s sample) float64 { return s.Seconds }),
		MBPerSecond: of(50, func(s sample) float64 { return s.MBPerSecond }),
		Windows:     of(50, func(s sample) float64 { return s.Windows }),
		StoredMB:    of(50, func(s sample) float64 { return s.StoredMB }),
		Cores:       of(50, func(s sample) float64 { return s.Cores }),
		MemoryMiB:   of(100, func(s sample) float64 { return s.MemoryMiB }),
		Reserved:    of(100, func(s sample) float64 { return s.Reserved }),
		PushP99Ms:   of(50, func(s sample) float64 { return s.PushP99Ms }),
		Concurrency: int(of(100, func(s sample) float64 { return float64(s.Concurrency) })),
	}
}

func (s sample) String() string {
	text := fmt.Sprintf("%.1f s", s.Seconds)
	if s.MBPerSecond >= 1 {
		text += fmt.Sprintf(", %.0f MB/s", s.MBPerSecond)
	}
	if s.Windows > 0 {
		text += fmt.Sprintf(", %.1f cores, %.0f windows, %.1f MB stored", s.Cores, s.Windows, s.StoredMB)
	}
	if s.PushP99Ms > 0 {
		text += fmt.Sprintf(", push p99 %.1f ms", s.PushP99Ms)
	}
	return text
}

// repeat runs the trials in rounds and adds the samples to the report. Trials and builds take
// turns, so a machine whose speed drifts affects all of them alike.
func (b *bench) repeat(ctx context.Context, trials []trial, builds []build) error {
	for _, t := range trials {
		if _, err := b.dataset(ctx, t.shape); err != nil {
			return err
		}
	}
	for round := 1; round <= b.runs; round++ {
		begin := time.Now()
		for i, t := range trials {
			for _, bin := range builds {
				if t.reference && bin.name != measuredBuild {
					continue
				}
				s, err := b.runTrial(ctx, t, bin)
				if err != nil {
					return fmt.Errorf("%s (%s): %w", t.name, bin.name, err)
				}
				b.report.Samples[bin.name][t.name] = append(b.report.Samples[bin.name][t.name], s)
				label := t.name
				if bin.name != measuredBuild {
					label += " (" + bin.name + ")"
				}
				b.logf("run %d, %2d/%d  %s: %v", round, i+1, len(trials), label, s)
			}
		}
		if time.Since(b.started)+time.Since(begin) > b.time {
			break
		}
	}
	if b.profile == "" || builds[0].name != measuredBuild {
		return nil
	}
	return b.saveProfiles(ctx, trials)
}

func (b *bench) runTrial(ctx context.Context, t trial, bin build) (sample, error) {
	if t.run != nil {
		return t.run(ctx, bin)
	}
	return b.backfill(ctx, t, bin, nil)
}

// backfill mirrors a dataset with a new process, and measures from the sink's first work to its
// last commit. If set, alongside is called when that work starts.
func (b *bench) backfill(
	ctx context.Context, t trial, bin build, alongside func(context.Context) error,
) (sample, error) {
	d, err := b.dataset(ctx, t.shape)
	if err != nil {
		return sample{}, err
	}
	queues := backlogName + "-0"
	if t.shape.queues > 1 {
		queues = "*"
	}
	sink := b.newSink(b.destination(t.distant), queues)
	p, err := start(ctx, bin, d.dirs[bin.name], noWaits.with(bin.settings, sink, t.settings))
	if err != nil {
		return sample{}, err
	}
	defer p.kill()

	var s sample
	group, groupCtx := errgroup.WithContext(ctx)
	running, finish := context.WithCancel(groupCtx)
	defer finish()
	group.Go(func() error {
		defer finish()
		return waitMirrored(groupCtx, p, d.records)
	})
	group.Go(func() error { return watchStatus(groupCtx, running.Done(), p, &s) })
	if t.pushes {
		group.Go(func() error {
			err := p.waitRestored(groupCtx, 1)
			if err == nil {
				s.PushP99Ms, err = b.liveProducer(p).pushAtRate(running, b.PushRate)
			}
			return err
		})
	}
	if alongside != nil {
		group.Go(func() error {
			if err := p.waitRestored(groupCtx, 1); err != nil {
				return err
			}
			return alongside(groupCtx)
		})
	}
	if err := group.Wait(); err != nil {
		return s, err
	}
	seen := p.observed()
	s.Seconds = seen.lastCommit.wall.Sub(seen.firstWork.wall).Seconds()
	s.MBPerSecond = ratio(d.mb, s.Seconds)
	s.Windows = float64(seen.windows)
	s.StoredMB = float64(seen.stored) / 1e6
	s.Cores = seen.lastCommit.coresSince(seen.firstWork)
	if !t.pushes { // pushes take memory of their own
		s.MemoryMiB = seen.peakMiB - d.offMiB[bin.name]
	}
	if t.settings["QUEEN_S3_ICEBERG"] != "" { // or the result would be that of a backfill without a table
		if err := waitPublished(ctx, p, seen.windows); err != nil {
			return s, err
		}
	}
	return s, p.stop()
}

// waitMirrored waits until the sink has committed this many records. Each window has waitTimeout.
func waitMirrored(ctx context.Context, p *process, records int) error {
	for done := 0; done < records; done = p.observed().records {
		err := p.wait(ctx, "the next window is committed", func() (bool, error) {
			return p.observed().records > done, nil
		})
		if err != nil {
			return err
		}
	}
	if got := p.observed().records; got != records {
		return p.errorf("committed %d records, but only %d were pushed", got, records)
	}
	return nil
}

// watchStatus records what /status shows until done is closed. It fails if the bucket does.
func watchStatus(ctx context.Context, done <-chan struct{}, p *process, s *sample) error {
	for last := false; !last; {
		select {
		case <-done:
			last = true
		case <-time.After(statusInterval):
		}
		sinks, err := p.sinks(ctx)
		if err != nil {
			return err
		}
		for _, sink := range sinks {
			if sink.Bucket.Error != "" {
				return errors.New(sink.Bucket.Error)
			}
			s.Concurrency = sink.FetchConcurrency
			s.Reserved = max(s.Reserved, ratio(sink.Memory.BufferedBytes, sink.Memory.LimitBytes))
		}
	}
	return nil
}

// liveProducer pushes to a queue that no sink mirrors.
func (b *bench) liveProducer(p *process) *producer {
	return newProducer(p.url, "live", oneQueue, events{})
}

// noSinkTrial measures the latency of pushes with the sink off.
func (b *bench) noSinkTrial(name string) trial {
	return trial{name: name, shape: oneQueue, run: func(ctx context.Context, bin build) (sample, error) {
		p, err := start(ctx, bin, b.datasets[oneQueue].dirs[bin.name], nil)
		if err != nil {
			return sample{}, err
		}
		defer p.kill()
		duration := time.Duration(max(b.SizeMB/noSinkMBPerSecond, 5)) * time.Second
		ctx, cancel := context.WithTimeout(ctx, duration)
		defer cancel()
		p99, err := b.liveProducer(p).pushAtRate(ctx, b.PushRate)
		if err != nil {
			return sample{}, err
		}
		return sample{Seconds: duration.Seconds(), PushP99Ms: p99}, p.stop()
	}}
}

// saveProfiles runs each backfill once more for -profile, since the length of a CPU profile must be
// known in advance.
func (b *bench) saveProfiles(ctx context.Context, trials []trial) error {
	if err := os.MkdirAll(b.profile, 0o755); err != nil {
		return err
	}
	for _, t := range trials {
		if t.run != nil {
			continue
		}
		address, err := freeAddresses(1)
		if err != nil {
			return err
		}
		t.settings = t.settings.with(settings{"QUEEN_PPROF_ADDR": address[0]})
		seconds := math.Ceil(b.report.Samples[measuredBuild].summary(t.name).Seconds)
		url := fmt.Sprintf("http://%s/debug/pprof/profile?seconds=%.0f", address[0], seconds)
		file := filepath.Join(b.profile, strings.NewReplacer(", ", "-", " ", "-").Replace(t.name)+".pprof")
		b.logf("writing %s", file)
		_, err = b.backfill(ctx, t, b.builds[0], func(ctx context.Context) error {
			profile, err := request(ctx, http.MethodGet, url, nil, nil)
			if err != nil {
				return err
			}
			return os.WriteFile(file, profile, 0o644)
		})
		if err != nil {
			return fmt.Errorf("profile of %s: %w", t.name, err)
		}
	}
	return nil
}
