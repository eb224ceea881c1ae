package node

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"queen/broker/protocol"
	"queen/broker/state"
	"queen/internal/config"
	"queen/internal/console"
	"queen/internal/health"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/freeport"
	"queen/internal/testutil/proxytest"
	"queen/internal/testutil/rounds"
)

const (
	waitOn  = "QUEEN_S3_WAIT_FOR_ROSTER=true"
	waitOff = "QUEEN_S3_WAIT_FOR_ROSTER=false"
	onePush = `{"items":[{"queue":"orders","partition":"0","transactionId":"second","payload":2}]}`
)

var (
	storeFails = fakes3.Rule{Status: 503, Code: "SlowDown"}
	denyRoster = fakes3.Rule{Op: "get", Key: rosterKey, Status: 403, Code: "AccessDenied"}
	denyList   = fakes3.Rule{Op: "list", Status: 403, Code: "AccessDenied"}
)

// problemsOf returns the problems with one cause in a node's status.
func problemsOf(t *testing.T, n *Node, cause health.Cause) []health.Problem {
	t.Helper()
	var overview console.Overview
	body := identity{url: n.URL()}.expect(t, 200, "GET", protocol.ConsolePath+"overview", "")
	must(t, json.Unmarshal([]byte(body), &overview))
	return slices.DeleteFunc(overview.Problems, func(p health.Problem) bool { return p.Cause != cause })
}

func awaitReady(t *testing.T, n *Node) {
	t.Helper()
	waitUntil(t, "the node is ready", func() bool {
		status, _ := doRequest(t, "GET", n.URL()+protocol.HealthPath, "")
		return status == 200
	})
}

// expectWaiting checks that a node refuses clients, and that /health and the status give a reason and the way out.
func expectWaiting(t *testing.T, n *Node, reason string) {
	t.Helper()
	client := identity{url: n.URL()}
	var body string
	waitUntil(t, "/health says "+reason, func() bool {
		var status int
		if status, body = doRequest(t, "GET", n.URL()+protocol.HealthPath, ""); status != 503 {
			t.Fatalf("/health: %d %s", status, body)
		}
		return strings.Contains(body, reason)
	})
	if !strings.Contains(body, waitOff) || strings.Contains(body, "s3://") {
		t.Errorf("/health must say how to start, and must not name the bucket: %s", body)
	}

	client.expect(t, 200, "GET", protocol.LivenessPath, "")
	for path, request := range map[string]string{protocol.PushPath: onePush, protocol.ConfigurePath: `{"queue":"a"}`} {
		if text := client.expect(t, 503, "POST", path, request); !strings.Contains(text, "no_leader") {
			t.Errorf("%s: %s", path, text)
		}
	}

	waitUntil(t, "the status says "+reason, func() bool {
		return slices.ContainsFunc(problemsOf(t, n, health.CauseRoster), func(p health.Problem) bool {
			return p.Severity == health.SeverityError && strings.Contains(p.Detail, reason) &&
				strings.Contains(p.Advice, waitOff)
		})
	})
}

// newLostCluster returns a stopped cluster whose lake has the record 0=1.
func newLostCluster(t *testing.T) *historyFixture {
	f := newHistoryFixture(t, waitOn)
	f.windows("1")
	f.stop()
	return f
}

// startEmptyWith starts an empty node with some other settings, and returns its log.
func (f *historyFixture) startEmptyWith(settings ...string) (logs *logBuffer) {
	f.dir = f.t.TempDir()
	f.node, logs = openNodeWithClock(f.t, f.dir, f.now, slices.Concat(settings, f.settings)...)
	return logs
}

// expectContinued checks that the queue of newLostCluster has come back, and that its offset 0 is not used again.
func (f *historyFixture) expectContinued() {
	f.t.Helper()
	awaitReady(f.t, f.node)
	first := f.next()
	if first < state.MinGap {
		f.t.Fatalf("offsets continue at %d", first)
	}
	f.call(201, "POST", protocol.PushPath, onePush)
	f.expectAll(fmt.Sprintf("0=1 %d=2", first))
}

