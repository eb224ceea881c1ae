package roster

import (
	"context"
	"maps"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"queen/broker/command"
	"queen/broker/state"
	"queen/internal/testutil/fakes3"
	"queen/stages/record"
)

const (
	encrypted    = command.ProtectEncrypted
	sinkDisabled = command.ProtectSinkDisabled
)

func (c *cluster) configure(queue string, o command.Option) {
	body := command.Configure{Tenant: record.DefaultTenant, Queue: queue, Options: []command.Option{o}}
	result, err := c.broker.Propose(c.t.Context(), command.KindConfigure, body.Append(nil))
	if _, ok := result.(*state.QueueConfig); !ok {
		c.t.Fatalf("configure %s: %+v, %v", queue, result, err)
	}
}

func (c *cluster) setBool(queue string, option uint64, value bool) {
	c.configure(queue, command.Option{Number: option, Type: command.TypeBool, Bool: value})
}

func (c *cluster) endHistory(queue string) {
	c.configure(queue, command.Option{Number: command.OptSinkHistoryDays, Type: command.TypeDefault})
}

func (c *cluster) delete(queue string) {
	body := command.Delete{Tenant: record.DefaultTenant, Queue: queue}
	_, err := c.broker.Propose(c.t.Context(), command.KindDelete, body.Append(nil))
	must(c.t, err)
	if c.queue(queue) != nil {
		c.t.Fatalf("queue %s is not deleted", queue)
	}
}

func (c *cluster) queue(name string) (q *state.QueueConfig) {
	must(c.t, c.state.Read(func(rd *state.Reader) error {
		q, _ = rd.Queue(record.DefaultTenant, name)
		return nil
	}))
	return q
}

func (c *cluster) expectPaused(queue string) {
	c.t.Helper()
	must(c.t, c.state.Read(func(rd *state.Reader) error {
		o, err := rd.SinkOptions(record.DefaultTenant, queue)
		if !o.IsDisabled() || o.Excluded {
			c.t.Errorf("queue %s is not paused: %+v", queue, o)
		}
		return err
	}))
}

type byName map[string]command.Protections

func (want byName) check(t *testing.T, where string, got protections) {
	t.Helper()
	hashed := protections{}
	for name, p := range want {
		hashed[command.HashName(name)] = p
	}
	if !maps.Equal(got, hashed) {
		t.Errorf("%s has the protections %v, want %v", where, got.sorted(), want)
	}
}

func (c *cluster) expectProtections(want byName) {
	c.t.Helper()
	got, err := c.state.Protections(record.DefaultTenant)
	must(c.t, err)
	want.check(c.t, "the cluster", got)
}

func TestRosterFollowsEachChangeOfAProtection(t *testing.T) {
	withOriginal(t, func(t *testing.T, c *cluster) {
		ctx, stop := context.WithCancel(t.Context())
		var running sync.WaitGroup
		running.Go(func() { c.Run(ctx) })
		defer running.Wait()
		defer stop()
		expect := func(want byName) {
			t.Helper()
			time.Sleep(2 * pollInterval)
			want.check(t, "the roster", c.stored().Protections)
		}

		expect(byName{})
		c.setBool("cards", command.OptEncryptionEnabled, true)
		expect(byName{"cards": encrypted})
		c.setBool("cards", command.OptSinkEnabled, false)
		expect(byName{"cards": encrypted | sinkDisabled})
		c.delete("cards")
		expect(byName{"cards": encrypted | sinkDisabled})
		c.setBool("cards", command.OptEncryptionEnabled, false)
		expect(byName{"cards": sinkDisabled})
		c.configure("cards", command.Option{Number: command.OptSinkEnabled, Type: command.TypeDefault})
		expect(byName{})
	})
}

func TestClusterWithoutAHistoryWritesNoRosterForItsProtections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := fakes3.New(fakes3.Options{Bucket: "lake"})
		t.Cleanup(store.Close)
		c := startCluster(t, store)
		c.setBool("cards", command.OptEncryptionEnabled, true)
		must(t, c.expectNoWrite())
	})
}

