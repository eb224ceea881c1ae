package health

import (
	"fmt"

	"queen/broker/service/groups"
	"queen/broker/state/consume"
	"queen/stages/record"
)

// missedTally sums up the groups of a queue that have missed messages within the last hour.
type missedTally struct {
	affected int
	worst    groups.ID // the group that has missed the most
	missed   consume.Missed
}

func (t *missedTally) add(id groups.ID, missed consume.Missed, now record.Micros) {
	if !missed.IsRecent(now) {
		return
	}
	t.affected++
	if missed.Messages > t.missed.Messages {
		t.worst = id
		t.missed = missed
	}
}

// problem returns nil if no group is affected. Otherwise the problem names the worst group.
func (t *missedTally) problem(queue string) *Problem {
	if t.affected == 0 {
		return nil
	}

	p := newProblem(CauseMissedMessages,
		"Messages of queue %q were removed or given up before group %q had completed them: %d in all, last at %s.",
		queue, t.worst.Name, t.missed.Messages, t.missed.Last.ISO())
	if t.worst.Kafka {
		p = newProblem(CauseMissedMessages,
			"Messages of queue %q were removed before Kafka group %q had committed them: %d in all.",
			queue, t.worst.Name, t.missed.Messages)
	}
	if t.affected > 1 {
		p.Detail += fmt.Sprintf(" %d groups of the queue have missed messages within the last hour.", t.affected)
	}
	p.Group = t.worst.Name
	p.Kafka = t.worst.Kafka
	p.Advice = missedMessagesAdvice(queue, t.worst)
	return p
}
