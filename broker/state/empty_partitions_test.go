package state_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"queen/broker/command"
	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/internal/testutil/crashdisk"
	"queen/internal/testutil/heaptest"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

// churnFixture has a queue q whose records expire after 10 s, and whose empty partitions are
// removed. Its times are in seconds.
type churnFixture struct {
	*node
	nextID uint32
}

func atSecond(n int) record.Micros { return record.Micros(n) * 1_000_000 }

func churnOptionsCmd(queue string, retentionSeconds, dedupSeconds int64) command.Command {
	return configureCmd(command.Configure{Queue: queue, Options: []command.Option{
		{Number: command.OptRetentionEnabled, Type: command.TypeBool, Bool: true},
		{Number: command.OptRetentionSeconds, Type: command.TypeInt, Int: retentionSeconds},
		{Number: command.OptDedupWindowSeconds, Type: command.TypeInt, Int: dedupSeconds},
		{Number: command.OptRemoveEmptyPartitions, Type: command.TypeBool, Bool: true},
	}})
}

func newChurnFixture(t *testing.T) *churnFixture {
	f := &churnFixture{node: openLargeNode(t, crashdisk.New())}
	f.apply(1, churnOptionsCmd("q", 10, 0))
	return f
}

func (f *churnFixture) push(second int, partitions ...string) *state.PushResult {
	var items []item
	for _, p := range partitions {
		items = append(items, item{queue: "q", partition: p, messages: []string{"id=1"}})
	}
	return f.apply(atSecond(second), pushCmd(&f.nextID, 0, items...))[0].(*state.PushResult)
}

func (f *churnFixture) pop(second int, pop consume.Pop) []consume.Claim {
	pop.Batch = max(pop.Batch, 1)
	return f.apply(atSecond(second), popCmd("q", pop))[0].(*state.PopResult).Claims
}

// retain applies retain commands for as long as the queue is due, and returns their number.
func (f *churnFixture) retain(second int) (commands int) {
	f.t.Helper()
	f.apply(atSecond(second), tickCmd())
	for ; commands < 100; commands++ {
		var due []record.QueueID
		var err error
		f.read(func(r *state.Reader) { due, _, err = r.DueForRetention(1, 1) })
		if err != nil {
			f.t.Fatal(err)
		}
		if len(due) == 0 {
			return commands
		}
		f.apply(atSecond(second), limitedRetainCmd(due...))
	}
	f.t.Fatal("the queue stays due")
	return commands
}

func (f *churnFixture) requirePartitions(want string) {
	f.t.Helper()
	var names []string
	f.read(func(r *state.Reader) {
		page, _ := r.Partitions(1, 0, record.Beginning, 100)
		for _, p := range page {
			names = append(names, p.Name)
		}
	})
	if got := strings.Join(names, " "); got != want {
		f.t.Fatalf("the partitions are %q, want %q", got, want)
	}
}

func (f *churnFixture) restart() { f.node = f.restarted() }

func TestRemovedPartitionStartsAgainForEveryGroup(t *testing.T) {
	f := newChurnFixture(t)
	f.push(1, "a", "b")
	f.push(2, "a")
	f.pop(3, consume.Pop{Group: "caught up", Batch: 10, Partitions: 2})
	f.pop(3, consume.Pop{Group: "behind"})
	f.pop(3, consume.Pop{Group: "from now", Start: consume.FromNow})
	f.push(15, "b")
	f.retain(20)
	f.requirePartitions("b")

	lateAck := command.CursorAcks{Group: "behind", Partition: 1, Acks: []consume.Ack{{Offset: 0}}}
	if base := f.push(21, "a").Appends[0].Base; base != 0 {
		t.Errorf("the new partition starts at offset %d", base)
	}
	results := f.apply(atSecond(21), ackCmd(lateAck))[0].(state.AckResults)
	if got := results[0][0]; got.Rejection != consume.InvalidLease {
		t.Errorf("an ack for the old partition: %+v", got)
	}

	for _, n := range []*churnFixture{{node: f.restarted()}, f} {
		for _, group := range []string{"caught up", "behind", "from now"} {
			var got []string
			for _, c := range n.pop(22, consume.Pop{Group: group, Batch: 10, Partitions: 2}) {
				got = append(got, fmt.Sprintf("%s (ID %d) %d-%d", c.Partition.Name, c.Partition.ID, c.From, c.End))
			}
			slices.Sort(got)
			if want := []string{"a (ID 3) 0-1", "b (ID 2) 1-2"}; !slices.Equal(got, want) {
				t.Errorf("group %q got %q, want %q", group, got, want)
			}
		}
	}
}

