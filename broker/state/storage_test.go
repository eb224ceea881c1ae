package state_test

import (
	"fmt"
	"math"
	"strings"
	"testing"

	"queen/broker/command"
	"queen/broker/state"
	"queen/broker/state/kv"
	"queen/internal/testutil/crashdisk"
	"queen/stages/record"
)

// storage returns the exact storage of tenantOne.
func (n *node) storage() state.Storage {
	n.t.Helper()
	storage, err := n.Storage(n.t.Context(), tenantOne, -1)
	if err != nil {
		n.t.Fatal(err)
	}
	return storage
}

// entryBytes returns the total size of the keys and values in the given tables. Each letter names a
// table.
func (n *node) entryBytes(tables string) (bytes int64) {
	n.t.Helper()
	_, err := n.ScanReplicated(func(key, value []byte) {
		isRegistrationTenant := strings.HasPrefix(string(key), "K"+string(record.ProxyTenant[:]))
		if strings.IndexByte(tables, key[0]) >= 0 && !isRegistrationTenant {
			bytes += int64(len(key) + len(value))
		}
	})
	if err != nil {
		n.t.Fatal(err)
	}
	return bytes
}

func (n *node) requireCountsMatchEntries() state.Storage {
	n.t.Helper()
	s := n.storage()
	got := [...]int64{s.KV, s.Timers, s.DeadLetters, s.LostRanges}
	want := [...]int64{n.entryBytes("K"), n.entryBytes("J"), n.entryBytes("EB"), n.entryBytes("L")}
	if got != want {
		n.t.Fatalf("at entry %d, the bytes of KV, timers, dead letters and lost ranges are %v, want %v",
			n.Applied(), got, want)
	}
	return s
}

func TestStorageFollowsEveryCommand(t *testing.T) {
	n := newNode(t)
	var largest state.Storage
	for i, e := range consumerEntries(t, 1, 250) {
		if _, err := n.Apply(n.Applied()+1, e); err != nil {
			t.Fatal(err)
		}
		key := fmt.Sprint(i % 7)
		n.apply(n.Now(), kvCmd(put(key, strings.Repeat("1", 1+i), record.Micros(i%3)*1e6)),
			kvCmd(kv.Op{Kind: kv.Delete, NS: "n", Key: fmt.Sprint(i % 11)}))
		if i >= 50 { // start late, so that the first scan has existing entries to find
			s := n.requireCountsMatchEntries()
			largest.Timers = max(largest.Timers, s.Timers)
			largest.DeadLetters = max(largest.DeadLetters, s.DeadLetters)
		}
	}

	if largest.Timers == 0 || largest.DeadLetters == 0 {
		t.Errorf("the workload lacks timers or dead letters: %+v", largest)
	}
}

func TestStorageIsRightIfEntriesChangeDuringTheScan(t *testing.T) {
	n := newNode(t)
	overwrite := func(round int) {
		var ops []kv.Op
		for i := range 50 {
			ops = append(ops, put(fmt.Sprint(round%5*50+i), strings.Repeat("1", 1+round), 0))
		}
		n.apply(1, kvCmd(ops...))
	}
	overwrite(0)

	counted := make(chan error)
	go func() {
		_, err := n.Storage(t.Context(), tenantOne, math.MaxInt64)
		counted <- err
	}()

	for round := range 20 {
		overwrite(round)
	}
	if err := <-counted; err != nil {
		t.Fatal(err)
	}
	n.requireCountsMatchEntries()
}

func TestStorageAfterRestartAndRetention(t *testing.T) {
	const hour = record.Micros(3600_000_000)
	fs := crashdisk.New()
	n := openNode(t, fs, 1)
	next := uint32(0)
	n.apply(1, mirroredQueueCmds()...)
	for i := range 2 { // push transaction IDs in two different hours
		var messages []string
		for j := range 30 {
			messages = append(messages, fmt.Sprintf("t%d-%d=%01000d", i, j, 0))
		}
		n.apply(hour+record.Micros(i)*hour, pushCmd(&next, 1, item{queue: "q", partition: "p", messages: messages}))
	}
	before := n.requireCountsMatchEntries()
	if before.Records < 60*1000 || before.Dedup != 60*57 {
		t.Errorf("60 records of 1,000 bytes count as %+v", before)
	}
	n.close()

	n = openNode(t, fs, 2)
	defer n.close()
	after := n.storage()
	if after != before {
		t.Errorf("after a restart: %+v, want %+v", after, before)
	}
	other, err := n.Storage(t.Context(), record.TenantID{9}, -1)
	if err != nil || other.Total() != 0 {
		t.Errorf("another tenant has %+v (%v)", other, err)
	}

	n.apply(5*hour, tickCmd(), retainFirstQueueCmd())
	if err := n.Flush(); err != nil {
		t.Fatal(err)
	}
	if _, err := n.Reclaim(); err != nil {
		t.Fatal(err)
	}
	after = n.requireCountsMatchEntries()
	if after.Records != 0 || after.Dedup != 0 || after.LostRanges == 0 {
		t.Errorf("after retention: %+v", after)
	}
}

