package sink

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/internal/config"
)

// created returns the events that a bucket would send for data objects: one for each successful
// upload, as "<key> <sha256 of the request body>". For a multipart upload, the hash covers only the
// request that completes the upload.
func (w *fixture) created() (events []string) {
	for _, r := range w.s3.Requests() {
		if (r.Op == "put" || r.Op == "multipart_complete") && r.Status == 200 && strings.Contains(r.Key, "/dt=") {
			events = append(events, r.Key+" "+r.SHA256)
		}
	}
	return events
}

// A loader may follow the bucket's events. For each object of a redone window, it gets at most two
// events. Both have the same key and bytes, so the loader can deduplicate by key. A window that was
// uploaded completely before the crash is not sent again.
func TestRedoCausesAtMostTwoEqualBucketEvents(t *testing.T) {
	for _, c := range []struct {
		point     string
		maxEvents int // maximum number of events for an object
		large     bool
	}{
		{"after_intent", 1, false}, {"mid_upload", 2, false}, {"after_upload", 1, false}, {"before_commit", 1, false},
		{"after_commit", 1, false},
		{"mid_upload", 1, true}, {"before_commit", 1, true},
	} {
		t.Run(fmt.Sprintf("%s large %v", c.point, c.large), func(t *testing.T) {
			withFixture(t, func(w *fixture) {
				change := func(c *config.Sink) { c.Layout = "per-partition" }
				if c.large {
					change = pushMultipartWindow(w)
				} else {
					w.broker.push("orders", "p", 20)
					w.broker.push("orders", "q", 20)
				}

				l := w.start(func(s *config.Sink) { change(s); s.CrashAt = c.point })
				<-l.ended
				elapse(time.Second)
				l = w.start(change)
				w.waitFor(2*time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
				records := w.audit("orders")
				l.stop()

				events := map[string][]string{}
				for _, event := range w.created() {
					key, sum, _ := strings.Cut(event, " ")
					events[key] = append(events[key], sum)
				}
				for key, sums := range events {
					if len(sums) > c.maxEvents || len(slices.Compact(sums)) > 1 {
						t.Errorf("%d events of %s, want %d at most, all of the same bytes: %v",
							len(sums), key, c.maxEvents, sums)
					}
				}
				if want := map[bool]int{true: 1, false: 2}[c.large]; len(events) != want || records == 0 {
					t.Errorf("events name the objects %v of a window of %d records; want %d",
						slices.Sorted(maps.Keys(events)), records, want)
				}
			})
		})
	}
}
