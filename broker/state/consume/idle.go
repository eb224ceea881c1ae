package consume

import "queen/stages/record"

// A group that nobody has used for Rules.GroupIdle is deleted. Storing the time of each use would
// add a write to every ack, and a command to every pop that finds nothing. So a group stores a time
// in the future, activeUntil, and counts as used until then. Only a use after that time is stored.
//
// With a GroupIdle of 10 hours, a pop at 12:00 makes the group active until 13:00. The other pops
// of that hour store nothing. If no pop follows, the group is idle from 23:00 on.
//
// All these times are on the TTL clock, so downtime and clock jumps make no group idle.

const (
	// MaxWait is the longest time for which a pop may wait for messages.
	MaxWait = record.Micros(60_000_000)
	// minActiveMargin is the least by which activeUntil lies beyond the use that has set it. So a
	// group needs at most one write in 10 s.
	minActiveMargin = record.Micros(10_000_000)
)

// activeUntil returns Group.activeUntil for a use that lasts until the given time.
func (q *Queue) activeUntil(useEnd record.Micros) record.Micros {
	idle := q.source.Rules().GroupIdle
	if idle <= 0 {
		return 0
	}
	return useEnd + max(idle/10, minActiveMargin)
}

// CanExpire reports whether the group is deleted once it is idle.
func (g *Group) CanExpire() bool { return g.activeUntil != 0 }

// NeedsKeepAlive reports whether a use that lasts until the given time has to be stored.
func (g *Group) NeedsKeepAlive(useEnd record.Micros) bool {
	return g.CanExpire() && g.activeUntil < useEnd
}

// KeepAlive notes that the group is in use, from now on and for the given duration.
func (g *Group) KeepAlive(tx Tx, duration record.Micros) error {
	useEnd := tx.TTLNow() + duration
	if !g.NeedsKeepAlive(useEnd) {
		return nil
	}
	g.activeUntil = g.queue.activeUntil(useEnd)
	return g.save(tx)
}

// RestartIdleTimes must be called when Rules.GroupIdle has changed. Earlier uses may not be stored,
// so every group counts as used, by a pop that has just begun to wait.
func (q *Queue) RestartIdleTimes(tx Tx) error {
	until := q.activeUntil(tx.TTLNow() + MaxWait)
	for _, g := range q.groups {
		g.activeUntil = until
		if err := g.save(tx); err != nil {
			return err
		}
	}
	return nil
}

// IsIdle reports whether the group holds no lease, and has not been used for Rules.GroupIdle.
func (g *Group) IsIdle(ttlNow record.Micros) bool {
	if !g.NeedsKeepAlive(ttlNow) || len(g.expiries.cursors) > 0 {
		return false
	}
	return ttlNow-g.activeUntil >= g.queue.source.Rules().GroupIdle
}