func TestEmptyPartitionStaysWithoutTheOption(t *testing.T) {
	f := newChurnFixture(t)
	off := command.Option{Number: command.OptRemoveEmptyPartitions, Type: command.TypeBool}
	f.apply(1, configureCmd(command.Configure{Queue: "q", Options: []command.Option{off}}))
	f.push(1, "a")
	f.retain(20)
	f.requirePartitions("a")
}

func TestEmptyPartitionStaysForTheDedupWindow(t *testing.T) {
	f := newChurnFixture(t)
	f.apply(1, churnOptionsCmd("q", 10, 60))
	f.push(1, "a")
	f.retain(60)
	if repeated := f.push(60, "a"); len(repeated.Appends[0].Duplicates) != 1 {
		t.Errorf("a repeated push was stored: %+v", repeated)
	}
	f.retain(62)
	f.requirePartitions("")
}

func TestEmptyPartitionStaysForLeasesDeadLettersAndTimers(t *testing.T) {
	f := newChurnFixture(t)
	f.push(1, "unused", "dead", "leased")
	lease := messageID(1)
	f.pop(2, consume.Pop{Group: "g"})
	f.pop(2, consume.Pop{Group: "g", Batch: 2, Partitions: 2, Lease: lease, LeaseTime: atSecond(100)})

	ack := func(partition record.PartitionID, status consume.Status) command.Command {
		acks := []consume.Ack{{Lease: lease, Status: status}}
		return ackCmd(command.CursorAcks{Group: "g", Partition: partition, Acks: acks})
	}
	schedule := func(key, partition string) command.Command {
		push := pushCmd(&f.nextID, 0, item{queue: "q", partition: partition, messages: []string{"=1"}})
		op := command.TimerOp{Queue: "q", Key: key, Delay: atSecond(50)}
		return transactionCmd(command.Transaction{Scheduled: push.Body, Timers: []command.TimerOp{op}})
	}

	f.apply(atSecond(3), ack(2, consume.DeadLetter), schedule("k", "replaced"), schedule("k", "timer"))
	f.retain(20)
	f.requirePartitions("dead leased timer")

	f.restart()
	f.retain(21)
	f.requirePartitions("dead leased timer")

	f.apply(atSecond(22), ack(3, consume.Completed))
	f.retain(22)
	f.requirePartitions("dead timer")

	var letters []consume.Letter
	f.read(func(r *state.Reader) {
		letters, _ = consume.ListLetters(r.Entries(), consume.LetterID{Queue: 1, Sequence: 1 << 62}, 1)
	})
	f.apply(atSecond(23), transactionCmd(command.Transaction{DeadLetters: []consume.LetterID{letters[0].ID}}))
	f.retain(23)
	f.requirePartitions("timer")

	f.fireAll(atSecond(60))
	f.retain(80)
	f.requirePartitions("")
	for _, table := range "PRCa" {
		if n := f.countTable(byte(table)); n > 0 {
			t.Errorf("table %c has %d entries left", table, n)
		}
	}
}

func TestEmptyPartitionStaysUntilTheSinkHasCommittedOrListedIt(t *testing.T) {
	f := newChurnFixture(t)
	// This sink is registered, so it covers the queue.
	f.apply(1, registerCmd("s"), startCmd("s"))
	f.push(1, "mirrored")
	f.apply(atSecond(2), intentCmd(1, atSecond(2)), pointerCmd(1, atSecond(2)))
	f.push(3, "open")
	f.apply(atSecond(4), intentCmd(2, atSecond(4)))
	f.retain(20)
	f.requirePartitions("open")

	f.push(21, "lost")
	f.retain(40)
	f.requirePartitions("open lost")
	f.apply(atSecond(41), pointerCmd(2, atSecond(4)))
	f.retain(41)
	f.requirePartitions("lost")

	f.apply(atSecond(42), intentCmd(3, atSecond(42)))
	f.retain(42)
	f.requirePartitions("lost")
	f.apply(atSecond(43), pointerCmd(3, atSecond(42)))
	f.retain(43)
	f.requirePartitions("")
}

