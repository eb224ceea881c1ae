package health

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"queen/broker/protocol"
	"queen/broker/raftnode"
	"queen/broker/state"
	"queen/broker/state/retention"
	"queen/internal/sink/status"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// The tests in internal/node cover sinks that really run.

const testAllowedLag = time.Minute

func testRegistration() sinkapi.SinkSpec {
	return sinkapi.SinkSpec{
		Name: "s", Lake: "s3://lake/queen", Wait: record.Micros(0).Add(testAllowedLag), All: true, Start: "earliest",
	}
}

func (n *testNode) register(spec sinkapi.SinkSpec) {
	n.t.Helper()
	n.must(n.broker.RegisterSink(n.t.Context(), record.DefaultTenant, spec))
}

// putSinkEntry writes a KV entry as the sink would.
func (n *testNode) putSinkEntry(key string, value []byte, err error) {
	n.t.Helper()
	n.must(err)
	put := sinkapi.Op{Kind: sinkapi.OpPut, Key: key, Value: value, Forever: true}
	_, _, err = n.broker.KV(record.DefaultTenant).Batch(n.t.Context(), []sinkapi.Op{put})
	n.must(err)
}

func (n *testNode) lose(queue string, records int) {
	n.t.Helper()
	n.push(queue, records)
	n.do("DELETE", "/api/v1/resources/queues/"+queue+"?wait=false", "")
}

func (n *testNode) acknowledge(through string) string {
	n.t.Helper()
	return n.do("POST", protocol.AcknowledgePath, fmt.Sprintf(`{"sink":"s","through":%q}`, through))
}

func TestBacklogBecomesAProblemAndThenALoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(t)
		n.push("skipped", 1)
		spec := testRegistration()
		spec.Start = "latest"
		n.register(spec)
		n.do("POST", "/api/v1/configure", `{"queue":"q","options":{"retentionEnabled":true,"retentionSeconds":30,`+
			`"retentionSinkHoldMaxSeconds":60}}`)

		n.push("q", 3)
		n.expectProblems(testAllowedLag-time.Second, "")
		sinks := n.overview(operatorRequest()).Sinks
		if len(sinks) != 1 || !sinks[0].Off || sinks[0].AllowedLagSeconds != 60 || *sinks[0].LagSeconds != 59 {
			t.Errorf("%+v", sinks)
		}

		n.expectProblems(6*time.Second, "sink_off[q]", `Sink "s"`, `queue "q" that is 1m5s old`)
		time.Sleep(2 * testAllowedLag)
		n.expectProblems(6*time.Second, "records_lost[q]", `sink "s": 3`,
			"`queen sink acknowledge s --problem records_lost --through 2000-")
		others := n.overview(ConsoleRequest{Tenant: record.TenantID{1}})
		if len(others.Problems)+len(others.Sinks) > 0 {
			t.Errorf("another tenant sees %+v", others)
		}
	})
}

func TestDeletedQueueWithAnOpenWindowHasABacklog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(t)
		n.register(testRegistration())
		n.push("q", 1)
		intent, err := sinkapi.MarshalEntry(sinkapi.Intent{K: 1, End: n.broker.State().Now() + 1})
		n.putSinkEntry("s3:s:q:intent", intent, err)
		n.do("DELETE", "/api/v1/resources/queues/q?wait=false", "")
		n.expectProblems(2*testAllowedLag, "sink_off[q]")
	})
}

func TestAcknowledgementLeavesOutLaterLosses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(t)
		n.register(testRegistration())
		n.lose("a", 1)
		n.lose("b", 2)
		seen := n.overview(operatorRequest()).Problems[0].Through
		n.lose("b", 4)
		n.lose("c", 8)
		n.expectTexts(n.acknowledge(seen), `"acknowledgedRecords":1,"remainingRecords":14`)
		n.expectProblems(6*time.Second, "records_lost[b c]")

		seen = n.overview(operatorRequest()).Problems[0].Through
		n.expectTexts(n.acknowledge(""), `{"queue":"b","records":6,`, `"through":"`+seen)
		n.acknowledge(seen)
		n.expectProblems(6*time.Second, "")
		n.lose("c", 8)
		n.acknowledge(seen)
		n.expectProblems(6*time.Second, "records_lost[c]")
	})
}

