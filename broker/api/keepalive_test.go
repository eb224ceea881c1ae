package api

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"queen/broker/command"
	"queen/broker/protocol"
	"queen/broker/raftnode"
	"queen/broker/state"
)

// newExpiryFixture returns a fixture whose queue q has these options.
func newExpiryFixture(t *testing.T, options string) *fixture {
	f := newFixture(t, nil)
	f.setOptions(t, options)
	return f
}

// passSeconds lets time pass on both clocks, and then removes idle groups as the leader does.
func (f *fixture) passSeconds(t *testing.T, seconds int) {
	t.Helper()
	f.run(t, seconds-1, command.KindTick, nil)
	expire, _, err := f.st.PrepareCleanup(&state.CleanupCursor{})
	if err != nil {
		t.Fatal(err)
	}
	f.run(t, 1, command.KindExpire, expire.Append(nil))
}

func (f *fixture) listGroups(t *testing.T) []protocol.GroupInfo {
	t.Helper()
	return decodeAs[[]protocol.GroupInfo](t, f.expect(t, 200, "GET", "/api/v1/consumer-groups", ""))
}

func TestGroupExpiresOnlyIfNobodyUsesIt(t *testing.T) {
	const query = "?consumerGroup=g&subscriptionMode=all&batch=1"
	for _, c := range []struct {
		name, options string
		use           string // a request that is sent every 15 s, or else "push" or "ack"
		expires       bool
	}{
		{name: "unused", expires: true},
		{name: "only pushes", use: "push", expires: true},
		{name: "only reads of its lag", use: "GET consumer-groups/g", expires: true},
		{name: "pops of another group", use: "GET pop/queue/q?consumerGroup=other", expires: true},
		{name: "a lease that has expired", options: `,"leaseTime":1`, use: "lease", expires: true},
		{name: "a lease that is held", options: `,"leaseTime":3600`, use: "lease"},
		{name: "late acks", options: `,"leaseTime":1`, use: "ack"},
		{name: "pops of delayed messages", options: `,"delayedProcessing":3600`, use: "GET pop/queue/q" + query},
		{name: "pops of a quiet partition", use: "GET pop/queue/q/partition/quiet" + query},
		{name: "pops by namespace", options: `,"delayedProcessing":3600`, use: "GET pop" + query + "&namespace=q"},
		{name: "seeks", use: "POST consumer-groups/g/queues/q/seek"},
		{name: "seeks in a partition", use: "POST consumer-groups/g/queues/q/partitions/a/seek"},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := newExpiryFixture(t, `"groupIdleSeconds":20`+c.options)
			f.pop(t, query, "")
			f.pushIDs(t, "a", "0", "1", "2", "3")

			var leased []popped
			if c.use == "lease" || c.use == "ack" {
				leased = f.pop(t, "?consumerGroup=g", "0 1 2 3")
			}

			for i := range 4 {
				method, path, isRequest := strings.Cut(c.use, " ")
				switch {
				case isRequest:
					f.do(method, "/api/v1/"+path, nil)
				case c.use == "push":
					f.pushIDs(t, "a", fmt.Sprint("more", i))
				case c.use == "ack":
					leased[i].LeaseID = ""
					f.ack(t, "ok", leased[i].as("completed"))
				}

				f.passSeconds(t, 15)
				expired := f.do("GET", "/api/v1/consumer-groups/g", nil).Code == 404
				if (expired && (i == 0 || !c.expires)) || (!expired && i == 3 && c.expires) {
					t.Fatalf("after %d s, expired is %v", 15*(i+1), expired)
				}
			}
		})
	}
}

func TestWaitingPopKeepsItsGroup(t *testing.T) {
	for _, before := range []string{`"groupIdleSeconds":1`, `"groupIdleSeconds":0`} {
		synctest.Test(t, func(t *testing.T) {
			f := newExpiryFixture(t, before)
			f.pop(t, "?consumerGroup=g", "")
			f.run(t, 10, command.KindTick, nil)
			waiting := f.startPop(t.Context(), "/queue/q?consumerGroup=g&timeout=60000&autoAck=true")
			f.setOptions(t, `"groupIdleSeconds":1`)
			f.passSeconds(t, 58)
			f.pushIDs(t, "a", "1")
			if _, got := poppedMessages(t, <-waiting); got != "1" {
				t.Errorf("with %s when the pop began, it got %q", before, got)
			}
		})
	}
}

// laggingBroker is a follower that applies the entries that it lacks only in CatchUp.
type laggingBroker struct {
	Broker
	catchUp func(context.Context) error
}

