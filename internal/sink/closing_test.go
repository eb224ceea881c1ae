package sink

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"queen/internal/config"
	"queen/internal/testutil/committest"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/upload"
)

// scenario is one random history of a queue and of the sinks that mirror it.
type scenario struct {
	*fixture
	rng        *rand.Rand
	change     func(*config.Sink)
	cfg        *config.Sink
	maxAppends int64         // maximum number of appends in a window
	backlogEnd record.Micros // records before this time were the backlog of the first sink

	mu       sync.Mutex
	wrote    map[uint64]record.Micros // ends of the intents, by window
	problems []string                 // intents that end above safeTime - guard, or that changed their end
}

func newScenario(w *fixture, seed uint64) *scenario {
	rng := rand.New(rand.NewPCG(seed, 5))
	pick := func(of ...time.Duration) time.Duration { return of[rng.IntN(len(of))] }
	target, memory := int64(1)<<(10+rng.IntN(9)), []int64{64 << 10, 64 << 20}[rng.IntN(2)]
	window, guard := pick(200*time.Millisecond, 2*time.Second, time.Minute, 20*time.Minute),
		pick(0, 300*time.Millisecond, 5*time.Second)
	align := []string{"hour", "day", "none"}[rng.IntN(3)]

	s := &scenario{fixture: w, rng: rng, wrote: map[uint64]record.Micros{}}
	s.change = func(c *config.Sink) {
		c.TargetBytes, c.MaxWindow, c.SafeGuard, c.Align, c.MemoryBytes, c.DiscoveryInterval = target, window, guard,
			align, memory, 2*time.Second
	}
	s.cfg = settings("")
	s.change(s.cfg)

	w.broker.kv.Script(func(ops []sinkapi.Op) committest.Fault {
		if op := ops[len(ops)-1]; op.Kind == sinkapi.OpPut && strings.HasSuffix(op.Key, ":orders:intent") {
			s.intent(op.Value)
		}
		return committest.None
	})
	return s
}

// intent checks an intent when it is written. The check allows some slack, because each push of a
// burst moves the log clock a few microseconds ahead of the test's clock.
func (s *scenario) intent(value []byte) {
	in, err := sinkapi.ParseIntent(value)
	s.mu.Lock()
	defer s.mu.Unlock()
	if limit := record.MicrosOf(time.Now()).Add(burst*4*time.Microsecond - s.cfg.SafeGuard); err != nil ||
		in.End > limit {
		s.problems = append(s.problems, fmt.Sprintf("intent %d ends at %d, safe time less the guard is %d (%v)",
			in.K, in.End, limit, err))
	}
	if end, ok := s.wrote[in.K]; ok && end != in.End {
		s.problems = append(s.problems, fmt.Sprintf("window %d ended at %d, and was begun again with %d",
			in.K, end, in.End))
	}
	s.wrote[in.K] = in.End
}

// burst is the largest number of appends pushed at once.
const burst = 300

func (s *scenario) push() {
	for range 1 + s.rng.IntN(burst-1) {
		s.broker.push("orders", fmt.Sprintf("p%d", s.rng.IntN(3)), 1+s.rng.IntN(3))
	}
}

// pause lets time pass, sometimes more than an hour.
func (s *scenario) pause() {
	peak := []time.Duration{time.Second, 10 * time.Second, time.Minute, 70 * time.Minute}[s.rng.IntN(4)]
	elapse(time.Millisecond + time.Duration(s.rng.Int64N(int64(peak))))
}

// run runs sinks one after another. Some of the sinks are drained and some are killed. run returns
// when all records are in the bucket.
func (s *scenario) run() {
	for range s.rng.IntN(12) {
		s.push()
		s.pause()
	}
	s.push()
	elapse(time.Millisecond)
	s.backlogEnd = s.broker.SafeTime().Add(-s.cfg.SafeGuard)

	l := s.start(s.change)
	s.maxAppends = l.s.output.rules(l.s.output.format, 0, 3).MaxAppends

	for range 10 + s.rng.IntN(10) {
		switch s.rng.IntN(6) {
		case 0:
			l.stop()
			s.pause()
			l = s.start(s.change)
		case 1:
			l.killAndWait()
			l = s.start(s.change)
		case 2, 3:
			s.push()
		default:
			s.pause()
		}
	}

	for n := 0; !s.complete(l, "orders") || s.runningPipelines(l) > 0 || l.queue("orders").BufferedBytes != 0; n++ {
		elapse(10 * time.Second)
		if n > 1000 {
			s.t.Fatalf("the rest is never written: %v", l.queue("orders"))
		}
	}
	l.stop()
}

