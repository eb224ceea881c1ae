package state_test

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"

	"queen/broker/command"
	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

// replayCmd replays a dead letter to a partition, for one group.
func replayCmd(next *uint32, letter consume.LetterID, queue, partition, group string) command.Command {
	return transactionCmd(command.Transaction{
		Push:        pushCmd(next, 0, item{queue: queue, partition: partition, messages: []string{"=1"}}).Body,
		DeadLetters: []consume.LetterID{letter},
		Addressee:   group,
	})
}

// replayNode has the queue q, with ID 1 and the partition p. Its dead letters come from another
// queue, so that a test is free to choose each record of q.
type replayNode struct {
	*node
	next    uint32
	letters []consume.LetterID
}

func newReplayNode(t *testing.T, letters int, pops ...consume.Pop) *replayNode {
	n := &replayNode{node: newNode(t)}
	for _, pop := range pops {
		pop.Batch = 1
		n.apply(1e15, popCmd("q", pop))
	}

	acks := command.CursorAcks{Group: "g", Partition: 1}
	for offset := range int64(letters) {
		acks.Acks = append(acks.Acks, consume.Ack{Offset: offset, Status: consume.DeadLetter})
	}
	n.apply(1e15,
		pushCmd(&n.next, 0, item{queue: "source", partition: "p", messages: slices.Repeat([]string{"=1"}, letters)}),
		popCmd("source", consume.Pop{Group: "g", Batch: letters, Lease: consume.LeaseID{1}}),
		ackCmd(acks))

	n.read(func(r *state.Reader) {
		list, err := consume.ListLetters(r.Entries(), consume.LetterID{Queue: 2, Sequence: math.MaxUint64}, letters)
		if err != nil {
			t.Fatal(err)
		}
		for _, l := range list {
			n.letters = append(n.letters, l.ID)
		}
	})
	return n
}

// appendRecords appends one record to q for each character. A dot is an ordinary record, and a
// letter is a record for the group with that name.
func (n *replayNode) appendRecords(records string) {
	n.t.Helper()
	for _, c := range records {
		if c == '.' {
			n.apply(1e15, pushCmd(&n.next, 0, item{queue: "q", partition: "p", messages: []string{"=1"}}))
			continue
		}
		result := n.apply(1e15, replayCmd(&n.next, n.letters[0], "q", "p", string(c)))[0].(*state.TransactionResult)
		if result.Rollback != 0 {
			n.t.Fatalf("replay: rollback %d", result.Rollback)
		}
		n.letters = n.letters[1:]
	}
}

// drain pops until the group gets nothing, and returns the claims. A pop with a lease is repeated,
// and is completed by an ack of its last message.
func (n *replayNode) drain(pop consume.Pop, leased bool) (claims []consume.Claim) {
	n.t.Helper()
	for {
		if leased {
			n.next++
			pop.Lease = messageID(n.next)
		}
		popped := n.apply(1e15, popCmd("q", pop))[0].(*state.PopResult).Claims
		if len(popped) == 0 {
			return claims
		}

		claim := popped[0]
		claims = append(claims, claim)
		if !leased {
			continue
		}

		acks := []consume.Ack{{Offset: claim.End - 1, Lease: pop.Lease}}
		results := n.apply(1e15,
			popCmd("q", pop), ackCmd(command.CursorAcks{Group: pop.Group, Partition: claim.Partition.ID, Acks: acks}))
		if again := results[0].(*state.PopResult).Claims; !reflect.DeepEqual(again, popped) {
			n.t.Fatalf("the repeated pop got %+v, want %+v", again, popped)
		}
	}
}

func (n *replayNode) expectClaims(group, want string) {
	n.t.Helper()
	var got []string
	for _, c := range n.drain(consume.Pop{Group: group, Batch: 1000}, true) {
		got = append(got, fmt.Sprintf("%d-%d", c.From, c.End))
	}
	if strings.Join(got, " ") != want {
		n.t.Errorf("group %s got %q, want %q", group, got, want)
	}
}

// expectCaughtUp checks that a group shows no consumer lag, holds back no retention, and gives a
// waiting pop no reason to propose a command.
func (n *replayNode) expectCaughtUp(group string) {
	n.t.Helper()
	n.read(func(r *state.Reader) {
		g := r.Consumers(1).Group(group)
		p := g.Progress(0)
		if g.HasBacklog() || g.NumReady() > 0 || p.Next != r.PartitionAt(1, 0).Next || p.StalledSince != 0 {
			n.t.Errorf("group %s has not caught up: %+v", group, p)
		}
	})
}

