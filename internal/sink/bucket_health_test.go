package sink

import (
	"strings"
	"testing"
	"time"

	"queen/internal/config"
	"queen/internal/sink/status"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/slowlink"
)

func TestBucketThatFailsAfterAGoodStartMakesTheSinkUnhealthy(t *testing.T) {
	for name, fault := range map[string]struct {
		rules  []fakes3.Rule
		within time.Duration // after the first request that meets the fault
	}{
		"closes connections": {[]fakes3.Rule{{Disconnect: fakes3.BeforeBody}}, 5 * time.Second},
		"503":                {[]fakes3.Rule{{Status: 503}}, 5 * time.Second},
		"alternates": {
			[]fakes3.Rule{{Status: 503, SkipEvery: 2}, {Disconnect: fakes3.BeforeBody}}, 5 * time.Second,
		},
		"denies":  {[]fakes3.Rule{{Status: 403, Code: "AccessDenied"}}, 5 * time.Second},
		"deleted": {[]fakes3.Rule{{Status: 404, Code: "NoSuchBucket"}}, 5 * time.Second},
		"hangs":   {[]fakes3.Rule{{Delay: time.Hour}}, 21 * time.Second},
	} {
		for _, load := range []string{"busy", "idle"} {
			t.Run(name+"/"+load, func(t *testing.T) {
				withFixture(t, func(w *fixture) {
					l := w.start(nil)
					defer l.stop()
					l.mirror(1)

					w.s3.Script(fault.rules...)
					if load == "busy" {
						w.broker.push("orders", "p", 5)
					}
					before := len(w.s3.Requests())
					w.waitFor(time.Minute, "a request", func() bool { return len(w.s3.Requests()) > before })
					w.waitFor(fault.within, "unhealthy", func() bool { return !l.report().Health.OK })

					// An alert fires only if the verdict does not flap.
					for range 150 {
						elapse(time.Second)
						r := l.report()
						isForBucket := r.Health.Reason == status.ReasonBucket || r.Health.Reason == status.ReasonFailed
						if r.Health.OK || !isForBucket || r.Health.Queue != "orders" {
							t.Fatalf("health %+v, bucket %+v", r.Health, r.Bucket)
						}
					}
					for _, want := range []string{"\nqueen_s3_healthy 0", `queen_s3_queue_healthy{queue="orders"} 0`} {
						if !strings.Contains(metricsText(t, l.s), want) {
							t.Errorf("the metrics lack %s", want)
						}
					}

					w.s3.ClearRules()
					w.waitFor(time.Minute, "healthy", func() bool { return l.report().OK })
				})
			})
		}
	}
}

func TestSlowStoreThatAnswersStaysHealthy(t *testing.T) {
	for name, rules := range map[string][]fakes3.Rule{
		"every request takes 14 s": {{Delay: 14 * time.Second}},
		"a PUT takes 40 s":         {{Op: "put", Delay: 40 * time.Second}},
		"slow, and one probe fails": {
			{Op: "head", Key: "queen/", Skip: 3, Times: 1, Status: 500}, {Delay: 8 * time.Second},
		},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(w *fixture) {
				l := w.start(func(c *config.Sink) { c.MaxWindow = 2 * time.Minute })
				defer l.stop()
				elapse(5 * time.Second)

				w.s3.Script(rules...)
				w.broker.push("orders", "p", 5)
				for range 300 {
					elapse(time.Second)
					if r := l.report(); !r.OK {
						t.Fatalf("health %+v, bucket %+v", r.Health, r.Bucket)
					}
				}
				if l.k("orders") != 1 {
					t.Error("the window was not committed")
				}
				w.s3.ClearRules()
			})
		})
	}
}

// At first, a store that needs 20 s for each response cannot be told from one that hangs.
func TestVerySlowStoreIsHealthyOnceItHasAnswered(t *testing.T) {
	withFixture(t, func(w *fixture) {
		l := w.start(nil)
		defer l.stop()
		l.mirror(1)

		w.s3.Script(fakes3.Rule{Delay: 20 * time.Second})
		w.waitFor(time.Minute, "unhealthy", func() bool { return l.report().Health.Reason == status.ReasonBucket })
		w.waitFor(30*time.Second, "healthy", func() bool { return l.report().OK })
		for range 300 {
			elapse(time.Second)
			if r := l.report(); !r.OK {
				t.Fatalf("health %+v, bucket %+v", r.Health, r.Bucket)
			}
		}
		w.s3.ClearRules()
	})
}

func TestProbesThatWaitBehindUploadsLeaveTheSinkHealthy(t *testing.T) {
	withFixture(t, func(w *fixture) {
		b := backlog{queues: 1, records: 8, recordBytes: 500_000}
		uplink := slowlink.New(10_000, slowlink.SocketBuffer)
		defer uplink.Close()
		b.push(w)
		l := b.start(w, uplink)
		defer l.killAndWait()
		w.waitFor(time.Minute, "a saturated link", func() bool { return l.report().Link != nil })

		w.s3.Script(fakes3.Rule{Op: "head", Key: "queen/", Delay: time.Hour})
		timedOut := false
		for range 270 {
			elapse(time.Second)
			r := l.report()
			timedOut = timedOut || r.Bucket.Err != nil
			if r.Health.Reason == status.ReasonBucket {
				t.Fatalf("health %+v, bucket %+v", r.Health, r.Bucket)
			}
		}
		if !timedOut {
			t.Error("no probe has timed out")
		}
	})
}
