package node

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"time"

	"queen/broker/protocol"
	"queen/internal/sinkstate"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
	"queen/upload"
)

const hourMarkers = "QUEEN_S3_HOUR_MARKERS=true"

// newHourFixture returns a fixture whose clock is at the start of an hour, and that hour.
func newHourFixture(t *testing.T) (*healthFixture, record.Micros) {
	f := newHealthFixture(t)
	hour := f.now().Truncate(time.Hour).Add(time.Hour)
	f.skipped.Add(int64(hour.Sub(f.now()) + time.Second))
	return f, record.MicrosOf(hour)
}

// skipHours restarts the node some hours later. A running node would follow such a jump only after a minute.
func (f *healthFixture) skipHours(hours int, settings ...string) {
	f.t.Helper()
	f.restartAfter(time.Duration(hours)*time.Hour, settings...)
}

func (f *healthFixture) restartAfter(pause time.Duration, settings ...string) {
	f.t.Helper()
	if err := f.node.Close(f.t.Context()); err != nil {
		f.t.Fatal(err)
	}
	f.skipped.Add(int64(pause))
	f.restart(settings...)
}

func (f *healthFixture) configure(status int, queue, options string) string {
	f.t.Helper()
	return f.call(status, "POST", "/api/v1/configure", fmt.Sprintf(`{"queue":%q,"options":{%s}}`, queue, options))
}

func (f *healthFixture) completeness(queue string) (c sinkstate.Completeness, found bool) {
	f.t.Helper()
	var resp protocol.CompletenessResponse
	text := f.call(200, "GET", protocol.CompletenessPath+"?queue="+url.QueryEscape(queue), "")
	if err := json.Unmarshal([]byte(text), &resp); err != nil || len(resp.Queues) == 0 {
		return c, false
	}
	return resp.Queues[0], true
}

// awaitComplete waits until the lake has all that it will get of the records that a queue has now.
func (f *healthFixture) awaitComplete(queue string) (c sinkstate.Completeness) {
	f.t.Helper()
	now := f.node.broker.State().Now()
	waitUntil(f.t, queue+" is complete", func() bool {
		c, _ = f.completeness(queue)
		return c.Through > now
	})
	return c
}

func (f *healthFixture) awaitRemoval(queue string) {
	f.t.Helper()
	waitUntil(f.t, "retention has emptied "+queue, func() bool {
		body := fmt.Sprintf(`{"entries":[{"queue":%q,"partition":"Default","offset":0}]}`, queue)
		return !strings.Contains(f.call(200, "POST", "/api/v1/fetch", body), `"payload"`)
	})
}

// windows describes the manifests of a queue, such as "parquet 1, jsonl 0 lost 1".
func (f *healthFixture) windows(queue string) string {
	var all []string
	for k := uint64(1); ; k++ {
		text, found := f.store.Object(upload.ManifestKey("queen", record.DefaultTenant, queue, k))
		if !found {
			return strings.Join(all, ", ")
		}
		var m upload.Manifest
		if err := json.Unmarshal(text, &m); err != nil {
			f.t.Fatal(err)
		}
		all = append(all, fmt.Sprint(m.Format, " ", m.Records))
		for _, lost := range m.Lost {
			all[k-1] += fmt.Sprint(" lost ", lost.To-lost.From+1)
		}
	}
}

func (f *healthFixture) expectWindows(queue, want string) {
	f.t.Helper()
	if got := f.windows(queue); got != want {
		f.t.Errorf("the windows of %s are %q, want %q", queue, got, want)
	}
}

// expectMarkers waits for the markers of consecutive hours. Each is given as its number of records,
// followed by "?" for a possible loss, or as "-" if the hour must have none.
func (f *healthFixture) expectMarkers(queue string, first record.Micros, want string) {
	f.t.Helper()
	last := ""
	waitUntil(f.t, fmt.Sprintf("the markers of %s are %q", queue, want), func() bool {
		var all []string
		for i := range strings.Fields(want) {
			hour := first.Add(time.Duration(i) * time.Hour)
			text, _ := f.store.Object(upload.MarkerKey("queen", record.DefaultTenant, queue, hour))
			var m upload.Marker
			switch {
			case json.Unmarshal(text, &m) != nil:
				all = append(all, "-")
			case m.PossibleLoss:
				all = append(all, fmt.Sprint(m.Records, "?"))
			default:
				all = append(all, fmt.Sprint(m.Records))
			}
		}

		if got := strings.Join(all, " "); got != last {
			last = got
			f.t.Logf("markers of %s: %s", queue, got)
		}
		return last == want
	})
}

