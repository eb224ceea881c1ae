package state_test

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/google/go-cmp/cmp"

	"queen/broker/command"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/broker/state/retention"
	"queen/internal/testutil/crashdisk"
	"queen/internal/testutil/statetest"
	"queen/stages/record"
)

// manyPartitions is more partitions than one sweep command can handle. A sweep command continues
// work that was too much for one raft entry.
const manyPartitions = 5000

// openLargeNode is openNode with segments of the usual size.
func openLargeNode(t testing.TB, fs *crashdisk.FS) *node { return openLargeNodeAt(t, fs, "state") }

func openLargeNodeAt(t testing.TB, fs *crashdisk.FS, stateDir string) *node {
	segments, err := segment.Open(segment.Options{FS: fs, Dir: "segments", Generation: 1})
	if err != nil {
		t.Fatal(err)
	}
	s, err := statetest.Open(state.Options{FS: fs, Dir: stateDir, Segments: segments,
		Fatal: func(err error) { t.Error(err) }})
	if err != nil {
		t.Fatal(err)
	}
	n := &node{t: t, fs: fs, segments: segments, State: s}
	t.Cleanup(n.close)
	return n
}

func newLargeNode(t *testing.T) *node {
	t.Parallel()
	n := openLargeNode(t, crashdisk.New())
	return n
}

// pushToEach returns a push with one record for each partition of queue q in the range [from, to).
func pushToEach(next *uint32, from, to int) command.Command {
	var items []item
	for p := from; p < to; p++ {
		items = append(items, item{queue: "q", partition: fmt.Sprint(p), messages: []string{"=x"}})
	}
	return pushCmd(next, 0, items...)
}

// sinkEntryCmd writes an entry of a sink for the queue q.
func sinkEntryCmd(sink, name, value string) command.Command {
	op := put("s3:"+sink+":q:"+name, value, 0)
	op.NS = state.SinkNamespace
	return kvCmd(op)
}

func startCmd(sink string) command.Command {
	return sinkEntryCmd(sink, "start", `{"start":"earliest","wait":0}`)
}

func sinkPointerCmd(sink string, k int, end record.Micros) command.Command {
	return sinkEntryCmd(sink, "committed", fmt.Sprintf(`{"k":%d,"tEnd":%d}`, k, end))
}

func limitedRetainCmd(queues ...record.QueueID) command.Command {
	retain := command.Retain{MaxAppends: command.DefaultMaxAppends, Queues: queues}
	return command.Command{Kind: command.KindRetain, Body: retain.Append(nil)}
}

// restarted returns a second node that starts from the flushed state of n.
func (n *node) restarted() *node {
	n.t.Helper()
	if err := n.Flush(); err != nil {
		n.t.Fatal(err)
	}
	return openLargeNode(n.t, n.fs.CrashClone(vfs.CrashCloneCfg{}))
}

// fromSnapshot returns a second node that starts from a checkpoint of n and n's segments, like a
// follower that has installed a snapshot.
func (n *node) fromSnapshot() *node {
	n.t.Helper()
	dir := fmt.Sprint("snapshot-", n.Applied())
	if err := n.Checkpoint(dir); err != nil {
		n.t.Fatal(err)
	}
	return openLargeNodeAt(n.t, n.fs.CrashClone(vfs.CrashCloneCfg{}), dir)
}

// sweep applies sweep commands for as long as the state asks for them, and returns the number of
// commands.
func (n *node) sweep(at record.Micros) (commands int) {
	select {
	case <-n.SweepDue():
	default:
	}
	for n.apply(at, tickCmd()); len(n.SweepDue()) > 0; commands++ {
		<-n.SweepDue()
		n.apply(at, command.Command{Kind: command.KindSweep})
	}
	return commands
}

func requireSameEntries(t *testing.T, a, b *node) {
	t.Helper()
	x, xErr := a.DumpReplicated()
	y, yErr := b.DumpReplicated()
	if err := errors.Join(xErr, yErr); err != nil || x != y {
		t.Fatalf("the nodes differ (%v)", err)
	}
}

func (n *node) lostRanges(sink string) (lost []record.Range, err error) {
	n.read(func(r *state.Reader) {
		lost, err = readLostRanges(r, tenantOne, sink, "q", retention.Forever)
	})
	return lost, err
}