// entries returns the replicated entries of a table.
func (n *replayNode) entries(table byte) (entries []string) {
	n.t.Helper()
	_, err := n.ScanReplicated(func(key, value []byte) {
		if key[0] == table {
			entries = append(entries, fmt.Sprintf("%x = %x", key, value))
		}
	})
	if err != nil {
		n.t.Fatal(err)
	}
	return entries
}

func groupPops(names ...string) (pops []consume.Pop) {
	for _, name := range names {
		pops = append(pops, consume.Pop{Group: name})
	}
	return pops
}

func TestEachGroupGetsOrdinaryRecordsAndItsOwnReplays(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 1))
	turns := rounds.Of(300, 30)
	n := newReplayNode(t, 12*turns, append(groupPops("a", "b", "c"), consume.Pop{Group: "n", Conflation: true})...)
	var log string
	completed := make(map[string]int) // by group: the length of log when the group last caught up

	for range turns {
		var records string
		for range 1 + rng.IntN(4) {
			records += strings.Repeat(pickOne(rng, ".", "a", "b", "n"), 1+rng.IntN(3))
		}
		n.appendRecords(records)
		log += records

		group := pickOne(rng, "a", "b", "c", "n")
		var got, want []int64
		for offset := completed[group]; offset < len(log); offset++ {
			if log[offset] == '.' || log[offset] == group[0] {
				want = append(want, int64(offset))
			}
		}
		if group == "n" {
			want = want[max(len(want)-1, 0):]
		}

		pop := consume.Pop{Group: group, Batch: pickOne(rng, 2, 100), MaxBytes: pickOne[int64](rng, 0, 250)}
		for _, c := range n.drain(pop, rng.IntN(2) == 0) {
			for offset := c.From; offset < c.End; offset++ {
				got = append(got, offset)
			}
		}
		if !slices.Equal(got, want) {
			t.Fatalf("group %s got %v of %q, want %v", group, got, log, want)
		}

		n.expectCaughtUp(group)
		completed[group] = len(log)
	}
}

func TestConflationDeliversTheNewestMessageOfItsGroup(t *testing.T) {
	for records, want := range map[string]string{
		"..aaa": "1-2", ".ananaaaaa": "4-5", "naaaa": "0-1", ".an": "2-3", "na.a": "2-3", "aaa": "",
	} {
		n := newReplayNode(t, 10, consume.Pop{Group: "a"}, consume.Pop{Group: "n", Conflation: true})
		n.appendRecords(records)
		n.expectClaims("n", want)
		n.expectCaughtUp("n")
	}
}

func TestBulkReplayCostsOtherGroupsOneStep(t *testing.T) {
	n := newReplayNode(t, 301, groupPops("a", "b", "idle", "behind")...)
	n.appendRecords(".a")
	n.expectClaims("idle", "0-1")
	cursors := n.entries('C')
	n.appendRecords(strings.Repeat("ab", 150))
	n.expectCaughtUp("idle")
	if !slices.Equal(n.entries('C'), cursors) {
		t.Error("the replays have rewritten a cursor")
	}
	n.appendRecords(".")
	n.expectClaims("idle", "302-303")
	n.expectClaims("behind", "0-1 302-303")
	n.read(func(r *state.Reader) {
		if got := r.Consumers(1).Consumed(); got != 4 {
			t.Errorf("%d messages count as consumed, want 4", got)
		}
	})
}

func TestAddresseeOfEachAppend(t *testing.T) {
	n := newReplayNode(t, 3, groupPops("a", "b")...)
	n.appendRecords(".ab.a.")
	var got string
	n.read(func(r *state.Reader) {
		for h, err := range r.Segments(1).Headers(0, math.MaxInt64) {
			group, lookupErr := r.Consumers(1).Addressee(r.Entries(), h)
			if err != nil || lookupErr != nil {
				t.Fatal(err, lookupErr)
			}
			got += cmp.Or(group, ".")
		}
	})
	if got != ".ab.a." {
		t.Errorf("addressees: %s", got)
	}
}

func TestClaimExaminesALimitedNumberOfRuns(t *testing.T) {
	n := newReplayNode(t, 20, groupPops("a")...)
	n.appendRecords(strings.Repeat(".a", 20))
	n.expectClaims("a", "0-32 32-40")
}

func TestLaterGroupAndSeekGetTheOriginalButNotTheCopy(t *testing.T) {
	n := newReplayNode(t, 3, groupPops("a", "b")...)
	n.appendRecords("a.aa.")
	n.expectClaims("later", "1-2 4-5")
	n.expectClaims("b", "1-2 4-5")
	for _, partition := range []string{"", "p"} {
		seek := command.Group{Tenant: tenantOne, Queue: "q", Group: "b", Partition: partition}
		n.apply(1e15, command.Command{Kind: command.KindGroup, Body: seek.Append(nil)})
		n.expectClaims("b", "1-2 4-5")
	}
	n.expectClaims("a", "0-5")
}

