package broker

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"queen/broker/command"
	"queen/broker/state"
	"queen/broker/state/consume"
)

func TestRemovalsAreLoggedWithoutAFlood(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log lockedBuffer
		c := newCluster(t, 1)
		c.configure = func(_ int, opts *Options) {
			opts.Log = zerolog.New(&log)
		}
		c.start(1, false)
		defer c.stopAll()
		c.waitReady(1)

		b := c.nodes[1]
		push, err := command.DecodePush(pushBody("q", "p", 0, 1, 10))
		must(t, err)
		tenant := push.Tenant

		configure := command.Configure{Tenant: tenant, Queue: "q", Options: []command.Option{
			{Number: command.OptMaxWaitTimeSeconds, Type: command.TypeInt, Int: 1},
			{Number: command.OptGroupIdleSeconds, Type: command.TypeInt, Int: 30},
			{Number: command.OptDeadLetterRetentionSeconds, Type: command.TypeInt, Int: 1},
		}}
		c.propose(1, command.KindConfigure, configure.Append(nil))
		pop := command.Pop{Tenant: tenant, Queue: "q", Pop: consume.Pop{Group: "stray", Batch: 1, Partitions: 1}}
		c.propose(1, command.KindPop, pop.Append(nil))

		// Every 5 s, the stray group misses a message, and the group g makes a dead letter.
		pop.Group = "g"
		for i := range 14 {
			mustPush(t, b, "q", "p", uint64(i), 1)
			pop.Lease = consume.LeaseID{byte(i + 1)}
			response, err := b.Propose(t.Context(), command.KindPop, pop.Append(nil))
			must(t, err)

			claim := response.(*state.PopResult).Claims[0]
			acks := []consume.Ack{{Offset: claim.From, Status: consume.DeadLetter}}
			cursor := command.CursorAcks{Group: "g", Partition: claim.Partition.ID, Acks: acks}
			ack := command.Ack{Tenant: tenant, Cursors: []command.CursorAcks{cursor}}
			c.propose(1, command.KindAck, ack.Append(nil))
			time.Sleep(5 * time.Second)
		}

		for _, text := range []string{
			`"queue":"q","group":"stray","idle_seconds":30,"missed_total":`,
			`"queue":"q","group":"stray","missed_total":`,
			`"queue":"q","dead_letters":`,
		} {
			if n := strings.Count(log.String(), text); n < 1 || n > 2 {
				t.Errorf("%d lines in 70 s have %s:\n%s", n, text, log.String())
			}
		}
	})
}
