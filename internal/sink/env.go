package sink

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	mathrand "math/rand/v2"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"queen/commit"
	"queen/internal/config"
	"queen/internal/sinkstate"
	"queen/stages"
	"queen/stages/sinkapi"
)

// env holds the dependencies that all components of a sink use. Its fields never change.
type env struct {
	cfg       *config.Sink
	log       sinkapi.Log
	kv        sinkapi.KV
	catalog   sinkstate.Queues
	now       stages.Now
	random    func() float64 // in [0, 1)
	shared    *Shared
	backoff   commit.Backoff
	lifecycle *lifecycle
	roster    Roster
}

// leaseTTL is the TTL of sink leases and presence entries, rounded as the KV store rounds it. A
// presence entry tells the other nodes that this node runs the sink.
func (e *env) leaseTTL() time.Duration { return commit.RoundTTL(e.cfg.LeaseTTL) }

// renewInterval is how often leases and the presence entry are rewritten.
func (e *env) renewInterval() time.Duration { return max(100*time.Millisecond, e.cfg.LeaseTTL/3) }

// renewTimeout limits a renewal, so that a request that hangs does not delay the next renewal.
func (e *env) renewTimeout() time.Duration { return max(time.Second, e.renewInterval()) }

// listInterval is how often the sink checks all queues for deletes and changed options. The upper
// limit ensures that the sink starts a queue with a new sinkEnabled=true while retention still waits.
func (e *env) listInterval() time.Duration {
	return min(max(10*e.cfg.DiscoveryInterval, time.Second), 20*time.Second)
}

// lifecycle tells the components of a sink when the sink started and whether it is stopping. If a
// component panics, lifecycle stops the sink.
type lifecycle struct {
	// Sink.Run sets these before it starts any component.
	started time.Time
	abort   context.CancelCauseFunc

	stopping  <-chan struct{}
	beginStop func() // closes stopping; may be called more than once

	crashOnce sync.Once
	crashed   chan struct{}
	crash     *crashError // the first panic; set before crashed is closed
}

func newLifecycle() *lifecycle {
	l := &lifecycle{crashed: make(chan struct{})}
	l.stopping, l.beginStop = newLatch()
	return l
}

func (l *lifecycle) isStopping() bool { return isClosed(l.stopping) }

func isClosed(ch <-chan struct{}) bool {
	select {
	case <-ch:
		return true
	default:
		return false
	}
}

// abortOnPanic runs a component that serves all queues, and aborts the sink if the component
// panics.
func (l *lifecycle) abortOnPanic(component string, fn func()) {
	err := stages.CatchPanic(func() error { fn(); return nil })
	if err == nil {
		return
	}
	crash := &crashError{component: component, err: err}
	l.crashOnce.Do(func() {
		l.crash = crash
		close(l.crashed)
	})
	l.abort(crash)
}

// newLatch returns a channel and an idempotent function that closes it.
func newLatch() (<-chan struct{}, func()) {
	ch := make(chan struct{})
	return ch, sync.OnceFunc(func() { close(ch) })
}

// notify wakes the receiver of ch without blocking. ch must have a capacity of 1.
func notify(ch chan<- struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

// acquire takes one unit of sem. If ctx ends first, it returns the cause.
func acquire(ctx context.Context, sem *semaphore.Weighted) error {
	if sem.Acquire(ctx, 1) != nil {
		return context.Cause(ctx)
	}
	return nil
}

// newRandom returns a source of numbers in [0, 1) that is safe for concurrent use.
func newRandom(entropy io.Reader) (func() float64, error) {
	var seed [2]uint64
	if err := binary.Read(entropy, binary.LittleEndian, &seed); err != nil {
		return nil, fmt.Errorf("seed the jitter: %w", err)
	}
	var mu sync.Mutex
	random := mathrand.New(mathrand.NewPCG(seed[0], seed[1]))
	return func() float64 {
		mu.Lock()
		defer mu.Unlock()
		return random.Float64()
	}, nil
}

// kvTimeout limits each KV batch, so that a batch that hangs cannot block a sink lease forever. A
// batch that times out may still have been applied, so the caller reads the entries back.
const kvTimeout = 10 * time.Second

// timeoutKV applies kvTimeout to each batch.
type timeoutKV struct{ sinkapi.KV }

func (k timeoutKV) Batch(ctx context.Context, ops []sinkapi.Op) ([]sinkapi.Result, *sinkapi.Conflict, error) {
	ctx, cancel := context.WithTimeout(ctx, kvTimeout)
	defer cancel()
	return k.KV.Batch(ctx, ops)
}