// The sink s has entries but no registration, so it is retired.
func TestRetiredSinkKeepsOnlyThePartitionsOfItsOpenWindow(t *testing.T) {
	f := newChurnFixture(t)
	f.apply(1, startCmd("s"))
	f.push(1, "open")
	f.apply(atSecond(2), intentCmd(1, atSecond(2)))
	f.push(3, "lost")
	f.retain(20)
	f.push(21, "lost")
	f.retain(40)
	f.requirePartitions("open")
	lost, err := f.lostRanges("s")
	if want := []record.Range{{Partition: "lost"}, {Partition: "lost"}}; err != nil || !slices.Equal(lost, want) {
		t.Errorf("lost ranges %v (%v), want offset 0 of both partitions named lost", lost, err)
	}
}

// The sink never commits its window, and no other record expires.
func TestExpiredRecordsOfAnOpenWindowAreNotDelivered(t *testing.T) {
	f := newChurnFixture(t)
	f.apply(1, startCmd("s"))
	f.push(1, "open")
	f.apply(atSecond(2), intentCmd(1, atSecond(2)))
	f.retain(20)
	f.requirePartitions("open")
	if claims := f.pop(21, consume.Pop{Group: "g"}); len(claims) > 0 {
		t.Errorf("a group got %+v after the retention had ended", claims)
	}
}

// The registered sink stops the cutoff at its position, so the window of the retired sink s covers all that
// is below the cutoff. A command at version 8 must keep its effect, which is none.
func TestExpiredRecordsAreNotDeliveredIfAnOpenWindowReachesTheCutoff(t *testing.T) {
	for version, want := range map[int]int{command.Version9 - 1: 1, command.Version9: 0} {
		f := &churnFixture{node: openLargeNode(t, crashdisk.New())}
		bootstrap := command.Bootstrap{ClusterID: [16]byte{1}, Version: version}
		f.apply(1, command.Command{Kind: command.KindBootstrap, Body: bootstrap.Append(nil)})
		f.apply(2, churnOptionsCmd("q", 10, 0), startCmd("s"), registerCmd("registered"),
			sinkEntryCmd("registered", "start", `{"start":"earliest","wait":3600000000}`))
		f.push(1, "open")
		f.apply(atSecond(2), intentCmd(1, atSecond(2)), sinkPointerCmd("registered", 1, atSecond(2)))

		f.retain(20)
		f.apply(atSecond(20), limitedRetainCmd(1))
		f.requirePartitions("open")
		if claims := f.pop(21, consume.Pop{Group: "g"}); len(claims) != want {
			t.Errorf("version %d: a group got %+v", version, claims)
		}
	}
}

