package node

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/broker/protocol"
	"queen/internal/console"
	"queen/internal/health"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/proxytest"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
	"queen/upload"
)

// These tests read a history from a bucket that is slow, or that answers with errors.

func ordersManifest(k uint64) string {
	return upload.ManifestKey("queen", record.DefaultTenant, "orders", k)
}

// awaitUnreadable fetches at an offset until the status reports that, and returns the problem.
func (f *historyFixture) awaitUnreadable(offset int64) (p health.Problem) {
	f.t.Helper()
	f.expectFetch(offset, retriable)
	var overview console.Overview
	waitUntil(f.t, "the status reports the history", func() bool {
		must(f.t, json.Unmarshal([]byte(f.call(200, "GET", protocol.ConsolePath+"overview", "")), &overview))
		return slices.ContainsFunc(overview.Problems, func(found health.Problem) bool {
			p = found
			return p.Cause == health.CauseHistoryUnreadable
		})
	})
	return p
}

// requested returns the requests for a key.
func (f *historyFixture) requested(key string) []fakes3.Request {
	return slices.DeleteFunc(f.store.Requests(), func(r fakes3.Request) bool { return r.Op != "get" || r.Key != key })
}

func TestStatusOffersNoSkipOfAnIntactObject(t *testing.T) {
	rounds.Slow(t)
	f := newHistoryFixture(t)
	f.windows("0", "1", "2")
	f.removeAll(2)

	for name, rule := range map[string]fakes3.Rule{
		"the download breaks": {Status: 200, Header: http.Header{"Content-Length": {"100"}}},
		"access is denied":    {Status: 403, Code: "AccessDenied"},
	} {
		for _, key := range []string{f.object(2), ordersManifest(2)} {
			f.restart(f.settings...)
			f.expectOffset(0, earliestOffset, "0")
			rule.Op = "get"
			rule.Key = key
			f.store.Script(rule)
			if p := f.awaitUnreadable(1); strings.Contains(p.Advice, "gone for good") {
				t.Errorf("%s for %s, and the advice is: %s", name, key, p.Advice)
			}
			f.store.ClearRules()
		}
	}
	f.expectAll("0=0 1=1 2=2")
}

func TestUnreadableManifestDoesNotExtendTheHistory(t *testing.T) {
	rounds.Slow(t)
	f := newHistoryFixture(t)
	f.windows("0", "1", "2", "3")
	f.removeAll(4 * 24)
	f.windows("4")
	f.removeAll(2)

	// The bisection reads this manifest first.
	f.store.Script(fakes3.Rule{Op: "get", Key: ordersManifest(3), Status: 403, Code: "AccessDenied"})
	f.expectOffset(0, earliestOffset, retriable)
	f.store.ClearRules()
	f.expectAll("4=4")

	f.store.Put(ordersManifest(3), []byte("damaged"))
	f.restart(f.settings...)
	f.expectFetch(3, outOfRange)
}

func TestThe404OfAProxyDoesNotShortenTheHistory(t *testing.T) {
	rounds.Slow(t)
	f := newHistoryFixture(t)
	f.windows("0", "1")
	f.removeAll(2)

	for _, key := range []string{ordersManifest(1), f.object(1)} {
		f.restart(f.settings...)
		f.store.Script(fakes3.Rule{Key: key, Status: 404, Body: "404 page not found"})
		f.expectOffset(0, earliestOffset, retriable)
		f.store.ClearRules()
	}
	f.expectAll("0=0 1=1")
}

func TestStatusAsksForThePermissionToList(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	store := fakes3.New(fakes3.Options{Bucket: "lake", Secret: proxytest.S3Secret, DenyMissingKeys: true})
	t.Cleanup(store.Close)
	endpoint, err := store.ListenTCP()
	must(t, err)
	f := &historyFixture{healthFixture: newHealthFixtureAt(t, store, endpoint)}
	f.start()
	f.create()
	f.windows("0", "1")
	f.removeAll(2)

	expired := f.object(1)
	store.Delete(expired)
	if p := f.awaitUnreadable(1); !strings.Contains(p.Advice, "s3:ListBucket") {
		t.Errorf("the advice is: %s", p.Advice)
	}

	store.Script(fakes3.Rule{Key: expired, Status: 404, Code: "NoSuchKey"}) // the answer with the permission
	f.expectAll("1=1")
}

