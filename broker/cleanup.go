package broker

import (
	"context"
	"time"

	"github.com/rs/zerolog"

	"queen/broker/command"
	"queen/broker/state"
	"queen/stages/record"
)

const (
	// cleanupInterval is the pause after all idle groups and old dead letters were removed.
	cleanupInterval = 5 * time.Second

	// A queue can lose messages or dead letters every few seconds, for days. So such removals are
	// logged at most once a minute, for at most 20 groups and 20 queues.
	removalLogInterval = time.Minute
	maxRemovalLines    = 20
)

// cleanupLoop removes idle groups and old dead letters while this node leads. On every node, it
// also logs the messages that groups have missed.
func (b *Broker) cleanupLoop(ctx context.Context) {
	var cursor state.CleanupCursor
	removals := &removalLog{
		log:         b.opts.Log,
		state:       b.state,
		missedSince: b.state.Now(),
		deadLetters: make(map[record.QueueID]removedLetters),
	}

	for ctx.Err() == nil {
		more := b.node.IsLeader() && b.cleanUp(ctx, &cursor, removals)
		removals.writeIfDue()
		if more {
			continue
		}

		select {
		case <-time.After(cleanupInterval):
		case <-ctx.Done():
		}
	}

	removals.writeDeadLetters()
}

// cleanUp proposes at most one command, and reports whether to continue at once.
func (b *Broker) cleanUp(ctx context.Context, cursor *state.CleanupCursor, removals *removalLog) bool {
	expire, more, err := b.state.PrepareCleanup(cursor)
	if !expire.IsCleanup() {
		return more && err == nil
	}
	response, err := b.Propose(ctx, command.KindExpire, expire.Append(nil))
	result, _ := response.(state.ExpireResult)
	removals.add(result)
	return more && err == nil
}

// removalLog writes the log lines about idle groups, old dead letters and missed messages.
type removalLog struct {
	log   zerolog.Logger
	state *state.State

	// These times are on the log clock.
	missedWritten, lettersWritten record.Micros // when writeIfDue last wrote such a line
	missedSince                   record.Micros // earlier misses are logged

	deadLetters map[record.QueueID]removedLetters // not logged yet
}

type removedLetters struct {
	queue *state.QueueConfig
	count int
}

// add logs the deleted groups at once, and keeps the number of dead letters for writeIfDue.
func (l *removalLog) add(result state.ExpireResult) {
	for _, g := range result.Groups {
		withQueue(l.log.Warn(), g.Queue).Str("group", g.Group).
			Int64("idle_seconds", g.Queue.Int(command.OptGroupIdleSeconds)).Int64("missed_total", g.Messages).
			Msg("idle consumer group deleted")
	}
	for _, queue := range result.DeadLetters {
		l.deadLetters[queue.ID] = removedLetters{queue: queue, count: l.deadLetters[queue.ID].count + 1}
	}
}

func (l *removalLog) writeIfDue() {
	now := l.state.Now()
	if now.Sub(l.missedWritten) >= removalLogInterval && l.writeMissed() > 0 {
		l.missedWritten = now
	}
	if now.Sub(l.lettersWritten) >= removalLogInterval && l.writeDeadLetters() > 0 {
		l.lettersWritten = now
	}
}

// writeMissed logs the groups that have missed messages since the last call, and returns their
// number.
func (l *removalLog) writeMissed() (total int) {
	var groups []state.GroupReport
	_ = l.state.Read(func(r *state.Reader) error { // a state that has failed has nothing to report
		groups, total = r.MissedSince(l.missedSince, maxRemovalLines)
		l.missedSince = r.SafeTime()
		return nil
	})

	for _, g := range groups {
		withQueue(l.log.Warn(), g.Queue).Str("group", g.Group).Int64("missed_total", g.Messages).
			Msg("consumer group missed messages: they were removed or given up before they were completed")
	}
	if total > len(groups) {
		l.log.Warn().Int("groups", total-len(groups)).Msg("more consumer groups missed messages: see queen group list")
	}
	return total
}

// writeDeadLetters logs the dead letters that were removed since the last call, and returns the
// number of their queues.
func (l *removalLog) writeDeadLetters() (queues int) {
	others := 0
	for _, removed := range l.deadLetters {
		queues++
		if queues > maxRemovalLines {
			others += removed.count
			continue
		}
		withQueue(l.log.Info(), removed.queue).Int("dead_letters", removed.count).Msg("old dead letters removed")
	}

	if others > 0 {
		l.log.Info().Int("queues", queues-maxRemovalLines).Int("dead_letters", others).
			Msg("old dead letters removed from more queues")
	}
	clear(l.deadLetters)
	return queues
}

// withQueue adds a queue to a log line, and its tenant unless that is the default tenant.
func withQueue(event *zerolog.Event, queue *state.QueueConfig) *zerolog.Event {
	if queue.Tenant != record.DefaultTenant {
		event = event.Stringer("tenant", queue.Tenant)
	}
	return event.Str("queue", queue.Name)
}

// expiryInterval is the pause after all expired KV entries were removed. Nobody can read an expired
// entry, so the pause only delays freeing disk space.
const expiryInterval = time.Second

// expiryLoop proposes expire commands while this node leads. As long as expired KV entries are
// left, it proposes the next command without a pause.
func (b *Broker) expiryLoop(ctx context.Context) {
	var cursor state.ExpiryCursor
	for ctx.Err() == nil {
		if b.node.IsLeader() && b.removeExpired(ctx, &cursor) {
			continue
		}
		select {
		case <-time.After(expiryInterval):
		case <-ctx.Done():
		}
	}
}

// removeExpired removes some expired KV entries, and reports whether to continue at once.
func (b *Broker) removeExpired(ctx context.Context, cursor *state.ExpiryCursor) bool {
	expire, more, err := b.state.PrepareExpire(cursor)
	if err != nil {
		return false
	}
	if len(expire.Documents) > 0 && !b.proposeIfLeader(ctx, command.KindExpire, expire.Append(nil)) {
		return false
	}
	return more
}
