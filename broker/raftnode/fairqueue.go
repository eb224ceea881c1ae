package raftnode

import (
	"slices"

	"queen/broker/command"
	"queen/stages/record"
)

// Amounts of work, in the unit of command.Load.Cost: one small record of a push. The largest push
// costs 100,000.
const (
	maxTenantCost = 20_000 // with this much in flight, a tenant's further commands wait
	turnCost      = 10_000 // a lane's turn ends once its commands have cost this much
)

// fairQueue holds the commands that wait to be proposed.
//
// Entries are applied one at a time, in the order of the log. If commands were proposed in the
// order of their arrival, a small push could wait for 40 large pushes of another tenant. Two rules
// prevent that:
//
//   - Each tenant has one waiting line (a lane) for each kind of command, and the lanes take turns.
//     So even within one tenant, a flood of seeks does not hold up the pushes.
//   - A tenant that has maxTenantCost in flight is skipped. So each other tenant delays a new
//     command by at most maxTenantCost of work, plus one command.
//
// A fairQueue is not safe for concurrent use. The zero value is an empty queue.
type fairQueue struct {
	turns    []*lane                 // the lanes, in the order of their next turn; none is empty
	inflight map[record.TenantID]int // cost of the commands in flight, by tenant
}

type laneKey struct {
	tenant record.TenantID
	kind   command.Kind
}

type lane struct {
	key      laneKey
	commands []*proposal
	spent    int // cost of the commands taken in the lane's current turn
}

func (c *proposal) lane() laneKey { return laneKey{tenant: c.load.Tenant, kind: c.kind} }

// laneOf returns the index of a command's lane in q.turns, or -1 if that lane is empty.
func (q *fairQueue) laneOf(c *proposal) int {
	return slices.IndexFunc(q.turns, func(l *lane) bool { return l.key == c.lane() })
}

func (q *fairQueue) add(c *proposal) {
	if q.inflight == nil {
		q.inflight = map[record.TenantID]int{}
	}
	i := q.laneOf(c)
	if i < 0 {
		i = len(q.turns)
		q.turns = append(q.turns, &lane{key: c.lane()})
	}
	q.turns[i].commands = append(q.turns[i].commands, c)
}

// nextTurn returns the index of the next lane in q.turns, or -1 if all lanes have to wait.
func (q *fairQueue) nextTurn() int {
	return slices.IndexFunc(q.turns, func(l *lane) bool { return q.inflight[l.key.tenant] < maxTenantCost })
}

// take removes the commands for the next entry from the queue: up to maxBytes, or a single larger
// command. The commands count as in flight until finish is called.
//
// The commands of an entry share one limit on dead letters. One tenant could use up that limit, and
// the acks of other tenants would fail. So only one tenant may store dead letters in an entry.
func (q *fairQueue) take(maxBytes int) (group []*proposal, size int) {
	var letterTenant *record.TenantID
	for i := q.nextTurn(); i >= 0; i = q.nextTurn() {
		l := q.turns[i]
		c := l.commands[0]
		more := command.HeaderSize + len(c.body)
		if len(group) > 0 && size+more > maxBytes {
			break
		}
		if c.load.DeadLetters {
			if letterTenant != nil && *letterTenant != c.load.Tenant {
				break
			}
			letterTenant = &c.load.Tenant
		}

		group = append(group, c)
		size += more
		q.inflight[c.load.Tenant] += c.load.Cost
		l.commands[0] = nil
		l.commands = l.commands[1:]
		l.spent += c.load.Cost

		if len(l.commands) == 0 {
			q.turns = slices.Delete(q.turns, i, i+1)
		} else if l.spent >= turnCost {
			q.turns = append(slices.Delete(q.turns, i, i+1), l)
			l.spent = 0
		}
	}
	return group, size
}

// finish records that a group of commands from take is no longer in flight.
func (q *fairQueue) finish(group []*proposal) {
	for _, c := range group {
		q.inflight[c.load.Tenant] -= c.load.Cost
		if q.inflight[c.load.Tenant] == 0 {
			delete(q.inflight, c.load.Tenant)
		}
	}
}

// remove withdraws a command, and reports whether it was still waiting.
func (q *fairQueue) remove(c *proposal) bool {
	i := q.laneOf(c)
	if i < 0 || !slices.Contains(q.turns[i].commands, c) {
		return false
	}
	l := q.turns[i]
	l.commands = slices.DeleteFunc(l.commands, func(other *proposal) bool { return other == c })
	if len(l.commands) == 0 {
		q.turns = slices.Delete(q.turns, i, i+1)
	}
	return true
}

// removeAll withdraws and returns all waiting commands.
func (q *fairQueue) removeAll() (commands []*proposal) {
	for _, l := range q.turns {
		commands = append(commands, l.commands...)
	}
	q.turns = nil
	return commands
}