func TestWaitForRosterLastsUntilTheRosterIsRead(t *testing.T) {
	t.Parallel()
	for reason, rules := range map[string][]fakes3.Rule{
		"requests to the store fail":           {storeFails},
		"does not know the bucket":             {{Status: 404, Code: "NoSuchBucket"}},
		"Check QUEEN_S3_ENDPOINT":              {{Status: 404, Body: "404 page not found"}}, // from a proxy
		"the store rejects the request":        {{Status: 403, Code: "InvalidAccessKeyId"}},
		"exists, but the access key may not":   {denyRoster},
		"grant s3:ListBucket and s3:GetObject": {denyRoster, denyList},
		"Grant kms:Decrypt": {
			{Op: "get", Key: rosterKey, Status: 403, Code: "AccessDenied", Body: "may not perform: kms:Decrypt"},
			denyList,
		},
		"the roster is damaged": {{Op: "get", Key: rosterKey, Status: 200, Body: "damaged"}},
	} {
		t.Run(reason, func(t *testing.T) {
			f := newLostCluster(t)
			f.store.Script(rules...)
			f.expectNoWrites(func() {
				logs := f.startEmptyWith()
				expectWaiting(t, f.node, reason)
				if text := logs.String(); strings.Count(text, waitOff) != 1 || !strings.Contains(text, reason) {
					t.Errorf("the log must say once why the node waits:\n%s", text)
				}
				f.store.ClearRules()
				f.expectContinued()
			})
		})
	}
}

func TestWaitForRosterLastsIfTheStoreStartsRightAfterAProxys404(t *testing.T) {
	f := newLostCluster(t)
	f.store.Script(fakes3.Rule{Op: "get", Key: rosterKey, Times: 1, Status: 404, Body: "404 page not found"})
	f.startEmptyWith()
	f.expectContinued()
}