func TestShorterHistoryLeavesOutArchivedObjects(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	for _, archivesMetadata := range []bool{false, true} {
		t.Run(fmt.Sprint("metadata too: ", archivesMetadata), func(t *testing.T) {
			f := newHistoryFixture(t)
			f.configure(200, "orders", `"sinkHistoryDays":30`)
			f.windows("0", "1", "2")
			f.removeAll(5 * 24)
			archived := slices.DeleteFunc(f.store.Keys(), func(key string) bool {
				return !strings.Contains(key, "queue=orders/") || (strings.Contains(key, "_queen") && !archivesMetadata)
			})
			f.windows("3")
			f.removeAll(2)
			for _, key := range archived {
				f.store.Script(fakes3.Rule{Op: "get", Key: key, Status: 403, Code: "InvalidObjectState"})
			}

			p := f.awaitUnreadable(0)
			if !strings.Contains(p.Advice, "`queen queue configure orders sinkHistoryDays=DAYS`") {
				t.Errorf("the advice is: %s", p.Advice)
			}
			f.expectFetch(3, "3")

			f.configure(200, "orders", `"sinkHistoryDays":3`)
			f.expectAll("3=3")
		})
	}
}

func TestManifestCannotNameTheObjectOfAnotherQueue(t *testing.T) {
	rounds.Slow(t)
	f := newHistoryFixture(t, "QUEEN_S3_FORMAT=jsonl")
	f.windows("0", "1")
	f.removeAll(2)

	// The hash fits, so only the key shows whose object it is.
	own := f.object(2)
	foreign := strings.Replace(own, "queue=orders", "queue=salaries", 1)
	object, _ := f.store.Object(own)
	f.store.Put(foreign, object)
	manifest, _ := f.store.Object(ordersManifest(2))
	f.store.Put(ordersManifest(2), bytes.Replace(manifest, []byte(own), []byte(foreign), 1))

	if p := f.awaitUnreadable(1); !strings.Contains(p.Detail, "outside of its queue") {
		t.Errorf("the status says: %s", p.Detail)
	}
	if len(f.requested(foreign)) > 0 {
		t.Error("the other queue's object was downloaded")
	}
}

func TestConsumerReadsSmallWindowsFarAhead(t *testing.T) {
	rounds.Slow(t)
	f := newHistoryFixture(t)
	for k := range 20 {
		f.windows(fmt.Sprint(k))
	}
	f.removeAll(2)

	gets := func() int { // as the metric counts them
		scrape := f.call(200, "GET", "/metrics/prometheus", "")
		_, rest, _ := strings.Cut(scrape, `queen_s3_s3_requests_total{code="200",op="get"} `)
		var n int
		_, _ = fmt.Sscan(rest, &n)
		return n
	}
	before := gets()

	// Window 3 never arrives, so the later ones cannot have waited for it.
	release := make(chan struct{})
	defer close(release)
	f.store.Script(fakes3.Rule{Op: "get", Key: f.object(3), Hold: release})
	f.expectFetch(0, "0")
	f.expectFetch(1, "1")
	waitUntil(t, "window 18 is downloaded", func() bool { return len(f.requested(f.object(18))) > 0 })
	waitUntil(t, "the metric counts the downloads", func() bool { return gets() >= before+2*16 })
	if len(f.requested(f.object(19))) > 0 {
		t.Error("more than 16 windows were read ahead")
	}
}

// librdkafka asks for the start of each partition in a request of its own.
func TestHungBucketDelaysTheLiveRecordsOfAConsumerOnlyOnce(t *testing.T) {
	rounds.Slow(t)
	f := newHistoryFixture(t)
	f.windows("0")
	f.removeAll(2)
	f.windows("1")

	// If each request waited for a second, the bucket would answer the last ones.
	f.store.Script(fakes3.Rule{Op: "get", Key: ordersManifest(1), Delay: 14 * time.Second})
	c := f.client()
	for range 20 {
		c.expect("the start", c.listOffset("orders", 0, earliestOffset), retriable)
	}
	c.expect("a live record", c.fetch("orders", 1), "1")
}

func TestStartIsFoundInASlowBucketWithOneRequest(t *testing.T) {
	rounds.Slow(t)
	f := newHistoryFixture(t)
	f.windows(strings.Fields(strings.Repeat("0 ", 64))...)
	f.removeAll(2)

	f.store.Script(fakes3.Rule{Op: "get", Delay: 400 * time.Millisecond}) // the bisection needs eight in a row
	f.expectOffset(0, earliestOffset, "0")
}
