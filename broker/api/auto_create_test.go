package api

import (
	"context"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/broker/command"
	"queen/broker/raftnode"
	"queen/broker/state"
	"queen/internal/testutil/statetest"
	"queen/stages/record"
)

// hookedBroker lets a test apply the commands of other nodes at the worst moment. Each hook runs once.
type hookedBroker struct {
	Broker
	beforePropose func()
	onCatchUp     func() error
	lastBody      []byte
}

func (b *hookedBroker) Propose(ctx context.Context, kind command.Kind, body []byte) (any, error) {
	if hook := b.beforePropose; hook != nil {
		b.beforePropose = nil
		hook()
	}
	b.lastBody = append(b.lastBody[:0], body...)
	return b.Broker.Propose(ctx, kind, body)
}

func (b *hookedBroker) CatchUp(context.Context) error {
	hook := b.onCatchUp
	b.onCatchUp = nil
	if hook == nil {
		return nil
	}
	return hook()
}

// newManualFixture returns a node with QUEEN_AUTO_CREATE_QUEUES=false, at a cluster version.
func newManualFixture(t *testing.T, version int) (*fixture, *hookedBroker) {
	b := new(hookedBroker)
	f := newFixture(t, func(o *options) {
		d := o.Broker.(*fakeBroker)
		d.fs = vfs.NewMem()
		d.st, d.segments = statetest.New(t, d.fs)
		bootstrap := command.Bootstrap{ClusterID: [16]byte{1}, Version: version}
		if _, err := d.apply(command.KindBootstrap, bootstrap.Append(nil)); err != nil {
			t.Fatal(err)
		}

		b.Broker = d
		o.Broker = b
		o.NoAutoCreate = true
	})
	return f, b
}

// expectQueues checks the names of all queues, as in "other q".
func (f *fixture) expectQueues(t *testing.T, want string) {
	t.Helper()
	var names []string
	err := f.st.Read(func(rd *state.Reader) error {
		for _, q := range rd.Queues(record.DefaultTenant) {
			names = append(names, q.Name)
		}
		return nil
	})
	if got := strings.Join(names, " "); got != want || err != nil {
		t.Errorf("the queues are %q, want %q: %v", got, want, err)
	}
}

func TestUnknownQueueGets404UntilItIsCreated(t *testing.T) {
	for name, r := range payloadRequests() {
		t.Run(name, func(t *testing.T) {
			for _, version := range []int{command.Version9, command.Version10} {
				f, _ := newManualFixture(t, version)
				request := "POST " + strings.TrimPrefix(r.path, "/api/v1/")
				f.contains(t, 404, request, r.body, `"not_found"`, "`queen queue create q`")
				f.checkNoProposals(t, name)

				f.setOptions(t, "")
				f.storeSecret(t, r.path, r.body)
				f.expectPartitions(t, "q", "Default:1")
			}
		})
	}
}

func TestUnknownQueueIsQuotedAndComesBeforeTheLimit(t *testing.T) {
	f := newFixture(t, func(o *options) {
		o.NoAutoCreate = true
		o.MaxQueues = 1
	})
	f.setOptions(t, "")
	const item = `"queue":"a $(b)","payload":1`
	f.contains(t, 404, "POST push", `{"items":[{`+item+`}]}`, "`queen queue create 'a $(b)'`")
	f.contains(t, 404, "POST transaction", operations(`{"type":"push",`+item+`}`))
	f.contains(t, 204, "GET pop/queue/other", "")
}

func TestCancellingATimerOfAnUnknownQueueIsNoError(t *testing.T) {
	f, _ := newManualFixture(t, command.Version10)
	f.contains(t, 200, "DELETE timers/q/key", "", `"absent"`)
	f.expectQueues(t, "")
}

func TestRequestThatRacesWithADeleteStoresNothing(t *testing.T) {
	const other = `"queue":"other","payload":1`
	for name, r := range map[string]struct {
		request, body string
		status        int
	}{
		"push": {request: "POST push", body: `{"items":[{` + other + `},{"queue":"q","payload":2}]}`, status: 404},
		"transaction": {request: "POST transaction", status: 404, body: `{
			"operations":[{"type":"push",` + other + `},{"type":"push","queue":"q","payload":2}],
			"kv":[{"op":"put","ns":"n","key":"k","value":"stored","forever":true}]}`},
		"timer": {request: "POST transaction", status: 404, body: `{
			"operations":[{"type":"push",` + other + `}],"timers":[` + scheduleOp("k", 0, "2") + `]}`},
		"pop":              {request: "GET pop/queue/q?consumerGroup=g", status: 204},
		"pop by namespace": {request: "GET pop?namespace=q&consumerGroup=g", status: 204},
	} {
		t.Run(name, func(t *testing.T) {
			f, b := newManualFixture(t, command.Version10)
			f.contains(t, 200, "POST configure", `{"queue":"other"}`)
			f.setOptions(t, "")

			b.beforePropose = func() { f.contains(t, 200, "DELETE resources/queues/q", "") }
			f.contains(t, r.status, r.request, r.body)
			f.expectQueues(t, "other")
			f.expectPartitions(t, "other", "")
			got := f.contains(t, 200, "POST kv", operations(`{"op":"get","ns":"n","key":"k"}`))
			if strings.Contains(got, "stored") {
				t.Errorf("the KV entry was written: %s", got)
			}
		})
	}
}