func TestConfigureEndsManyDelaysInLaterEntries(t *testing.T) {
	n, next := newLargeNode(t), uint32(0)
	delay := func(seconds int64) command.Command {
		return configureCmd(command.Configure{Queue: "q", Options: []command.Option{
			{Number: command.OptDelayedProcessing, Type: command.TypeInt, Int: seconds},
		}})
	}
	ready := func(n *node) (count int) {
		n.read(func(r *state.Reader) { count = r.Consumers(1).Group("g").NumReady() })
		return count
	}

	n.apply(1, delay(3600), pushToEach(&next, 0, manyPartitions), popCmd("q", consume.Pop{Group: "g", Batch: 1}))
	for ready(n) > 0 {
		n.apply(1, popCmd("q", consume.Pop{Group: "g", Batch: 1}))
	}

	n.apply(1, delay(0), command.Command{Kind: command.KindSweep})
	if got := ready(n); got != 4096 {
		t.Errorf("%d delays have ended after one sweep command", got)
	}

	other := n.restarted()
	for _, n := range []*node{n, other} {
		if commands := n.sweep(1); commands != 1 || ready(n) != manyPartitions {
			t.Errorf("%d partitions are ready after %d more commands", ready(n), commands)
		}
	}
	requireSameEntries(t, n, other)
}

func TestExpiredLeasesAskForMoreEntries(t *testing.T) {
	n, next := newLargeNode(t), uint32(0)
	n.apply(1, pushToEach(&next, 0, 2048))
	for i := range uint32(2048 / consume.MaxPartitions) {
		pop := consume.Pop{Group: "g", Batch: 100, Partitions: 64, Lease: messageID(i + 1), LeaseTime: 1000}
		n.apply(1, popCmd("q", pop))
	}
	if commands := n.sweep(1_000_000); commands != 3 {
		t.Errorf("%d sweep commands after the first 512 of 2,048 leases, want 3", commands)
	}
}

func TestCommitDeletesManyLostRangesInLaterEntries(t *testing.T) {
	const hour = record.Micros(3600_000_000)
	n, next := newLargeNode(t), uint32(0)
	n.apply(1, mirroredQueueCmds()...)
	n.apply(hour, pushToEach(&next, 0, manyPartitions))
	n.apply(3*hour, retainFirstQueueCmd(), intentCmd(1, 2*hour), pushToEach(&next, 10, 12))
	n.apply(4*hour, retainFirstQueueCmd(), pointerCmd(1, 2*hour))
	if _, err := n.lostRanges("s"); !errors.Is(err, state.ErrLossesPending) {
		t.Fatalf("listing after the commit: %v", err)
	}
	n.apply(4*hour, pushToEach(&next, 0, 1)) // the sweep has already passed partition 0
	n.apply(5*hour, retainFirstQueueCmd())

	other := n.restarted()
	for _, n := range []*node{n, other} {
		commands := n.sweep(5 * hour)
		lost, err := n.lostRanges("s")
		want := []record.Range{
			{Partition: "0", From: 1, To: 1}, {Partition: "10", From: 1, To: 1}, {Partition: "11", From: 1, To: 1},
		}
		if diff := cmp.Diff(want, lost); commands != 1 || err != nil || diff != "" {
			t.Errorf("after %d sweep commands: %v %s", commands, err, diff)
		}
		n.read(func(r *state.Reader) {
			if l := r.Losses(tenantOne, "s", "q"); l.Records != 3 || l.First != 3*hour+2 {
				t.Errorf("losses: %+v", l)
			}
		})
	}
	requireSameEntries(t, n, other)
}

func TestDeleteRecordsAtMost1000PartitionsPerEntry(t *testing.T) {
	const partitions = 2500
	n, next := newLargeNode(t), uint32(0)
	n.apply(1, pushToEach(&next, 0, partitions))
	n.apply(1, registerCmd("s"), startCmd("s"), intentCmd(1, n.Now()+1))
	n.apply(1, pushToEach(&next, 0, partitions))
	atOnce := n.restarted()
	atOnce.apply(1, deleteAtOnceCmd("q"))

	result := n.apply(1, deleteCmd("q"))[0].(*state.DeleteResult)
	other := n.restarted()
	for _, want := range []int64{1000, 2000} {
		n.read(func(r *state.Reader) {
			if got := r.Losses(tenantOne, "s", "q").Records; got != want || len(r.UnfinishedDeletes()) != 1 {
				t.Errorf("%d losses are recorded, want %d", got, want)
			}
		})
		requireSameEntries(t, n, other)
		for _, n := range []*node{n, other} {
			n.apply(1, limitedRetainCmd(1))
		}
		atOnce.apply(1, tickCmd())
	}
	requireSameEntries(t, n, other)

	// The loss tallies have the same count, but another time and version.
	got, err := n.lostRanges("s")
	want, wantErr := atOnce.lostRanges("s")
	if len(want) != partitions || !slices.Equal(got, want) || errors.Join(err, wantErr) != nil {
		t.Errorf("%d lost ranges (%v) differ from the %d of a single command (%v)", len(got), err, len(want), wantErr)
	}
	if len(result.Rest) != 1 || (<-result.Rest)[0].Records != partitions {
		t.Error("the result of the delete does not have all losses")
	}
}

