package measure

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"queen/bench/numbers"
	"queen/bench/procfs"
	"queen/bench/report"
	"queen/internal/retry"
)

// What ten thousand idle queues may cost over the same broker without a sink (contract 4).
const (
	idleCPU          = 0.03          // of a core
	idleMemory       = 50            // MB
	idleGuard        = 5.0           // s, the default of QUEEN_S3_SAFE_GUARD_MS
	idleLag          = idleGuard + 2 // s: and a discovery
	idleSettle       = 5 * time.Second
	idlePolls        = 5 // at /status
	idlePollInterval = 500 * time.Millisecond
)

// restoreTimeout is how long ten thousand queues may take to be mirrored, or taken back.
const restoreTimeout = 8 * time.Minute

// LineGoroutines is what a broker inside this program (role serve) prints before the highest number
// of its goroutines.
const LineGoroutines = "peak goroutines: "

// idleCost is what a process cost while nothing happened.
type idleCost struct {
	cores      float64 // share of a core
	anon       float64 // MB at the end
	goroutines int
	lags       []float64 // s, the maximum of each queue, sorted
}

// burst has the maxima of a process while all queues had work at once.
type burst struct {
	took       time.Duration // until all are mirrored
	anon       float64       // peak, MB
	after      float64       // MB, when it was over
	goroutines int
}

func (b *Bench) idle(ctx context.Context) (err error) {
	s, err := b.store(ctx)
	if err != nil {
		return err
	}
	defer s.Kill()
	dir, err := b.fill(ctx, fmt.Sprintf("%d queues with a record each", b.Sizes.IdleQueues), "-queues",
		strconv.Itoa(b.Sizes.IdleQueues))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	settings := with(sinkSettings(s, "idle"), "QUEEN_S3_QUEUES", "*", "QUEEN_S3_MAX_WINDOW_MS", "10000")
	delete(settings, "QUEEN_S3_SAFE_GUARD_MS")
	delete(settings, "QUEEN_S3_DISCOVERY_INTERVAL_MS")
	all, err := b.measureBurst(ctx, dir, settings)
	if err != nil {
		return err
	}
	var on, off []idleCost
	for range b.Sizes.Runs {
		one, err := b.measureIdle(ctx, dir, nil)
		if err != nil {
			return err
		}
		off = append(off, one)
		if one, err = b.measureIdle(ctx, dir, settings); err != nil {
			return err
		}
		on = append(on, one)
	}
	return b.idleLines(on, off, all, settings)
}

// measureBurst mirrors all queues, each of which has a record that no window holds yet, in a broker
// inside this program, since the product has no page that counts goroutines.
func (b *Bench) measureBurst(ctx context.Context, dir string, settings map[string]string) (o burst, err error) {
	q, err := b.startEmbedded(ctx, dir, settings)
	if err != nil {
		return o, err
	}
	defer q.Kill()
	sampling, stop := context.WithCancel(ctx)
	defer stop()
	done := make(chan procfs.Memory, 1)
	go func() { done <- procfs.HighWater(sampling, q.Pid(), sampleEvery) }()
	m, err := waitMirrored(ctx, q, "", int64(b.Sizes.IdleQueues), restoreTimeout)
	if err != nil {
		return o, err
	}
	o.took = m.ready + m.cost.Wall
	if err := retry.Sleep(ctx, idleSettle); err != nil {
		return o, err
	}
	now, err := procfs.ReadMemory(q.Pid())
	if err != nil {
		return o, err
	}
	stop()
	o.anon = float64((<-done).Anon) / 1e6
	o.after = float64(now.Anon) / 1e6
	if err := q.Stop(stopTimeout); err != nil {
		return o, err
	}
	o.goroutines, err = peakGoroutines(q.Lines())
	return o, err
}

func peakGoroutines(lines []string) (int, error) {
	for _, l := range lines {
		if text, ok := strings.CutPrefix(l, LineGoroutines); ok {
			return strconv.Atoi(text)
		}
	}
	return 0, fmt.Errorf("the broker did not print %q", LineGoroutines)
}

// measureIdle starts a broker, waits until its sink, if it has one, has all queues, and then
// measures it at rest.
func (b *Bench) measureIdle(ctx context.Context, dir string, settings map[string]string) (o idleCost, err error) {
	q, err := b.startReady(ctx, dir, settings)
	if err != nil {
		return o, err
	}
	defer q.Kill()
	if settings != nil {
		if err := waitRestored(ctx, q, b.Sizes.IdleQueues); err != nil {
			return o, err
		}
	}
	if err := retry.Sleep(ctx, idleSettle); err != nil {
		return o, err
	}
	before, err := procfs.CPU(q.Pid())
	if err != nil {
		return o, err
	}
	if err := retry.Sleep(ctx, b.Sizes.IdleInterval); err != nil {
		return o, err
	}
	after, err := procfs.CPU(q.Pid())
	if err != nil {
		return o, err
	}
	o.cores = (after - before).Seconds() / b.Sizes.IdleInterval.Seconds()
	m, err := procfs.ReadMemory(q.Pid())
	if err != nil {
		return o, err
	}
	o.anon = float64(m.Anon) / 1e6
	if settings != nil {
		if o.lags, err = q.worstLags(ctx); err != nil {
			return o, err
		}
	}
	q.Signal(syscall.SIGQUIT) // a Go program prints the stacks of its goroutines and ends
	select {
	case <-q.Done():
		o.goroutines = procfs.Goroutines(q.Lines())
	case <-time.After(stopTimeout):
		return o, errors.New("the broker did not end by SIGQUIT")
	}
	return o, nil
}

