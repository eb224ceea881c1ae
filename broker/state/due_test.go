package state_test

import (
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
	"queen/broker/state/kv"
	"queen/stages/record"
)

// newBufferingNode returns a node that keeps its transaction IDs in memory.
func newBufferingNode(t testing.TB) *node {
	n := newNode(t)
	n.SetMaxRecent(math.MaxInt, math.MaxInt64)
	return n
}

// timersCmd schedules timers, or cancels them if delay is negative.
func timersCmd(queue string, delay record.Micros, keys ...string) command.Command {
	var t command.Transaction
	var messages []string
	for _, key := range keys {
		t.Timers = append(t.Timers, command.TimerOp{Queue: queue, Key: key, Cancel: delay < 0, Delay: max(delay, 0)})
		messages = append(messages, key+"=1")
	}
	if delay >= 0 {
		t.Scheduled = pushCmd(new(uint32), 0, item{queue: queue, partition: "p", messages: messages}).Body
	}
	return transactionCmd(t)
}

func numberedKeys(prefix string, count int) (keys []string) {
	for i := range count {
		keys = append(keys, fmt.Sprintf("%s%05d", prefix, i))
	}
	return keys
}

func (n *node) prepareFire(now record.Micros) command.Command {
	n.t.Helper()
	fire, _, err := n.PrepareFire(now)
	if err != nil {
		n.t.Fatal(err)
	}
	return command.Command{Kind: command.KindFire, Body: fire.Append(nil)}
}

func (n *node) prepareExpire(cursor *state.ExpiryCursor) (c command.Command, more bool) {
	n.t.Helper()
	expire, more, err := n.PrepareExpire(cursor)
	if err != nil {
		n.t.Fatal(err)
	}
	return command.Command{Kind: command.KindExpire, Body: expire.Append(nil)}, more
}

// fireAll prepares and applies fire commands, as the leader does, until no timer is due. It returns
// the number of PrepareFire calls.
func (n *node) fireAll(now record.Micros) (searches int) {
	for ; n.Timers().Next() <= now; searches++ {
		n.apply(now, n.prepareFire(now))
	}
	return searches
}

func (n *node) pushedTo(id record.QueueID) (records int64) {
	n.read(func(r *state.Reader) { records = r.Pushed(id) })
	return records
}

func (n *node) countTable(table byte) (entries int) {
	n.t.Helper()
	if _, err := n.ScanReplicated(func(key, _ []byte) {
		if key[0] == table {
			entries++
		}
	}); err != nil {
		n.t.Fatal(err)
	}
	return entries
}

func TestBacklogOfTimersDoesNotDelayOtherQueues(t *testing.T) {
	const queues = 100 // more queues than one fire command can serve
	n := newBufferingNode(t)
	n.apply(10, timersCmd("backlog", 0, numberedKeys("t", 3000)...))
	for i := range queues {
		n.apply(20, timersCmd(fmt.Sprint(i), 0, numberedKeys("t", 20)...))
	}

	for range 2 {
		n.apply(1e6, n.prepareFire(1e6))
	}
	for id := range record.QueueID(queues + 1) {
		if n.pushedTo(id+1) == 0 {
			t.Errorf("queue %d had no turn in two commands", id+1)
		}
	}

	n.fireAll(2e6)
	if n.pushedTo(1) != 3000 || n.countTable('J') != 0 {
		t.Errorf("%d timers of the backlog fired, %d timers are left", n.pushedTo(1), n.countTable('J'))
	}
}

func TestFireIsLimitedByConsumerGroups(t *testing.T) {
	n := newBufferingNode(t)
	n.apply(10, timersCmd("q", 0, numberedKeys("t", 1000)...))
	for g := range 64 {
		n.apply(10, popCmd("q", consume.Pop{Group: fmt.Sprint(g), Batch: 1}))
	}
	n.apply(1e6, n.prepareFire(1e6))
	if n.pushedTo(1) != 8192/64 {
		t.Errorf("%d timers fired", n.pushedTo(1))
	}
}

func TestFireSkipsTimersThatHaveChanged(t *testing.T) {
	n := newBufferingNode(t)
	n.apply(10, timersCmd("q", 0, "cancelled", "moved", "due"), timersCmd("q", 5e6, "early"), timersCmd("r", 0, "t"))
	fire := n.prepareFire(9e6) // prepared with a wall clock that is ahead of the log clock
	n.apply(20, timersCmd("q", -1, "cancelled"), timersCmd("q", 1e6, "moved"), deleteCmd("r"), fire, fire)
	if n.pushedTo(1) != 1 {
		t.Errorf("fired:\n%s", n.log(1))
	}
	n.fireAll(9e6)
	log := n.log(1)
	if !strings.Contains(log, "0 due 1") || !strings.Contains(log, "1 moved 1") || !strings.Contains(log, "2 early 1") {
		t.Errorf("fired:\n%s", log)
	}
}

