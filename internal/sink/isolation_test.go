package sink

import (
	"testing"
	"time"

	"queen/internal/config"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
	"queen/internal/testutil/slowlink"
)

// addSink starts another sink, with its own broker and bucket. The new sink shares w's memory
// budget. Each further record is 1 MB and compression is off, so a window of six records holds its
// memory until the upload ends.
func (w *fixture) addSink(rules ...fakes3.Rule) (*fixture, *process) {
	other := &fixture{t: w.t, broker: newFakeBroker(), shared: w.shared, rand: w.rand}
	other.s3 = fakes3.New(fakes3.Options{Bucket: "lake", Secret: testSecret})
	other.s3.Script(rules...)
	other.broker.push("orders", "p", 1)
	other.broker.pad = 1_000_000
	l := other.start(func(c *config.Sink) {
		c.Queues, c.Compression, c.TargetBytes = []string{"orders", "quick"}, "none", 128<<20
	})
	w.t.Cleanup(func() { l.killAndWait(); other.s3.Close() })
	return other, l
}

func TestHangingUploadsOfLargeWindowsDoNotDelayAnotherSink(t *testing.T) {
	rounds.Slow(t)
	withFixture(t, func(w *fixture) {
		w.shared = NewShared(SharedOptions{Memory: 160 << 20, Threads: 1}) // enough for four of the ten hanging windows
		for range 10 {
			hanging, _ := w.addSink(fakes3.Rule{Op: "put", Key: "w-*", Hold: make(chan struct{})})
			hanging.broker.push("orders", "p", 6)
		}

		l := w.start(nil)
		stop := w.pushSteadily("orders")
		w.waitFor(time.Minute, "the first record", func() bool { _, known := lagOf(l.queue("orders")); return known })

		worst := 0.0
		for range 150 { // long enough for the first timeout and retry
			elapse(time.Second)
			lag, _ := lagOf(l.queue("orders"))
			worst = max(worst, lag)
		}

		if !w.shared.budget.Waiting() {
			w.t.Error("the hanging windows do not compete for memory")
		}
		if limit := 2*10.0 + 2; worst > limit {
			w.t.Errorf("the lag was %.1f s, want at most %.0f s (two windows of 10 s, plus the guard of 2 s)",
				worst, limit)
		}

		stop()
		l.stop()
	})
}

func TestBucketThatStalledOnceDoesNotWaitForHangingOnes(t *testing.T) {
	rounds.Slow(t)
	withFixture(t, func(w *fixture) {
		w.shared = NewShared(SharedOptions{Memory: 64 << 20, Threads: 1})
		addHanging := func() (*fixture, *process) {
			hanging, s := w.addSink(fakes3.Rule{Op: "put", Key: "w-*", Hold: make(chan struct{})})
			hanging.broker.push("orders", "p", 6)
			elapse(5 * time.Second)
			return hanging, s
		}

		for range 6 {
			addHanging()
		}
		stalling, s := addHanging()

		// These three sinks wait for the stalling sink's memory, so its upload is cancelled.
		for range 3 {
			addHanging()
		}

		stalling.waitFor(time.Minute, "the stall", func() bool { return s.s.output.Slow() })
		stalling.s3.ClearRules()
		stalling.waitFor(30*time.Second, "window 1", func() bool { return s.k("orders") == 1 })
	})
}

func TestSlowBucketGetsItsWindowsWhileOthersWaitForMemory(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.shared = NewShared(SharedOptions{Memory: 16 << 20, Threads: 1}) // enough for one window
		slow, s := w.addSink(fakes3.Rule{Op: "put", Key: "queen/*/queue=orders/*/*/*", Delay: 15 * time.Second})
		slow.broker.push("orders", "p", 6)
		slow.broker.pad = 0
		// The sink must still count as slow while the queue "quick" commits windows.
		stopQuick := slow.pushSteadily("quick")
		defer stopQuick()

		l := w.start(nil)
		stop := w.pushSteadily("orders")
		slow.waitFor(time.Minute, "window 1", func() bool { return s.k("orders") == 1 })
		if n := slow.logged("other sinks waited for memory"); n != 1 || !s.s.output.Slow() {
			w.t.Errorf("%d attempts were cancelled, want 1; slow: %v", n, s.s.output.Slow())
		}

		slow.s3.ClearRules()
		slow.broker.push("orders", "p", 1)
		slow.waitFor(time.Minute, "window 2", func() bool { return s.k("orders") == 2 })
		if s.s.output.Slow() {
			w.t.Error("the sink still counts as slow")
		}

		slow.checkExactlyOnce("orders")
		stop()
		l.stop()
	})
}

// A part has no deadline while it makes progress, so each of these windows takes over half an hour.
func TestSlowLinksOfOtherSinksDelayNoWindow(t *testing.T) {
	rounds.Slow(t)
	withFixture(t, func(w *fixture) {
		w.shared = NewShared(SharedOptions{Memory: 160 << 20, Threads: 1})
		for range 10 {
			uplink := slowlink.New(3_000, slowlink.SocketBuffer)
			w.t.Cleanup(uplink.Close)
			slow, s := w.addSink()
			s.link.Store(&link{uplink: uplink})
			slow.broker.push("orders", "p", 6)
		}

		l := w.start(nil)
		defer l.stop()

		competed := false
		for range 16 {
			began := time.Now()
			l.mirror(1)
			if took := time.Since(began); took > 22*time.Second {
				w.t.Fatalf("a window of 10 s took %v", took)
			}
			competed = competed || w.shared.budget.Waiting()
		}
		if !competed {
			w.t.Error("the slow windows do not compete for memory")
		}
	})
}
