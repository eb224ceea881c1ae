package sink

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"queen/internal/config"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
)

// TestBucketFaults breaks the bucket for two minutes while records are pushed. It uses the real S3
// client. During the fault, the lake lag grows, the status explains the cause, and failed windows
// release their memory. Afterwards every record arrives once, and no memory stays reserved.
// test/e2e has the same test with real processes.
func TestBucketFaults(t *testing.T) {
	rounds.Slow(t)
	const data = "queen/tenant=*/*/*/*/*"
	// The simulated clock starts at midnight, so this date is two hours ahead of it.
	ahead := time.Date(2000, 1, 1, 2, 0, 0, 0, time.UTC).Format(http.TimeFormat)

	for _, f := range []struct {
		name, wantText string
		lag            float64 // minimum lag in seconds at the end of the fault
		rule           fakes3.Rule
	}{
		{"down", "the connection was closed: EOF (endpoint http://fakes3.test)", 110,
			fakes3.Rule{Disconnect: fakes3.BeforeBody}},
		{"busy", "503 SlowDown: Please reduce your request rate (throttled by the store; retrying at a lower rate)", 20,
			fakes3.Rule{Status: 503, Code: "SlowDown", Body: "Please reduce your request rate.", SkipEvery: 10}},
		{"hangs", "timed out after 1m0s waiting for response headers (endpoint http://fakes3.test)", 110,
			fakes3.Rule{}},
		{"half-read bodies", "(endpoint http://fakes3.test)", 110,
			fakes3.Rule{Op: "put", Disconnect: fakes3.MidBody}},
		{"200 with an error",
			"500 InternalError: We encountered an internal error (the store or a proxy is overloaded or " +
				"failing; retrying)", 110,
			fakes3.Rule{
				Op: "put", Key: data, Status: 200, Code: "InternalError", Body: "We encountered an internal error.",
			}},
		{"wrong clock",
			"behind the store's; the allowed skew is about 15 minutes: set this machine's clock, with NTP for example)",
			110,
			fakes3.Rule{Status: 403, Code: "RequestTimeTooSkewed", Header: http.Header{"Date": {ahead}}}},
		{"wrong region",
			"(the bucket is in region eu-west-1, requests are signed for us-east-1: set the region and its endpoint)",
			110,
			fakes3.Rule{
				Status: 301, Code: "PermanentRedirect", Header: http.Header{"X-Amz-Bucket-Region": {"eu-west-1"}},
			}},
		{"missing permission",
			"(the access key needs s3:PutObject on this bucket and prefix)",
			110,
			fakes3.Rule{Op: "put", Status: 403, Code: "AccessDenied"}},
	} {
		t.Run(f.name, func(t *testing.T) {
			withFixture(t, func(w *fixture) {
				w.shared = NewShared(SharedOptions{Memory: 64 << 20, Threads: 1})
				l := w.start(func(c *config.Sink) { c.MaxWindow, c.SafeGuard = 2*time.Second, time.Second })
				stop := w.pushSteadily("orders")
				w.waitFor(time.Minute, "a window", func() bool { return l.k("orders") > 0 })

				over := make(chan struct{})
				if f.name == "hangs" {
					f.rule.Hold = over
				}
				w.s3.Script(f.rule)

				worst, message, released := 0.0, false, false
				for start := time.Now(); time.Since(start) < 2*time.Minute; elapse(50 * time.Millisecond) {
					synctest.Wait()
					lag, _ := lagOf(l.queue("orders"))
					worst = max(worst, lag)
					message = message || strings.Contains(statusErrors(l), f.wantText)
					// A window whose request hangs keeps its memory for a second attempt, because
					// nobody else needs the memory here. TestHungBucketDoesNotDelayOtherSinks
					// covers the other case.
					released = released || (message && (w.shared.budget.Used() == 0 || f.name == "hangs"))
				}
				if worst < f.lag || !message || !released {
					w.t.Errorf("lag up to %.0f s (want %v), reported: %v, memory released: %v; status: %s",
						worst, f.lag, message, released, statusErrors(l))
				}

				w.s3.ClearRules()
				close(over)
				stop()
				w.waitFor(10*time.Minute, "the backlog", func() bool {
					return w.complete(l, "orders") && l.report().OK
				})
				w.checkExactlyOnce("orders")

				l.stop()
				if b := w.shared.budget; b.Used() != 0 || b.Waiting() {
					w.t.Errorf("%d bytes are charged", b.Used())
				}
			})
		})
	}
}

// statusErrors returns the errors that status shows for the bucket and for the queue.
func statusErrors(l *process) string {
	return fmt.Sprint(l.report().Bucket.Error, "; ", l.queue("orders").LastError)
}
