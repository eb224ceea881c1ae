package state_test

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"queen/broker/command"
	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/broker/state/kv"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

const oneWeek = 7 * 86_400 * sizedSecond

func recoverCmd() command.Command {
	return command.Command{Kind: command.KindRecover, Body: bytes.Repeat([]byte{1}, 16)}
}

// restore applies what a restore applies, and then starts the cluster a week after the backup.
func (n *node) restore() {
	n.apply(0, recoverCmd(), command.Command{Kind: command.KindUnconfirm})
	n.apply(n.Now()+oneWeek, tickCmd())
}

func (n *node) confirm(isCopy bool) any {
	return n.apply(0, command.Command{Kind: command.KindConfirm, Body: command.Confirm{Copy: isCopy}.Append(nil)})[0]
}

func (n *node) documentKeys(tenant record.TenantID, namespace string) (keys []string) {
	n.t.Helper()
	err := n.ScanDocuments(tenant, namespace, "", func(_ *state.Reader, e kv.Entry) error {
		keys = append(keys, e.Key)
		return nil
	})
	if err != nil {
		n.t.Fatal(err)
	}
	return keys
}

func TestRetentionWaitsForTheConfirmationAndThenForTheSink(t *testing.T) {
	enabled := command.Option{Number: command.OptRetentionEnabled, Type: command.TypeBool, Bool: true}
	oneSecond := func(number uint64) command.Option {
		return command.Option{Number: number, Type: command.TypeInt, Int: 1}
	}

	for name, c := range map[string]struct {
		options []command.Option
		left    int64 // of 5 records, in the end
	}{
		"age":                {options: []command.Option{enabled, oneSecond(command.OptRetentionSeconds)}},
		"completed":          {options: []command.Option{enabled, oneSecond(command.OptCompletedRetentionSeconds)}},
		"maxWaitTimeSeconds": {options: []command.Option{oneSecond(command.OptMaxWaitTimeSeconds)}},
		"size":               {options: sizeLimit(roomForThreePushes), left: 3},
	} {
		t.Run(name, func(t *testing.T) {
			q := newSizedQueue(t, c.options...)
			q.addSink()
			q.push(5)
			q.apply(0, popCmd("q", consume.Pop{Group: "g", Batch: 5})) // without a lease, this completes them
			q.run(sizedWait / 2)                                       // the original has used up half of the wait

			q.restore()
			q.run(2 * sizedWait)
			q.node = q.restarted()
			q.apply(0, limitedRetainCmd(1)) // as if a leader had proposed it all the same
			q.expect(5, 0)

			q.confirm(false)
			q.node = q.restarted()
			q.run(sizedWait - 2)
			q.expect(5, 0)
			q.run(4)
			q.expect(c.left, 5-c.left)
		})
	}
}

func TestUnconfirmedClusterKeepsDeadLettersGroupsAndPartitions(t *testing.T) {
	f := newChurnFixture(t)
	f.push(1, "emptied")
	f.apply(0, secondsCmd("q", command.OptDedupWindowSeconds, 100))
	f.retain(20)
	f.apply(0, secondsCmd("jobs", command.OptDeadLetterRetentionSeconds, 60),
		secondsCmd("jobs", command.OptGroupIdleSeconds, 1))
	f.makeDeadLetters("jobs", 1)
	count := func() string { return fmt.Sprint(f.countTable('P'), f.countTable('E'), f.countTable('G')) }
	f.apply(f.Now()+oneWeek, tickCmd())
	f.tickSeconds(100)
	due, _ := f.prepareCleanup(&state.CleanupCursor{})

	f.restore()
	f.apply(0, due, limitedRetainCmd(1))
	if results := f.cleanUp(); len(results) > 0 || count() != "2 1 1" {
		t.Errorf("%d commands were proposed; partitions, dead letters and groups: %s", len(results), count())
	}
	f.confirm(false)
	f.apply(0, due, limitedRetainCmd(1))
	if count() != "1 0 0" {
		t.Errorf("after the confirmation, partitions, dead letters and groups: %s", count())
	}
}

func TestOnlyAnUnconfirmedClusterTakesAnAnswer(t *testing.T) {
	n := newNode(t)
	n.apply(1, mirroredQueueCmds()...)
	expect := func(isCopy bool, want string) {
		t.Helper()
		if got := fmt.Sprintf("%+v", n.confirm(isCopy)); !strings.Contains(got, want) {
			t.Errorf("copy=%t: got %s, want %s", isCopy, got, want)
		}
		n.sweep(0)
	}
	expect(true, "not waiting for a confirmation")
	n.apply(0, recoverCmd()) // alone, as in the log of an earlier build
	expect(true, "not waiting for a confirmation")
	expect(false, "not waiting for a confirmation")

	n.restore()
	expect(false, "Repeated:false")
	expect(false, "Repeated:true")
	expect(true, "already confirmed with --original-stopped")
	if len(n.documentKeys(record.ProxyTenant, "sinks")) != 1 {
		t.Fatal("the sink is removed")
	}

	n.restore()
	expect(true, "Repeated:false")
	n.apply(0, registerCmd("own"))
	expect(true, "Repeated:true")
	expect(false, "already confirmed with --copy")
	if len(n.documentKeys(record.ProxyTenant, "sinks")) != 1 {
		t.Error("the repeated answer has removed the copy's own sink")
	}
}