func TestWaitForRosterKeepsOffsetZeroFromAProducerIfTheStoreIsLate(t *testing.T) {
	rounds.Slow(t)
	f := newLostCluster(t)
	f.store.Script(fakes3.Rule{Op: "get", Key: rosterKey, Delay: 6 * time.Second})
	f.startEmptyWith()

	producer := newKafkaClient(t, f.node, kgo.AllowAutoTopicCreation(), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	defer producer.Close()
	r, err := producer.ProduceSync(kafkaContext(t), &kgo.Record{Topic: "orders", Value: []byte("2")}).First()
	if err != nil || r.Offset < state.MinGap {
		t.Fatalf("the producer got offset %d: %v", r.Offset, err)
	}
	f.expectAll(fmt.Sprintf("0=1 %d=2", r.Offset))
}

func TestWaitForRosterEndsIfThereIsNone(t *testing.T) {
	t.Parallel()
	f := newHealthFixture(t)
	f.store.Script(denyRoster) // as for a key whose s3:ListBucket has a condition
	f.restart(f.sink(waitOn)...)
	expectWaiting(t, f.node, "instead of answering that there is no roster")

	f.store.ClearRules()
	awaitReady(t, f.node)
	f.push()
	f.await(0, "")
}

func TestWaitForRosterEndsWithTheNodeAndCanBeTurnedOff(t *testing.T) {
	f := newLostCluster(t)
	hang := make(chan struct{})
	defer close(hang)
	f.store.Script(fakes3.Rule{Times: 1, Status: 503, Code: "SlowDown"}, fakes3.Rule{Times: 1, Hold: hang})
	before := len(f.store.Requests())
	f.startEmptyWith()
	waitUntil(t, "the second request hangs", func() bool { return len(f.store.Requests()) == before+2 })

	start := time.Now()
	closeNode(t, f.node)
	if took := time.Since(start); took > 20*time.Second {
		t.Errorf("the shutdown has waited %v for the request", took)
	}

	f.store.Script(denyRoster)
	f.start(waitOff)
	f.call(201, "POST", protocol.PushPath, onePush)
}

func TestWaitForRosterAppliesToAClusterWithQueuesOnlyWhileItIsUnconfirmed(t *testing.T) {
	f := newLostCluster(t)
	f.startEmpty()
	f.store.Script(storeFails)
	f.restart(f.settings...)
	expectWaiting(t, f.node, "requests to the store fail")

	f.store.ClearRules()
	awaitReady(t, f.node)
	f.confirm(200, protocol.AnswerOriginalStopped)
	f.store.Script(denyRoster)
	f.restart(f.settings...)
	f.call(201, "POST", protocol.PushPath, onePush)
}

func TestWaitForRosterDoesNotApplyIfATenantHasAQueue(t *testing.T) {
	t.Parallel()
	f := newHealthFixture(t)
	p := openProxy(t, f.dir, f.sink(waitOn)...)
	key, _ := p.Provision("acme")
	p.Push(key).Expect("201")
	p.close()

	f.store.Script(denyRoster)
	f.restart(proxytest.Settings(f.sink(waitOn)...)...)
	f.call(200, "GET", protocol.HealthPath, "")
}

// The first start registers the sink with the mistake.
func TestWaitForRosterContinuesAfterASettingIsCorrected(t *testing.T) {
	t.Parallel()
	for _, mistake := range []string{"QUEEN_S3_BUCKET=mistyped", "QUEEN_S3_ENDPOINT=http://127.0.0.1:1"} {
		t.Run(mistake, func(t *testing.T) {
			f := newLostCluster(t)
			f.store.Script(fakes3.Rule{Status: 404, Code: "NoSuchBucket"})
			f.startEmptyWith(mistake)
			expectWaiting(t, f.node, "waits for the roster")
			closeNode(t, f.node)

			f.store.ClearRules()
			f.restart(f.settings...)
			f.expectContinued()
		})
	}
}

func TestWaitForRosterLetsARestoredCopyTryAnotherPrefix(t *testing.T) {
	f := newHistoryFixture(t, waitOn)
	f.restore()
	f.start(waitOn, "QUEEN_S3_PREFIX=drill")
	f.confirm(200, protocol.AnswerCopy)
}

// Only a confirmed cluster can register an endpoint, and only a ready node can be confirmed.
func TestWaitForRosterEndsIfAnUnconfirmedClusterUsesAnotherEndpoint(t *testing.T) {
	f := newLostCluster(t)
	f.startEmpty()
	f.start(waitOn, "QUEEN_S3_ENDPOINT="+strings.Replace(f.endpoint, "127.0.0.1", "localhost", 1))
	f.expectContinued()
	f.confirm(200, protocol.AnswerOriginalStopped)
	f.await(0, "")
}

func TestWaitForRosterEndsInACopyThatMayNotUseTheLake(t *testing.T) {
	f := newLostCluster(t)
	f.startEmpty()
	f.confirm(200, protocol.AnswerCopy)
	f.call(200, "DELETE", "/api/v1/resources/queues/orders", "")
	f.restart(f.settings...)
	awaitReady(t, f.node)
}

func TestWaitForRosterLogsThatThereIsNone(t *testing.T) {
	text := newLostCluster(t).startEmptyWith("QUEEN_S3_PREFIX=queem").String()
	if !strings.Contains(text, "there is no roster") || !strings.Contains(text, "queem/_queen/") {
		t.Errorf("the log does not name the roster:\n%s", text)
	}
}

func TestNodeWithoutASinkLeavesTheConfirmationToANodeThatReadsTheRoster(t *testing.T) {
	rounds.Slow(t)
	f := newLostCluster(t)
	nodes := f.startThree(waitOn, waitOn, "QUEEN_S3_EMBEDDED=false")
	for _, n := range nodes {
		awaitReady(t, n)
	}

	f.node = nodes[2]
	waitUntil(t, "node 3 has the queue", func() bool { return len(problemsOf(t, f.node, health.CauseUnconfirmed)) > 0 })
	if got := f.confirm(400, protocol.AnswerOriginalStopped); !strings.Contains(got, "send the command to node 1") {
		t.Errorf("the refusal names no node: %s", got)
	}
	f.node = nodes[0]
	f.confirm(200, protocol.AnswerOriginalStopped)
	f.node = nodes[2]
	waitUntil(t, "node 3 is confirmed", func() bool { return !f.node.broker.State().Recovery().Unconfirmed() })
	f.confirm(200, protocol.AnswerOriginalStopped)
}

func TestWaitForRosterNeedsALake(t *testing.T) {
	t.Parallel()
	n, _ := openNode(t, t.TempDir(), waitOn) // all settings of the sink are ignored
	pushOverHTTP(t, n, "orders", "0", "1")

	_, err := config.FromEnv(proxytest.Settings(waitOn, "QUEEN_S3_EMBEDDED=true"))
	if err == nil || !strings.Contains(err.Error(), "unset it, or set QUEEN_S3_QUEUES") {
		t.Errorf("a node that runs only the sinks of tenants: %v", err)
	}
}

// startThree starts three empty nodes. Each gets one setting of its own.
func (f *historyFixture) startThree(own ...string) (nodes []*Node) {
	f.hasElections = true
	var raft, peers []string
	for i := range own {
		raft = append(raft, freeport.Address(f.t))
		peers = append(peers, fmt.Sprintf("%d=%s/127.0.0.1:%[1]d", i+1, raft[i]))
	}
	for i, setting := range own {
		n, logs := openNodeWithClock(f.t, f.t.TempDir(), f.now, append([]string{
			setting, fmt.Sprint("QUEEN_RAFT_NODE_ID=", i+1), "QUEEN_RAFT_LISTEN=" + raft[i],
			"QUEEN_RAFT_PEERS=" + strings.Join(peers, ","), "QUEEN_RAFT_TOKEN=hunter2",
		}, f.settings...)...)
		// The context has ended by then, so the last nodes do not try to drain their sinks without a quorum.
		f.t.Cleanup(func() {
			if f.t.Failed() {
				f.t.Logf("the log of node %d:\n%s", i+1, logs)
			}
			must(f.t, n.Close(f.t.Context()))
		})
		nodes = append(nodes, n)
	}
	return nodes
}

func TestWaitForRosterLetsThreeNodesFormTheirCluster(t *testing.T) {
	rounds.Slow(t)
	f := newLostCluster(t)
	f.store.Script(storeFails)
	nodes := f.startThree(waitOn, waitOn, waitOn)
	for _, n := range nodes {
		expectWaiting(t, n, "requests to the store fail")
	}
	waitUntil(t, "one problem names all nodes, and there is a leader", func() bool {
		problems := problemsOf(t, nodes[0], health.CauseRoster)
		return len(problems) == 1 && len(problems[0].Nodes) == 3 && nodes[0].broker.Node().Membership().Leader != nil
	})

	f.store.ClearRules()
	for _, n := range nodes {
		awaitReady(t, n)
	}
	f.node = nodes[0]
	f.expectContinued()
}

func TestWaitForRosterEndsIfANodeWithoutItCreatesAQueue(t *testing.T) {
	rounds.Slow(t)
	f := newLostCluster(t)
	f.store.Script(denyRoster)
	nodes := f.startThree(waitOn, waitOn, waitOff)
	expectWaiting(t, nodes[0], "may not read it")

	awaitReady(t, nodes[2])
	f.node = nodes[2]
	f.call(200, "POST", protocol.ConfigurePath, `{"queue":"orders","options":{"sinkHistoryDays":1}}`)
	awaitReady(t, nodes[0])
	waitUntil(t, "the status names the node without the setting", func() bool {
		problems := problemsOf(t, nodes[0], health.CauseHistoryUnprotected)
		return len(problems) == 1 && slices.Equal(problems[0].Nodes, []int{3})
	})
}

func TestCheckTestsWhatTheWaitForTheRosterNeeds(t *testing.T) {
	t.Parallel()
	f := newHealthFixture(t)
	check := func(setting string) (failures string) {
		c, err := config.FromEnv(f.sink(setting, "QUEEN_RAFT_DIR="+f.dir))
		must(t, err)
		for _, r := range checkSink(t.Context(), c, nil, time.Now) {
			if r.Failed() {
				failures += r.Name + ": " + r.Detail
			}
		}
		return failures
	}
	if got := check(waitOn); got != "" {
		t.Errorf("with all permissions: %s", got)
	}

	f.store.Script(denyList)
	if got := check(waitOff); got != "" {
		t.Errorf("without the setting: %s", got)
	}
	if got := check(waitOn); !strings.Contains(got, waitOn+" needs s3:ListBucket") {
		t.Errorf("without s3:ListBucket: %q", got)
	}

	f.store.ClearRules()
	f.store.Put(rosterKey, []byte("damaged"))
	if got := check(waitOn); !strings.Contains(got, "would wait: "+rosterKey+" is not a valid roster") {
		t.Errorf("with a damaged roster: %q", got)
	}
}

// expectUnprotected checks the queues of each warning, and that the last warning contains a text.
func (f *historyFixture) expectUnprotected(queues, text string) {
	f.t.Helper()
	f.skipped.Add(int64(time.Second)) // a status is reused for that long
	var got []string
	var last health.Problem
	for _, last = range problemsOf(f.t, f.node, health.CauseHistoryUnprotected) {
		got = append(got, fmt.Sprint(last.Severity, " ", last.Queues))
	}
	if strings.Join(got, ", ") != queues || !strings.Contains(last.Detail+last.Advice, text) {
		f.t.Errorf("want %q with %q, got %q and %+v", queues, text, got, last)
	}
}

func TestHistoryIsUnprotectedWithoutTheWaitForTheRoster(t *testing.T) {
	f := newHistoryFixture(t)
	f.configure(200, "plain", `"sinkEnabled":true`)
	f.send("1")
	f.configure(200, "orders", `"sinkEnabled":false`) // the roster still lists a paused queue
	f.expectUnprotected("warning [orders]", waitOn)

	f.start(waitOn)
	f.expectUnprotected("", "")
}

// newWideHistoryFixture has a topic with records in 1024 partitions. One of them is hidden, so a push
// to partition 1023 adds one more.
func newWideHistoryFixture(t *testing.T, settings ...string) *historyFixture {
	t.Parallel()
	f := &historyFixture{healthFixture: newHealthFixture(t)}
	f.start(settings...)
	f.createWith(1) // a topic with more partitions refuses its first hidden one
	values := []string{"hidden:1"}
	for partition := range 1023 {
		values = append(values, fmt.Sprint(partition, ":1"))
	}
	f.send(values...)
	f.client().expect("CreatePartitions", f.client().grow("orders", 1024), "ok")
	return f
}

func TestHistoryIsUnprotectedWithTooManyPartitions(t *testing.T) {
	f := newWideHistoryFixture(t, waitOn, "QUEEN_S3_MAX_WINDOW_MS=3600000")
	f.expectUnprotected("", "")

	f.send("1023:1")
	f.expectUnprotected("warning [orders]", "more than 1024 partitions")
	f.configure(200, "orders", `"sinkHistoryDays":null`)
	f.expectUnprotected("", "")
}

func TestRosterThatIsDeniedButListedIsReported(t *testing.T) {
	f := newLostCluster(t)
	f.store.Script(denyRoster)
	logs := f.startEmptyWith(waitOff)
	const reason = "exists, but the access key may not read it"
	waitUntil(t, "the log names the roster", func() bool { return strings.Contains(logs.String(), reason) })
	f.expectDetail(sinkUnconfirmed+", roster []", reason)

	f.store.ClearRules()                // as the status advises
	_ = f.node.roster.Sync(t.Context()) // as the next retry would; it fails because the cluster becomes unconfirmed
	f.await(time.Second, sinkUnconfirmed+", unconfirmed []")
	f.takeOver()
	f.await(time.Second, "")
}

// A broker without a history needs neither the roster nor s3:ListBucket.
func TestRosterThatIsDeniedAndNotListedIsNoProblem(t *testing.T) {
	t.Parallel()
	for _, rules := range [][]fakes3.Rule{{denyRoster}, {denyRoster, denyList}} {
		f := newHealthFixture(t)
		f.store.Script(rules...)
		f.restart(f.sink()...)
		must(t, f.node.roster.Sync(t.Context()))
		if problem := f.node.roster.Problem(); problem != "" {
			t.Error(problem)
		}
	}
}

// withoutSetting removes a setting from the fixture's settings.
func (f *historyFixture) withoutSetting(setting string) {
	f.settings = slices.DeleteFunc(f.settings, func(s string) bool { return s == setting })
}

func TestNodeWithAnEncryptionKeyWaitsForTheRosterByDefault(t *testing.T) {
	rounds.Slow(t)
	for reason, rules := range map[string][]fakes3.Rule{
		"requests to the store fail":           {storeFails},
		"exists, but the access key may not":   {denyRoster},
		"grant s3:ListBucket and s3:GetObject": {{Status: 403, Code: "AccessDenied"}}, // its policy is late
	} {
		t.Run(reason, func(t *testing.T) {
			f := newLostClusterWithProtections(t)
			f.withoutSetting(waitOn)
			f.store.Script(rules...)
			f.startEmpty()
			expectWaiting(t, f.node, reason)
			f.call(503, "POST", protocol.PushPath, `{"items":[{"queue":"cards","payload":`+plainPassword+`}]}`)

			f.store.ClearRules()
			awaitReady(t, f.node)
			pushOverHTTP(t, f.node, "cards", "0", plainPassword)
			closeNode(t, f.node)
			checkNotOnDisk(t, f.dir, "hunter2")
		})
	}
}

func TestPolicyThatTakesEffectDuringAReadDoesNotHideTheRoster(t *testing.T) {
	rounds.Slow(t)
	f := newLostClusterWithProtections(t)
	f.withoutSetting(waitOn)
	deniedRead, deniedList := denyRoster, denyList
	deniedRead.Times = 1
	deniedList.Times = 1
	f.store.Script(deniedRead, deniedList)
	f.startEmpty()

	awaitReady(t, f.node)
	pushOverHTTP(t, f.node, "cards", "0", plainPassword)
	closeNode(t, f.node)
	checkNotOnDisk(t, f.dir, "hunter2")
}

func TestDefaultWaitForTheRosterEndsAsItsAdviceSays(t *testing.T) {
	t.Parallel()
	f := newHealthFixture(t)
	f.store.Script(storeFails)
	f.restart(f.sink(rosterTestKey)...)
	expectWaiting(t, f.node, "requests to the store fail")

	f.store.ClearRules()
	f.store.Script(fakes3.Rule{Status: 403, Code: "InvalidAccessKeyId"})
	f.restart(f.sink(rosterTestKey, waitOff)...)
	f.push()
}

func TestDefaultWaitForTheRosterNeedsNoListBucket(t *testing.T) {
	t.Parallel()
	for name, rules := range map[string][]fakes3.Rule{
		"no s3:ListBucket":               {denyRoster, denyList},
		"s3:ListBucket with a condition": {denyRoster},
	} {
		t.Run(name, func(t *testing.T) {
			f := newHealthFixture(t)
			f.store.Script(rules...)
			c, err := config.FromEnv(f.sink(rosterTestKey, "QUEEN_RAFT_DIR="+f.dir))
			must(t, err)
			for _, r := range checkSink(t.Context(), c, nil, time.Now) {
				if r.Failed() {
					t.Errorf("queen check: %s: %s", r.Name, r.Detail)
				}
			}

			f.restart(f.sink(rosterTestKey)...)
			f.push()
			f.awaitComplete("orders")
			f.expectWindows("orders", "parquet 1")

			f.restore()
			f.restart(f.sink(rosterTestKey)...)
			f.push()
		})
	}
}
