package state

import (
	"queen/broker/state/consume"
	"queen/stages/record"
)

// The budget of a retain command is a number of appends. Counting missed messages (package consume)
// takes from the same budget. With 1,024 groups that are all behind, an append costs 33 instead of
// 1, and a command with a budget of 10,000 removes about 300 appends.
const (
	groupsPerAppend = 32 // looking at this many groups costs as much as an append
	groupWriteCost  = 2  // storing the count of a group
)

// countMissed counts the messages of an append that consumers can no longer get.
func (r *remover) countMissed(p *partition, h record.Header) error {
	if h.TS < r.plan.erased {
		return nil
	}
	if r.missed == nil {
		r.missed = r.q.consumers.NewMissCounter(r.plan.before)
	}
	searches, err := r.missed.Add(r.tx.consumers(), r.q.searchPartition(p.ID), h)
	*r.budget -= min(*r.budget, uint64(r.missed.NumGroups()/groupsPerAppend+searches))
	return err
}

// storeMissed stores what countMissed has counted.
func (r *remover) storeMissed() error {
	if r.missed == nil {
		return nil
	}
	*r.budget -= min(*r.budget, uint64(r.missed.NumGroups()*groupWriteCost))
	return r.missed.Commit(r.tx.consumers())
}

// GroupReport is what the log says about a group.
type GroupReport struct {
	Queue *QueueConfig
	Group string
	consume.Missed
}

func reportGroup(q *queue, g *consume.Group) GroupReport {
	return GroupReport{Queue: q.config, Group: g.Name, Missed: g.Missed()}
}

// MissedSince returns up to limit groups that have missed messages after a time on the log clock,
// and the number of all such groups.
func (r *Reader) MissedSince(since record.Micros, limit int) (groups []GroupReport, total int) {
	for _, q := range r.s.queues {
		if q.consumers.LastMissed() <= since {
			continue
		}
		for _, g := range q.consumers.Groups() {
			if g.Missed().Last <= since {
				continue
			}
			total++
			if len(groups) < limit {
				groups = append(groups, reportGroup(q, g))
			}
		}
	}
	return groups, total
}
