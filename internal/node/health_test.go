package node

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"queen/broker/protocol"
	"queen/internal/console"
	"queen/internal/health"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/proxytest"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

// pastAllowedLag is more than the allowed lag of a lake or a table with windows of 100 ms.
const pastAllowedLag = 4 * time.Minute

// startOfTests is when a fixture's clock starts, counted from today's midnight in UTC. The time of
// day decides which hours and days a jump crosses. A time on the next day is always well ahead of
// the machine's clock.
const startOfTests = 36*time.Hour + 10*time.Minute

// healthFixture is a node that restarts with other settings, and whose clock can jump ahead.
type healthFixture struct {
	t        *testing.T
	dir      string
	store    *fakes3.Server
	endpoint string
	skipped  atomic.Int64 // nanoseconds
	node     *Node

	// hasElections is set in a cluster. There, any pause of the machine may end a leadership.
	hasElections bool
}

func newHealthFixture(t *testing.T) *healthFixture {
	store, endpoint := openBucket(t, proxytest.S3Secret)
	return newHealthFixtureAt(t, store, endpoint)
}

func newHealthFixtureAt(t *testing.T, store *fakes3.Server, endpoint string) *healthFixture {
	f := &healthFixture{t: t, dir: t.TempDir(), store: store, endpoint: endpoint}
	f.skipped.Store(int64(time.Until(time.Now().Truncate(24 * time.Hour).Add(startOfTests))))
	return f
}

func (f *healthFixture) now() time.Time { return time.Now().Add(time.Duration(f.skipped.Load())) }

// sink returns the settings of a sink that mirrors the queues orders and clicks.
func (f *healthFixture) sink(overrides ...string) []string {
	return slices.Concat(overrides, []string{
		"QUEEN_S3_EMBEDDED=true", "QUEEN_S3_QUEUES=orders,clicks", "QUEEN_S3_REGION=r", "QUEEN_S3_BUCKET=lake",
		"QUEEN_S3_ENDPOINT=" + f.endpoint, "QUEEN_S3_PATH_STYLE=true", "QUEEN_S3_ACCESS_KEY=queen",
		"QUEEN_S3_SECRET_KEY=" + proxytest.S3Secret, "QUEEN_S3_START=earliest", "QUEEN_S3_MAX_WINDOW_MS=100",
		"QUEEN_S3_SAFE_GUARD_MS=0", "QUEEN_S3_DISCOVERY_INTERVAL_MS=20", "QUEEN_S3_FORMAT=parquet",
	})
}

func (f *healthFixture) restart(settings ...string) {
	f.t.Helper()
	if f.node != nil {
		if err := f.node.Close(f.t.Context()); err != nil {
			f.t.Fatal(err)
		}
	}
	f.node, _ = openNodeWithClock(f.t, f.dir, f.now, settings...)
}

// call sends a request, and checks the status. In a cluster, it repeats a request that an election has
// interrupted, as every client must.
func (f *healthFixture) call(status int, method, path, body string) (text string) {
	f.t.Helper()
	client := identity{url: f.node.URL()}
	if !f.hasElections {
		return client.expect(f.t, status, method, path, body)
	}

	var got int
	waitUntil(f.t, "a leader answers "+path, func() bool {
		got, text = client.send(f.t, method, path, body)
		return got != 503 ||
			!strings.Contains(text, `"code":"no_leader"`) && !strings.Contains(text, `"code":"outcome_unknown"`)
	})
	if got != status {
		f.t.Errorf("%s %s: got %d %.200s, want %d", method, path, got, text, status)
	}
	return text
}

func (f *healthFixture) push() {
	f.t.Helper()
	f.call(201, "POST", "/api/v1/push", `{"items":[{"queue":"orders","payload":1},{"queue":"clicks","payload":2}]}`)
}

// runFor moves the clock ahead in small steps. A wait for a sink, or for its late requests, leaves out a jump.
func (f *healthFixture) runFor(d time.Duration) {
	f.t.Helper()
	for range d / time.Second {
		f.skipped.Add(int64(time.Second))
		f.configure(200, "other", "")
	}
}

