package broker

import (
	"context"
	"time"

	"queen/broker/command"
)

const (
	// timerRetryDelay is the wait after a timer was due but did not fire, such as on a follower.
	timerRetryDelay = 50 * time.Millisecond
	// maxTimerSleep bounds how late a timer fires after the wall clock steps forward.
	maxTimerSleep = time.Second
)

// timerLoop proposes fire commands while this node leads. As long as timers are due, it proposes
// the next command without a pause. The estimate of the log clock only decides when to propose:
// apply decides whether a timer fires.
func (b *Broker) timerLoop(ctx context.Context) {
	for ctx.Err() == nil {
		now := b.node.EstimateTime()
		delay := min(b.state.Timers().Next().Sub(now), maxTimerSleep)
		if delay <= 0 {
			fire, due, err := b.state.PrepareFire(now)
			if err == nil && !due {
				continue
			}
			if err == nil && b.proposeIfLeader(ctx, command.KindFire, fire.Append(nil)) {
				continue
			}
			delay = timerRetryDelay // after an error, such as a full disk, the timers stay due
		}

		select {
		case <-time.After(delay):
		case <-b.state.Timers().Scheduled():
		case <-ctx.Done():
		}
	}
}

// proposeIfLeader reports whether this node leads and the command was applied.
func (b *Broker) proposeIfLeader(ctx context.Context, kind command.Kind, body []byte) bool {
	if !b.node.IsLeader() {
		return false
	}
	_, err := b.Propose(ctx, kind, body)
	return err == nil
}
