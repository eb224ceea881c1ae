package state_test

import (
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/broker/command"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/broker/state/kv"
	"queen/internal/testutil/rounds"
	"queen/internal/testutil/statetest"
	"queen/stages/record"
)

func popCmd(queue string, pop consume.Pop) command.Command {
	pop.Partitions = max(pop.Partitions, 1)
	body := command.Pop{Tenant: tenantOne, Queue: queue, Pop: pop}.Append(nil)
	return command.Command{Kind: command.KindPop, Body: body}
}

func ackCmd(cursors ...command.CursorAcks) command.Command {
	return command.Command{Kind: command.KindAck, Body: command.Ack{Tenant: tenantOne, Cursors: cursors}.Append(nil)}
}

func transactionCmd(t command.Transaction) command.Command {
	t.Tenant = tenantOne
	return command.Command{Kind: command.KindTransaction, Body: t.Append(nil)}
}

// consumerWorkload makes random commands of all kinds that concern consumers. It builds its acks
// from the results of earlier pops, so that most acks are valid. A claim is the range of offsets
// that a pop delivers from one partition.
type consumerWorkload struct {
	rng       *rand.Rand
	messages  uint32
	leases    uint32
	delivered []command.CursorAcks // an ack for the last message of each claim so far
}

func pickOne[T any](rng *rand.Rand, values ...T) T { return values[rng.IntN(len(values))] }

func (w *consumerWorkload) push(queue string) command.Command {
	id := func() string { return fmt.Sprintf("t%d=%0100d", w.rng.IntN(3000), 1) }
	return pushCmd(&w.messages, 0, item{
		queue:     queue,
		partition: fmt.Sprint("p", w.rng.IntN(5)),
		messages:  []string{id(), id(), id()}[:1+w.rng.IntN(3)],
	})
}

func (w *consumerWorkload) acks() []command.CursorAcks {
	if len(w.delivered) == 0 {
		return nil
	}
	c := pickOne(w.rng, w.delivered[max(len(w.delivered)-3, 0):]...)
	ack := c.Acks[0]
	ack.Offset = max(ack.Offset-int64(w.rng.IntN(5)/3), 0)
	ack.Status = pickOne(w.rng, consume.Completed, consume.Completed, consume.Failed, consume.Retry, consume.DeadLetter)
	c.Acks = []consume.Ack{ack}
	return []command.CursorAcks{c}
}

func (w *consumerWorkload) next(now record.Micros) command.Command {
	rng := w.rng
	queue, group := pickOne(rng, "a", "b"), pickOne(rng, "g", "h", "i")
	start := pickOne(rng, 0, consume.FromNow, now-5_000_000, now+2_000_000)

	switch n := rng.IntN(100); {
	case n < 27:
		return w.push(queue)
	case n < 55:
		pop := consume.Pop{Group: group, Start: start, Conflation: group == "i", Batch: 1 + rng.IntN(4), Partitions: 2}
		w.leases += uint32(min(rng.IntN(10), 1))
		// A pop without a lease acks automatically. A pop that repeats the previous lease ID is a
		// retry.
		if rng.IntN(8) > 0 {
			pop.Lease = messageID(w.leases + 1)
			pop.LeaseTime = 4_000_000
		}
		return popCmd(queue, pop)
	case n < 75:
		return ackCmd(w.acks()...)
	case n < 80:
		return transactionCmd(command.Transaction{Acks: w.acks(), Push: w.push(queue).Body})
	case n < 85:
		op := command.TimerOp{Queue: queue, Key: pickOne(rng, "x", "y"), Cancel: n == 80}
		op.Delay = record.Micros(rng.IntN(3e6))
		return transactionCmd(command.Transaction{Scheduled: w.push(queue).Body, Timers: []command.TimerOp{op}})
	case n < 88:
		return command.Command{Kind: command.KindFire}
	case n < 90:
		lease := command.Lease{Tenant: tenantOne, ID: messageID(w.leases)}
		lease.Duration = pickOne[record.Micros](rng, 0, 9e6)
		return command.Command{Kind: command.KindLease, Body: lease.Append(nil)}
	case n < 92:
		change := command.Group{Tenant: tenantOne, Queue: queue, Group: group, Delete: rng.IntN(3) == 0, To: start}
		change.Partition = pickOne(rng, "", "p1")
		return command.Command{Kind: command.KindGroup, Body: change.Append(nil)}
	case n < 95:
		option := func(number uint64, values ...int64) command.Option {
			return command.Option{Number: number, Type: command.TypeInt, Int: pickOne(rng, values...)}
		}
		return configureCmd(command.Configure{Queue: queue, Options: []command.Option{
			option(command.OptRetryLimit, 0, 1, 3),
			option(command.OptRetryDelay, 0, 700, 2000),
			option(command.OptRetryDelayMax, 0, 3000),
			option(command.OptDeliveryLimit, 0, 1, 1, 1, 2),
			option(command.OptDelayedProcessing, 0, 0, 3),
			option(command.OptWindowBuffer, 0, 0, 1),
			{Number: command.OptRetentionEnabled, Type: command.TypeBool, Bool: true},
			option(command.OptRetentionSeconds, 0, 8),
			option(command.OptCompletedRetentionSeconds, 0, 1),
		}})
	case n == 99 && rng.IntN(3) == 0:
		return deleteCmd(queue)
	}

	retain := command.Retain{MaxAppends: 20, Queues: []record.QueueID{1, 2, 3, 4, 5, 6}}
	return command.Command{Kind: command.KindRetain, Body: retain.Append(nil)}
}