// await moves the clock ahead, and waits until the status has the wanted problems, such as
// "lag default[orders]". It returns the status. It skips a status whose advice stops before a loss,
// because that loss was stored during the check.
func (f *healthFixture) await(skip time.Duration, want string) (overview console.Overview) {
	f.t.Helper()
	f.skipped.Add(int64(skip))

	last := "?"
	waitUntil(f.t, fmt.Sprintf("the problems are %q", want), func() bool {
		overview = console.Overview{}
		err := json.Unmarshal([]byte(f.call(200, "GET", protocol.ConsolePath+"overview", "")), &overview)
		if err != nil {
			f.t.Fatal(err)
		}

		overview.Problems = slices.DeleteFunc(overview.Problems, func(p health.Problem) bool {
			// The first depends on the machine. The second comes with the default settings: see roster_wait_test.go.
			return p.Cause == health.CauseDiskLow || p.Cause == health.CauseHistoryUnprotected
		})
		var problems []string
		for _, p := range overview.Problems {
			problems = append(problems, fmt.Sprint(p.Cause, " ", p.Sink, p.Queues))
		}

		if got := strings.Join(problems, ", "); got != last {
			last = got
			f.t.Logf("problems: %q", got)
		}
		return last == want && !slices.ContainsFunc(overview.Problems, func(p health.Problem) bool {
			return !strings.Contains(p.Detail, p.Through)
		})
	})
	return overview
}

func (f *healthFixture) expectMetrics(series ...string) {
	f.t.Helper()
	waitUntil(f.t, fmt.Sprint("the metrics have ", series), func() bool {
		lines := strings.Split(f.call(200, "GET", "/metrics/prometheus", ""), "\n")
		return !slices.ContainsFunc(series, func(s string) bool { return !slices.Contains(lines, s) })
	})
}

func TestRegisteredRecordsThatNobodyMirrorsAreAProblem(t *testing.T) {
	rounds.Slow(t)
	for name, c := range map[string]struct {
		first, second   []string // added to the sink's settings; a nil second turns the sink off
		problem, advice string
		metric          string
		unregister      string
	}{
		"sink off": {
			problem:    "sink_off default[clicks orders]",
			advice:     "`queen sink unregister default --abandon`",
			metric:     `queen_sink_overdue_queues{sink="default"} 2`,
			unregister: `{"sink":"default"}`,
		},
		"queue dropped": {
			second:     []string{"QUEEN_S3_QUEUES=orders"},
			problem:    "unclaimed default[clicks]",
			advice:     "`queen sink unregister default --queue clicks`",
			metric:     `queen_sink_overdue_queues{sink="default"} 1`,
			unregister: `{"sink":"default","queue":"clicks"}`,
		},
		"list instead of all": {
			first:      []string{"QUEEN_S3_QUEUES=*"},
			second:     []string{"QUEEN_S3_QUEUES=orders"},
			problem:    "unclaimed default[clicks]",
			advice:     "`queen sink unregister default --queue '*'`",
			metric:     `queen_sink_overdue_queues{sink="default"} 1`,
			unregister: `{"sink":"default","queue":"*"}`,
		},
		"new exclusion": {
			first:      []string{"QUEEN_S3_QUEUES=*s"},
			second:     []string{"QUEEN_S3_QUEUES=*s,!clicks"},
			problem:    "unclaimed default[clicks]",
			advice:     "`queen sink unregister default --queue '*s'`",
			metric:     `queen_sink_overdue_queues{sink="default"} 1`,
			unregister: `{"sink":"default","queue":"*s"}`,
		},
		"second sink": {
			second:     []string{"QUEEN_S3_SINK=other", "QUEEN_S3_PREFIX=other"},
			problem:    "sink_off default[clicks orders]",
			advice:     "`queen sink unregister default --abandon`",
			metric:     `queen_sink_overdue_queues{sink="other"} 0`,
			unregister: `{"sink":"default"}`,
		},
		"tables off": {
			first:      []string{"QUEEN_S3_ICEBERG=true"},
			second:     []string{},
			problem:    "table_behind default[clicks orders]",
			advice:     "`queen sink unregister default --tables`",
			metric:     `queen_sink_overdue_tables{sink="default"} 2`,
			unregister: `{"sink":"default","tables":true}`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newHealthFixture(t)
			var mistake []string
			if c.second != nil {
				mistake = f.sink(c.second...)
			}

			f.restart(f.sink(c.first...)...)
			f.push()
			f.await(pastAllowedLag, "")

			f.restart(mistake...)
			f.push()
			f.await(0, "")
			problems := f.await(pastAllowedLag, c.problem).Problems
			if !strings.Contains(fmt.Sprint(problems), c.advice) {
				t.Errorf("no advice has %s: %+v", c.advice, problems)
			}
			f.expectMetrics(c.metric)

			// Both remedies work.
			f.restart(f.sink(c.first...)...)
			f.await(0, "")
			f.restart(mistake...)
			f.push()
			f.await(pastAllowedLag, c.problem)

			request := c.unregister
			if !strings.Contains(request, "tables") {
				text := f.call(400, "POST", protocol.UnregisterPath, request)
				if !strings.Contains(text, "--abandon") {
					t.Errorf("the refusal does not say how to go on: %s", text)
				}
				f.await(0, c.problem)
				request = strings.TrimSuffix(request, "}") + `,"abandon":true}`
			}
			f.call(200, "POST", protocol.UnregisterPath, request)
			f.await(time.Second, "")
		})
	}
}

