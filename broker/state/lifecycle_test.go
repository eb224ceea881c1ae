package state_test

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"queen/broker/command"
	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/internal/testutil/crashdisk"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

// lifecycleWorkload is consumerWorkload on queues that have all options for retries, expiry and
// size limits at once. It builds its commands from the state of a leader.
type lifecycleWorkload struct {
	consumerWorkload
	leader    *node
	cleanup   state.CleanupCursor
	sinkSteps map[string]uint64

	partitions map[record.PartitionID]bool // the partitions that a pop has claimed from
	seen       map[string]int              // how often each feature had an effect
}

func (w *lifecycleWorkload) configure(queue string) command.Command {
	option := func(number uint64, values ...int64) command.Option {
		return command.Option{Number: number, Type: command.TypeInt, Int: pickOne(w.rng, values...)}
	}
	return configureCmd(command.Configure{Queue: queue, Options: []command.Option{
		{Number: command.OptRetentionEnabled, Type: command.TypeBool, Bool: true},
		{Number: command.OptRemoveEmptyPartitions, Type: command.TypeBool, Bool: true},
		option(command.OptRetentionSeconds, 6, 20),
		option(command.OptRetentionBytes, 600, 2000),
		option(command.OptCompletedRetentionSeconds, 0, 1),
		option(command.OptDedupWindowSeconds, 0, 3),
		option(command.OptDelayedProcessing, 0, 0, 0, 1),
		option(command.OptRetryLimit, 1, 3),
		option(command.OptRetryDelay, 700, 1500),
		option(command.OptRetryDelayMax, 3000),
		option(command.OptDeliveryLimit, 1, 2),
		option(command.OptGroupIdleSeconds, 2),
		option(command.OptDeadLetterRetentionSeconds, 4, 12),
	}})
}

// consumerCommand returns a command of consumerWorkload that leaves the options as they are.
func (w *lifecycleWorkload) consumerCommand(now record.Micros) command.Command {
	switch c := w.next(now); c.Kind {
	case command.KindConfigure:
		return tickCmd()
	case command.KindFire:
		return w.leader.prepareFire(w.leader.Now())
	default:
		return c
	}
}

// lifecycleCommands returns commands that concern the options of a lifecycleWorkload.
func (w *lifecycleWorkload) lifecycleCommands(now record.Micros) []command.Command {
	queue := pickOne(w.rng, "a", "b")
	rare := fmt.Sprint("rare", w.rng.IntN(30))
	var ids []record.QueueID
	w.leader.read(func(r *state.Reader) { ids = r.QueueIDs() })
	expire, _ := w.leader.prepareCleanup(&w.cleanup)
	order := item{queue: queue, partition: fmt.Sprint("order-", w.rng.IntN(20)), messages: []string{"=1"}}
	retain := command.Retain{MaxAppends: 1 + w.rng.Uint64N(60), Queues: append(ids, 1000)}
	commands := []command.Command{
		{Kind: command.KindRetain, Body: retain.Append(nil)},
		sinkStep(w.rng, pickOne(w.rng, "s", "s", "t"), queue, now, w.sinkSteps),
		expire,
	}

	switch n := w.rng.IntN(20); {
	case n < 5:
		return append(commands, pushCmd(&w.messages, 0, order))
	case n < 9:
		return append(commands, w.configure(queue))
	case n < 13:
		return append(commands, w.replayLetters(w.leader)...)
	case n < 16:
		return append(commands, popCmd(queue, consume.Pop{Group: rare, Batch: 1}))
	case n < 18:
		return append(commands, keepAliveCmd(tenantOne, rare, ids...), command.Command{Kind: command.KindSweep})
	case n < 19:
		defaults := state.DefaultRetention{Seconds: w.rng.Int64N(9), Bytes: w.rng.Int64N(2000)}
		return append(commands, command.Command{Kind: command.KindKV, Body: defaults.Command().Append(nil)})
	}
	return append(commands, registerCmd(pickOne(w.rng, "s", "s", "t")))
}