func TestDelayedMessageIsNotDeliveredWithAReplayBeforeIt(t *testing.T) {
	n := newReplayNode(t, 2, groupPops("a", "b")...)
	n.apply(1e15, configureCmd(command.Configure{Queue: "q", Options: parseOptions("delayedProcessing 10")}))
	n.appendRecords(".a")
	n.apply(1e15+6e6, tickCmd())
	n.appendRecords("a.")
	n.expectClaims("b", "")
	n.apply(1e15+11e6, tickCmd())
	n.expectClaims("b", "0-1")
	n.expectClaims("a", "0-2")
	n.apply(1e15+17e6, tickCmd())
	n.expectClaims("b", "3-4")
	n.expectClaims("a", "2-4")
}

func TestAddressesGoWithTheirRecords(t *testing.T) {
	n := newReplayNode(t, 8, groupPops("a", "b")...)
	options := parseOptions("retentionEnabled true\ncompletedRetentionSeconds 1")
	n.apply(1e15, configureCmd(command.Configure{Queue: "q", Options: options}))
	retain := command.Retain{MaxAppends: 100, Queues: []record.QueueID{1}}.Append(nil)

	retainAt := func(at record.Micros, wantRemoved int64) {
		t.Helper()
		result := n.apply(at, command.Command{Kind: command.KindRetain, Body: retain})[0].(state.RetainResult)
		if len(result) != 1 || result[0].Records != wantRemoved {
			t.Fatalf("retention removed %+v, want %d records", result, wantRemoved)
		}
	}

	// addressBytes returns the part of the tenant's stored records that is not in segments.
	addressBytes := func() int64 {
		storage, err := n.Storage(context.Background(), tenantOne, 0)
		if err != nil {
			t.Fatal(err)
		}
		n.read(func(r *state.Reader) {
			for _, id := range r.QueueIDs() {
				size, err := r.Segments(id).AppendsSize(r.Removed(id).Below)
				if err != nil {
					t.Error(err)
				}
				storage.Records -= size
			}
		})
		return storage.Records
	}

	// Group b never pops. That does not hold back the records for group a.
	n.appendRecords("aaa")
	n.popClaims(consume.Pop{Group: "a", Batch: 2})
	retainAt(1e15+5e6, 2)

	n.appendRecords(".aa.b")
	n.expectClaims("later", "3-4 6-7") // the first run has lost its beginning
	n.expectClaims("a", "2-7")
	n.expectClaims("b", "3-4 6-8")
	if addressBytes() <= 0 {
		t.Error("the addresses do not count as stored bytes")
	}

	retainAt(1e15+10e6, 6)
	if left := n.entries('r'); len(left) > 0 || addressBytes() != 0 {
		t.Errorf("retention has left %d bytes: %q", addressBytes(), left)
	}

	n.appendRecords("a.b")
	n.expectClaims("a", "8-10")
	n.apply(1e15, deleteCmd("q"))
	if left := n.entries('r'); len(left) > 0 {
		t.Errorf("the delete has left %q", left)
	}
}

func TestAddresseeNeedsExactlyOneRecord(t *testing.T) {
	var next uint32
	c := transactionCmd(command.Transaction{
		Push:        pushCmd(&next, 0, item{queue: "q", partition: "p", messages: []string{"=1", "=2"}}).Body,
		DeadLetters: []consume.LetterID{{}},
		Addressee:   "g",
	})
	if _, err := newNode(t).Check(c.Kind, c.Body); err == nil {
		t.Error("two addressed records were accepted")
	}
}

// replayLetters returns commands that replay some of a node's dead letters, each for its group.
func (w *consumerWorkload) replayLetters(n *node) (commands []command.Command) {
	n.read(func(r *state.Reader) {
		for _, queue := range r.Queues(tenantOne) {
			from := consume.LetterID{Queue: queue.ID, Sequence: math.MaxUint64}
			letters, err := consume.ListLetters(r.Entries(), from, 3)
			if err != nil {
				n.t.Fatal(err)
			}
			for _, l := range letters {
				partition := fmt.Sprint("p", pickOne(w.rng, 1, 1, 1, 5))
				commands = append(commands, replayCmd(&w.messages, l.ID, queue.Name, partition, l.Group))
			}
		}
	})
	return commands
}
