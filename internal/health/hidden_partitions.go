package health

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"queen/broker/kafka/kafkastore"
	"queen/broker/state"
	"queen/stages/record"
)

// hiddenPeriod is how long a fetch, or a push to a hidden partition, counts as recent.
const hiddenPeriod = time.Hour

// hiddenChecker finds the queues that Kafka consumers read although records are in hidden
// partitions, such as "Default". A consumer without a group leaves no trace in the log, so each
// node remembers the fetches that it has served.
//
// Records cannot be moved, but the warning must end once the producers are fixed. So old records
// count only during the first hour in which consumers read the queue. While the queue has no numbered
// partition, every fetch is refused, and the warning stays.
type hiddenChecker struct {
	mu      sync.Mutex
	fetches map[record.QueueID]fetchSpan
	found   []hiddenPartition // replaced, never modified
}

// fetchSpan has the times of a queue's first and last fetch, on the log clock.
type fetchSpan struct{ first, last record.Micros }

// hiddenPartition is one example for a queue.
type hiddenPartition struct {
	QueueKey
	Name    string
	Refused bool // the queue has no numbered partition, so consumers get no records
}

// NotePartialFetch implements kafka.Options.PartialFetch.
func (mon *Monitor) NotePartialFetch(queue record.QueueID) {
	now := mon.opts.Broker.State().Now()
	c := mon.hidden
	c.mu.Lock()
	defer c.mu.Unlock()
	c.fetches[queue] = fetchSpan{first: cmp.Or(c.fetches[queue].first, now), last: now}
}

// check visits each partition of the recently fetched queues at most once, in memory.
func (c *hiddenChecker) check(st *state.State) {
	recent := st.Now().Add(-hiddenPeriod)
	c.mu.Lock()
	fetches := maps.Clone(c.fetches)
	c.mu.Unlock()

	// Ignore the errors: a state that has failed is reported as a problem of its node.
	var found []hiddenPartition
	var ended []record.QueueID
	turns := record.NoTenant
	for _, id := range slices.Sorted(maps.Keys(fetches)) {
		var key QueueKey
		refused := false
		_ = st.Read(func(rd *state.Reader) error {
			q, exists := rd.QueueByID(id)
			if exists && !rd.IsHidden(id) {
				key = QueueKey{Tenant: q.Tenant, Queue: q.Name}
				refused = kafkastore.CountPartitions(rd, q).AllHidden()
			}
			return nil
		})

		span := fetches[id]
		if key.Queue == "" || span.last < recent {
			ended = append(ended, id)
			continue
		}

		_ = st.ScanPartitions(context.Background(), turns, id, 0, func(p *state.Partition) (more bool) {
			hasRecent := p.Start < p.Next && max(p.Last, span.first) >= recent
			if !hasRecent && !refused {
				return true
			}
			_, visible := kafkastore.PartitionNumber(p.Name)
			if !visible {
				found = append(found, hiddenPartition{QueueKey: key, Name: p.Name, Refused: refused})
			}
			return visible
		})
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.found = found
	for _, id := range ended {
		delete(c.fetches, id)
	}
}

func (c *hiddenChecker) findings() []hiddenPartition {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.found
}

// hiddenProblems returns one problem for each queue that any node has reported. The status shows the
// detail of the first queue, so those with refused consumers come first.
func hiddenProblems(reports []nodeReport) []queueProblems {
	const rule = " Kafka sees only the partitions named 0 to 1023."
	var refused, partial []queueProblems
	listed := map[QueueKey]bool{}
	for _, r := range reports {
		for _, h := range r.Hidden {
			if listed[h.QueueKey] {
				continue
			}
			listed[h.QueueKey] = true

			list := &partial
			finding := "Queue %q has records in the partition %q."
			if h.Refused {
				list = &refused
				finding = "Kafka consumers of queue %q get no records, because it has only partitions such as %q."
			}
			p := newProblem(CauseHiddenPartitions, finding+rule, h.Queue, h.Name)
			*list = append(*list, queueProblems{key: h.QueueKey, problems: []Problem{*p}})
		}
	}
	return append(refused, partial...)
}
