package api

import (
	"strings"
	"testing"

	"queen/broker/command"
)

// groupPops has a pop of the group g on each route. All of them find the partition a of the queue q.
var groupPops = []string{
	"/api/v1/pop/queue/q?consumerGroup=g",
	"/api/v1/pop/queue/q/partition/a?consumerGroup=g",
	"/api/v1/pop?namespace=q&consumerGroup=g",
}

func (f *fixture) expectPop(t *testing.T, target, want string) {
	t.Helper()
	if _, got := poppedMessages(t, f.do("GET", target+"&autoAck=true", nil)); got != want {
		t.Errorf("%s returned %q, want %q", target, got, want)
	}
}

func TestGroupWithoutAModeGetsEveryMessage(t *testing.T) {
	const ids = "1 2 3 4 5"
	for name, before := range map[string]func(f *fixture, target string){
		"the producer starts first": func(*fixture, string) {},
		"the queue is created again": func(f *fixture, target string) {
			f.setOptions(t, "")
			f.expectPop(t, target, "")
			f.contains(t, 200, "DELETE resources/queues/q", "")
		},
		"the group polls before the queue exists": func(f *fixture, target string) {
			f.expectPop(t, target, "")
			f.expectQueues(t, "")
		},
	} {
		for _, target := range groupPops {
			t.Log(name)
			f, _ := newManualFixture(t, command.MaxClusterVersion)
			before(f, target)
			f.setOptions(t, "")
			f.pushIDs(t, "a", strings.Fields(ids)...)
			f.expectPop(t, target, ids)
		}
	}
}

func TestCompletedRetentionKeepsTheBacklogOfANewGroup(t *testing.T) {
	f := newFixture(t, nil)
	f.setOptions(t, `"retentionEnabled":true,"completedRetentionSeconds":1`)
	f.pushIDs(t, "a", "1", "2", "3")
	f.pop(t, "?consumerGroup=g&batch=1&autoAck=true", "1")
	f.retain(t)
	f.pop(t, "?consumerGroup=g&autoAck=true", "2 3")
	f.retain(t)
	f.contains(t, 200, "GET resources/queues/q", "", `"totals":{"total":0,`)
}

func TestDefaultModeAppliesOnlyIfAFirstPopHasNone(t *testing.T) {
	for _, target := range groupPops {
		f := newFixture(t, func(o *options) { o.SubscriptionMode = "new" })
		f.pushIDs(t, "a", "old")
		f.expectPop(t, target, "")
		f.expectPop(t, target+"2&subscriptionMode=all", "old")
		f.pop(t, "", "old") // the default group

		f = newFixture(t, nil)
		f.pushIDs(t, "a", "old")
		f.expectPop(t, target+"&subscriptionMode=new", "")
		f.pushIDs(t, "a", "new")
		f.expectPop(t, target, "new")
	}
}