func TestMarkersCountEachFinishedHour(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	f, hour := newHourFixture(t)
	settings := f.sink(hourMarkers, "QUEEN_S3_ICEBERG=true")
	f.restart(settings...)
	for range 2 {
		f.push()
		f.awaitComplete("orders")
	}
	f.skipHours(2, settings...)
	f.expectMarkers("orders", hour.Add(-time.Hour), "- 2 0 -")
	text, _ := f.store.Object(upload.MarkerKey("queen", record.DefaultTenant, "orders", hour))
	want := `{"tenant":"` + record.DefaultTenant.String() + `","queue":"orders","hour":"` + hour.ISO() +
		`","records":2,"possibleLoss":false}`
	if string(text) != want {
		t.Errorf("got %s, want %s", text, want)
	}

	f.skipHours(0)
	f.push()
	f.call(200, "DELETE", "/api/v1/resources/queues/orders?wait=false", "")
	f.skipHours(1)
	f.push()
	f.skipHours(1, settings...)
	f.expectMarkers("orders", hour, "2 0 0? 1 -")
	f.expectMarkers("clicks", hour, "2 0 1 1 -")
}

func TestMarkerWaitsForTheTable(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	f, hour := newHourFixture(t)
	settings := f.sink(hourMarkers, "QUEEN_S3_ICEBERG=true")
	f.restart(settings...)
	f.configure(200, "clicks", "")
	f.store.Script(fakes3.Rule{Op: "put", Key: "version-hint.text", Status: 403, Code: "AccessDenied"})
	f.call(201, "POST", "/api/v1/push", `{"items":[{"queue":"orders","payload":1}]}`)
	f.skipHours(1, settings...)
	waitUntil(t, "only the table is behind", func() bool {
		c, _ := f.completeness("orders")
		return c.TableBehind && c.Through < hour.Add(time.Hour)
	})
	f.expectMarkers("clicks", hour, "0")
	f.expectMarkers("orders", hour, "-")
	f.store.ClearRules()
	f.restart(settings...)
	f.expectMarkers("orders", hour, "1")
}

// startGlue starts a Glue that accepts every table, and returns the settings for it.
func startGlue(t *testing.T) []string {
	glue := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("X-Amz-Target") == "AWSGlue.GetTable" {
			http.Error(w, `{"__type":"EntityNotFoundException"}`, http.StatusBadRequest)
		}
	}))
	t.Cleanup(glue.Close)
	return []string{"QUEEN_S3_GLUE_DATABASE=db", "QUEEN_S3_GLUE_ENDPOINT=" + glue.URL}
}

// An Athena job can read only through Glue, so an hour is not complete before Glue has it.
func TestCompletenessWaitsForGlue(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	f, hour := newHourFixture(t)
	withoutGlue := f.sink(hourMarkers, "QUEEN_S3_ICEBERG=true")
	withGlue := append(startGlue(t), withoutGlue...)
	awaitOnlyGlueBehind := func() {
		t.Helper()
		now := f.node.broker.State().Now()
		for _, queue := range []string{"orders", "clicks"} {
			waitUntil(t, "only Glue is behind", func() bool {
				c, _ := f.completeness(queue)
				return c.GlueBehind && !c.TableBehind && c.Through <= now
			})
		}
	}

	f.restart(withGlue...)
	f.push()
	f.awaitComplete("orders")
	f.call(400, "POST", protocol.UnregisterPath, `{"sink":"default","glue":true}`)

	f.restart(withoutGlue...)
	f.push()
	awaitOnlyGlueBehind()
	f.skipHours(1, withoutGlue...)
	problems := f.await(0, "glue_behind default[clicks orders]").Problems
	if !strings.Contains(problems[0].Advice, "`queen sink unregister default --glue`") {
		t.Error(problems[0].Advice)
	}
	f.expectMarkers("orders", hour, "-")

	f.restart(withGlue...)
	f.expectMarkers("orders", hour, "2")
	f.await(0, "")

	f.restart(withoutGlue...)
	f.push()
	awaitOnlyGlueBehind()
	f.call(200, "POST", protocol.UnregisterPath, `{"sink":"default","glue":true}`)
	f.awaitComplete("orders")
}

