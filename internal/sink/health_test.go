package sink

import (
	"strings"
	"testing"
	"time"

	"queen/internal/config"
	"queen/internal/sink/status"
	"queen/internal/testutil/fakes3"
	"queen/stages/sinkapi"
)

func TestQueueThatIsNotMirroredIsUnhealthy(t *testing.T) {
	for reason, prepare := range map[status.Reason]func(*fixture){
		status.ReasonBucket:    rejecting("", 403, "SignatureDoesNotMatch"),
		status.ReasonUnclaimed: leaderless(func(ops []sinkapi.Op) bool { return ops[0].Key == leaseKey }),
		status.ReasonLag: func(w *fixture) {
			w.broker.push("orders", "p", 5)
			w.s3.Script(fakes3.Rule{Op: "put", Key: "w-*", Status: 503, Code: "SlowDown"}) // the probes succeed
		},
		status.ReasonFailed: func(w *fixture) {
			w.broker.push("orders", "p", 5)
			w.broker.encrypt("orders", "0123456789abcdef")
		},
		status.ReasonStalled: func(w *fixture) {
			w.broker.push("orders", "p", 5)
			w.broker.advanceClock(3 * time.Minute) // safeTime then stands still until the wall clock catches up
		},
	} {
		t.Run(string(reason), func(t *testing.T) {
			withFixture(t, func(w *fixture) {
				prepare(w)
				l := w.start(func(c *config.Sink) { c.All, c.Queues = true, nil })
				defer l.stop()

				elapse(45 * time.Second)
				if health := l.report().Health; health.OK || health.Reason != reason || health.Queue != "orders" {
					t.Errorf("health %+v", health)
				}
				for _, want := range []string{
					"\nqueen_s3_healthy 0", `queen_s3_queue_healthy{queue="orders"} 0`,
					`queen_s3_lag_seconds{queue="orders"}`,
				} {
					if !strings.Contains(metricsText(t, l.s), want) {
						t.Errorf("the metrics lack %s", want)
					}
				}

				w.s3.ClearRules()
				w.broker.kv.Script(nil)
				w.broker.encrypt("orders", "")
				w.waitFor(5*time.Minute, "healthy", func() bool { return l.report().OK && l.k("orders") == 1 })
			})
		})
	}
}

func TestMissingQueueShowsInTheReasonAndAMetric(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 5)
		l := w.start(func(c *config.Sink) { c.Queues = []string{"order", "orders"} })
		defer l.stop()
		const series = `queen_s3_queue_missing{queue="order"} 1`
		elapse(time.Minute)
		if h := l.report().Health; !h.OK || *h.Queues != 1 || h.Reason != status.ReasonMissing || h.Queue != "order" ||
			!strings.Contains(metricsText(t, l.s), series) {
			t.Errorf("health %+v\n%s", h, metricsText(t, l.s))
		}

		w.s3.Script(fakes3.Rule{Op: "put", Status: 403, Code: "AccessDenied"})
		w.broker.push("orders", "p", 5)
		w.waitFor(time.Minute, "the failed queue", func() bool {
			h := l.report().Health
			return !h.OK && h.Queue == "orders"
		})

		w.s3.ClearRules()
		w.broker.push("order", "p", 5)
		elapse(2 * time.Minute)
		if h := l.report().Health; !h.OK || h.Reason != "" || strings.Contains(metricsText(t, l.s), series) {
			t.Errorf("after the queue was created: %+v", h)
		}
	})
}

func TestLostRecordsAreCountedAtOnceAndOnlyOnce(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.crashAt("after_commit")
		l := w.start(nil)
		defer l.stop()
		w.waitFor(time.Minute, "filling", hasState(l, "orders", "filling"))
		for round := range int64(2) {
			w.broker.push("orders", "p", 3)
			w.broker.trim("orders")
			atOnce := l.queue("orders").RecordsLost
			w.broker.push("orders", "p", 1)
			w.waitFor(time.Minute, "a window", func() bool { return l.k("orders") == uint64(round+2) })
			if later := l.queue("orders").RecordsLost; atOnce != 3*(round+1) || later != atOnce {
				t.Errorf("round %d: %d lost at once, %d after the commit", round, atOnce, later)
			}
		}
	})
}