// consumerEntries returns a raft log of consumerWorkload.
func consumerEntries(t *testing.T, seed uint64, count int) (entries [][]byte) {
	w := &consumerWorkload{rng: rand.New(rand.NewPCG(seed, 1))}
	n := newNode(t)
	deadLetters := 0
	replays := 0

	for i := range count {
		now := record.Micros(1e15 + i*500_000)
		var commands []command.Command
		for range 1 + w.rng.IntN(4) {
			commands = append(commands, w.next(now))
		}
		for i := range commands {
			if commands[i].Kind == command.KindFire {
				commands[i] = n.prepareFire(n.Now())
			}
		}
		if i%10 == 9 {
			commands = append(w.replayLetters(n), commands...)
		}

		entries = append(entries, entry(now, commands...))
		for i, result := range n.apply(now, commands...) {
			switch result := result.(type) {
			case *state.PopResult:
				w.notePop(commands[i], result)
			case *state.TransactionResult:
				replays += result.DeadLetters
			case state.AckResults:
				if len(result) > 0 && result[0][0].DeadLettered {
					deadLetters++
				}
			}
		}
	}

	if len(w.delivered) < count/5 || replays == 0 {
		t.Fatalf("the workload has only %d claims, %d dead letters and %d replays",
			len(w.delivered), deadLetters, replays)
	}
	return entries
}

