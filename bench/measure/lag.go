package measure

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"queen/bench/child"
	"queen/bench/fill"
	"queen/bench/numbers"
	"queen/bench/report"
	"queen/internal/retry"
)

// The lag of queues (contract 4): guard and 2 s when nothing comes; a window, the guard and an
// upload when something does. Guard and discovery are the product's defaults.
const (
	lagWindow       = 3 * time.Second // QUEEN_S3_MAX_WINDOW_MS
	lagIdle         = idleGuard + 2   // s
	lagPollInterval = 50 * time.Millisecond
	lagMB           = 10 // payload of the queue that idles
	lagLimit        = 2 * time.Minute
	lagMaxPush      = 10 * time.Minute
)

// lags has the largest lags of two queues of one sink, and the longest upload of the busy one, all
// in s.
type lags struct {
	idle, busy, upload float64
}

func (b *Bench) lag(ctx context.Context) (err error) {
	s, err := b.store(ctx)
	if err != nil {
		return err
	}
	defer s.Kill()
	dir, records, err := b.fillLog(ctx, lagMB, 100, 10)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	var all []lags
	var settings map[string]string
	for run := range b.Sizes.Runs {
		settings = with(sinkSettings(s, "lag"+strconv.Itoa(run)), "QUEEN_S3_QUEUES", fill.Queue+","+pushedQueue(run),
			"QUEEN_S3_MAX_WINDOW_MS", strconv.FormatInt(lagWindow.Milliseconds(), 10))
		delete(settings, "QUEEN_S3_SAFE_GUARD_MS")
		delete(settings, "QUEEN_S3_DISCOVERY_INTERVAL_MS")
		one, err := b.lagOnce(ctx, s, dir, settings, records, run)
		if err != nil {
			return err
		}
		all = append(all, one)
	}
	return b.lagLines(all, settings)
}

// lagOnce watches two queues, one that gets nothing any more and one that is pushed to all the
// time, from the first window of the second on.
func (b *Bench) lagOnce(
	ctx context.Context, s *store, dir string, settings map[string]string, records int64, run int,
) (o lags, err error) {
	q, err := b.startReady(ctx, dir, settings)
	if err != nil {
		return o, err
	}
	defer q.Kill()
	if _, err := waitMirrored(ctx, q, fill.Queue, records, lagLimit); err != nil {
		return o, err
	}
	p, err := child.Start(ctx, b.Self, append(b.loadArgs(q, 1, b.Sizes.Rate, run, 0, lagMaxPush), "-queue",
		pushedQueue(run)), environ(nil), nil)
	if err != nil {
		return o, err
	}
	defer p.Kill()
	if err := waitCommitted(ctx, q, pushedQueue(run)); err != nil {
		return o, err
	}
	if _, err := s.seen(ctx); err != nil { // resets the store's statistics
		return o, err
	}
	sampling := int(b.Sizes.Lag / lagPollInterval)
	for range sampling {
		now, err := q.lags(ctx)
		if err != nil {
			return o, err
		}
		idle, ok := now[fill.Queue]
		busy, okay := now[pushedQueue(run)]
		if !ok || !okay {
			return o, fmt.Errorf("/status names no lag of %s or of %s: %v", fill.Queue, pushedQueue(run), now)
		}
		o.idle = max(o.idle, idle)
		o.busy = max(o.busy, busy)
		if err := retry.Sleep(ctx, lagPollInterval); err != nil {
			return o, err
		}
	}
	select {
	case <-p.Done():
		return o, fmt.Errorf("the pushes ended early: %q", tail(p.Lines(), 3))
	default:
	}
	seen, err := s.seen(ctx)
	if err != nil {
		return o, err
	}
	if len(seen.Spans) == 0 {
		return o, fmt.Errorf("no window was uploaded within %s", b.Sizes.Lag)
	}
	for _, span := range seen.Spans {
		o.upload = max(o.upload, span.Seconds())
	}
	return o, q.Stop(stopTimeout)
}

// waitCommitted waits for the first window of a queue.
func waitCommitted(ctx context.Context, q *broker, queue string) error {
	ctx, cancel := context.WithTimeout(ctx, lagLimit)
	defer cancel()
	for {
		select {
		case l := <-q.lines:
			if strings.Contains(l.Text, lineCommitted) && isOfQueue(l.Text, queue) {
				return nil
			}
		case <-q.Done():
			return errors.New("the broker exited:\n  " + strings.Join(tail(q.Lines(), 15), "\n  "))
		case <-ctx.Done():
			return fmt.Errorf("no window of %s: %w", queue, context.Cause(ctx))
		}
	}
}

func (b *Bench) lagLines(all []lags, settings map[string]string) error {
	idles := column(all, func(l lags) float64 { return l.idle })
	busies := column(all, func(l lags) float64 { return l.busy })
	uploads := column(all, func(l lags) float64 { return l.upload })
	idle := numbers.Median(idles)
	busy := numbers.Median(busies)
	largest := lagWindow.Seconds() + idleGuard + numbers.Median(uploads)
	note := fmt.Sprintf("lagSeconds of /status every %s for %s; guard and discovery are the defaults",
		lagPollInterval, b.Sizes.Lag)
	for _, l := range []report.Line{
		{
			Row: "lag.idle", What: "lag of an idle queue", Target: fmt.Sprintf("<= %.0f s", lagIdle),
			Measured: fmt.Sprintf("%.2f s", idle),
			Ratio:    fmt.Sprintf("%.2f", idle/lagIdle), Result: report.AtMost(idle, lagIdle, true), Notes: []string{
				"maximum per run, s: " + numbers.List(idles, 2),
			},
		},
		{
			Row: "lag.busy", What: "lag of a busy queue", Target: fmt.Sprintf("<= %.2f s",
				largest), Measured: fmt.Sprintf("%.2f s", busy),
			Ratio: fmt.Sprintf("%.2f", busy/largest), Result: report.AtMost(busy, largest, true), Notes: []string{
				fmt.Sprintf("maximum per run, s: %s; target: a window of %s, a guard of %.0f s, "+
					"and the longest upload, s: %s", numbers.List(busies, 2), lagWindow, idleGuard,
					numbers.List(uploads, 3)),
				numbers.Count(float64(b.Sizes.Rate)) + " msg/s are pushed meanwhile"},
		},
	} {
		l.Notes = append(l.Notes, note, formatSettings(settings))
		if err := b.add(l, "-only lag -lag", b.Sizes.Lag.String(), "-rate", strconv.Itoa(b.Sizes.Rate)); err != nil {
			return err
		}
	}
	return nil
}