func TestLossStaysAProblemUntilItIsAcknowledged(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	const problem = "records_lost default[orders]"
	f := newHealthFixture(t)
	f.restart(f.sink("QUEEN_S3_QUEUES=*")...)
	f.restart()
	f.push()
	f.call(200, "DELETE", "/api/v1/resources/queues/orders?wait=false", "")
	f.await(0, problem)
	f.expectMetrics(`queen_sink_unacknowledged_lost_records{sink="default"} 1`)

	f.restart(f.sink("QUEEN_S3_QUEUES=*")...)
	waitUntil(t, "a manifest lists the loss", func() bool {
		return !strings.Contains(f.call(200, "GET", protocol.SinksPath, ""), `"deleted"`)
	})
	f.await(pastAllowedLag, problem)
	f.restart()
	f.call(200, "POST", protocol.UnregisterPath, `{"sink":"default"}`)
	through := f.await(time.Second, problem).Problems[0].Through

	f.call(400, "POST", protocol.AcknowledgePath, `{"sink":"default","through":"2999-01-01T00:00:00.000000Z"}`)
	f.call(400, "POST", protocol.AcknowledgePath, `{"sink":"default","through":"now"}`)
	f.call(400, "POST", protocol.AcknowledgePath, `{"sink":"default","problem":"lag"}`)
	for _, body := range []string{`{"sink":"default"}`, fmt.Sprintf(`{"sink":"other","through":%q}`, through)} {
		f.call(200, "POST", protocol.AcknowledgePath, body)
	}
	text := f.call(200, "POST", protocol.AcknowledgePath, fmt.Sprintf(`{"sink":"default","through":%q}`, through))
	if !strings.Contains(text, `"acknowledgedRecords":1,"remainingRecords":0`) {
		t.Error(text)
	}
	f.restart()
	f.await(0, "")
}

func TestRecordsThatATableLeavesOutAreAProblem(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	f := newHealthFixture(t)
	f.restart(f.sink("QUEEN_S3_FORMAT=jsonl")...)
	f.push()
	f.await(pastAllowedLag, "")
	f.restart(f.sink("QUEEN_S3_ICEBERG=true")...)
	const problem = "table_incomplete default[clicks orders]"
	f.await(0, problem)
	// The advice covers only what was lost before the check began, so it is taken from a later check.
	through := f.await(time.Second, problem).Problems[0].Through
	f.expectMetrics(`queen_sink_unacknowledged_lost_records{sink="default"} 0`)
	f.call(200, "POST", protocol.AcknowledgePath,
		fmt.Sprintf(`{"sink":"default","problem":"table_incomplete","through":%q}`, through))
	f.push()
	f.await(pastAllowedLag, "")
}

