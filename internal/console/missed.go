package console

import (
	"fmt"

	"queen/broker/consume"
	"queen/broker/state"
	"queen/stages/record"
)

// missedBy returns what a group has missed. A group that does not exist has missed nothing.
func missedBy(st *state.State, id record.QueueID, group string) (missed consume.Missed) {
	_ = st.Read(func(rd *state.Reader) error { // a state that has failed has no groups
		_, exists := rd.QueueByID(id)
		if exists && rd.Consumers(id).Group(group) != nil {
			missed = rd.Consumers(id).Group(group).Missed()
		}
		return nil
	})
	return missed
}

// missedProblems returns one problem if groups of a queue have missed messages within the last
// hour. Of these groups, the problem names the group that has missed the most.
func missedProblems(queue string, groups []*consume.Group, now record.Micros) []Problem {
	var worst *consume.Group
	affected := 0
	for _, g := range groups {
		if !g.Missed().IsRecent(now) {
			continue
		}
		affected++
		if worst == nil || g.Missed().Messages > worst.Missed().Messages {
			worst = g
		}
	}
	if worst == nil {
		return nil
	}
	p := newProblem(CauseMissedMessages,
		"Messages of queue %q were removed or given up before group %q had completed them: %d in all, last at %s.",
		queue, worst.Name, worst.Missed().Messages, worst.Missed().Last.ISO())
	if affected > 1 {
		p.Detail += fmt.Sprintf(" %d groups of the queue have missed messages within the last hour.", affected)
	}
	p.Group = worst.Name
	p.Advice = fmt.Sprintf(p.Advice, argument(queue, "QUEUE"), argument(worst.Name, "GROUP"))
	return []Problem{*p}
}