func TestRecordsRemovedWhileUnregisteredAreLostOnceTheSinkReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(t)
		n.register(testRegistration())
		start, err := sinkapi.MarshalEntry(sinkapi.StartAt(record.Beginning, 0))
		n.putSinkEntry("s3:s:q:start", start, err)
		_, err = n.broker.UnregisterSink(t.Context(), record.DefaultTenant, "s", "")
		n.must(err)
		n.lose("q", 2)
		n.expectProblems(6*time.Second, "")
		n.register(testRegistration())
		n.expectProblems(6*time.Second, "records_lost[q]")
	})
}

func TestPurgeOfATenantEndsItsLosses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(t)
		n.register(testRegistration())
		n.lose("q", 1)
		n.expectProblems(6*time.Second, "records_lost[q]")
		done, err := n.broker.PurgeTenant(t.Context(), operatorRequest().Tenant)
		if !done || err != nil {
			t.Fatal(done, err)
		}
		n.expectProblems(6*time.Second, "")
	})
}

func TestTableOfAnIdleQueueIsNotOverdueWhenAWindowIsCommitted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(t)
		spec := testRegistration()
		spec.Iceberg = true
		spec.TableInterval = record.Micros(0).Add(time.Minute)
		n.register(spec)
		n.push("q", 1)
		now := n.broker.State().Now()
		lake := sinkapi.Location{Lake: spec.Lake}
		pointer, err := sinkapi.Pointer{
			K: 1, End: now + 1, Records: 1, MinTS: now, Series: sinkapi.Series{Location: lake, First: 1},
		}.Encode()
		n.putSinkEntry("s3:s:q:committed", pointer, err)
		n.expectProblems(testAllowedLag+2*time.Minute+writeAllowance-time.Second, "")
		n.expectProblems(6*time.Second, "sink_off[q]", "has not published")
	})
}

func TestLakeTotalsNeedNoRunningSink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(t)
		n.register(testRegistration())
		lake := sinkapi.Location{Lake: testRegistration().Lake}
		for queue, series := range map[string]sinkapi.Series{
			"many":  {Location: lake, First: 1, Records: 50, Bytes: 200, BytesFirst: 2},
			"large": {Location: lake, First: 1, Records: 7, Bytes: 900, BytesFirst: 1},
		} {
			n.push(queue, 1)
			pointer, err := sinkapi.Pointer{K: 3, End: n.broker.State().Now() + 1, Series: series}.Encode()
			n.putSinkEntry("s3:s:"+queue+":committed", pointer, err)
		}
		n.push("empty", 1)
		n.expectProblems(6*time.Second, "")

		req := operatorRequest()
		if got := *n.overview(req).Sinks[0].Lake; got != (LakeSum{Records: 57, Bytes: 1100, BytesPartial: true}) {
			t.Errorf("the sum is %+v", got)
		}

		for order, want := range map[string]string{
			"lakeRecords": "many{50 200 0 2} large{7 900 0 0} empty{0 0 0 0}",
			"lakeBytes":   "large{7 900 0 0} many{50 200 0 2} empty{0 0 0 0}",
		} {
			req.Sort = order
			req.Limit = 10
			page, err := n.console.Queues(t.Context(), req)
			n.must(err)
			var got []string
			for _, q := range decode[queuePage](n, page).Queues {
				got = append(got, fmt.Sprintf("%s%v", q.Name, *q.Mirror.Lake))
			}
			if strings.Join(got, " ") != want {
				t.Errorf("by %s: %v", order, got)
			}
		}
	})
}

