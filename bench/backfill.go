package bench

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"
)

const statusInterval = 500 * time.Millisecond

// Trial is a measurement that is repeated. It measures a backfill, unless Run is set.
type Trial struct {
	Name     string
	Shape    Shape
	Settings Settings
	Distant  bool
	Pushes   bool // also measure the latency of pushes to another queue

	Before    func(dir string) error                // if set, gets the data directory before the broker starts
	Alongside func(context.Context) error           // if set, starts when the sink begins to work
	After     func(context.Context, *Process) error // if set, runs after the last commit

	Run       func(ctx context.Context, bin Build) (Sample, error)
	Reference bool // true if only the first build runs it, for example because Run measures another program
}

// Sample is the result of one run of a trial.
type Sample struct {
	Seconds     float64 `json:"seconds"`
	MBPerSecond float64 `json:"mbPerSecond,omitzero"` // MB of payload per second
	Windows     float64 `json:"windows,omitzero"`
	StoredMB    float64 `json:"storedMB,omitzero"`
	Cores       float64 `json:"cores,omitzero"`
	MemoryMiB   float64 `json:"memoryMiB,omitzero"` // peak, minus the peak with the sink off
	PushP99Ms   float64 `json:"pushP99Ms,omitzero"`
	AckedRate   float64 `json:"ackedRate,omitzero"`   // pushed records per second that were acknowledged
	Concurrency int     `json:"concurrency,omitzero"` // the fetch concurrency that the sink really used

	// These fields are for a consumer.
	CPUSeconds   float64 `json:"cpuSeconds,omitzero"`
	DownloadedMB float64 `json:"downloadedMB,omitzero"`
	Downloads    float64 `json:"downloads,omitzero"` // of data objects
}

// Samples holds the runs of each trial, by the name of the trial.
type Samples map[string][]Sample

// values returns one field of each run of a trial.
func (s Samples) values(name string, field func(Sample) float64) []float64 {
	var values []float64
	for _, run := range s[name] {
		values = append(values, field(run))
	}
	return values
}

// Summary combines the runs of a trial. MemoryMiB, Concurrency and Downloads are maximums, and
// the other fields are medians.
func (s Samples) Summary(name string) Sample {
	of := func(p float64, field func(Sample) float64) float64 { return Percentile(s.values(name, field), p) }
	return Sample{
		Seconds:     of(50, func(s Sample) float64 { return s.Seconds }),
		MBPerSecond: of(50, func(s Sample) float64 { return s.MBPerSecond }),
		Windows:     of(50, func(s Sample) float64 { return s.Windows }),
		StoredMB:    of(50, func(s Sample) float64 { return s.StoredMB }),
		Cores:       of(50, func(s Sample) float64 { return s.Cores }),
		MemoryMiB:   of(100, func(s Sample) float64 { return s.MemoryMiB }),
		PushP99Ms:   of(50, func(s Sample) float64 { return s.PushP99Ms }),
		AckedRate:   of(50, func(s Sample) float64 { return s.AckedRate }),
		Concurrency: int(of(100, func(s Sample) float64 { return float64(s.Concurrency) })),

		CPUSeconds:   of(50, func(s Sample) float64 { return s.CPUSeconds }),
		DownloadedMB: of(50, func(s Sample) float64 { return s.DownloadedMB }),
		Downloads:    of(100, func(s Sample) float64 { return s.Downloads }),
	}
}

func (s Sample) String() string {
	text := fmt.Sprintf("%.1f s", s.Seconds)
	if s.MBPerSecond >= 1 {
		text += fmt.Sprintf(", %.0f MB/s", s.MBPerSecond)
	}
	if s.Windows > 0 {
		text += fmt.Sprintf(", %.1f cores, %.0f windows, %.1f MB stored", s.Cores, s.Windows, s.StoredMB)
	}
	if s.PushP99Ms > 0 {
		text += fmt.Sprintf(", push p99 %.1f ms at %.0f records/s", s.PushP99Ms, s.AckedRate)
	}
	return text
}

// RunRounds runs the trials in rounds and adds the results to Samples. Trials and builds take turns,
// so a machine whose speed drifts affects all of them alike. After the first round, no round is
// started that would end after the deadline.
func (r *Runner) RunRounds(ctx context.Context, trials []Trial, builds []Build, rounds int, deadline time.Time) error {
	for _, t := range trials {
		if _, err := r.Dataset(ctx, t.Shape); err != nil {
			return err
		}
	}

	for round := 1; round <= rounds; round++ {
		begin := time.Now()
		for i, t := range trials {
			for _, bin := range builds {
				label := t.Name
				if bin.Name != r.opts.Builds[0].Name {
					if t.Reference {
						continue
					}
					label += " (" + bin.Name + ")"
				}

				s, err := r.runTrial(ctx, t, bin)
				if err != nil {
					return fmt.Errorf("%s: %w", label, err)
				}
				r.Samples[bin.Name][t.Name] = append(r.Samples[bin.Name][t.Name], s)
				r.logDetail("run %d, %2d/%d  %s: %v", round, i+1, len(trials), label, s)
			}
		}

		if time.Since(begin) > time.Until(deadline) {
			break
		}
	}
	return nil
}