func TestCopyRemovesAllSinksInSteps(t *testing.T) {
	n, next := newLargeNode(t), uint32(0)
	n.apply(1, mirroredQueueCmds()...)
	n.apply(0, secondsCmd("q", command.OptSinkMaxWindowMs, 1000), kvCmd(put("of a client", "1", 0)))
	n.pushAt(atSecond(10), &next)
	n.apply(atSecond(20), retainFirstQueueCmd()) // a loss
	n.pushAt(atSecond(30), &next)
	n.apply(0, intentCmd(1, atSecond(30)+1))
	n.apply(0, pushCmd(&next, 0, item{queue: "deleted", partition: "p", messages: []string{"=x"}}))

	store := func(tenant record.TenantID, namespace, key string, count int) {
		batch := command.KV{Tenant: tenant}
		for i := range count {
			op := put(fmt.Sprintf(key, i), "{}", 0)
			op.NS = namespace
			batch.Ops = append(batch.Ops, op)
		}
		n.apply(0, command.Command{Kind: command.KindKV, Body: batch.Append(nil)})
	}

	store(record.ProxyTenant, state.TenantSinkNamespace, "#%d", 200)
	store(tenantOne, state.SinkNamespace, "override:%d", 1)
	var others []record.TenantID // tenants without queues
	for i := range byte(20) {
		others = append(others, record.TenantID{0: 0xff, 15: i})
		store(others[i], state.SinkNamespace, "s3:s:%d:start", 200)
	}
	n.restore()

	n.confirm(true)
	n.apply(0, deleteCmd("deleted")) // must leave no loss behind
	commands := 0
	for ; n.Recovery().Removal != nil; commands++ {
		if err := n.Recovery().CheckConfirmed(); !errors.Is(err, sinkstate.ErrRemovingSinks) {
			t.Fatalf("sinks may run during the removal: %v", err)
		}
		n.apply(0, command.Command{Kind: command.KindSweep})
		n = n.restarted()
	}

	left := slices.Concat(n.documentKeys(tenantOne, state.SinkNamespace), n.documentKeys(tenantOne, "n"))
	for _, namespace := range []string{"sinks", "losses", state.TenantSinkNamespace} {
		left = append(left, n.documentKeys(record.ProxyTenant, namespace)...)
	}
	for _, tenant := range others {
		left = append(left, n.documentKeys(tenant, state.SinkNamespace)...)
	}
	if commands < 3 || fmt.Sprint(left) != "[options:q override:0 of a client]" || n.countTable('L') > 0 {
		t.Errorf("%d commands have left %.300v and %d lost ranges", commands, fmt.Sprint(left), n.countTable('L'))
	}

	n.apply(0, registerCmd("s"))
	if losses := n.completeness().Losses; len(losses) > 0 {
		t.Errorf("a new sink with the old name has the losses %v", losses)
	}
}

func TestRetentionResumesInACopyOnceItsOwnSinkCouldRegister(t *testing.T) {
	for _, hasSink := range []bool{false, true} {
		q := newSizedQueue(t, sizeLimit(1)...)
		q.addSink()
		q.push(5)
		q.restore()
		q.confirm(true)
		q.sweep(0)
		q.run(2)
		q.expect(5, 0)
		want := int64(1)
		if hasSink {
			q.addSink()
			want = 5
		}
		q.run(4)
		q.expect(want, 0)
	}
}

func TestCopyMayNeverUseTheLakesOfTheOriginal(t *testing.T) {
	n := newNode(t)
	n.apply(record.Micros(1), registerCmd("queen", "a/b"),
		sinkEntryCmd("queen", "committed", `{"k":1,"tEnd":1,"series":{"earlier":{"lake":"s3://lake/moved"}}}`))
	n.restore()
	n.apply(0, registerCmd("drill")) // the original's lakes are those at the restore
	n.confirm(true)
	n.sweep(0)
	n.apply(0, registerCmd("drill"))

	expectForbidden := func(want string) {
		t.Helper()
		var got []string
		for _, prefix := range []string{"queen", "queen/drill", "queen2", "a", "a/c", "moved", "drill"} {
			if n.Recovery().CheckRegistration(sinkapi.SinkSpec{Lake: "s3://lake/" + prefix}) != nil {
				got = append(got, prefix)
			}
		}
		if strings.Join(got, " ") != want {
			t.Errorf("forbidden are %v, want %s", got, want)
		}
	}
	expectForbidden("queen queen/drill a moved")

	n = n.restarted()
	n.restore() // replaces the copy
	n.confirm(false)
	expectForbidden("queen queen/drill a moved")

	n.restore() // a copy of the copy
	n.confirm(true)
	n.sweep(0)
	expectForbidden("queen queen/drill a moved drill")
}