// laggard is a broker that cannot catch up with its leader.
type laggard struct{ Broker }

func (laggard) CatchUp(context.Context) error { return raftnode.ErrNoLeader }

func TestNodeWithAnOldStateDoesNotSayHealthy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(t)
		later := func() time.Time { return n.now().Add(maxStateAge + time.Second) }
		for name, opts := range map[string]Options{
			"behind the leader": {Broker: laggard{n.broker}, Now: n.now},
			"log stands still":  {Broker: n.broker, Now: later},
		} {
			view, err := NewConsole(New(opts)).Overview(t.Context(), ConsoleRequest{Tenant: record.TenantID{1}})
			n.must(err)
			if problems := decode[overview](n, view).Problems; len(problems) != 1 || problems[0].Cause != CauseStale {
				t.Errorf("%s: %+v", name, problems)
			}
		}
	})
}

func TestOverdueQueueIsAProblemWhateverItsOwnerReports(t *testing.T) {
	now := record.Micros(0).Add(time.Hour)
	check := &lakeCheck{at: now, sinks: []*sinkCheck{{
		sinkKey:      sinkKey{tenant: otherTenant, name: "s"},
		registration: &sinkstate.Registration{Wait: 1},
		backlogs:     []state.Backlog{{Queue: "q", Lake: 1, Table: retention.Forever}},
	}}}

	for want, m := range map[string]Mirror{
		"lag":           {},
		"backfill":      {Backfill: newBackfill(100, 50, 1)},
		"access_denied": {Problem: newProblem(CauseAccessDenied, "")},
		"lag iceberg":   {Problem: newProblem(CauseIceberg, "")},
	} {
		m.State = status.Upload
		m.OwnerNode = 1
		sink := sinkReport{Sink: Sink{Tenant: otherTenant, Name: "s"}, Queues: []queueReport{{Name: "q", Mirror: m}}}
		reports := []nodeReport{{Node: Node{ID: 1, Voter: true, CaughtUp: true}, Sinks: []sinkReport{sink}}}

		s := merge(reports, true)
		s.addLakes(check, reports, now, nil)
		var got []string
		for _, p := range s.Problems {
			got = append(got, string(p.Cause))
		}
		if strings.Join(got, " ") != want {
			t.Errorf("problems %q, want %q", got, want)
		}
	}
}

func TestBackfillThatWaitsForItsTableIsNeitherHealthyNorAFault(t *testing.T) {
	now := record.Micros(0).Add(time.Hour)
	check := &lakeCheck{at: now, sinks: []*sinkCheck{{
		sinkKey:      sinkKey{tenant: otherTenant, name: "s"},
		registration: &sinkstate.Registration{Wait: 1, Iceberg: true},
		backlogs:     []state.Backlog{{Queue: "q", Lake: retention.Forever, Table: 1}},
	}}}

	for table, want := range map[*status.TableReport]Cause{
		{LagWindows: 9, LagSeconds: 2}:                      CauseBackfill,
		{LagWindows: 9, LagSeconds: 2, LastError: "denied"}: CauseTableBehind,
		{LagWindows: 9, LagSeconds: 60}:                     CauseTableBehind,
		nil:                                                 CauseTableBehind,
	} {
		m := Mirror{State: status.Filling, OwnerNode: 1, Iceberg: table}
		sink := sinkReport{Sink: Sink{Tenant: otherTenant, Name: "s"}, Queues: []queueReport{{Name: "q", Mirror: m}}}
		reports := []nodeReport{{Node: Node{ID: 1, Voter: true, CaughtUp: true}, Sinks: []sinkReport{sink}}}

		s := merge(reports, true)
		s.addLakes(check, reports, now, nil)
		if len(s.Problems) != 1 || s.Problems[0].Cause != want {
			t.Errorf("with the table %+v: %+v, want %s", table, s.Problems, want)
		}
	}
}