// startDeleteWithTwoSinks pushes two records to each of 1,200 partitions, and then applies a delete
// command that cannot finish in one raft entry. The sink "behind" has read nothing. The sink
// "ahead" has read the first record of each partition.
func startDeleteWithTwoSinks(t *testing.T) (*node, *state.DeleteResult) {
	n, next := newLargeNode(t), uint32(0)
	n.apply(1, pushToEach(&next, 0, 1200))
	n.apply(1, registerCmd("ahead", "behind"), startCmd("ahead"), startCmd("behind"))
	n.apply(1, sinkPointerCmd("ahead", 1, n.Now()+1))
	n.apply(1, pushToEach(&next, 0, 1200))
	return n, n.apply(1, deleteCmd("q"))[0].(*state.DeleteResult)
}

// finishDeleteWithTwoSinks applies the two retain commands that are left, and checks the losses.
func (n *node) finishDeleteWithTwoSinks() {
	n.t.Helper()
	firstLost := map[string]int64{"behind": 0, "ahead": 1}
	for range 2 {
		for sink := range firstLost {
			if _, err := n.lostRanges(sink); !errors.Is(err, state.ErrLossesPending) {
				n.t.Errorf("listing of %s during the delete: %v", sink, err)
			}
		}
		n.apply(1, limitedRetainCmd(1))
	}

	for sink, from := range firstLost {
		lost, err := n.lostRanges(sink)
		if err != nil || len(lost) != 1200 {
			n.t.Fatalf("%s has %d lost ranges: %v", sink, len(lost), err)
		}
		for i, l := range lost {
			isRepeated := i > 0 && l.Partition == lost[i-1].Partition
			if l.From != from || l.To != 1 || isRepeated {
				n.t.Fatalf("%s has lost %v, want the offsets %d to 1 of each partition", sink, l, from)
			}
		}
	}
}

func TestContinuedDeleteRecordsLossesFromThePositionOfEachSink(t *testing.T) {
	n, result := startDeleteWithTwoSinks(t)
	n.finishDeleteWithTwoSinks()
	if len(result.Rest) != 1 || (<-result.Rest)[0].Records != 2400 {
		t.Error("the result of the delete does not have the losses of the sink that is behind")
	}
}

func TestDeleteContinuesFromASnapshot(t *testing.T) {
	n, _ := startDeleteWithTwoSinks(t)
	follower := n.fromSnapshot()
	n.finishDeleteWithTwoSinks()
	follower.finishDeleteWithTwoSinks()
	requireSameEntries(t, n, follower)
}

func TestEntryMakesAtMost4096DeadLetters(t *testing.T) {
	const count = 4100
	n, next := newLargeNode(t), uint32(0)
	messages := make([]string, count)
	acks := command.CursorAcks{Group: "g", Partition: 1}
	for i := range messages {
		messages[i] = "=x"
		acks.Acks = append(acks.Acks, consume.Ack{Offset: int64(i), Status: consume.DeadLetter})
	}
	n.apply(1, pushCmd(&next, 0, item{queue: "q", partition: "p", messages: messages}))
	n.apply(1, popCmd("q", consume.Pop{Group: "g", Batch: count, Lease: messageID(1)}))

	results := n.apply(1, ackCmd(acks))[0].(state.AckResults)[0]
	made := 0
	for results[made].DeadLettered && made < count-1 {
		made++
	}
	if made < 4000 || made > 4096 || results[made].Rejection != consume.Overloaded {
		t.Errorf("%d dead letters, then %+v", made, results[made])
	}
}

func TestOpenWindowKeepsOneDeletedQueueOfAName(t *testing.T) {
	n, next := openLargeNode(t, crashdisk.New()), uint32(0)
	n.apply(1, pushToEach(&next, 0, 1))
	n.apply(1, registerCmd("s"), startCmd("s"), intentCmd(1, n.Now()+1))
	for range 10 {
		n.apply(1, deleteCmd("q"), pushToEach(&next, 0, 1))
	}
	n.read(func(r *state.Reader) {
		kept := r.HiddenQueueIDs(tenantOne)
		lost := r.Losses(tenantOne, "s", "q").Records
		if len(kept) != 1 || kept[0] != 1 || lost != 9 {
			t.Errorf("the queues %v are kept, and %d records are lost", kept, lost)
		}
	})
}
