package health

import (
	"cmp"
	"context"
	"errors"

	"queen/broker/kafka/kafkastore"
	"queen/broker/service/groups"
	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/stages/record"
)

// The cost of checking Kafka groups, in visits (sampleIntervalPerVisit). Reading an offset is one
// visit.
const (
	kafkaVisitsPerCheck = 16_384 // for one tenant; a check finishes the subscription that it has begun
	searchVisits        = 16     // to find a subscription, or a record in the log
)

// kafkaSweep checks the Kafka groups of one tenant.
//
// Nothing about a Kafka group is known in constant time, and a tenant may have 10,000 subscriptions
// with 1,024 offsets each. So the sweep goes through the subscriptions in rounds. Each check
// continues the round for kafkaVisitsPerCheck visits. A queue keeps the findings of the previous
// round until the current round has passed the queue.
type kafkaSweep struct {
	last              kafkastore.Subscription // where the round has stopped; zero between rounds
	previous, current map[record.QueueID]groupFindings
	before, summaries map[kafkastore.Subscription]kafkastore.Summary // of the previous round, and the current one
}

var errVisitsUsedUp = errors.New("the check has used up its visits")

// advance continues the round, and returns the number of visits. queues are those of the tenant.
// It adds to consumed how far the groups of each queue have moved since the previous round.
func (s *kafkaSweep) advance(
	reader groups.Reader, tenant record.TenantID, queues map[record.QueueID]*state.QueueConfig,
	consumed map[record.QueueID]int64,
) (visited int) {
	ctx := context.Background() // the number of visits bounds the work
	if s.current == nil {
		s.current = map[record.QueueID]groupFindings{}
		s.summaries = map[kafkastore.Subscription]kafkastore.Summary{}
	}

	err := reader.Offsets(tenant).SubscriptionsAfter(ctx, s.last, func(sub kafkastore.Subscription) error {
		if visited >= kafkaVisitsPerCheck {
			return errVisitsUsedUp
		}

		s.last = sub
		visited += searchVisits
		queue := queues[sub.Queue]
		if queue == nil { // offsets may outlive their queue
			return nil
		}

		summary, err := reader.Offsets(tenant).Summarize(ctx, sub)
		if err != nil {
			return err
		}

		s.summaries[sub] = summary
		before := s.before[sub]
		if before.Offsets == summary.Offsets { // a first commit does not tell where the group began
			consumed[sub.Queue] += max(summary.Passed-before.Passed, 0)
		}

		found := s.current[sub.Queue]
		visited += summary.Offsets + found.checkKafkaGroup(ctx, reader, queue, sub.Group, summary)
		s.current[sub.Queue] = found
		return nil
	})

	if !errors.Is(err, errVisitsUsedUp) { // any other error means that the state has failed
		*s = kafkaSweep{previous: s.current, before: s.summaries}
	}
	return visited
}

// findings returns the latest findings for a queue.
func (s *kafkaSweep) findings(queue record.QueueID) groupFindings {
	current, reached := s.current[queue]
	if reached && queue != s.last.Queue {
		return current
	}
	previous := s.previous[queue]
	return groupFindings{stuck: cmp.Or(current.stuck, previous.stuck), missed: cmp.Or(current.missed, previous.missed)}
}

// checkKafkaGroup adds what it finds about a group, and returns the number of visits. It searches the
// log only for a suspect, and only until one group of the queue is known to be stuck.
func (f *groupFindings) checkKafkaGroup(
	ctx context.Context, reader groups.Reader, queue *state.QueueConfig, name string, summary kafkastore.Summary,
) (visited int) {
	id := groups.ID{Name: name, Kafka: true}
	now := reader.State.Now()
	f.missed.add(id, summary.Missed, now)
	if f.stuck != nil || !isSuspect(summary.HasBacklog, summary.LastProgress, now) {
		return visited
	}

	var s stall
	status, err := reader.Scan(ctx, queue, id, func(p state.Partition, progress consume.Progress) error {
		s.lag += p.Lag(progress.Next)
		visited++
		if progress.Head != 0 {
			visited += searchVisits
		}
		return nil
	})
	visited += len(status.Uncommitted)
	s.since = status.StalledSince
	if err == nil { // a log that cannot be read is reported as damage
		f.stuck = stuckGroupProblem(queue.Name, id, s, now)
	}
	return visited
}