func TestMissingMarkersAreAProblemAndAreWrittenLater(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	f, hour := newHourFixture(t)
	f.restart(f.sink(hourMarkers)...)
	f.push()
	f.awaitComplete("orders")
	f.awaitComplete("clicks")
	f.skipHours(1, f.sink()...)
	f.push()
	const problem = "markers_behind default[clicks orders]"
	problems := f.await(pastAllowedLag, problem).Problems
	if !strings.Contains(problems[0].Advice, "`queen sink unregister default --markers`") {
		t.Error(problems[0].Advice)
	}
	f.skipHours(1, f.sink(hourMarkers)...)
	f.expectMarkers("orders", hour, "1 1 -")
	f.await(0, "")
	f.call(400, "POST", protocol.UnregisterPath, `{"sink":"default","markers":true}`)

	f.skipHours(2, f.sink()...)
	f.await(0, problem)
	f.call(200, "POST", protocol.UnregisterPath, `{"sink":"default","markers":true}`)
	f.await(time.Second, "")
}

func TestHourThatTheLakeHasOnlyInPartGetsNoMarker(t *testing.T) {
	rounds.Slow(t)
	for name, c := range map[string]struct{ start, retention string }{
		"start at latest":         {start: "latest"},
		"removed before the sink": {start: "earliest", retention: `"maxWaitTimeSeconds":1`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f, hour := newHourFixture(t)
			f.restart()
			f.configure(200, "orders", c.retention)
			f.push()
			if c.retention != "" {
				f.awaitRemoval("orders")
			}

			settings := f.sink(hourMarkers, "QUEEN_S3_START="+c.start)
			f.restart(settings...)
			f.push()
			if got := f.awaitComplete("orders"); got.Since <= hour || len(got.Losses) > 0 {
				t.Errorf("%+v", got)
			}

			f.skipHours(2, settings...)
			f.expectMarkers("orders", hour, "- 0 -")
		})
	}
}

func TestRenamedSinkKnowsWhatWasRemovedBeforeIt(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	f := newHealthFixture(t)
	f.restart()
	f.configure(200, "orders", `"maxWaitTimeSeconds":1`)
	f.push()
	f.awaitRemoval("orders")
	f.restart(f.sink("QUEEN_S3_QUEUES=orders", "QUEEN_S3_START=earliest")...)
	before := f.awaitComplete("orders")
	f.restart(f.sink("QUEEN_S3_QUEUES=orders", "QUEEN_S3_START=earliest", "QUEEN_S3_SINK=renamed")...)
	waitUntil(t, "the sink has its new name", func() bool {
		c, _ := f.completeness("orders")
		return c.Sink == "renamed"
	})
	if after := f.awaitComplete("orders"); after.Since == 0 || after.Since != before.Since {
		t.Errorf("%+v has become %+v", before, after)
	}
}

// A broker that has lost its state sees an empty queue, and must not declare its hours empty.
func TestBrokerThatIsBehindItsLakeWritesNoMarker(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	f, hour := newHourFixture(t)
	settings := f.sink(hourMarkers, "QUEEN_S3_QUEUES=orders,other")
	f.restart(settings...)
	f.push()
	pushed := f.node.broker.State().Now()
	f.awaitComplete("orders")
	f.dir = t.TempDir()
	f.restart(settings...)
	f.configure(200, "orders", "")
	f.configure(200, "other", "")
	f.confirmSink()
	f.skipHours(2, settings...)
	f.expectMarkers("other", hour, "0 0 -")
	f.expectMarkers("orders", hour, "- - -")
	if c, _ := f.completeness("orders"); c.UnknownBefore <= pushed {
		t.Errorf("the broker vouches for the time of an earlier broker: %+v", c)
	}

	f.call(200, "POST", protocol.ResumePath, `{}`)
	f.expectMarkers("orders", hour, "- 0? -")
}