// waitRestored waits until the sink has restored this many queues.
func waitRestored(ctx context.Context, q *broker, queues int) error {
	ctx, cancel := context.WithTimeout(ctx, restoreTimeout)
	defer cancel()
	for left := queues; left > 0; {
		select {
		case l := <-q.lines:
			if strings.Contains(l.Text, lineRestored) {
				left--
			}
		case <-q.Done():
			return errors.New("the broker exited:\n  " + strings.Join(tail(q.Lines(), 15), "\n  "))
		case <-ctx.Done():
			return fmt.Errorf("%d of %d queues are not restored: %w", left, queues, context.Cause(ctx))
		}
	}
	return nil
}

// worstLags polls /status several times and returns the maximum lag of each queue.
func (q *broker) worstLags(ctx context.Context) ([]float64, error) {
	worst := map[string]float64{}
	for range idlePolls {
		lags, err := q.lags(ctx)
		if err != nil {
			return nil, err
		}
		for name, lag := range lags {
			worst[name] = max(worst[name], lag)
		}
		if err := retry.Sleep(ctx, idlePollInterval); err != nil {
			return nil, err
		}
	}
	return slices.Sorted(maps.Values(worst)), nil
}

// idleLines reports; on and off are one process each, in pairs.
func (b *Bench) idleLines(on, off []idleCost, all burst, settings map[string]string) error {
	n := numbers.Count(float64(b.Sizes.IdleQueues))
	flags := []string{"-only idle -queues", strconv.Itoa(b.Sizes.IdleQueues), "-idle", b.Sizes.IdleInterval.String()}
	percent := func(q idleCost) float64 { return 100 * q.cores }
	anon := func(q idleCost) float64 { return q.anon }
	routines := func(q idleCost) float64 { return float64(q.goroutines) }
	worst := func(q idleCost) float64 { return numbers.Percentile(q.lags, 1) }
	cores := (numbers.Median(column(on, percent)) - numbers.Median(column(off, percent))) / 100
	cost := numbers.Median(column(on, anon)) - numbers.Median(column(off, anon))
	lag := numbers.Median(column(on, worst))
	stated := b.Sizes.IdleQueues >= 10_000
	known := column(on, func(q idleCost) float64 { return float64(len(q.lags)) })
	if slices.Min(known) < float64(b.Sizes.IdleQueues) {
		lag = math.Inf(1) // a queue without a known lag fails the target
	}
	base := numbers.Median(column(off, anon))
	lines := []report.Line{
		{
			Row: "scale.idle.cpu", What: n + " idle queues, CPU", Target: "< 3 % of a core",
			Measured: fmt.Sprintf("%.2f %%", 100*cores),
			Ratio:    fmt.Sprintf("%.2f", cores/idleCPU), Result: report.AtMost(cores, idleCPU, stated),
			Notes: []string{
				fmt.Sprintf("%% of a core during %s: with the sink %s; without %s", b.Sizes.IdleInterval,
					numbers.List(column(on, percent), 2), numbers.List(column(off, percent), 2))},
		},
		{
			Row: "scale.idle.memory", What: n + " idle queues, memory", Target: "< 50 MB",
			Measured: fmt.Sprintf("%.0f MB", cost), Ratio: fmt.Sprintf("%.2f", cost/idleMemory),
			Result: report.AtMost(cost, idleMemory, stated), Notes: []string{
				"RssAnon at the end, MB: with the sink " + numbers.List(column(on, anon), 0) + "; without " +
					numbers.List(column(off, anon), 0),
			},
		},
		{
			Row: "scale.idle.memory", What: n + " idle queues, goroutines", Target: "-", Measured: fmt.Sprintf("%.0f",
				numbers.Median(column(on, routines))), Ratio: "-", Result: report.Reported,
			Notes: []string{
				"counted in the stack dump of SIGQUIT: with the sink " + numbers.List(column(on, routines),
					0) + "; without " + numbers.List(column(off, routines), 0),
			},
		},
		{
			Row: "scale.idle.lag", What: n + " idle queues, lag of the worst", Target: fmt.Sprintf("<= %.0f s",
				idleLag), Measured: fmt.Sprintf("%.3f s", lag),
			Ratio: fmt.Sprintf("%.2f", lag/idleLag), Result: report.AtMost(lag, idleLag, stated), Notes: []string{
				fmt.Sprintf("the maximum of %d polls of /status, of the worst queue: %s s; "+
					"queues that it names a lag for: %s of %d; guard and discovery are the defaults", idlePolls,
					numbers.List(column(on, worst), 3), numbers.List(known, 0), b.Sizes.IdleQueues)},
		},
	}
	for i := range lines {
		lines[i].Notes = append(lines[i].Notes, "fresh processes on a directory whose queues are all mirrored",
			formatSettings(settings))
	}
	lines = append(lines, report.Line{Row: "scale.idle.memory", What: n + " queues with work at once", Target: "-",
		Measured: fmt.Sprintf("%d goroutines, %.0f MB", all.goroutines, all.anon-base), Ratio: "-",
		Result: report.Reported, Notes: []string{
			fmt.Sprintf("one record each, restored and mirrored in %.1f s by one process: the peak goroutines, "+
				"and the peak RssAnon over a broker without a sink (%.0f MB against %.0f)", all.took.Seconds(),
				all.anon, base),
			fmt.Sprintf("RssAnon %s after the last pointer: %.0f MB; one process, not a median", idleSettle, all.after),
			formatSettings(settings)}})
	for _, l := range lines {
		if err := b.add(l, flags...); err != nil {
			return err
		}
	}
	return nil
}
