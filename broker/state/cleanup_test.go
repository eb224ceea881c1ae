package state_test

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"queen/broker/command"
	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/stages/record"
)

func secondsCmd(queue string, option uint64, seconds int64) command.Command {
	options := []command.Option{{Number: option, Type: command.TypeInt, Int: seconds}}
	return configureCmd(command.Configure{Queue: queue, Mode: command.Merge, Options: options})
}

func keepAliveCmd(tenant record.TenantID, group string, queues ...record.QueueID) command.Command {
	body := command.KeepAlive{Tenant: tenant, Group: group, Queues: queues}.Append(nil)
	return command.Command{Kind: command.KindKeepAlive, Body: body}
}

func (n *node) prepareCleanup(cursor *state.CleanupCursor) (c command.Command, more bool) {
	n.t.Helper()
	expire, more, err := n.PrepareCleanup(cursor)
	if err != nil {
		n.t.Fatal(err)
	}
	return command.Command{Kind: command.KindExpire, Body: expire.Append(nil)}, more
}

// cleanUp does what the leader does in one round, and returns the results of its commands.
func (n *node) cleanUp() (results []state.ExpireResult) {
	var cursor state.CleanupCursor
	for more := true; more; {
		var c command.Command
		c, more = n.prepareCleanup(&cursor)
		if len(c.Body) > 0 {
			results = append(results, n.apply(0, c)[0].(state.ExpireResult))
		}
	}
	return results
}

// tickSeconds advances both clocks.
func (n *node) tickSeconds(seconds int) {
	for range seconds {
		n.apply(n.Now()+1e6, tickCmd())
	}
}

// makeDeadLetters pushes records to a partition, and lets group g give them all up.
func (n *node) makeDeadLetters(queue string, count int) {
	var next uint32
	messages := make([]string, count)
	for i := range messages {
		messages[i] = "=1"
	}
	lease := messageID(uint32(n.Applied()))
	results := n.apply(0,
		pushCmd(&next, 0, item{queue: queue, partition: "p", messages: messages}),
		popCmd(queue, consume.Pop{Group: "g", Batch: count, Lease: lease}))
	claim := results[1].(*state.PopResult).Claims[0]
	acks := command.CursorAcks{Group: "g", Partition: claim.Partition.ID}
	for offset := claim.From; offset < claim.End; offset++ {
		acks.Acks = append(acks.Acks, consume.Ack{Offset: offset, Status: consume.DeadLetter})
	}
	n.apply(0, ackCmd(acks))
}

func TestOldDeadLettersAreRemovedInSteps(t *testing.T) {
	n := newLargeNode(t)
	n.apply(1e15, secondsCmd("large", command.OptDeadLetterRetentionSeconds, 60),
		secondsCmd("small", command.OptDeadLetterRetentionSeconds, 60))
	n.makeDeadLetters("large", 800)
	n.makeDeadLetters("small", 2)
	n.makeDeadLetters("without the option", 1)
	n.apply(1e15+30e6, tickCmd())
	n.makeDeadLetters("large", 3)
	n.requireCountsMatchEntries()
	if results := n.cleanUp(); len(results) > 0 {
		t.Fatalf("%d commands although no dead letter is old", len(results))
	}

	n.apply(1e15+61e6, tickCmd())
	var sizes []int
	for _, result := range n.cleanUp() {
		sizes = append(sizes, len(result.DeadLetters))
	}
	// The two queues share the first command.
	if fmt.Sprint(sizes) != "[258 512 32]" || n.countTable('E') != 4 || n.countTable('B') != 4 {
		t.Errorf("the commands have removed %v dead letters, and %d are left", sizes, n.countTable('E'))
	}
	n.requireCountsMatchEntries()

	n.cleanUp() // finds the oldest dead letter that is left
	if err := n.Flush(); err != nil {
		t.Fatal(err)
	}
	before := n.BlocksRead()
	if n.cleanUp(); n.BlocksRead() != before {
		t.Error("the search reads dead letters although the oldest is known to be too young")
	}
	n.apply(1e15+91e6, tickCmd())
	if n.cleanUp(); n.countTable('E') != 1 {
		t.Errorf("%d dead letters are left, want 1", n.countTable('E'))
	}
}

func TestExpireSparesWhatHasChangedSinceTheSearch(t *testing.T) {
	n := newNode(t)
	n.apply(1e15, secondsCmd("q", command.OptDeadLetterRetentionSeconds, 1),
		secondsCmd("q", command.OptGroupIdleSeconds, 1))
	n.makeDeadLetters("q", 1)
	n.apply(0, popCmd("q", consume.Pop{Group: "stray", Start: consume.FromNow, Batch: 1}))
	n.tickSeconds(72)
	expire, _ := n.prepareCleanup(&state.CleanupCursor{})
	n.apply(0, keepAliveCmd(tenantOne, "g", 1, 99), keepAliveCmd(record.TenantID{2}, "stray", 1),
		secondsCmd("q", command.OptDeadLetterRetentionSeconds, 3600))
	result := n.apply(0, expire)[0].(state.ExpireResult)
	if len(result.DeadLetters) != 0 || len(result.Groups) != 1 || result.Groups[0].Group != "stray" {
		t.Errorf("removed %+v, want only the group stray", result)
	}
}