// A retired sink may never list its lost ranges, so the ranges must not grow with each partition
// that the queue has ever had.
func TestRetiredSinkHasBoundedLostRanges(t *testing.T) {
	rounds.Slow(t)
	f := newChurnFixture(t)
	f.apply(1, startCmd("s"))
	f.push(1, "listed")
	f.retain(20)
	f.apply(atSecond(21), intentCmd(1, atSecond(21)))
	large := item{queue: "q", partition: "stays", messages: slices.Repeat([]string{"=1"}, state.MaxNamedLosses)}
	f.apply(atSecond(22), pushCmd(&f.nextID, 0, large))

	for round := range 5 {
		second := 30 + 20*round
		f.apply(atSecond(second), pushToEach(&f.nextID, 0, 5))
		f.apply(atSecond(second+1), pushToEach(&f.nextID, 3, 8))
		f.push(second+14, "stays")
		f.retain(second + 15)
		f.requirePartitions("stays")
	}

	want := []record.Range{
		{From: 0, To: 48}, {From: 49, To: 49}, {Partition: "listed"},
		{Partition: "stays", To: state.MaxNamedLosses + 3},
	}
	restarted := f.restarted()
	for _, n := range []*node{f.node, restarted} {
		if lost, err := n.lostRanges("s"); err != nil || !slices.Equal(lost, want) {
			t.Fatalf("lost ranges %v (%v), want %v", lost, err, want)
		}
	}

	// The sink comes back, and commits windows that each list a part of the ranges.
	for i, step := range []struct {
		end  int
		left int64
	}{{end: 21, left: state.MaxNamedLosses + 54}, {end: 100, left: 1}, {end: 200, left: 0}} {
		for _, n := range []*node{f.node, restarted} {
			n.apply(atSecond(200), intentCmd(i+1, atSecond(step.end)), pointerCmd(i+1, atSecond(step.end)))
			if left := n.lostRecords("s"); left != step.left {
				t.Errorf("%d lost records are left after window %d, want %d", left, i+1, step.left)
			}
		}
		requireSameEntries(t, f.node, restarted)
	}
}

func TestFlushDoesNotWriteBackARemovedPartition(t *testing.T) {
	f := newChurnFixture(t)
	f.push(1, "a", "b")
	f.push(15, "b")
	if err := f.FlushAround(func() { f.retain(20) }); err != nil {
		t.Fatal(err)
	}
	f.restart()
	f.requirePartitions("b")
}

func TestScanOfProgressSkipsNothingWhilePartitionsAreRemoved(t *testing.T) {
	f := newChurnFixture(t)
	f.apply(atSecond(1), pushToEach(&f.nextID, 0, 100))
	f.apply(atSecond(15), pushToEach(&f.nextID, 100, 600))
	seen := 0
	err := f.ScanProgress(t.Context(), tenantOne, 1, "g", func(state.Partition, consume.Progress) error {
		if seen == 0 {
			f.retain(20)
		}
		seen++
		return nil
	})
	if seen != 600 || err != nil {
		t.Errorf("the scan saw %d of 600 partitions: %v", seen, err)
	}
}

func TestManyPartitionsAreRemovedInSteps(t *testing.T) {
	const partitions = 3000
	f := newChurnFixture(t)
	f.apply(atSecond(1), pushToEach(&f.nextID, 0, partitions))
	for len(f.pop(2, consume.Pop{Group: "g", Batch: 64, Partitions: 64})) > 0 {
	}
	// The budget is 10,000. Each append costs 1, and each partition with one group costs 3.
	if commands := f.retain(20); commands != 2 {
		t.Errorf("%d retain commands, want 2", commands)
	}
	f.requirePartitions("")
}

// A producer can use new partition names forever without reaching QUEEN_MAX_PARTITIONS.
func TestRemovedPartitionsDoNotCountTowardsTheLimit(t *testing.T) {
	f := newChurnFixture(t)
	for round := range 5 {
		f.apply(atSecond(20*round+1), pushToEach(&f.nextID, 10*round, 10*round+10))
		f.read(func(r *state.Reader) {
			if got := r.Counts().Partitions; got != 10 {
				t.Errorf("round %d: %d partitions count, want 10", round, got)
			}
		})
		f.retain(20*round + 20)
	}
}

