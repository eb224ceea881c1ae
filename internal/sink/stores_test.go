package sink

import (
	"fmt"
	"path"
	"strings"
	"testing"
	"time"

	"queen/internal/config"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
)

// One bad answer, or one connection that gives only bad answers, delays a backlog by seconds.
func TestSingleFaultDoesNotStallQueue(t *testing.T) {
	rounds.Slow(t)
	for name, rule := range map[string]fakes3.Rule{
		"sick connection":     {Op: "put", Status: 503, Sticky: true},
		"throttling":          {Op: "put", Status: 400, Code: "ThrottlingException"},
		"upload lost, part":   {Op: "multipart_part", Status: 404, Code: "NoSuchUpload"},
		"upload lost, at end": {Op: "multipart_complete", Status: 404, Code: "NoSuchUpload"},
		"part lost":           {Op: "multipart_complete", Status: 400, Code: "InvalidPart"},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(w *fixture) {
				w.pushMultipartWindow()
				rule.Times = 1
				w.s3.Script(rule)
				l := w.start(overlapSettings)
				defer l.stop()
				w.waitFor(5*time.Second, "the window", func() bool { return l.k("orders") == 1 })
				w.checkExactlyOnce("orders")
			})
		})
	}
}

func (w *fixture) pushMultipartWindow() {
	w.broker.pad = 500_000
	w.broker.push("orders", "p", recordsInTwoParts)
	elapse(time.Minute)
}

// If the store loses every upload, the window is sent less and less often, and the status says why.
func TestLostUploadsAreRetriedWithBackoff(t *testing.T) {
	rounds.Slow(t)
	withFixture(t, func(w *fixture) {
		w.pushMultipartWindow()
		w.s3.Script(fakes3.Rule{Op: "multipart_complete", Status: 404, Code: "NoSuchUpload"})
		l := w.start(func(c *config.Sink) {
			overlapSettings(c)
			c.MultipartThreshold = 5 << 20 // a window this small would otherwise be repeated as one PUT
		})
		defer l.killAndWait() // a drain would send the window a hundred times more
		elapse(time.Minute)
		message := fmt.Sprint(l.queue("orders").LastError)
		n := w.requests("multipart_complete")
		if n < 3 || n > 9 || !strings.Contains(message, "has lost the multipart") {
			t.Errorf("%d attempts in a minute; status: %s", n, message)
		}
	})
}

// A wiped broker finds the old lake although every listing begins with an empty page. The first window has
// expired, so only a listing reveals the second.
func TestOldLakeIsFoundBehindEmptyPage(t *testing.T) {
	withFixture(t, func(w *fixture) {
		for key := range w.leaveEarlierIncarnation() {
			if strings.Contains(path.Base(key), "0000000001") {
				w.s3.Delete(key)
			}
		}
		before := w.objects()
		w.s3.Script(fakes3.Rule{Op: "list", EmptyPage: true})
		l := w.start(nil)
		defer l.stop()
		failed := hasState(l, "orders", "failed")
		w.waitFor(time.Minute, "a verdict", func() bool { return l.k("orders") > 0 || failed() })
		if l.k("orders") > 0 {
			t.Fatal("the sink has written into the old lake")
		}
		w.checkRejectedAsConflict(l, before)
	})
}
