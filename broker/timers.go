package broker

import (
	"context"
	"time"

	"queen/broker/command"
	"queen/internal/record"
)

const (
	// timerRetryDelay is the wait after a timer was due but did not fire, such as on a follower.
	timerRetryDelay = 50 * time.Millisecond
	// maxTimerSleep bounds the effect of a step of the wall clock.
	maxTimerSleep = time.Second
)

// timerLoop proposes fire commands while this node leads. The wall clock only decides when to
// propose: which timers fire is decided when the command is applied.
func (b *Broker) timerLoop(ctx context.Context) {
	for ctx.Err() == nil {
		next := b.state.NextTimer()
		delay := min(next.Sub(max(record.MicrosOf(b.opts.Now()), b.state.Now())), maxTimerSleep)
		if delay <= 0 {
			if b.node.IsLeader() && b.fireTimers(ctx, next) {
				continue
			}
			delay = timerRetryDelay
		}
		select {
		case <-time.After(delay):
		case <-b.state.TimerScheduled():
		case <-ctx.Done():
		}
	}
}

// fireTimers proposes one fire command and reports whether the log clock had reached due. After an
// error, such as a full disk, the timers stay due.
func (b *Broker) fireTimers(ctx context.Context, due record.Micros) bool {
	_, err := b.Propose(ctx, command.KindFire, nil)
	return err == nil && b.state.Now() >= due
}