// checkWindows reads all manifests and reports each window that was closed against the rules. It
// returns the number of windows.
func (s *scenario) checkWindows() (n int) {
	t := s.t
	end := record.Beginning
	for k := uint64(1); ; k++ {
		text, ok := s.s3.Object(upload.ManifestKey("queen", record.DefaultTenant, "orders", k))
		if !ok {
			break
		}
		m, err := upload.ParseManifest(text)
		if err != nil {
			t.Fatal(err)
		}

		n++
		var weight, appends, records int64
		s.broker.mu.Lock()
		for _, a := range s.broker.between(1, end, m.End) {
			weight, appends, records = weight+int64(a.h.Weight), appends+1, records+int64(a.h.Count)
			if a.h.TS < m.Start || unitOf(s.cfg.Align, a.h.TS) != unitOf(s.cfg.Align, m.Start) {
				t.Errorf("window %d from %d to %d holds a record of %d", k, m.Start, m.End, a.h.TS)
			}
		}
		s.broker.mu.Unlock()

		switch {
		case m.Start < end || m.End <= m.Start:
			t.Errorf("window %d from %d to %d comes after %d", k, m.Start, m.End, end)
		case records == 0 || records != m.Records:
			t.Errorf("window %d has %d records, between its ends are %d", k, m.Records, records)
		case s.wrote[k] != m.End:
			t.Errorf("window %d ends at %d, its intent at %d", k, m.End, s.wrote[k])
		}

		boundary := unitOf(s.cfg.Align, m.End) == m.End && s.cfg.Align != "none"
		full := weight >= s.cfg.TargetBytes || appends+1 > s.maxAppends
		if m.End < s.backlogEnd && !boundary && !full {
			t.Errorf("window %d of a backlog ends at %d, below %d, with %d appends of weight %d",
				k, m.End, s.backlogEnd, appends, weight)
		}
		end = m.End
	}

	if len(s.wrote) != n {
		t.Errorf("%d windows, and intents of %d", n, len(s.wrote))
	}
	return n
}

// unitOf returns the start of the hour or day of a timestamp.
func unitOf(align string, ts record.Micros) record.Micros {
	switch align {
	case "hour":
		return ts.Floor(time.Hour)
	case "day":
		return ts.Floor(24 * time.Hour)
	}
	return 0
}

// The rules for closing windows hold in random histories:
//   - No window ends after safeTime minus the guard, or crosses an aligned hour or day.
//   - Windows do not overlap, and never split the records of one timestamp.
//   - No window is empty, and each record is in exactly one window.
//   - The age limit never closes a window in the middle of a backlog.
func TestClosingRulesHoldInRandomHistories(t *testing.T) {
	rounds.Slow(t)
	windows, seasons := 0, rounds.Of(16, 1)
	for seed := range uint64(seasons) {
		withFixture(t, func(w *fixture) {
			s := newScenario(w, seed)
			s.run()
			w.broker.kv.Script(nil)
			windows += s.checkWindows()
			w.report(s.problems)
			w.checkExactlyOnce("orders")
		})
		if t.Failed() {
			t.Fatalf("seed %d", seed)
		}
	}

	t.Logf("%d windows", windows)
	if windows < 60*seasons {
		t.Error("too few windows")
	}
}

// An old backlog becomes a single window, even if it takes several reads of the log.
// If the age limit applied after each read, the backlog would become many tiny windows.
func TestBacklogIsOneWindow(t *testing.T) {
	withFixture(t, func(w *fixture) {
		for range 130 {
			for range 100 {
				w.broker.push("orders", "p", 1)
			}
			elapse(time.Minute)
		}
		l := w.start(func(c *config.Sink) { c.TargetBytes, c.MaxWindow = 1<<30, time.Minute })
		w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") > 0 })
		if k, n := l.k("orders"), l.queue("orders").Records; k != 1 || n != int64(13_000) {
			t.Errorf("after window %d the lake has %d records, want 13000 in one", k, n)
		}
		l.stop()
	})
}

// Memory pressure closes only a window whose list of appends would take half of the memory. Closing
// the window of another queue would free nothing.
func TestPressureClosesOneQueue(t *testing.T) {
	withFixture(t, func(w *fixture) {
		small := func(c *config.Sink) {
			c.Queues, c.MemoryBytes, c.TargetBytes, c.MaxWindow = []string{"large", "orders", "other"}, 64<<10,
				1<<30, time.Hour
		}
		for range 900 {
			w.broker.push("orders", "p", 1)
			w.broker.push("other", "p", 1)
		}
		for range 3000 {
			w.broker.push("large", "p", 1)
		}

		l := w.start(small)
		w.waitFor(time.Minute, "two windows", func() bool { return l.k("large") == 2 && w.runningPipelines(l) == 0 })
		for _, q := range []string{"orders", "other"} {
			if st := l.queue(q); st.K != 0 || st.BufferedBytes == 0 {
				t.Errorf("status %+v", st)
			}
		}
		if n := w.logged("memory budget reached: closing this queue's window early"); n != 2 ||
			w.logged(`"queue":"large","k":2,`) != 2 {
			t.Errorf("%d lines: %s", n, w.logs.String())
		}
		l.stop()
	})
}

// A window's list of appends and partitions must fit into memory, even if the queue gets thousands
// of new partitions after the sink has claimed it.
func TestPressureOfNewPartitions(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 1)
		l := w.start(func(c *config.Sink) { c.MemoryBytes, c.TargetBytes, c.MaxWindow = 1<<20, 1<<30, time.Hour })
		w.waitFor(time.Minute, "claimed", hasState(l, "orders", "filling"))

		const partitions = 4000
		for i := range partitions {
			w.broker.push("orders", fmt.Sprint(i), 1)
		}
		w.waitFor(time.Minute, "counted", func() bool { return l.queue("orders").Partitions == partitions+1 })

		peak := l.s.output.plan.maxAppends(partitions+1, "merged")
		for i := range partitions {
			w.broker.push("orders", fmt.Sprint(i), 1)
		}
		w.waitFor(time.Minute, "a window", func() bool { return l.k("orders") > 0 })
		elapse(10 * time.Second)

		q := l.s.queues.all()[0]
		q.mu.Lock()
		if open := q.cursor.cutter.Status().Appends; open >= peak {
			t.Errorf("the open window has %d appends, %d fit", open, peak)
		}
		q.mu.Unlock()
		l.stop()
	})
}