func TestCancelledTimersArePassedInSteps(t *testing.T) {
	n := newBufferingNode(t)
	// All these timers are due at the same time. Once they are cancelled, a search takes two
	// iterator steps to pass each timer.
	keys := numberedKeys("t", 10_000)
	n.apply(10, timersCmd("q", 100, keys...), timersCmd("q", 200, "last"))
	n.apply(10, timersCmd("q", -1, keys...))
	if searches := n.fireAll(1e6); searches != 4 || n.pushedTo(1) != 1 {
		t.Errorf("%d searches, %d timers fired", searches, n.pushedTo(1))
	}
}

func TestExpiredDocumentsAreRemovedInSteps(t *testing.T) {
	n := newBufferingNode(t)
	var puts, deletes []kv.Op
	for i, key := range numberedKeys("k", 11_200) {
		puts = append(puts, put(key, "1", 100))
		if i < 10_000 {
			deletes = append(deletes, kv.Op{Kind: kv.Delete, NS: "n", Key: key})
		}
	}
	n.apply(10, kvCmd(puts...), kvCmd(deletes...), kvCmd(put("live", "1", 5e6)))
	n.apply(1000, tickCmd())

	var cursor state.ExpiryCursor
	var left []int
	for more := true; more; {
		var expire command.Expire
		var err error
		if expire.Documents, more, err = n.SearchExpired(&cursor, 8192); err != nil {
			t.Fatal(err)
		}
		n.apply(1000, command.Command{Kind: command.KindExpire, Body: expire.Append(nil)})
		left = append(left, n.countTable('K'))
	}

	// Two searches take turns, and the search for all other tenants removes nothing. Ignore its
	// turns.
	left = slices.CompactFunc(left, func(a, b int) bool { return a == b && a < 1201 })
	if want := []int{1201, 1201, 689, 177, 1}; !slices.Equal(left, want) || n.countTable('X') != 1 {
		t.Errorf("documents after each command: %v, want %v; %d expiries", left, want, n.countTable('X'))
	}
}

func TestBacklogOfExpiredDocumentsDoesNotDelayOtherTenants(t *testing.T) {
	n := newBufferingNode(t)
	write := func(tenant record.TenantID, pages int, ttl record.Micros) {
		batch := command.KV{Tenant: tenant}
		for _, key := range numberedKeys("k", pages*kv.MaxSweep) {
			batch.Ops = append(batch.Ops, put(key, "1", ttl))
		}
		n.apply(10, command.Command{Kind: command.KindKV, Body: batch.Append(nil)})
	}

	write(record.TenantID{0: 7}, 10, 100)
	write(record.TenantID{0: 8}, 10, 200)
	write(tenantOne, 2, 300)
	n.apply(1000, tickCmd())

	var cursor state.ExpiryCursor
	for commands, more := 0, true; more; commands++ {
		var expire command.Command
		expire, more = n.prepareExpire(&cursor)
		if commands%5 != 4 { // every fifth proposal fails
			n.apply(1000, expire)
		}
		names, err := n.DocumentNames(t.Context(), tenantOne, 1)
		if err != nil || (len(names) > 0 && commands == 12) {
			t.Fatalf("%v is left after %d commands: %v", names, commands, err)
		}
	}

	if n.countTable('K') > 0 {
		t.Errorf("%d documents are left", n.countTable('K'))
	}
}

func TestScanDocumentsReleasesTheLockAmongDeletedKeys(t *testing.T) {
	n := newBufferingNode(t)
	var puts, deletes []kv.Op
	for _, key := range numberedKeys("k", 10_000) {
		puts = append(puts, put(key, "1", 0))
		deletes = append(deletes, kv.Op{Kind: kv.Delete, NS: "n", Key: key})
	}
	n.apply(10, kvCmd(puts...), kvCmd(deletes[1:len(deletes)-1]...))
	var keys []string
	views := map[*state.Reader]bool{}
	err := n.ScanDocuments(tenantOne, "n", "k", func(r *state.Reader, entry kv.Entry) error {
		keys = append(keys, entry.Key)
		views[r] = true
		return nil
	})
	if err != nil || !slices.Equal(keys, []string{"k00000", "k09999"}) || len(views) != 2 {
		t.Errorf("%v in %d views: %v", keys, len(views), err)
	}
}

