package sim

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"queen/internal/config"
	"queen/internal/sink"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/pipenet"
	"queen/internal/testutil/slowlink"
)

// world is what the machines of a run share: the seed, the network, the bucket and the results.
type world struct {
	t        *testing.T
	seed     uint64
	net      pipenet.Net
	s3       *fakes3.Server // set by the scenario
	uplink   *slowlink.Link // carries all requests to the bucket; nil if the link is always fast
	faultLog *journal       // set by the scenario, when its time begins

	countMu sync.Mutex
	counts  map[string]int
}

// scenario is what a process needs from the scenario that it runs in.
type scenario interface {
	// sinkOf returns the settings of the sink of a process that is starting, or nil for no sink.
	sinkOf(proc *process) *config.Sink
	// instrument may wrap what a sink uses, to observe the sink or to inject faults.
	instrument(proc *process, o *sink.Options)
}

func newWorld(t *testing.T, seed uint64) *world {
	return &world{t: t, seed: seed, counts: map[string]int{}}
}

// elapsed returns the time on the scale of the journals.
func (w *world) elapsed() time.Duration { return time.Since(w.faultLog.start) }

func (w *world) count(kind string) { w.add(kind, 1) }

func (w *world) add(kind string, n int) {
	w.countMu.Lock()
	defer w.countMu.Unlock()
	w.counts[kind] += n
}

func (w *world) fail(format string, args ...any) {
	w.t.Errorf("seed %d: %s", w.seed, fmt.Sprintf(format, args...))
}

// background runs work until stop is called.
func background(ctx context.Context, work func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { work(ctx) })
	return func() {
		cancel()
		running.Wait()
	}
}