func TestQueueOptionsOverrideTheSettings(t *testing.T) {
	t.Parallel()
	f := newHealthFixture(t)
	f.restart(f.sink("QUEEN_S3_QUEUES=*,!clicks", "QUEEN_S3_START=latest", "QUEEN_S3_MAX_WINDOW_MS=86400000")...)
	f.push()
	if _, found := f.completeness("clicks"); found {
		t.Error("an excluded queue is covered")
	}
	f.configure(200, "orders", `"sinkMaxWindowMs":100`)
	f.configure(200, "clicks", `"sinkEnabled":true,"sinkFormat":"jsonl","sinkMaxWindowMs":100`)
	f.awaitComplete("clicks")
	f.awaitComplete("orders")

	// A client that does not know the options keeps them.
	text := f.call(200, "POST", "/api/v1/configure", `{"queue":"clicks","mode":"replace","options":{"leaseTime":5}}`)
	if !strings.Contains(text, `"sinkEnabled":true,"sinkFormat":"jsonl","sinkMaxWindowMs":100`) {
		t.Error(text)
	}
	const notice = "for Trino and Athena fail"
	changed := f.configure(200, "clicks", `"sinkFormat":null`)
	if strings.Contains(text, notice) || !strings.Contains(changed, notice) {
		t.Errorf("only a change of the format must give the notice:\n%s\n%s", text, changed)
	}
	f.push()
	f.awaitComplete("clicks")
	f.awaitComplete("orders")
	f.expectWindows("clicks", "jsonl 1, parquet 1")
	f.expectWindows("orders", "parquet 1, parquet 1")
}

func TestQueueWithLongWindowsIsNotOverdue(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	f, _ := newHourFixture(t)
	f.restart(f.sink()...)
	f.configure(200, "orders", `"sinkMaxWindowMs":1800000,"maxWaitTimeSeconds":1`)
	f.push()
	f.awaitComplete("clicks")
	f.await(10*time.Minute, "")
	f.expectWindows("orders", "")
	f.skipHours(1, f.sink()...)
	f.awaitComplete("orders")
	f.expectWindows("orders", "parquet 1")
}

func TestDisabledQueueFinishesItsIntentAndLaterListsItsLosses(t *testing.T) {
	rounds.Slow(t)
	for _, queues := range []string{"*", "orders", "clicks"} {
		t.Run(queues, func(t *testing.T) {
			t.Parallel()
			f := newHealthFixture(t)
			settings := f.sink("QUEEN_S3_QUEUES="+queues, "QUEEN_S3_SHUTDOWN_GRACE_MS=1000")
			f.restart(settings...)
			f.configure(200, "orders", `"sinkEnabled":true`)

			f.store.Script(fakes3.Rule{Op: "put", Key: "0000000001.json", Status: 403, Code: "AccessDenied"})
			f.push()
			catalog := func() sinkstate.Queues { return f.node.broker.Queues(record.DefaultTenant, "default") }
			waitUntil(t, "window 1 has an intent", func() bool { return catalog().HasOpenIntent("orders") })

			f.configure(200, "orders", `"sinkEnabled":false`)
			f.push()
			f.store.ClearRules()
			f.restart(settings...)
			waitUntil(t, "window 1 is committed", func() bool { return !catalog().HasOpenIntent("orders") })
			f.await(pastAllowedLag, "queue_paused default[orders]")
			if c, _ := f.completeness("orders"); !c.Stopped {
				t.Errorf("%+v", c)
			}

			f.configure(200, "orders", `"maxWaitTimeSeconds":1`)
			f.runFor(2 * time.Minute) // retention waits a minute for the sink of a paused queue
			f.await(time.Second, "records_lost default[orders]")
			f.expectWindows("orders", "parquet 1")

			f.configure(200, "orders", `"sinkEnabled":true`)
			f.await(time.Second, "records_lost default[orders]")
			if c := f.awaitComplete("orders"); len(c.Losses) != 1 {
				t.Errorf("%+v", c)
			}
			f.expectWindows("orders", "parquet 1, parquet 0 lost 1")
		})
	}
}

