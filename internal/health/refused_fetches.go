package health

import (
	"maps"
	"slices"
	"sync"
	"time"

	"queen/broker/service"
	"queen/broker/state"
	"queen/stages/record"
)

const (
	// refusalPeriod is how long a refusal is reported. A running consumer is refused again before it ends.
	refusalPeriod = 2 * service.MaxFetchWait
	// maxRefusedQueues is how many queues a node remembers.
	maxRefusedQueues = 100
)

// refusedFetches remembers the queues from which this node refuses to serve Kafka consumers. Many clients
// get no error for that (broker/kafka/refusal.go), so the status must say why they wait. The zero value is
// ready to use.
type refusedFetches struct {
	mu   sync.Mutex
	last map[record.QueueID]refusal
}

type refusal struct {
	reason string
	at     time.Time
}

// refusedQueue is a refusal in a node's report.
type refusedQueue struct {
	QueueKey
	Reason string
}

// NoteRefusedFetch implements kafka.Options.RefusedFetch.
func (mon *Monitor) NoteRefusedFetch(queue record.QueueID, reason string) {
	r := &mon.refused
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.last == nil {
		r.last = map[record.QueueID]refusal{}
	}

	_, known := r.last[queue]
	if known || len(r.last) < maxRefusedQueues {
		r.last[queue] = refusal{reason: reason, at: mon.opts.Now()}
	}
}

// findings forgets the old refusals, and returns the others, unless their queues were deleted.
func (r *refusedFetches) findings(st *state.State, now time.Time) (found []refusedQueue) {
	r.mu.Lock()
	maps.DeleteFunc(r.last, func(_ record.QueueID, last refusal) bool { return now.Sub(last.at) >= refusalPeriod })
	recent := maps.Clone(r.last)
	r.mu.Unlock()

	// Ignore the error: a state that has failed is reported as a problem of its node.
	_ = st.Read(func(rd *state.Reader) error {
		for _, id := range slices.Sorted(maps.Keys(recent)) {
			q, exists := rd.QueueByID(id)
			if exists && !rd.IsHidden(id) {
				key := QueueKey{Tenant: q.Tenant, Queue: q.Name}
				found = append(found, refusedQueue{QueueKey: key, Reason: recent[id].reason})
			}
		}
		return nil
	})
	return found
}

// refusalProblems returns one problem for each queue that any node has reported.
func refusalProblems(reports []nodeReport) (problems []queueProblems) {
	listed := map[QueueKey]bool{}
	for _, r := range reports {
		for _, q := range r.RefusedFetches {
			if listed[q.QueueKey] {
				continue
			}
			listed[q.QueueKey] = true

			p := newProblem(CauseFetchRefused, "Node %d refuses the Kafka consumers of queue %q: %s.",
				r.Node.ID, q.Queue, q.Reason)
			problems = append(problems, queueProblems{key: q.QueueKey, problems: []Problem{*p}})
		}
	}
	return problems
}
