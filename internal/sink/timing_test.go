package sink

import (
	"cmp"
	"fmt"
	"testing"
	"time"

	"queen/internal/config"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// timing is one combination of the settings that decide when a record reaches the lake.
type timing struct {
	window      time.Duration // QUEEN_S3_MAX_WINDOW_MS
	queueWindow time.Duration // sinkMaxWindowMs, or 0
	guard       time.Duration // QUEEN_S3_SAFE_GUARD_MS
	discovery   time.Duration // QUEEN_S3_DISCOVERY_INTERVAL_MS
}

func (tm timing) String() string {
	return fmt.Sprintf("window=%v,queue=%v,guard=%v,discovery=%v", tm.window, tm.queueWindow, tm.guard, tm.discovery)
}

func (tm timing) apply(c *config.Sink) {
	c.MaxWindow = tm.window
	c.SafeGuard = tm.guard
	c.DiscoveryInterval = tm.discovery
	c.LeaseTTL = time.Hour // renewals would take most of the test's time
}

// Under steady pushes, no legal combination of the timing settings makes too many windows, lets
// retention overtake the sink, or looks unhealthy.
func TestSteadyPushesWithAnyTiming(t *testing.T) {
	const (
		ms = time.Millisecond
		s  = time.Second
		m  = time.Minute
	)
	for _, tm := range []timing{
		{window: 5 * m, guard: 5 * s, discovery: 2 * s}, // the defaults
		{window: 100 * ms, guard: 0, discovery: 10 * ms},
		{window: 100 * ms, guard: 5 * s, discovery: 2 * s},
		{window: 5 * s, guard: 5 * s, discovery: 10 * ms},
		{window: 5 * s, guard: 5 * s, discovery: 2 * s},
		{window: 10 * s, guard: 5 * s, discovery: 2 * s},
		{window: 10 * s, guard: 1 * m, discovery: 2 * s},
		{window: 10 * s, guard: 5 * s, discovery: 2 * m},
		{window: 10 * s, guard: 0, discovery: 10 * m},
		{window: 5 * m, guard: 20 * m, discovery: 2 * s},
		{window: 15 * m, guard: 0, discovery: 2 * s},
		{window: 10 * m, guard: 20 * m, discovery: 5 * m},
		{window: 5 * m, queueWindow: 1 * s, guard: 5 * s, discovery: 100 * ms},
		{window: 10 * s, queueWindow: 5 * m, guard: 5 * s, discovery: 2 * s},
		{window: 10 * s, queueWindow: 5 * m, guard: 10 * m, discovery: 2 * s},
		{window: 100 * ms, queueWindow: 10 * m, guard: 5 * m, discovery: 7 * m},
	} {
		t.Run(tm.String(), func(t *testing.T) {
			t.Parallel()
			withFixture(t, func(w *fixture) { checkSteadyPushes(w, tm) })
		})
	}
}

func checkSteadyPushes(w *fixture, tm timing) {
	t := w.t
	w.broker.push("orders", "p", 1)
	w.broker.configure("orders", sinkstate.QueueOptions{MaxWindowMs: tm.queueWindow.Milliseconds()})
	l := w.start(tm.apply)
	defer l.stop()

	const pushes = 200
	window := cmp.Or(tm.queueWindow, tm.window)
	normalLag := window + tm.guard + tm.discovery
	duration := tm.guard + 5*(window+tm.discovery)
	wait := max(l.s.cfg.RetentionWait(), w.broker.Options("orders").MinWait(record.Beginning)).Sub(0)

	var longestLag time.Duration
	for i := range pushes {
		w.broker.push("orders", "p", 1)
		elapse(duration / pushes)

		lake, _ := w.broker.Completeness("orders")
		longestLag = max(longestLag, w.broker.SafeTime().Sub(lake.Through))
		if health := l.report().Health; !health.OK {
			t.Errorf("after push %d: unhealthy (%s), with a limit of %d ms", i, health.Reason, health.LimitMs)
			break
		}
	}

	// Only window 1 may close sooner than a window after its predecessor.
	if got, most := l.k("orders"), uint64(1+(duration-tm.guard)/window); got < 4 || got > most {
		t.Errorf("%d windows in %v, want 4 to %d", got, duration, most)
	}
	if longestLag > normalLag {
		t.Errorf("a record waited for %v, want at most %v", longestLag, normalLag)
	}
	if longestLag+time.Minute > wait {
		t.Errorf("a record waited for %v, and retention waits for %v: want a minute for the upload", longestLag, wait)
	}
}

// Retention does not wait longer for a queue that the sink has not noticed yet.
func TestEnabledQueueIsMirroredWhileRetentionWaits(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("clicks", "p", 1)
		l := w.start(timing{window: 10 * time.Second, guard: 5 * time.Second, discovery: 2 * time.Minute}.apply)
		defer l.stop()
		elapse(time.Second)

		w.broker.configure("clicks", sinkstate.QueueOptions{Enabled: new(true)})
		w.waitFor(l.s.cfg.RetentionWait().Sub(0), "window 1", func() bool { return l.k("clicks") == 1 })
	})
}