func TestExpiredGroupNoLongerHoldsCompletedRetention(t *testing.T) {
	n := newNode(t)
	var next uint32
	n.apply(1e15, configureCmd(command.Configure{Queue: "q", Options: []command.Option{
		{Number: command.OptRetentionEnabled, Type: command.TypeBool, Bool: true},
		{Number: command.OptCompletedRetentionSeconds, Type: command.TypeInt, Int: 1},
		{Number: command.OptGroupIdleSeconds, Type: command.TypeInt, Int: 1},
	}}))
	for i := range command.MaxExpiredGroups + 1 {
		n.apply(0, popCmd("q", consume.Pop{Group: fmt.Sprint("stray", i), Batch: 1}))
	}
	n.apply(0, pushCmd(&next, 0, item{queue: "q", partition: "p", messages: []string{"=1"}}))

	n.tickSeconds(12)
	removed := n.apply(0, popCmd("q", consume.Pop{Group: "g", Batch: 1}), limitedRetainCmd(1))[1].(state.RetainResult)
	if len(removed) > 0 {
		t.Fatalf("removed %+v while the stray groups exist", removed)
	}

	if commands := len(n.cleanUp()); commands != 2 {
		t.Errorf("%d commands have deleted the groups", commands)
	}
	if removed := n.apply(0, limitedRetainCmd(1))[0].(state.RetainResult); len(removed) != 1 {
		t.Error("the completed record was not removed")
	}
}

func TestCountingMissedMessagesUsesTheBudgetOfRetention(t *testing.T) {
	const groups, appends = 128, 100
	for _, c := range []struct {
		name            string
		start           record.Micros
		removed, missed int64
	}{
		{name: "groups that are behind", removed: 20, missed: 20},
		{name: "groups that miss nothing", start: consume.FromNow, removed: appends},
	} {
		n := newNode(t)
		var next uint32
		commands := []command.Command{secondsCmd("q", command.OptMaxWaitTimeSeconds, 1)}
		for range appends {
			commands = append(commands, pushCmd(&next, 0, item{queue: "q", partition: "p", messages: []string{"=1"}}))
		}

		for i := range groups {
			pop := command.Pop{Tenant: tenantOne, Queue: "q", Partition: "none"}
			pop.Pop = consume.Pop{Group: fmt.Sprint(i), Start: c.start, Batch: 1, Partitions: 1}
			commands = append(commands, command.Command{Kind: command.KindPop, Body: pop.Append(nil)})
		}
		n.apply(1e15, commands...)

		retain := command.Retain{MaxAppends: appends, Queues: []record.QueueID{1}}
		result := n.apply(2e15, command.Command{Kind: command.KindRetain, Body: retain.Append(nil)})
		removed := result[0].(state.RetainResult)[0].Records
		n.read(func(r *state.Reader) {
			missed := r.Consumers(1).Group("7").Missed().Messages
			if removed != c.removed || missed != c.missed {
				t.Errorf("%s: %d removed and %d missed, want %d and %d", c.name, removed, missed, c.removed, c.missed)
			}
		})
	}
}

// The search for old dead letters starts at a point that is local to the leader, and a restarted
// node rebuilds the indexes that say which groups may miss messages.
func TestRestartedNodeExpiresAndMissesTheSame(t *testing.T) {
	w := &consumerWorkload{rng: rand.New(rand.NewPCG(1, 1))}
	leader := newNode(t)
	var cursor state.CleanupCursor
	var entries [][]byte
	var groups, letters, missed int

	for i := range 150 {
		now := record.Micros(1e15 + i*1_000_000)
		expire, _ := leader.prepareCleanup(&cursor)
		queue, rare := pickOne(w.rng, "a", "b"), fmt.Sprint("rare", w.rng.IntN(20))
		commands := []command.Command{expire, w.next(now), w.next(now), w.next(now), pickOne(w.rng,
			secondsCmd(queue, command.OptGroupIdleSeconds, 2),
			secondsCmd(queue, command.OptDeadLetterRetentionSeconds, 3),
			secondsCmd(queue, command.OptMaxWaitTimeSeconds, 5),
			popCmd(queue, consume.Pop{Group: rare, Batch: 1}),
			keepAliveCmd(tenantOne, rare, 1, 2),
		)}

		entries = append(entries, entry(now, commands...))
		for i, result := range leader.apply(now, commands...) {
			switch result := result.(type) {
			case *state.PopResult:
				w.notePop(commands[i], result)
			case state.ExpireResult:
				groups += len(result.Groups)
				letters += len(result.DeadLetters)
			}
		}
		leader.read(func(r *state.Reader) {
			_, total := r.MissedSince(now, 0)
			missed += total
		})
	}

	if groups == 0 || letters == 0 || missed == 0 {
		t.Fatalf("the workload has %d idle groups, %d old dead letters and %d misses", groups, letters, missed)
	}
	runCrashTest(t, 1, entries, (*state.State).DumpReplicated, 20, func(*node) {})
}

// notePop lets later acks refer to the claims of a pop.
func (w *consumerWorkload) notePop(c command.Command, result *state.PopResult) {
	pop, _ := command.DecodePop(c.Body)
	for _, claim := range result.Claims {
		acks := []consume.Ack{{Offset: claim.End - 1, Lease: pop.Lease}}
		w.delivered = append(w.delivered,
			command.CursorAcks{Group: pop.Group, Partition: claim.Partition.ID, Acks: acks})
	}
}
