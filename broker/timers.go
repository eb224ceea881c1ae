package broker

import (
	"context"
	"time"

	"queen/broker/command"
	"queen/stages/record"
)

const (
	// timerRetryDelay is the wait after a timer was due but did not fire, such as on a follower.
	timerRetryDelay = 50 * time.Millisecond
	// maxTimerSleep bounds how late a timer fires after the wall clock steps forward.
	maxTimerSleep = time.Second
)

// timerLoop proposes fire commands while this node leads. As long as timers are due, it proposes
// the next command without a pause. The wall clock only decides when to propose: the log clock
// decides whether a timer fires.
func (b *Broker) timerLoop(ctx context.Context) {
	var clock logClockEstimate
	for ctx.Err() == nil {
		wall := record.MicrosOf(b.opts.Now())
		now := clock.at(wall, b.state.Now())
		delay := min(b.state.NextTimer().Sub(now), maxTimerSleep)
		if delay <= 0 {
			fire, due, err := b.state.PrepareFire(now)
			if err == nil && !due {
				continue
			}
			if err == nil && b.proposeIfLeader(ctx, command.KindFire, fire.Append(nil)) {
				clock.observe(wall, b.state.Now(), record.MicrosOf(b.opts.Now()))
				continue
			}
			delay = timerRetryDelay // after an error, such as a full disk, the timers stay due
		}
		select {
		case <-time.After(delay):
		case <-b.state.TimerScheduled():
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

// logClockEstimate predicts the timestamp of the next command. The timestamp is normally the wall
// clock, except while the leader refuses to follow a jump of the wall clock (raftnode.Clock).
// Timers then look due although they are not. The first fire command shows how far the wall clock
// is ahead, and later estimates subtract that amount.
type logClockEstimate struct{ ahead record.Micros }

func (c *logClockEstimate) at(wall, logNow record.Micros) record.Micros {
	return max(wall-c.ahead, logNow)
}

// observe updates the estimate after a command. logNow is the log clock after the command.
// wallBefore and wallAfter are the wall clock before and after the command.
func (c *logClockEstimate) observe(wallBefore, logNow, wallAfter record.Micros) {
	c.ahead = 0
	if logNow < wallBefore {
		c.ahead = max(wallAfter-logNow, 0)
	}
}