// noteResults counts the effects of a raft entry that the leader has applied.
func (w *lifecycleWorkload) noteResults(commands []command.Command, results []any, now record.Micros) {
	for i, result := range results {
		switch result := result.(type) {
		case *state.PopResult:
			w.notePop(commands[i], result)
			for _, claim := range result.Claims {
				w.partitions[claim.Partition.ID] = true
				if claim.Exhausted {
					w.seen["exhausted message"]++
				}
			}
		case *state.TransactionResult:
			w.seen["replay"] += result.DeadLetters
		case state.ExpireResult:
			w.seen["idle group"] += len(result.Groups)
			w.seen["old dead letter"] += len(result.DeadLetters)
		}
	}

	w.leader.read(func(r *state.Reader) {
		_, groups := r.MissedSince(now, 0)
		w.seen["missed message"] += groups
		for id := range w.partitions {
			if _, ok := r.Locate(tenantOne, id); !ok {
				delete(w.partitions, id)
				w.seen["removed partition"]++
			}
		}
	})
}

// runLifecycle applies a random raft log to a leader, and to a follower that often restarts and
// deletes segment files. The two states must be equal after each raft entry. runLifecycle returns
// the raft log, and adds the features that had an effect to seen.
func runLifecycle(t *testing.T, seed uint64, count int, seen map[string]int) (entries [][]byte) {
	w := &lifecycleWorkload{
		consumerWorkload: consumerWorkload{rng: rand.New(rand.NewPCG(seed, 3))},
		leader:           newNode(t),
		sinkSteps:        make(map[string]uint64),
		partitions:       make(map[record.PartitionID]bool),
		seen:             seen,
	}
	follower := openNode(t, crashdisk.New(), 1)
	defer func() { follower.close() }()

	const configureAt = 10
	now := record.Micros(1e15)
	for i := range count {
		now += atSecond(1)
		if w.rng.IntN(60) == 0 {
			now += atSecond(15) // counts as a jump of the clock
		}

		var commands []command.Command
		for range 2 + w.rng.IntN(4) {
			commands = append(commands, w.consumerCommand(now))
		}
		switch {
		case i == 0:
			commands = []command.Command{registerCmd("s")}
		case i == configureAt:
			commands = append(commands, w.configure("a"), w.configure("b"))
		case i > configureAt:
			commands = append(commands, w.lifecycleCommands(now)...)
			w.rng.Shuffle(len(commands), func(i, j int) { commands[i], commands[j] = commands[j], commands[i] })
		}

		entries = append(entries, entry(now, commands...))
		w.noteResults(commands, w.leader.apply(now, commands...), now)
		follower.apply(now, commands...)
		requireSameEntries(t, w.leader, follower)

		if w.rng.IntN(15) == 0 {
			follower.close()
			follower = openNode(t, follower.fs, uint32(i+2))
			if _, err := follower.Reclaim(); err != nil {
				t.Fatal(err)
			}
		}
	}
	return entries
}

func TestAllLifecycleOptionsTogetherKeepNodesEqual(t *testing.T) {
	seen := make(map[string]int)
	for seed := range uint64(rounds.Of(5, 1)) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			entries := runLifecycle(t, seed, rounds.Of(300, 80), seen)
			if !rounds.Long() || seed > 0 {
				return
			}
			runCrashTest(t, seed, entries[:150], (*state.State).DumpReplicated, 5, func(n *node) {
				if _, err := n.Reclaim(); err != nil {
					t.Error(err)
				}
			})
		})
	}

	if !rounds.Long() { // one short run may lack the rare effects
		return
	}
	for _, effect := range []string{
		"exhausted message", "replay", "idle group", "old dead letter", "missed message", "removed partition",
	} {
		if seen[effect] == 0 {
			t.Errorf("the workload has no %s: %v", effect, seen)
		}
	}
}