// BenchmarkRemoveMillionPartitions reports the CPU time of the retain commands, and how much the
// heap shrinks. One group has a cursor in each partition.
func BenchmarkRemoveMillionPartitions(b *testing.B) {
	const partitions, perPush = 1_000_000, 10_000
	for range b.N {
		b.StopTimer()
		f := &churnFixture{node: &node{t: b, State: openOnDisk(b)}}
		f.apply(1, churnOptionsCmd("q", 10, 0))
		for from := 0; from < partitions; from += perPush {
			f.apply(atSecond(1), pushToEach(&f.nextID, from, from+perPush))
		}
		for len(f.pop(2, consume.Pop{Group: "g", Batch: 64, Partitions: 64})) > 0 {
		}

		flushedHeap := func() int64 {
			if err := f.Flush(); err != nil {
				b.Fatal(err)
			}
			return heaptest.Live()
		}
		before := flushedHeap()

		b.StartTimer()
		var costs []int64
		for left := partitions; left > 0; f.read(func(r *state.Reader) { left = r.PartitionCount(1) }) {
			begin := cpuTime(b)
			f.apply(atSecond(20), limitedRetainCmd(1))
			costs = append(costs, cpuTime(b)-begin)
		}
		b.StopTimer()

		slices.Sort(costs)
		b.ReportMetric(float64(len(costs)), "commands")
		b.ReportMetric(float64(costs[len(costs)/2])/1e6, "median-cpu-ms")
		b.ReportMetric(float64(costs[len(costs)-1])/1e6, "max-cpu-ms")
		b.ReportMetric(float64(before)/(1<<20), "MiB-before")
		b.ReportMetric(float64(flushedHeap())/(1<<20), "MiB-after")
	}
}

// churnEntries returns a raft log of consumerWorkload in which partitions are often removed and
// created again.
func churnEntries(t *testing.T, seed uint64, count int) (entries [][]byte) {
	w := &consumerWorkload{rng: rand.New(rand.NewPCG(seed, 2))}
	n := newNode(t)
	sinkSteps := make(map[string]uint64)
	created := make(map[record.PartitionID]bool)

	for i := range count {
		now := record.Micros(1e15 + i*500_000)
		queue := pickOne(w.rng, "a", "b")
		commands := []command.Command{w.next(now), w.next(now)}
		switch step := w.rng.IntN(10); {
		case step < 2:
			commands = append(commands, churnOptionsCmd(queue, 1+w.rng.Int64N(3), w.rng.Int64N(4)))
		case step < 3:
			commands = append(commands, sinkStep(w.rng, "s", queue, now, sinkSteps))
		case step < 6:
			order := item{queue: queue, partition: fmt.Sprint("order-", w.rng.IntN(20)), messages: []string{"=1"}}
			commands = append(commands, pushCmd(&w.messages, 0, order))
		default:
			retain := command.Retain{MaxAppends: 1 + w.rng.Uint64N(30), Queues: []record.QueueID{1, 2, 3, 4}}
			commands = append(commands, command.Command{Kind: command.KindRetain, Body: retain.Append(nil)})
		}

		w.rng.Shuffle(len(commands), func(i, j int) { commands[i], commands[j] = commands[j], commands[i] })
		for i := range commands {
			if commands[i].Kind == command.KindFire { // the command names its timers
				commands[i] = n.prepareFire(n.Now())
			}
		}

		entries = append(entries, entry(now, commands...))
		for i, result := range n.apply(now, commands...) {
			popped, ok := result.(*state.PopResult)
			if !ok {
				continue
			}
			pop, _ := command.DecodePop(commands[i].Body)
			for _, claim := range popped.Claims {
				created[claim.Partition.ID] = true
				acks := []consume.Ack{{Offset: claim.End - 1, Lease: pop.Lease}}
				w.delivered = append(w.delivered,
					command.CursorAcks{Group: pop.Group, Partition: claim.Partition.ID, Acks: acks})
			}
		}
	}

	removed := 0
	n.read(func(r *state.Reader) {
		for id := range created {
			if _, ok := r.Locate(tenantOne, id); !ok {
				removed++
			}
		}
	})
	if removed < count/25 {
		t.Fatalf("the workload has removed only %d partitions that had a cursor", removed)
	}
	return entries
}

func TestCrashWhilePartitionsAreRemovedRecovers(t *testing.T) {
	for seed := range uint64(rounds.Of(8, 1)) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			entries := churnEntries(t, seed, rounds.Of(250, 80))
			runCrashTest(t, seed, entries, (*state.State).DumpReplicated, 5, func(n *node) {
				if _, err := n.Reclaim(); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

func (n *node) lostRecords(sink string) (records int64) {
	n.read(func(r *state.Reader) { records = r.Losses(tenantOne, sink, "q").Records })
	return records
}
