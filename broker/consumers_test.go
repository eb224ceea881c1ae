package broker

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"queen/broker/command"
	"queen/broker/raftnode/raftlog"
	"queen/stages/record"
)

func startUpgradingCluster(t *testing.T) *testCluster {
	c := newCluster(t, 3)
	for id := 1; id <= 3; id++ {
		c.start(id, false)
	}
	c.waitReady(1, 2, 3)
	return c
}

func scheduleBody(t *testing.T, delay record.Micros) []byte {
	push, err := command.DecodePush(pushBody("orders", "p", 1, 1, 10))
	must(t, err)
	return command.Transaction{
		Tenant:    push.Tenant,
		Scheduled: push.Append(nil),
		Timers:    []command.TimerOp{{Queue: "orders", Key: "k", Delay: delay}},
	}.Append(nil)
}

func TestTimerThatFellDueDuringAnOutageFires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startUpgradingCluster(t)
		defer c.stopAll()
		c.propose(1, command.KindTransaction, scheduleBody(t, 60e6))
		time.Sleep(50 * time.Second)
		c.waitSameAppends(0, 1, 2, 3)
		c.stopAll()
		time.Sleep(time.Hour)
		c.start(2, false)
		c.start(3, false)
		c.waitReady(2, 3)
		c.waitSameAppends(1, 2, 3)
	})
}

func TestFullDiskRejectsOnlyTransactionsWithMessages(t *testing.T) {
	opts := diskOptions(t, t.TempDir())
	opts.DiskReserve = 1 << 62
	b := startBroker(t, opts)
	for _, body := range [][]byte{
		scheduleBody(t, 0),
		command.Transaction{Push: pushBody("orders", "p", 1, 1, 10)}.Append(nil),
	} {
		if _, err := b.Propose(t.Context(), command.KindTransaction, body); !errors.Is(err, raftlog.ErrDiskFull) {
			t.Errorf("a transaction with a message: %v", err)
		}
	}
	_, err := b.Propose(t.Context(), command.KindTransaction, command.Transaction{}.Append(nil))
	must(t, err)
}

func TestCatchUpSeesWhatAnotherNodeHasAcknowledged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startUpgradingCluster(t)
		defer c.stopAll()
		for i := range 9 {
			c.push(i%3+1, "p", uint64(i), 1, 10)
			other := (i+1)%3 + 1
			must(t, c.nodes[other].CatchUp(t.Context()))
			if got := len(c.appends(other, "orders")); got != i+1 {
				t.Fatalf("node %d has %d of %d pushes", other, got, i+1)
			}
		}
	})
}