func (r *Runner) runTrial(ctx context.Context, t Trial, bin Build) (Sample, error) {
	if t.Run != nil {
		return t.Run(ctx, bin)
	}
	return r.Backfill(ctx, t, bin)
}

// Backfill mirrors a dataset with a new process, and measures from the sink's first work to its
// last commit.
func (r *Runner) Backfill(ctx context.Context, t Trial, bin Build) (Sample, error) {
	d, err := r.Dataset(ctx, t.Shape)
	if err != nil {
		return Sample{}, err
	}

	queues := backlogName + "-0"
	if t.Shape.Queues > 1 {
		queues = "*"
	}
	if t.Before != nil {
		if err := t.Before(d.Dirs[bin.Name]); err != nil {
			return Sample{}, err
		}
	}

	sink := r.newSink(r.destination(t.Distant), queues)
	p, err := Start(ctx, bin, d.Dirs[bin.Name], noWaits.With(bin.Settings, sink, t.Settings, shortDrain))
	if err != nil {
		return Sample{}, err
	}
	// Unlike Kill, Stop lets the sink abort its multipart uploads, which the user would pay for.
	defer func() { _ = p.Stop() }() // for early returns, which already have an error to report

	var s Sample
	group, groupCtx := errgroup.WithContext(ctx)
	running, finish := context.WithCancel(groupCtx)
	defer finish()

	group.Go(func() error {
		defer finish()
		return waitMirrored(groupCtx, p, d.Records)
	})
	group.Go(func() error { return watchStatus(groupCtx, running.Done(), p) })
	if t.Pushes {
		group.Go(func() error {
			err := p.waitRestored(groupCtx)
			if err == nil {
				s.PushP99Ms, s.AckedRate, err = r.pushLive(running, p)
			}
			return err
		})
	}
	if t.Alongside != nil {
		group.Go(func() error {
			if err := p.waitRestored(groupCtx); err != nil {
				return err
			}
			return t.Alongside(groupCtx)
		})
	}
	if err := group.Wait(); err != nil {
		return s, err
	}

	seen := p.Observed()
	s.Seconds = seen.workTime().Seconds()
	s.MBPerSecond = Ratio(d.MB, s.Seconds)
	s.Windows = float64(seen.Windows)
	s.StoredMB = float64(seen.stored) / 1e6
	s.Concurrency = seen.workers
	if !t.Pushes { // pushes take memory of their own
		s.MemoryMiB = seen.PeakMiB - d.idle[bin.Name].PeakMiB
	}

	if t.After != nil {
		if err := t.After(ctx, p); err != nil {
			return s, err
		}
	}

	err = p.Stop()
	s.Cores = Ratio(max(0, p.usedCPU()-d.idle[bin.Name].cpu).Seconds(), s.Seconds)
	return s, err
}

// waitMirrored waits until the sink has committed this many records. It fails if no window is
// committed for five minutes.
func waitMirrored(ctx context.Context, p *Process, records int) error {
	for done := 0; done < records; done = p.Observed().records {
		err := p.Wait(ctx, "the next window is committed", func() (bool, error) {
			return p.Observed().records > done, nil
		})
		if err != nil {
			return err
		}
	}
	got := p.Observed().records
	if got != records {
		return p.Errorf("committed %d records, but only %d were pushed", got, records)
	}
	return nil
}

// watchStatus polls /status until done is closed. It fails at an error of the bucket or of a table.
func watchStatus(ctx context.Context, done <-chan struct{}, p *Process) error {
	for last := false; !last; {
		select {
		case <-done:
			last = true
		case <-time.After(statusInterval):
		}

		sinks, err := p.Sinks(ctx)
		if err != nil {
			return err
		}
		for _, sink := range sinks {
			if sink.Bucket.Error != "" {
				return errors.New(sink.Bucket.Error)
			}
			for _, queue := range sink.Queues {
				if queue.Iceberg.LastError != "" {
					return errors.New("the Iceberg table failed: " + queue.Iceberg.LastError)
				}
			}
		}
	}
	return nil
}

// liveName is the name of the producers whose queue no sink mirrors.
const liveName = "live"

// pushLive pushes the user's payloads at the user's rate until ctx ends. See pushAtRate.
func (r *Runner) pushLive(ctx context.Context, p *Process) (p99Ms, ackedRate float64, err error) {
	return newProducer(p.broker, liveName, r.shape(), r.Source).pushAtRate(ctx, r.opts.PushRate)
}

// NoSinkTrial returns a trial that measures the latency of pushes with the sink off.
func (r *Runner) NoSinkTrial(name string, duration time.Duration) Trial {
	return Trial{Name: name, Shape: r.shape(), Run: func(ctx context.Context, bin Build) (Sample, error) {
		p, err := Start(ctx, bin, r.datasets[r.shape()].Dirs[bin.Name], nil)
		if err != nil {
			return Sample{}, err
		}
		defer p.Kill()

		ctx, cancel := context.WithTimeout(ctx, duration)
		defer cancel()
		p99Ms, ackedRate, err := r.pushLive(ctx, p)
		if err != nil {
			return Sample{}, err
		}
		return Sample{Seconds: duration.Seconds(), PushP99Ms: p99Ms, AckedRate: ackedRate}, p.Stop()
	}}
}