func TestLoadAddsEachProtectionOnceAndKeepsItForLaterRosters(t *testing.T) {
	withOriginal(t, func(t *testing.T, original *cluster) {
		original.setBool("cards", command.OptEncryptionEnabled, true)
		original.setBool("ended", command.OptEncryptionEnabled, true)
		original.setBool("deleted", command.OptSinkEnabled, false)
		original.delete("deleted")
		must(t, original.Sync(t.Context()))

		next := startCluster(t, original.store)
		next.expectProtections(byName{"cards": encrypted, "ended": encrypted, "deleted": sinkDisabled})
		if next.queue("cards") != nil || next.queue("deleted") != nil {
			t.Error("the load has created a queue for a protection")
		}

		next.setBool("ended", command.OptEncryptionEnabled, false)
		next.setBool("late", command.OptEncryptionEnabled, true)
		original.setBool("late", command.OptSinkEnabled, false)
		must(t, original.Sync(t.Context()))
		time.Sleep(quietPeriod + time.Second)
		next.start(false)
		must(t, next.confirm())
		must(t, next.Sync(t.Context()))

		want := byName{"cards": encrypted, "deleted": sinkDisabled, "late": encrypted | sinkDisabled}
		next.expectProtections(want)
		startCluster(t, original.store).expectProtections(want)
	})
}

func TestRosterWithoutQueuesStillProtects(t *testing.T) {
	withOriginal(t, func(t *testing.T, original *cluster) {
		original.endHistory("orders")
		original.setBool("cards", command.OptEncryptionEnabled, true)
		must(t, original.Sync(t.Context()))

		next := startCluster(t, original.store)
		next.expectProtections(byName{"cards": encrypted})
		must(t, next.expectNoWrite())
	})
}

// startWithoutRoster starts an empty cluster that cannot read the roster at first.
func (c *cluster) startWithoutRoster() *cluster {
	c.store.Script(fakes3.Rule{Op: "get", Status: 403, Code: "AccessDenied"})
	defer c.store.ClearRules()
	return startCluster(c.t, c.store)
}

func TestPausedQueueOfARosterIsLoadedAndStaysPaused(t *testing.T) {
	withOriginal(t, func(t *testing.T, original *cluster) {
		original.setBool("orders", command.OptSinkEnabled, false)
		must(t, original.Sync(t.Context()))
		next := startCluster(t, original.store)
		next.expectLoaded("orders", 1)
		next.expectProtections(byName{"orders": sinkDisabled})
		next.expectPaused("orders")

		original.store.Script(fakes3.Rule{Op: "list", Status: 403, Code: "AccessDenied"})
		stuck := startCluster(t, original.store)
		if q := stuck.queue("orders"); q == nil || q.Loading == "" {
			t.Fatalf("the queue is not loading: %+v", q)
		}
		stuck.delete("orders")
		stuck.expectProtections(byName{"orders": sinkDisabled})
	})
}

func TestLoadOfAQueueEndsNoProtection(t *testing.T) {
	withOriginal(t, func(t *testing.T, original *cluster) {
		next := original.startWithoutRoster()
		next.setBool("orders", command.OptSinkEnabled, false)
		next.setBool("orders", command.OptEncryptionEnabled, true)
		next.expectUnconfirmed(state.CauseRoster)
		next.expectProtections(byName{"orders": encrypted | sinkDisabled})
		if next.queue("orders").Loading == "" {
			t.Fatal("an encrypted queue has got a history")
		}

		next.setBool("orders", command.OptEncryptionEnabled, false) // as the status advises
		next.expectUnconfirmed(state.CauseRoster)
		next.expectLoaded("orders", 1)
		next.expectProtections(byName{"orders": sinkDisabled})
	})
}

// The original has ended the history, which excludes encryption, after this cluster got the queue.
func TestEncryptionFromARosterEndsAHistory(t *testing.T) {
	withOriginal(t, func(t *testing.T, original *cluster) {
		next := startCluster(t, original.store)
		original.endHistory("orders")
		original.setBool("orders", command.OptEncryptionEnabled, true)
		must(t, original.Sync(t.Context()))

		next.start(false)
		if q := next.queue("orders"); !q.EncryptionEnabled() || q.HasHistory() {
			t.Errorf("the options are %v", q.Options)
		}
	})
}