// The end of the table's last window, which may be long ago or missing, is not the age of what the table lacks.
func TestTableThatLacksSeveralNewWindowsIsNotBehindYet(t *testing.T) {
	rounds.Slow(t)
	for when, tc := range map[string]struct {
		hasVersion bool
		pastHour   time.Duration // when the records arrive
	}{
		"before the first version": {hasVersion: false, pastHour: 30 * time.Minute},
		"after an idle hour":       {hasVersion: true, pastHour: 30 * time.Minute},
		"at the start of an hour":  {hasVersion: true, pastHour: time.Second},
	} {
		t.Run(when, func(t *testing.T) {
			t.Parallel()
			f := newHealthFixture(t)
			f.restart(f.sink("QUEEN_S3_ICEBERG=true")...)
			var records int64
			if tc.hasVersion {
				f.push()
				records += 2
				f.awaitComplete("orders")
				f.awaitComplete("clicks")
			}
			later := f.now().Truncate(time.Hour).Add(2*time.Hour + tc.pastHour)
			f.restartAfter(later.Sub(f.now()), f.sink()...) // the tables stay registered, but get no version

			var overview console.Overview
			var committed []record.Micros
			for range 3 {
				f.push()
				records += 2
				waitUntil(t, "the lake has the records", func() bool {
					_ = json.Unmarshal([]byte(f.call(200, "GET", protocol.ConsolePath+"overview", "")), &overview)
					return len(overview.Sinks) == 1 && overview.Sinks[0].Lake != nil &&
						overview.Sinks[0].Lake.Records == records
				})
				committed = append(committed, f.node.broker.State().Now())
			}

			f.await(0, "")
			if c, _ := f.completeness("orders"); !c.TableBehind || c.Through > committed[0] {
				t.Errorf("the table lacks a record from before %d, but: %+v", committed[0], c)
			}
			f.await(pastAllowedLag, "table_behind default[clicks orders]")
		})
	}
}

func TestTableOfAQueueThatWasDeletedWhileIcebergWasOffIsPublishedLater(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	f := newHealthFixture(t)
	f.restart(f.sink("QUEEN_S3_QUEUES=*", "QUEEN_S3_ICEBERG=true")...)
	f.restart(f.sink("QUEEN_S3_QUEUES=*")...)
	f.push()
	f.call(200, "DELETE", "/api/v1/resources/queues/orders", "")
	f.await(pastAllowedLag, "table_behind default[clicks orders]")
	f.restart(f.sink("QUEEN_S3_QUEUES=*", "QUEEN_S3_ICEBERG=true")...)
	f.await(0, "")
	f.call(200, "GET", tablesPath+"/orders", "")
}

func TestDisabledSinkOfATenantIsPaused(t *testing.T) {
	t.Parallel()
	f := newHealthFixture(t)
	p := openProxy(t, f.dir)
	key, cluster := p.Provision("acme")
	p.Control("PUT", "clusters/acme/s3", proxytest.SinkBody(proxytest.WithSecret+`,"enabled":false`)).Expect("200")
	p.Push(key).Expect("201")
	p.close()

	// Even a node without the proxy and the sink knows that the sink is paused.
	f.restart()
	sinks := f.await(time.Hour, "").Sinks
	if len(sinks) != 1 || !sinks[0].Paused || sinks[0].Off || sinks[0].Tenant != cluster.BrokerTenant {
		t.Fatalf("%+v", sinks)
	}
	text := f.call(200, "GET", protocol.ConsolePath+"queues?tenant="+sinks[0].Tenant.String(), "")
	if !strings.Contains(text, `"state":"paused"`) {
		t.Error(text)
	}
	f.expectMetrics(fmt.Sprintf(`queen_sink_overdue_queues{sink="default",tenant=%q} 0`, sinks[0].Tenant))
}

func TestCountsNearTheirLimitsAreOneProblem(t *testing.T) {
	t.Parallel()
	f := newHealthFixture(t)
	f.restart()
	f.push()

	f.restart("QUEEN_MAX_QUEUES=2", "QUEEN_MAX_PARTITIONS=2")
	p := f.await(0, "near_limit []").Problems[0]
	if !strings.Contains(p.Detail, "2 of 2 queues") || !strings.Contains(p.Advice, "QUEEN_MAX_PARTITIONS") {
		t.Errorf("the problem is %+v", p)
	}
	f.expectMetrics(`queen_limit_usage_ratio{limit="partitions"} 1`)
}