func TestDeletedQueueThatOnlyItsOptionSelectedListsItsLosses(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	f := newHealthFixture(t)
	settings := f.sink("QUEEN_S3_QUEUES=clicks")
	f.restart(settings...)
	f.restart()
	f.configure(200, "orders", `"sinkEnabled":true`)
	f.push()
	f.call(200, "DELETE", "/api/v1/resources/queues/orders?wait=false", "")
	f.restart(settings...)
	f.awaitComplete("orders")
	f.expectWindows("orders", "parquet 0 lost 1")

	// This time, a producer creates the queue again before the sink has seen the loss.
	f.restart()
	f.push()
	f.call(200, "DELETE", "/api/v1/resources/queues/orders?wait=false", "")
	f.push()
	f.restart(settings...)
	if c := f.awaitComplete("orders"); len(c.Losses) != 2 {
		t.Errorf("%+v", c)
	}
	if windows := f.windows("orders"); strings.Count(windows, "lost 1") != 2 {
		t.Error(windows)
	}
}

func TestQueueThatIsDisabledAndDeletedFinishesItsIntent(t *testing.T) {
	t.Parallel()
	f := newHealthFixture(t)
	settings := f.sink("QUEEN_S3_QUEUES=clicks", "QUEEN_S3_SHUTDOWN_GRACE_MS=1000")
	f.restart(settings...)
	f.configure(200, "orders", `"sinkEnabled":true`)
	f.store.Script(fakes3.Rule{Op: "put", Key: "0000000001.json", Status: 403, Code: "AccessDenied"})
	f.push()
	hasIntent := func() bool { return f.node.broker.Queues(record.DefaultTenant, "default").HasOpenIntent("orders") }
	waitUntil(t, "window 1 has an intent", hasIntent)
	f.restart()
	f.configure(200, "orders", `"sinkEnabled":false`)
	f.call(200, "DELETE", "/api/v1/resources/queues/orders?wait=false", "")
	f.store.ClearRules()
	f.restart(settings...)
	waitUntil(t, "window 1 is committed", func() bool { return !hasIntent() })
	f.expectWindows("orders", "parquet 1")
}

func TestOnlyAnAdministratorChangesTheOptionsForTheSink(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	n, _, _ := openCatalog(t)
	configure := func(role string, status int, options string) string {
		t.Helper()
		body := `{"queue":"orders","options":{` + options + `}}`
		return withRole(t, n, role).expect(t, status, "POST", "/api/v1/configure", body)
	}

	before := configure("admin", 200, `"sinkEnabled":true,"sinkTableDays":30`)
	for _, c := range []struct {
		role, option string
		status       int
	}{
		{"read-write", `"sinkEnabled":false`, 403},
		{"read-write", `"sinkEnabled":null`, 403},
		{"read-write", `"sinkFormat":"parquet"`, 403},
		{"read-write", `"sinkMaxWindowMs":100`, 403},
		{"read-write", `"sinkTableDays":1`, 403},
		{"read-write", `"sinkTableDays":null`, 403},
		{"admin", `"sinkTableDays":0`, 400},
		{"admin", `"sinkTableDays":10001`, 400},
		{"admin", `"sinkTableDays":"30d"`, 400},
		{"admin", `"sinkEnabled":"no"`, 400},
		{"admin", `"sinkFormat":"csv"`, 400},
		{"admin", `"sinkFormat":"jsonl"`, 400}, // the sink has tables
		{"admin", `"sinkMaxWindowMs":99`, 400},
	} {
		text := configure(c.role, c.status, `"leaseTime":7,`+c.option)
		if !strings.Contains(text, strings.Split(c.option, `"`)[1]) {
			t.Errorf("the error for %s does not name it: %s", c.option, text)
		}
	}
	if after := configure("read-write", 200, `"sinkEnabled":true,"sinkFormat":null`); after != before {
		t.Errorf("the options have changed from %s to %s", before, after)
	}

	replace := `{"queue":"orders","mode":"replace","options":{}}`
	after := withRole(t, n, "read-write").expect(t, 200, "POST", "/api/v1/configure", replace)
	if !strings.Contains(after, `"sinkEnabled":true,"sinkTableDays":30`) {
		t.Errorf("after a replace, the options are %s", after)
	}
}