func TestCommandsCarryTheChoiceAtEveryClusterVersion(t *testing.T) {
	for _, version := range []int{command.Version9, command.Version10} {
		f, b := newManualFixture(t, version)
		f.setOptions(t, "")

		f.pop(t, "", "")
		pop, err := command.DecodePop(b.lastBody)
		if err != nil || !pop.NoCreate {
			t.Errorf("version %d: %+v, %v", version, pop, err)
		}

		f.pushIDs(t, "a", "1")
		push, err := command.DecodePush(b.lastBody)
		if err != nil || !push.NoCreate {
			t.Errorf("version %d: %+v, %v", version, push, err)
		}
	}
}

func TestNodeCatchesUpBeforeItRefusesAQueue(t *testing.T) {
	for name, r := range payloadRequests() {
		t.Run(name, func(t *testing.T) {
			f, b := newManualFixture(t, command.Version10)
			body := inPartition(r.body, "0") // so that the rules for topics do not catch up
			b.onCatchUp = func() error { return raftnode.ErrNoLeader }
			f.expect(t, http.StatusServiceUnavailable, "POST", r.path, body)

			b.onCatchUp = func() error {
				f.setOptions(t, "")
				return nil
			}
			f.storeSecret(t, r.path, body)
			f.expectPartitions(t, "q", "0:1")
		})
	}
}

func TestDeadLetterIsKeptIfTheTargetOfItsReplayIsUnknown(t *testing.T) {
	f, _ := newManualFixture(t, command.Version10)
	f.setOptions(t, "")
	f.pushIDs(t, "a", "1")
	f.ack(t, "dlq", f.pop(t, popBilling, "1")[0].as("dlq"))

	f.contains(t, 404, "POST dlq/"+f.billingLetter(t)+"/replay", `{"queue":"other"}`, "queen queue create other")
	f.expectQueues(t, "q")
	f.contains(t, 200, "POST configure", `{"queue":"other"}`)
	f.contains(t, 200, "POST dlq/"+f.billingLetter(t)+"/replay", `{"queue":"other"}`, `"moved"`)
}

func TestPopOfAnUnknownQueueWaitsAndEndsEmpty(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, _ := newManualFixture(t, command.Version10)
		f.pop(t, "?consumerGroup=g", "")

		start := time.Now()
		w := <-f.startPop(t.Context(), "/queue/q?timeout=5000")
		if w.Code != http.StatusNoContent || time.Since(start) != 5*time.Second {
			t.Errorf("%d after %s", w.Code, time.Since(start))
		}
		f.checkNoProposals(t, "pops")
	})
}

func TestWaitingPopDeliversOnceItsQueueIsCreated(t *testing.T) {
	const onlyNew = "?consumerGroup=g&subscriptionMode=new"
	for _, target := range []string{"/queue/q?", "/queue/q" + onlyNew, "/queue/q/partition/a" + onlyNew} {
		synctest.Test(t, func(t *testing.T) {
			f, b := newManualFixture(t, command.Version10)
			start := time.Now()
			done := f.startPop(t.Context(), target)

			// The first message arrives before the pop has created its group, which wants only new messages.
			b.beforePropose = func() { b.beforePropose = func() { f.pushIDs(t, "a", "1") } }
			cmd := command.Configure{Tenant: record.DefaultTenant, Queue: "q"}
			if _, err := b.Propose(t.Context(), command.KindConfigure, cmd.Append(nil)); err != nil {
				t.Fatal(err)
			}
			if _, got := poppedMessages(t, <-done); got != "1" || time.Since(start) > 0 {
				t.Errorf("%s: got %q after %s", target, got, time.Since(start))
			}
		})
	}
}

func TestNewGroupOnANodeThatIsBehindGetsNoOldMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, b := newManualFixture(t, command.Version10)
		b.onCatchUp = func() error {
			f.setOptions(t, "")
			f.pushIDs(t, "a", "old")
			return nil
		}
		done := f.startPop(t.Context(), "/queue/q?consumerGroup=g&subscriptionMode=new")
		f.pushIDs(t, "a", "new")
		if _, got := poppedMessages(t, <-done); got != "new" {
			t.Errorf("got %q", got)
		}
	})
}