// A restarted node rebuilds its in-memory consumer indexes from pebble. If the rebuilt indexes
// differed from those of a node that kept running, pops would claim different partitions, and the
// two nodes would diverge.
func TestRestartedNodeMakesTheSameClaims(t *testing.T) {
	for seed := range uint64(rounds.Of(8, 2)) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			runCrashTest(t, seed, consumerEntries(t, seed, 250), (*state.State).DumpReplicated, 20, func(n *node) {
				if _, err := n.Reclaim(); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

// deadLetterFirst returns an ack of group g that turns the first message of the first partition
// into a dead letter.
func deadLetterFirst(lease consume.LeaseID) command.CursorAcks {
	return command.CursorAcks{Group: "g", Partition: 1, Acks: []consume.Ack{{Lease: lease, Status: consume.DeadLetter}}}
}

func TestPushPopAndDeadLetterInOneEntry(t *testing.T) {
	n := newNode(t)
	var next uint32
	lease := consume.LeaseID{1}
	results := n.apply(1e15,
		pushCmd(&next, 0, item{queue: "q", partition: "p", messages: []string{"a=1"}}),
		pushCmd(&next, 0, item{queue: "q", partition: "p", messages: []string{"b=2"}}),
		popCmd("q", consume.Pop{Group: "g", Batch: 1, Lease: lease}),
		ackCmd(deadLetterFirst(lease)),
		popCmd("q", consume.Pop{Group: "g", Batch: 5}))
	if ack := results[3].(state.AckResults)[0][0]; !ack.DeadLettered || !ack.Released {
		t.Errorf("ack: %+v", ack)
	}
	if claims := results[4].(*state.PopResult).Claims; len(claims) != 1 || claims[0].From != 1 || claims[0].End != 2 {
		t.Errorf("second pop: %+v", claims)
	}
}

func TestRolledBackTransactionChangesNothing(t *testing.T) {
	lease := consume.LeaseID{1}
	for want, spoil := range map[state.Rollback]func(*command.Transaction, *uint32){
		state.RollbackAck:   func(tx *command.Transaction, _ *uint32) { tx.Acks[0].Acks[0].Lease[0]++ },
		state.RollbackLease: func(tx *command.Transaction, _ *uint32) { tx.Leases = []consume.LeaseID{{2}} },
		state.RollbackDuplicate: func(tx *command.Transaction, next *uint32) {
			tx.Push = pushCmd(next, 0,
				item{queue: "new", partition: "p", messages: []string{"b=1"}},
				item{queue: "q", partition: "p", messages: []string{"c=1", "a=1"}}).Body
		},
		state.RollbackDeadLetter: func(tx *command.Transaction, _ *uint32) {
			tx.DeadLetters = []consume.LetterID{{Queue: 1, Sequence: 7}}
		},
		state.RollbackKV: func(tx *command.Transaction, _ *uint32) {
			check := kv.Op{Kind: kv.Check, NS: "n", Key: "z", Expect: new(uint64(9)), Required: true}
			tx.KV = kvCmd(put("a", "1", 0), check).Body
		},
	} {
		n, idle := newNode(t), newNode(t)
		var next uint32
		setup := []command.Command{
			pushCmd(&next, 0, item{queue: "q", partition: "p", messages: []string{"a=1"}}),
			popCmd("q", consume.Pop{Group: "g", Batch: 1, Lease: lease}),
		}
		n.apply(1e15, setup...)
		idle.apply(1e15, setup...)

		tx := command.Transaction{
			Acks:      []command.CursorAcks{deadLetterFirst(lease)},
			Push:      pushCmd(&next, 0, item{queue: "new", partition: "p", messages: []string{"b=1"}}).Body,
			KV:        kvCmd(put("a", "1", 0)).Body,
			Scheduled: pushCmd(&next, 0, item{queue: "later", partition: "p", messages: []string{"d=1"}}).Body,
			Timers:    []command.TimerOp{{Queue: "later", Key: "k"}},
		}
		valid := transactionCmd(tx)

		spoil(&tx, &next)
		if got := n.apply(1e15, transactionCmd(tx))[0].(*state.TransactionResult).Rollback; got != want {
			t.Errorf("rollback %d, want %d", got, want)
		}
		idle.apply(1e15, tickCmd())
		got, _ := n.DumpReplicated()
		if unchanged, _ := idle.DumpReplicated(); got != unchanged || n.dump() != idle.dump() {
			t.Errorf("rollback %d changed the state:\n%s\nwant\n%s", want, got, unchanged)
		}

		if got := n.apply(1e15, valid)[0].(*state.TransactionResult).Rollback; got != 0 {
			t.Errorf("after rollback %d, the valid transaction has rollback %d", want, got)
		}
	}
}

func TestReadsOfPopAndAckDoNotGrowWithTheBacklog(t *testing.T) {
	indexBytes := func(appends int) int64 {
		var read atomic.Int64
		segments, err := segment.Open(segment.Options{
			FS: countingFS{vfs.NewMem(), &read}, Dir: "segments", SealBytes: 16 << 10, Generation: 1,
		})
		if err != nil {
			t.Fatal(err)
		}
		s, err := statetest.Open(state.Options{FS: vfs.NewMem(), Dir: "state", Segments: segments,
			Fatal: func(error) {}})
		if err != nil {
			t.Fatal(err)
		}
		n := &node{t: t, segments: segments, State: s}
		defer n.close()

		var next uint32
		for i := range appends {
			n.apply(1e15, pushCmd(&next, 0, item{queue: "q", partition: fmt.Sprint(i % 4), messages: []string{"=1"}}))
		}

		// Begin in the middle, so that a search from either end would be long.
		start := record.Micros(1e15 + appends/2)
		read.Store(0)
		for i := range 40 {
			lease := messageID(uint32(i + 1))
			pop := n.apply(1e15, popCmd("q", consume.Pop{Group: "g", Start: start, Batch: 10, Lease: lease}))
			claim := pop[0].(*state.PopResult).Claims[0]
			acks := []consume.Ack{{Offset: claim.End - 1, Lease: lease}}
			n.apply(1e15, ackCmd(command.CursorAcks{Group: "g", Partition: claim.Partition.ID, Acks: acks}))
		}
		return read.Load()
	}

	if small, large := indexBytes(2000), indexBytes(20_000); small == 0 || large > small*3/2 {
		t.Errorf("%d bytes of index were read with a short backlog, %d with ten times as much", small, large)
	}
}
