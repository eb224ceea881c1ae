package chaos

import (
	"context"
	"errors"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"queen/internal/sinkstate"
)

// The writes of an erasure take milliseconds, so a fault at a random time would hardly ever meet one.

// trap holds back one PUT of a queue's windows. Until then, the bucket has no faults for that queue or its table.
type trap struct {
	queue  string
	delay  time.Duration
	writes atomic.Int64 // until the trap is sprung
	sprung chan *http.Request
}

func (b *bucket) setTrap(queue string, delay time.Duration) *trap {
	t := &trap{queue: queue, delay: delay, sprung: make(chan *http.Request, 1)}
	b.trap.Store(t)
	return t
}

func (b *bucket) removeTrap() { b.trap.Store(nil) }

// arm makes the trap hold the nth PUT from now on.
func (t *trap) arm(n int) { t.writes.Store(int64(n)) }

// serveTrapped serves a request and returns true, if it is for the queue of the trap.
func (b *bucket) serveTrapped(w http.ResponseWriter, r *http.Request) bool {
	t := b.trap.Load()
	if t == nil {
		return false
	}
	isOfWindow := strings.Contains(r.URL.Path, "/queue="+t.queue+"/")
	if !isOfWindow && !strings.Contains(r.URL.Path, "/"+sinkstate.TableName(t.queue)+"/") {
		return false
	}

	if isOfWindow && r.Method == http.MethodPut && t.writes.Add(-1) == 0 {
		b.trap.CompareAndSwap(t, nil)
		t.sprung <- r
		<-time.After(t.delay)

		ctx, cancel := context.WithCancel(context.Background()) // the sender is gone
		defer cancel()
		b.forward.ServeHTTP(&responseBuffer{header: http.Header{}}, r.WithContext(ctx))
		panic(http.ErrAbortHandler)
	}
	b.forward.ServeHTTP(w, r)
	return true
}

// killErasingOwner erases records of a new queue, and kills its owner at a random write of that erasure. The write
// reaches the store much later. If the queue changes its owner before that write, another queue is tried.
func killErasingOwner(ctx context.Context, c *cluster, r *rand.Rand) error {
	e := c.erasures
	for range 5 {
		queue := e.nameNewQueue()
		t := c.bucket.setTrap(queue, between(r, 20*time.Second, 100*time.Second))
		writes := 1 + r.IntN(5) // a probe, and four for each window
		e.operate(queue, func(q *erasedQueue) error {
			if err := q.create(); err != nil {
				return err
			}
			t.arm(writes)
			return q.eraseTwice(ctx)
		})

		select {
		case put := <-t.sprung:
			isSender := func(n *node) bool { return strings.HasPrefix(put.RemoteAddr, nodeAddr(n.id)+":") }
			sender := c.nodes[slices.IndexFunc(c.nodes, isSender)]
			c.t.Logf("  node %d is killed at its PUT of %s", sender.id, put.URL.Path)
			return killNode(func(*cluster, *rand.Rand) (*node, error) { return sender, nil })(ctx, c, r)
		case <-time.After(45 * time.Second):
			c.bucket.removeTrap()
		}
	}
	return errors.New("no erasure of a new queue has come to its writes")
}