func TestQueueThatTheSinkHasNotFoundYetHasAStateAndADueTime(t *testing.T) {
	now := record.Micros(0).Add(58 * time.Minute)
	backlog := func(queue string, age time.Duration, o sinkstate.QueueOptions) state.Backlog {
		return state.Backlog{Queue: queue, Options: o, Lake: now.Add(-age), Table: retention.Forever}
	}
	check := &lakeCheck{at: now, sinks: []*sinkCheck{{
		sinkKey:      sinkKey{tenant: record.DefaultTenant, name: "s"},
		registration: &sinkstate.Registration{Wait: now},
		backlogs: []state.Backlog{
			backlog("by age", 4*time.Minute, sinkstate.QueueOptions{}),
			backlog("by the hour", 0, sinkstate.QueueOptions{}),
			backlog("by option", 0, sinkstate.QueueOptions{MaxWindowMs: 1000}),
			backlog("by now", 6*time.Minute, sinkstate.QueueOptions{}),
			backlog("deselected", 0, sinkstate.QueueOptions{}),
			{Queue: "by nothing", Lake: retention.Forever, Table: retention.Forever},
		},
	}}}
	reports := []nodeReport{{Node: Node{ID: 1, Voter: true, CaughtUp: true}, Sinks: []sinkReport{{
		Sink: Sink{Tenant: record.DefaultTenant, Name: "s"},
		Settings: &sinkSettings{
			Patterns: []string{"by*"}, MaxWindow: 5 * time.Minute, Guard: 5 * time.Second, Align: "hour",
			Discovery: 2 * time.Second,
		},
	}}}}

	s := merge(reports, true)
	s.addLakes(check, reports, now, nil)
	for queue, want := range map[string]string{
		"by age":              "claiming 67",
		"by the hour":         "claiming 127",
		"by option":           "claiming 8",
		"by now":              "claiming 0",
		"by nothing":          "claiming",
		"by a newer queue":    "claiming",
		"deselected":          "off",
		"newer, not selected": "",
	} {
		got := ""
		if m := s.Mirror(&state.QueueConfig{Tenant: record.DefaultTenant, Name: queue}); m != nil {
			got = string(m.State)
			if m.WindowDueSeconds != nil {
				got += fmt.Sprint(" ", *m.WindowDueSeconds)
			}
		}
		if got != want {
			t.Errorf("%s: got %q, want %q", queue, got, want)
		}
	}
}

func TestCheckOfManyQueuesIsReused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const queues = 200
		n := startNode(t)
		n.register(testRegistration())
		for i := range queues {
			n.push(fmt.Sprint(i), 1)
		}
		first := n.monitor.lakes.check()
		time.Sleep(queues*reusePerQueue - time.Nanosecond)
		if n.monitor.lakes.check() != first {
			t.Error("the check was repeated too early")
		}
		time.Sleep(time.Nanosecond)
		if n.monitor.lakes.check() == first {
			t.Error("the check was not repeated")
		}
	})
}

func TestNodeThatIsBehindDoesNotAdviseEmptyingALake(t *testing.T) {
	check := &lakeCheck{sinks: []*sinkCheck{{
		sinkKey:      sinkKey{tenant: record.DefaultTenant, name: "default"},
		registration: &sinkstate.Registration{Name: "default", Lake: "s3://lake/queen"},
		backlogs:     []state.Backlog{{Queue: "orders", Rewound: true}},
	}}}
	for stale, want := range map[*Problem]bool{nil: true, newProblem(CauseStale, "behind"): false} {
		s := merge(nil, true)
		s.addLakes(check, nil, 0, stale)
		if slices.ContainsFunc(s.Problems, func(p Problem) bool { return p.Cause == CauseRemirror }) != want {
			t.Errorf("stale: %v; problems: %+v", stale != nil, s.Problems)
		}
	}
}
