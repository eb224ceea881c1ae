package sink

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"queen/internal/config"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
)

// Many queues are created at once, and each needs a window for its one record. The test counts how
// many of those windows are committed between two windows of a queue that was already running.
func TestNewQueuesDoNotDelayARunningOne(t *testing.T) {
	rounds.Slow(t)
	const newQueues = 160
	for _, c := range []struct {
		bottleneck string
		memory     int64
		conns      int
		busy       bool // the running queue's next window is due before its last one is committed
		wantAtMost int
	}{
		// The window of a new queue takes 3 s, and 16 such windows are written at a time.
		{bottleneck: "connections", memory: 1 << 30, conns: 20, wantAtMost: 48},
		{bottleneck: "connections, never idle", memory: 1 << 30, conns: 20, busy: true, wantAtMost: 64},
		// Only one window fits into the memory.
		{bottleneck: "memory", memory: 1 << 20, wantAtMost: maxNewWaiters + 2},
	} {
		t.Run(c.bottleneck, func(t *testing.T) {
			withFixture(t, func(w *fixture) {
				w.maxConns = c.conns
				w.broker.push("orders", "p", 1)
				if c.busy {
					w.s3.Script(fakes3.Rule{Op: "put", Key: "queen/*/queue=orders/*/*/*", Delay: 5 * time.Second})
				}

				stop := w.pushSteadily("orders")
				l := w.start(func(cfg *config.Sink) {
					cfg.All = true
					cfg.Queues = nil
					cfg.Compression = "none"
					cfg.MaxWindow = 3 * time.Second
					cfg.MemoryBytes = c.memory
				})
				w.waitFor(time.Minute, "window 3", func() bool { return l.k("orders") >= 3 })

				w.s3.Script(fakes3.Rule{Op: "put", Key: "queen/*/queue=new*/*/*/*", Delay: 3 * time.Second})
				for i := range newQueues {
					w.broker.push(fmt.Sprint("new", i), "p", 1)
				}
				elapse(time.Minute)
				stop()
				l.killAndWait()

				total, inARow, worst := 0, 0, 0
				for line := range strings.Lines(w.logs.String()) {
					switch {
					case !strings.Contains(line, "window committed"):
					case strings.Contains(line, `"queue":"orders"`):
						inARow = 0
					default:
						total++
						inARow++
						worst = max(worst, inARow)
					}
				}

				if worst > c.wantAtMost {
					t.Errorf("the running queue waited for %d new ones, want at most %d", worst, c.wantAtMost)
				}
				if total < 2*c.wantAtMost {
					t.Errorf("only %d new queues committed a window", total)
				}
			})
		})
	}
}