func TestDocumentNamesReturnsToTheFirstKeyOnlyAtTheEnd(t *testing.T) {
	n := newBufferingNode(t)
	n.apply(10, kvCmd(put("b", "1", 0), put("c", "1", 0)))
	for _, want := range []string{"b", "c", "a"} {
		names, err := n.DocumentNames(t.Context(), tenantOne, 1)
		if err != nil || len(names) != 1 || names[0].Key != want {
			t.Fatalf("got %v, want %s: %v", names, want, err)
		}
		n.apply(10, kvCmd(kv.Op{Kind: kv.Delete, NS: "n", Key: want}), kvCmd(put("a", "1", 0)))
	}
}

func TestExpireSparesADocumentThatWasWrittenAgain(t *testing.T) {
	n := newBufferingNode(t)
	n.apply(10, kvCmd(put("a", "1", 100), put("b", "1", 100)))
	n.apply(1000, tickCmd())
	var cursor state.ExpiryCursor
	n.prepareExpire(&cursor) // this command is never applied, as if its proposal had failed
	expire, _ := n.prepareExpire(&cursor)
	n.apply(1000, kvCmd(put("a", "2", 100)), expire)
	if n.countTable('K') != 1 {
		t.Errorf("%d documents", n.countTable('K'))
	}
}

func TestLocalScanSeesItsBatchAndNothingLater(t *testing.T) {
	batch := command.KV{Tenant: tenantOne, Ops: []kv.Op{
		{Kind: kv.GetPrefix, NS: "n", Key: "k", Limit: 10},
		{Kind: kv.Get, NS: "n", Key: "k2"},
		put("k2", "2", 0),
		{Kind: kv.GetMany, NS: "n", Keys: []string{"k2", "k3"}},
	}}
	run := func(n *node) *kv.Outcome {
		cmd := command.Command{Kind: command.KindKV, Body: batch.Append(nil)}
		return n.apply(10, kvCmd(put("k1", "1", 0)), cmd, kvCmd(put("k2", "3", 0), put("k3", "3", 0)))[1].(*kv.Outcome)
	}

	want := run(newBufferingNode(t))
	waiting := newBufferingNode(t)
	scan := waiting.StartLocalScan(&batch, 7)
	defer scan.Close()
	got := run(waiting)
	if other := run(newBufferingNode(t)); batch.Scan == 0 || !reflect.DeepEqual(got, other) {
		t.Errorf("scan %d: the result is %+v, and on another node %+v", batch.Scan, got, other)
	}

	scan.Complete(got)
	if !reflect.DeepEqual(got, want) || len(got.Results[0].Entries) != 2 {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

// Each node has its own lower bound for a queue's next timer, and a restart changes that bound. The
// effect of fire and expire commands must not depend on the bound.
func TestRestartedNodeFiresAndExpiresTheSame(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	leader := newNode(t)
	var cursor state.ExpiryCursor
	var entries [][]byte
	for i := range 120 {
		now := record.Micros(1e15 + i*500_000)
		queue, key := pickOne(rng, "a", "b"), fmt.Sprint(rng.IntN(6))
		expire, _ := leader.prepareExpire(&cursor)
		commands := []command.Command{
			timersCmd(queue, pickOne[record.Micros](rng, -1, 0, 1e6, 4e6), key),
			kvCmd(put(key, "1", 2e6)),
			pickOne(rng, leader.prepareFire(now), expire),
		}
		entries = append(entries, entry(now, commands...))
		leader.apply(now, commands...)
	}
	runCrashTest(t, 1, entries, (*state.State).DumpReplicated, 20, func(*node) {})
}

func TestDeletedKeysDoNotSlowDownALargeBatch(t *testing.T) {
	n := newBufferingNode(t)
	var puts, deletes, gets []kv.Op
	for _, key := range numberedKeys("k", 20_000) {
		puts = append(puts, put(key, "1", 0))
		deletes = append(deletes, kv.Op{Kind: kv.Delete, NS: "n", Key: key})
	}
	for _, key := range numberedKeys("a", 20) {
		gets = append(gets, kv.Op{Kind: kv.Get, NS: "n", Key: key})
	}

	n.apply(10, kvCmd(puts...))
	defer n.PinEntries().Close()
	n.apply(10, kvCmd(deletes...))
	if err := n.Flush(); err != nil {
		t.Fatal(err)
	}

	before := n.BlocksRead()
	n.apply(10, kvCmd(gets...))
	if blocks := n.BlocksRead() - before; blocks > 10 {
		t.Errorf("%d blocks read for %d keys", blocks, len(gets))
	}
}
