package commit_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"queen/commit"
	"queen/internal/testutil/committest"
	"queen/stages/sinkapi"
)

func newPresence(kv sinkapi.KV, instance, incarnation string) *commit.Presence {
	return commit.NewPresence(&commit.Store{
		KV: kv, Now: time.Now, Sink: "default", Instance: instance, TTL: 3500 * time.Millisecond,
	}, incarnation)
}

// One batch writes the presence entry and reads the first thousand entries of the sink's nodes.
// Each further thousand costs one more batch.
func TestHeartbeatListsNodesInPages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		kv := committest.New(time.Now)
		kv.Put("s3:default:node:lease", `{"instance":"a queue of that name","incarnation":"x","sinceMs":1}`, 0)
		kv.Put("s3:other:node=n9", `{"instance":"n9","incarnation":"x","sinceMs":1}`, 0)
		for i := range 2500 {
			value := fmt.Sprintf(`{"instance":"n%04d","incarnation":"x","sinceMs":1}`, i)
			kv.Put(fmt.Sprintf("s3:default:node=n%04d", i), value, 0)
		}

		var batches []string
		kv.Trace(func(line string) { batches = append(batches, line) })
		p := newPresence(kv, "node-1@host", "00000000000000a1")
		entries, err := p.Heartbeat(t.Context(), "")
		if err != nil || len(entries) != 2501 || len(batches) != 3 {
			t.Fatalf("%d entries in %d batches: %v", len(entries), len(batches), err)
		}

		const want = `kv put node=node-1%40host ttl=3s ` +
			`{"instance":"node-1@host","incarnation":"00000000000000a1","sinceMs":946684800000} -> `
		if !strings.HasPrefix(batches[0], want) {
			t.Error(batches[0])
		}
		if name := commit.HolderOf(entries[2500]); name != "node-1@host" || commit.HolderOf(entries[0]) != "n0000" {
			t.Errorf("last holder is %s", name)
		}

		<-time.After(2 * time.Second)
		if _, err := p.Heartbeat(t.Context(), ""); err != nil {
			t.Fatal(err)
		}
		if entry := kv.Get("s3:default:node=node-1%40host"); !strings.Contains(string(entry.Value),
			`"sinceMs":946684800000}`) {
			t.Errorf("sinceMs changed: %s", entry.Value)
		}

		<-time.After(2 * time.Second)
		if entry := kv.Get("s3:default:node=node-1%40host"); entry.Version == 0 {
			t.Error("entry expired between heartbeats")
		}
		if err := p.Leave(t.Context()); err != nil || kv.Get("s3:default:node=node-1%40host").Version != 0 {
			t.Errorf("the entry is still there: %v", err)
		}
	})
}

// noCursorKV is a store that ignores the cursor of a read.
type noCursorKV struct{ sinkapi.KV }

func (f noCursorKV) Batch(ctx context.Context, ops []sinkapi.Op) ([]sinkapi.Result, *sinkapi.Conflict, error) {
	for i := range ops {
		ops[i].After = ""
	}
	return f.KV.Batch(ctx, ops)
}

// Heartbeat fails if the store returns the same page again. Otherwise Heartbeat would read forever.
func TestHeartbeatRejectsRepeatedPage(t *testing.T) {
	kv := committest.New(time.Now)
	for i := range 1500 {
		kv.Put(fmt.Sprintf("s3:default:node=n%04d", i), `{}`, 0)
	}
	if _, err := newPresence(noCursorKV{kv}, "n", "a").Heartbeat(t.Context(), ""); err == nil {
		t.Error("Heartbeat accepted a repeated page")
	}
}

// Leave does not delete an entry that another process wrote under the same name, and gives up after
// ten seconds if the store keeps failing.
func TestLeaveDeletesOnlyOwnEntry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		kv := committest.New(time.Now)
		p, next := newPresence(kv, "n", "a1"), newPresence(kv, "n", "a2")
		for _, one := range []*commit.Presence{p, next} {
			if _, err := one.Heartbeat(t.Context(), ""); err != nil {
				t.Fatal(err)
			}
		}
		if err := p.Leave(t.Context()); err != nil || kv.Get("s3:default:node=n").Version == 0 {
			t.Errorf("the next incarnation's entry was deleted: %v", err)
		}

		fails := 5
		kv.Script(func([]sinkapi.Op) committest.Fault {
			fails--
			if fails >= 0 {
				return committest.NotLeader
			}
			return committest.None
		})
		if err := next.Leave(t.Context()); err != nil || kv.Get("s3:default:node=n").Version != 0 {
			t.Errorf("Leave during an election: %v", err)
		}

		kv.Script(func([]sinkapi.Op) committest.Fault { return committest.NotLeader })
		start := time.Now()
		if err := next.Leave(t.Context()); err == nil || time.Since(start) != 10*time.Second {
			t.Errorf("gave up after %v: %v", time.Since(start), err)
		}
	})
}

// A delayed heartbeat may change the version of the presence entry after Leave has read it. Leave
// must still delete the entry.
func TestLeaveHandlesDelayedHeartbeat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		kv := committest.New(time.Now)
		p := newPresence(racingKV{kv, sinkapi.OpDelete, kv.ApplyDelayed}, "n", "a1")
		if _, err := p.Heartbeat(t.Context(), ""); err != nil {
			t.Fatal(err)
		}
		kv.Script(func([]sinkapi.Op) committest.Fault { return committest.Delayed })
		if _, err := p.Heartbeat(t.Context(), ""); err == nil {
			t.Fatal("the response was not lost")
		}
		kv.Script(nil)
		if err := p.Leave(t.Context()); err != nil || len(kv.Keys()) != 0 {
			t.Errorf("%v, entries %v", err, kv.Keys())
		}
	})
}
