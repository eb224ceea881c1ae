package consume

import (
	"time"

	"queen/stages/record"
)

// A group has missed a message if retention has removed the message, and the group would otherwise
// still receive it. Each missed message is counted once, at one of two points:
//
//   - A message that is not leased is counted when retention removes it (MissCounter).
//   - A leased message may still be completed. If it is not, it is counted when its lease ends
//     (countMissedInLease).
//
// A message that an erasure has removed is not missed.

// recentMissPeriod is how long a miss is reported as a problem. deploy/chart/files/alerts.yaml has
// the same period.
const recentMissPeriod = time.Hour

// Missed describes the messages that a group has missed since it was created.
type Missed struct {
	Messages int64
	Last     record.Micros // when Messages last rose, on the log clock; 0 means never
}

// IsRecent reports whether the group has missed a message within the last hour.
func (m Missed) IsRecent(now record.Micros) bool {
	return m.Last != 0 && now.Sub(m.Last) < recentMissPeriod
}

// Missed returns what the group has missed.
func (g *Group) Missed() Missed { return g.missed }

// LastMissed returns a time at or after the last miss of every group of the queue.
func (q *Queue) LastMissed() record.Micros { return q.lastMissed }

func (g *Group) addMissed(tx Tx, messages int64) error {
	g.missed = Missed{Messages: g.missed.Messages + messages, Last: tx.Now()}
	g.queue.lastMissed = tx.Now()
	return g.save(tx)
}

// deliverable returns how many messages the group would receive of the removed offsets from, up to
// but not including end. With conflation, that is one message, or none if a newer message is left.
func (g *Group) deliverable(tx Tx, p Partition, from, end int64) (int64, error) {
	if !g.Conflation || from >= end {
		return max(end-from, 0), nil
	}
	if g.queue.hasOrdinaryRecord(p) {
		return 0, nil
	}
	next, err := g.skipOthers(tx, p.ID, p.Start)
	if err != nil || next < p.Next {
		return 0, err
	}
	return 1, nil
}

// hasOrdinaryRecord reports whether a partition still has a record that is for all groups.
func (q *Queue) hasOrdinaryRecord(p Partition) bool {
	newest := q.addressed[p.ID].newest
	return p.Start < p.Next && (p.Start < newest.from || newest.end < p.Next)
}

// countMissedInLease counts the messages that retention has removed during a lease, and that the
// consumer has not completed. s is the state of the cursor after the lease has ended.
func (g *Group) countMissedInLease(tx Tx, p Partition, s *cursorState) error {
	messages, err := g.deliverable(tx, p, s.next, min(s.lease.end, p.Start))
	if messages == 0 {
		return err
	}
	if erased, err := tx.StartsAtErasure(g.queue.id); erased || err != nil {
		return err
	}
	return g.addMissed(tx, messages)
}

// MissCounter counts the messages that the groups of a queue miss in one run of retention.
type MissCounter struct {
	queue  *Queue
	groups []*Group // the groups that may miss something
	counts []int64  // one for each of these groups
}

// NewMissCounter prepares for the removal of appends whose timestamps are below before.
func (q *Queue) NewMissCounter(before record.Micros) *MissCounter {
	m := &MissCounter{queue: q}
	for _, g := range q.groups {
		hasOldCursor := g.backlog.Len() > 0 && g.backlog.cursors[0].head < before
		if hasOldCursor || (g.unclaimed.count > 0 && g.Start < before) {
			m.groups = append(m.groups, g)
		}
	}
	m.counts = make([]int64, len(m.groups))
	return m
}

// NumGroups returns how many groups each call of Add visits. Groups that keep up with the queue are
// not visited.
func (m *MissCounter) NumGroups() int { return len(m.groups) }

// Add counts a removed append of the partition with this index. The partition must now start right
// after the append. Add returns how often it has searched the store for a group's newer message.
func (m *MissCounter) Add(tx Tx, partition int, h record.Header) (searches int, err error) {
	if len(m.groups) == 0 {
		return 0, nil
	}
	addressee, err := m.queue.Addressee(tx, h)
	if err != nil {
		return 0, err
	}

	p := m.queue.source.PartitionAt(partition)
	onlyAddressedLeft := p.Start < p.Next && !m.queue.hasOrdinaryRecord(p)
	for i, g := range m.groups {
		from := h.Base
		switch c := g.findCursor(partition); {
		case addressee != "" && addressee != g.Name, c == nil && h.TS < g.Start:
			continue
		case c == nil:
		case c.lease.deadline != 0:
			from = max(from, c.lease.end)
		default:
			from = max(from, c.next)
		}

		messages, err := g.deliverable(tx, p, from, p.Start)
		if err != nil {
			return 0, err
		}
		m.counts[i] += messages
		if g.Conflation && onlyAddressedLeft && from < p.Start {
			searches++
		}
	}
	return searches, nil
}

// Commit adds the counts to the groups.
func (m *MissCounter) Commit(tx Tx) error {
	for i, g := range m.groups {
		if m.counts[i] == 0 {
			continue
		}
		if err := g.addMissed(tx, m.counts[i]); err != nil {
			return err
		}
	}
	return nil
}