func (b *laggingBroker) CatchUp(ctx context.Context) error { return b.catchUp(ctx) }

// newLaggingFixture returns a fixture whose queue q has the group g, which can expire.
func newLaggingFixture(t *testing.T) (*fixture, *laggingBroker) {
	follower := &laggingBroker{catchUp: func(context.Context) error { return nil }}
	f := newFixture(t, func(o *options) {
		follower.Broker = o.Broker
		o.Broker = follower
	})
	f.setOptions(t, `"groupIdleSeconds":20`)
	f.pop(t, "?consumerGroup=g", "")
	return f, follower
}

func TestPopOnALaggingFollowerKeepsItsGroup(t *testing.T) {
	for _, query := range []string{"", "&wait=true&timeout=1000"} {
		synctest.Test(t, func(t *testing.T) {
			f, follower := newLaggingFixture(t)
			follower.catchUp = func(context.Context) error {
				f.run(t, 25, command.KindTick, nil)
				return nil
			}
			f.pop(t, "?consumerGroup=g"+query, "")
			follower.catchUp = func(context.Context) error { return nil }
			f.passSeconds(t, 20)
			if len(f.listGroups(t)) != 1 {
				t.Errorf("the group has expired after a pop with %q", query)
			}
		})
	}
}

func TestWaitingPopEndsInTimeIfItsNodeCannotCatchUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, follower := newLaggingFixture(t)
		follower.catchUp = func(ctx context.Context) error {
			<-ctx.Done()
			return ctx.Err()
		}
		start := time.Now()
		w := <-f.startPop(t.Context(), "/queue/q?consumerGroup=g&timeout=1000")
		if took := time.Since(start); w.Code < 500 || took > time.Second+popGrace {
			t.Errorf("status %d after %v", w.Code, took)
		}
	})
}

func TestClockJumpExpiresNoGroup(t *testing.T) {
	f := newExpiryFixture(t, `"groupIdleSeconds":1`)
	f.pop(t, "?consumerGroup=g", "")
	f.clock += 365 * 24 * 3600 * 1_000_000
	f.passSeconds(t, 2)
	if len(f.listGroups(t)) != 1 {
		t.Error("the group has expired")
	}
}

func TestPollingManyQuietQueuesTakesOneCommand(t *testing.T) {
	const pop = "/api/v1/pop?namespace=ns&consumerGroup=g"
	f := newExpiryFixture(t, "")
	for i := range 5 {
		f.expect(t, 200, "POST", "/api/v1/configure", fmt.Sprintf(`{"queue":"ns.%d","groupIdleSeconds":100}`, i))
	}
	f.expect(t, 204, "GET", pop, "")
	f.passSeconds(t, 20)

	f.proposeErr = raftnode.ErrNoLeader
	f.expect(t, 503, "GET", pop, "") // 204 would say that the groups are safe
	f.proposeErr = nil
	f.proposed = 0
	for range 3 {
		f.expect(t, 204, "GET", pop, "")
	}
	if f.proposed != 1 {
		t.Errorf("three pops have proposed %d commands", f.proposed)
	}
	f.passSeconds(t, 100)
	if groups := f.listGroups(t); len(groups) != 5 {
		t.Errorf("%d of 5 groups are left", len(groups))
	}
}

// The group expires in ns.a and stays in ns.b, which it has joined later.
func TestExpiredNamespaceGroupStartsWhenItJoinedTheRemainingQueue(t *testing.T) {
	f := newExpiryFixture(t, "")
	pop := func(want string) {
		t.Helper()
		w := f.do("GET", "/api/v1/pop?namespace=ns&consumerGroup=g&subscriptionMode=new&batch=10&autoAck=true", nil)
		if _, got := poppedMessages(t, w); got != want {
			t.Fatalf("the pop got %q, want %q", got, want)
		}
	}
	push := func(id string) {
		item := fmt.Sprintf(`{"queue":"ns.a","transactionId":%q,"payload":1}`, id)
		f.expect(t, 201, "POST", "/api/v1/push", `{"items":[`+item+`]}`)
	}

	f.expect(t, 200, "POST", "/api/v1/configure", `{"queue":"ns.a","groupIdleSeconds":20}`)
	pop("")
	push("skipped")
	f.expect(t, 204, "GET", "/api/v1/pop/queue/ns.b?consumerGroup=g", "")
	push("waiting")

	f.passSeconds(t, 100)
	pop("waiting")
	f.passSeconds(t, 100)
	pop("waiting")
}
