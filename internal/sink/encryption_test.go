package sink

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"queen/internal/config"
	"queen/stages/sinkapi"
)

const (
	rightKey = "00112233aabbccdd"
	otherKey = "ffffffffffffffff"
)

// failedFor reports whether a queue is failed and not owned here, with an error that contains
// wantText.
func failedFor(l *process, queue, wantText string) func() bool {
	return func() bool {
		st := l.queue(queue)
		return st.State == "failed" && !st.OwnedHere &&
			strings.Contains(fmt.Sprint(st.LastError), wantText)
	}
}

// Only a node with the key mirrors a queue with encrypted payloads, and the intent names that key.
// A node without the key leaves such a queue alone, even if a window has to be
// redone, but still mirrors the other queues.
func TestOnlyNodeWithKeyMirrorsEncryptedQueue(t *testing.T) {
	for _, c := range []struct{ key, wantText string }{
		{"", "this node has none"}, {otherKey, "this node has " + otherKey},
	} {
		withFixture(t, func(w *fixture) {
			w.broker.push("orders", "p", 3)
			w.broker.encrypt("orders", rightKey)
			w.broker.push("open", "p", 3)
			queues := func(cfg *config.Sink) { cfg.Queues = []string{"orders", "open"} }

			w.key = c.key
			l := w.start(queues)
			w.waitFor(time.Minute, "left alone",
				failedFor(l, "orders", "encrypted with key "+rightKey+" and "+c.wantText))
			w.waitFor(time.Minute, "the other queue", func() bool { return l.k("open") == 1 })
			elapse(10 * time.Minute)
			if w.broker.kv.Get("s3:default:orders:intent").Version != 0 ||
				w.broker.kv.Get("s3:default:orders:lease").Version != 0 {
				t.Error("an entry was written")
			}
			l.stop()

			w.key = rightKey
			l = w.start(func(cfg *config.Sink) { queues(cfg); cfg.CrashAt = "before_commit" })
			<-l.ended
			in, err := sinkapi.ParseIntent(w.broker.kv.Get("s3:default:orders:intent").Value)
			if err != nil || in.Key != rightKey || in.Unknown != "" {
				t.Fatalf("intent %+v, %v", in, err)
			}

			before := w.requests("put")
			w.key = c.key
			elapse(time.Minute) // the lease of the dead process expires
			l = w.start(queues)
			w.waitFor(time.Minute, "the redo left alone", failedFor(l, "orders", c.wantText))
			elapse(10 * time.Minute)
			if w.requests("put") != before {
				t.Error("the redo was put by a node without the key")
			}
			l.stop()

			w.key = rightKey
			l = w.start(queues)
			w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
			l.stop()
			if n := w.audit("orders"); n != 3 {
				t.Errorf("%d records", n)
			}
			if in, _ := sinkapi.ParseIntent(w.broker.kv.Get("s3:default:open:intent").Value); in.Key != "" {
				t.Errorf("the intent of an open queue names key %q", in.Key)
			}
		})
	}
}

// A node without the key releases a queue when the first encrypted payload arrives, and does not
// begin its window.
func TestQueueIsReleasedWhenItBecomesEncrypted(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 1)
		l := w.start(nil)
		w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })

		w.broker.push("orders", "p", 1)
		w.broker.encrypt("orders", rightKey)
		w.waitFor(time.Minute, "released", failedFor(l, "orders", "this node has none"))
		if in, _ := sinkapi.ParseIntent(w.broker.kv.Get("s3:default:orders:intent").Value); in.K != 1 {
			t.Errorf("intent %d was begun", in.K)
		}
		if w.broker.kv.Get("s3:default:orders:lease").Version != 0 {
			t.Error("the lease is held")
		}
		l.stop()

		w.key = rightKey
		l = w.start(nil)
		w.waitFor(time.Minute, "window 2", func() bool { return l.k("orders") == 2 })
		l.stop()
		w.audit("orders")
	})
}