func TestDeletedQueueCountsWhileItIsKept(t *testing.T) {
	n := newNode(t)
	next := uint32(0)
	n.apply(1, mirroredQueueCmds()...)
	n.apply(100, pushCmd(&next, 1, item{queue: "q", partition: "p", messages: []string{"=x"}}))
	n.apply(300, intentCmd(1, 200))
	n.apply(400, deleteCmd("q"))
	if n.storage().Records == 0 {
		t.Error("the records of the open window do not count")
	}
	n.apply(500, pointerCmd(1, 200), retainFirstQueueCmd())
	s := n.storage()
	if s.Records+s.Dedup != 0 {
		t.Errorf("after the commit: %+v", s)
	}
}

func TestCountingReadsABoundedPartOfALargeDelete(t *testing.T) {
	const documents = 250 // 15 MiB in total
	n := newNode(t)
	var puts []command.Command
	var deletes []kv.Op
	for i := range documents {
		puts = append(puts, kvCmd(put(fmt.Sprint(i), strings.Repeat("1", 60<<10), 1000)))
		deletes = append(deletes, kv.Op{Kind: kv.Delete, NS: put("", "", 0).NS, Key: fmt.Sprint(i)})
	}
	n.apply(1, puts...)
	full := n.storage().KV

	n.apply(2, kvCmd(deletes...))
	s, err := n.Storage(t.Context(), tenantOne, math.MaxInt64)
	if err != nil || full-s.KV > 9<<20 {
		t.Errorf("one entry has looked up %d bytes (%v)", full-s.KV, err)
	}
	left := n.storage().KV
	if left != 0 {
		t.Errorf("%d bytes are left after the scan", left)
	}
}

func TestMeasuringAgainReadsNothing(t *testing.T) {
	n := newNode(t)
	n.apply(1, kvCmd(put("k", "1", 0)), configureCmd(command.Configure{Queue: "q"}))
	if err := n.Flush(); err != nil {
		t.Fatal(err)
	}
	n.storage()
	before := n.BlocksRead()
	n.storage()
	if n.BlocksRead() != before {
		t.Errorf("%d blocks were read", n.BlocksRead()-before)
	}
}

func TestRetentionDropsExpiredIDsOfIdleQueues(t *testing.T) {
	const hour = record.Micros(3600_000_000)
	n := newLargeNode(t)
	next := uint32(0)
	push := func(n *node, at record.Micros, queue, message string) {
		n.apply(at, pushCmd(&next, 0, item{queue: queue, partition: "p", messages: []string{message}}))
	}
	due := func() (queues []record.QueueID) {
		n.read(func(r *state.Reader) { queues, _, _ = r.DueForRetention(1, 10) })
		return queues
	}

	push(n, hour, "a", "1=x")
	push(n, hour, "b", "1=x")
	// The ID of this second record stays in memory, and is not moved to pebble.
	n.apply(hour, pushCmd(&next, 1, item{queue: "a", partition: "p", messages: []string{"2=x"}}))
	if n.storage().Dedup != 3*57 || len(due()) != 0 {
		t.Fatalf("before the IDs expire: %+v, due %v", n.storage(), due())
	}

	n.apply(5*hour, tickCmd())
	if n.storage().Dedup != 0 || len(due()) != 2 {
		t.Fatalf("after they have expired: %+v, due %v", n.storage(), due())
	}

	retain := command.Retain{MaxAppends: 1, Queues: due()}
	n.apply(5*hour, command.Command{Kind: command.KindRetain, Body: retain.Append(nil)})
	if n.entryBytes("I") != 0 || len(due()) != 0 {
		t.Errorf("after retention: %d bytes of IDs, due %v", n.entryBytes("I"), due())
	}

	restarted := n.restarted()
	again := pushCmd(&next, 1, item{queue: "a", partition: "p", messages: []string{"2=x"}})
	n.apply(6*hour, again)
	restarted.apply(6*hour, again)
	if n.dump() != restarted.dump() || n.entryBytes("IU") != restarted.entryBytes("IU") || n.storage().Dedup != 57 {
		t.Errorf("a restarted node has\n%s\nwant\n%s", restarted.dump(), n.dump())
	}
}
