package health

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"queen/broker/service/groups"
	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/internal/base/rolling"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// deploy/chart/files/alerts.yaml has the same thresholds.
const (
	// StuckAfter is how long a group may have messages waiting without completing any.
	StuckAfter = 5 * time.Minute
	// A queue has a problem if its number of dead letters has risen by at least minNewDeadLetters
	// within the last deadLetterPeriod.
	minNewDeadLetters = 10
	deadLetterPeriod  = time.Hour
)

const (
	deadLetterStep = 5 * time.Minute // resolution of the history of dead letters
	stallPageSize  = 1024            // partitions that are read each time the state is locked
)

// consumerChecker finds stuck groups, missed messages and growing dead letters. Every node has all
// groups, so the checker needs no reports from other nodes.
//
// A group is a suspect if it has a backlog and has completed nothing for StuckAfter. That test
// takes constant time. But a suspect need not be stuck, because its messages may be delayed, or
// removed by retention. To find out, the checker must look at every partition of the queue. A queue
// can have 1,024 suspects, so each check measures only one suspect per queue. If that suspect is
// stuck, the next check measures it again. Otherwise the next check takes the next suspect.
//
// For a Kafka group, even the test for a suspect reads all offsets. A kafkaSweep spreads that work
// over several checks.
type consumerChecker struct {
	state   *state.State
	history sinkstate.History                // may be nil
	queues  map[record.QueueID]*checkedQueue // used only by check
	sweeps  map[record.TenantID]*kafkaSweep  // by tenant; used only by check
	found   atomic.Pointer[[]queueProblems]  // sorted by queue name; replaced, never modified

	// kafkaConsumed counts the records that Kafka groups have passed. Only Monitor.Run uses it.
	kafkaConsumed map[record.QueueID]int64
}

// checkedQueue is what the checker remembers about a queue.
type checkedQueue struct {
	deadLetters rolling.Min
	nextGroup   string // the search for a suspect begins at this name
}

// groupFindings is what is wrong with the groups of a queue.
type groupFindings struct {
	stuck  *Problem // names one stuck group
	missed missedTally
}

// queueProblems has the problems of one queue.
type queueProblems struct {
	key      QueueKey
	problems []Problem
}

// problems returns the result of the last check. The caller must not modify it.
func (c *consumerChecker) problems() []queueProblems {
	found := c.found.Load()
	if found == nil {
		return nil
	}
	return *found
}

// addQueueProblems adds the problems of queues to a snapshot that is still being built.
func (s *Snapshot) addQueueProblems(queues []queueProblems) {
	s.QueueProblems = make(map[QueueKey][]Problem, len(queues))
	merged := problemSet{}
	for _, q := range queues {
		s.QueueProblems[q.key] = append(s.QueueProblems[q.key], q.problems...)
		for i := range q.problems {
			merged.add(&q.problems[i], q.key.Tenant, 0, q.key.Queue)
		}
	}
	s.addProblems(merged)
}

// check examines all queues, and returns how many groups and partitions it has visited.
func (c *consumerChecker) check(now time.Time) (visited int) {
	configs := map[record.QueueID]*state.QueueConfig{}
	_ = c.state.Read(func(rd *state.Reader) error { // a state that has failed has no queues
		for _, id := range rd.QueueIDs() {
			if !rd.IsHidden(id) {
				configs[id], _ = rd.QueueByID(id)
			}
		}
		return nil
	})

	visited = c.advanceSweeps(configs)
	queues := make(map[record.QueueID]*checkedQueue, len(configs))
	var found []queueProblems
	for _, id := range slices.Sorted(maps.Keys(configs)) {
		q := c.queues[id]
		if q == nil {
			q = &checkedQueue{deadLetters: rolling.Min{Step: deadLetterStep, Span: deadLetterPeriod}}
			if c.queues != nil {
				q.deadLetters.Add(now, 0) // the queue was created since the last check
			}
		}
		queues[id] = q

		result, n := c.checkQueue(now, id, q, c.sweeps[configs[id].Tenant].findings(id))
		visited += n
		if len(result.problems) > 0 {
			found = append(found, result)
		}
	}

	slices.SortFunc(found, func(a, b queueProblems) int { return cmp.Compare(a.key.Queue, b.key.Queue) })
	c.queues = queues
	c.found.Store(&found)
	return visited
}

// advanceSweeps advances the sweep of each tenant that has a queue, and returns the number of visits.
func (c *consumerChecker) advanceSweeps(queues map[record.QueueID]*state.QueueConfig) (visited int) {
	// With the turns of the internal tenant, the check does not wait behind the reads of a real tenant.
	reader := groups.Reader{State: c.state, Turns: record.NoTenant, History: c.history}
	sweeps := map[record.TenantID]*kafkaSweep{}
	consumed := make(map[record.QueueID]int64, len(queues))
	for id, q := range queues {
		consumed[id] += c.kafkaConsumed[id]
		if sweeps[q.Tenant] == nil {
			sweeps[q.Tenant] = cmp.Or(c.sweeps[q.Tenant], &kafkaSweep{})
			visited += sweeps[q.Tenant].advance(reader, q.Tenant, queues, consumed)
		}
	}

	c.sweeps = sweeps
	c.kafkaConsumed = consumed
	return visited
}

// checkQueue returns the problems of a queue. found has the findings for its Kafka groups.
func (c *consumerChecker) checkQueue(
	now time.Time, id record.QueueID, q *checkedQueue, found groupFindings,
) (out queueProblems, visited int) {
	var suspect string
	var deadLetters int64
	logNow := c.state.Now()
	_ = c.state.Read(func(rd *state.Reader) error {
		config, exists := rd.QueueByID(id)
		if !exists || rd.IsHidden(id) {
			found = groupFindings{}
			return nil
		}

		consumers := rd.Consumers(id)
		out.key = QueueKey{Tenant: config.Tenant, Queue: config.Name}
		deadLetters = consumers.NumDeadLetters()
		suspect = nextSuspect(consumers.Groups(), q.nextGroup, logNow)
		for _, g := range consumers.Groups() {
			found.missed.add(groups.ID{Name: g.Name}, g.Missed(), logNow)
		}
		visited = len(consumers.Groups())
		return nil
	})

	if suspect != "" {
		s := c.measureStall(id, suspect)
		visited += s.partitions
		q.nextGroup = suspect + "\x00" // the lowest name that sorts after the suspect's name
		stuck := stuckGroupProblem(out.key.Queue, groups.ID{Name: suspect}, s, logNow)
		if stuck != nil {
			q.nextGroup = suspect
			found.stuck = stuck
		}
	}

	for _, p := range []*Problem{found.missed.problem(out.key.Queue), found.stuck} {
		if p != nil {
			out.problems = append(out.problems, *p)
		}
	}

	q.deadLetters.Add(now, deadLetters)
	lowest, ok := q.deadLetters.Lowest(now, deadLetterPeriod)
	if ok && deadLetters-lowest >= minNewDeadLetters {
		out.problems = append(out.problems, deadLettersProblem(out.key.Queue, lowest, deadLetters))
	}
	return out, visited
}

func isSuspect(hasBacklog bool, lastProgress, now record.Micros) bool {
	return hasBacklog && StalledFor(lastProgress, now) >= StuckAfter
}

// nextSuspect returns the name of a group that may be stuck, or "" if there is no such group.
// groups must be sorted by name. The search begins at the name from, and wraps around.
func nextSuspect(groups []*consume.Group, from string, now record.Micros) (first string) {
	for _, g := range groups {
		if !isSuspect(g.HasBacklog(), g.LastProgress(), now) {
			continue
		}
		if g.Name >= from {
			return g.Name
		}
		first = cmp.Or(first, g.Name)
	}
	return first
}

// StalledFor returns the time that has passed since a stall began. It returns 0 if since is 0,
// which means no stall, or is in the future.
func StalledFor(since, now record.Micros) time.Duration {
	if since == 0 {
		return 0
	}
	return max(now.Sub(since), 0)
}

// stall sums up a group's waiting messages over all partitions of the queue.
type stall struct {
	since       record.Micros // the earliest consume.Progress.StalledSince, or 0
	lag, leased int64         // messages
	inexact     bool          // lag may be too high
	partitions  int
}

// measureStall measures a group without reading the disk. state.State.ScanProgress would give an
// exact consumer lag, but may search the log once for each partition.
func (c *consumerChecker) measureStall(id record.QueueID, group string) (s stall) {
	var next record.PartitionID
	for more := true; more; {
		more = false
		_ = c.state.Read(func(rd *state.Reader) error {
			if _, exists := rd.QueueByID(id); !exists {
				return nil
			}
			g := rd.Consumers(id).Group(group)
			if g == nil {
				return nil
			}

			first := rd.SearchPartition(id, next)
			end := min(first+stallPageSize, rd.PartitionCount(id))
			for i := first; i < end; i++ {
				p := rd.PartitionAt(id, i)
				next = p.ID + 1
				progress := g.Progress(i)
				s.partitions++
				s.lag += p.Next - progress.Next
				s.leased += progress.Leased()
				s.inexact = s.inexact || progress.Inexact
				s.since = progress.EarlierStall(s.since)
			}
			more = end < rd.PartitionCount(id)
			return nil
		})
	}
	return s
}

// stuckGroupProblem returns nil unless the stall is long enough for the group to be stuck.
func stuckGroupProblem(queue string, id groups.ID, s stall, now record.Micros) *Problem {
	stalled := StalledFor(s.since, now)
	if stalled < StuckAfter {
		return nil
	}

	lag := fmt.Sprint(s.lag)
	if s.inexact {
		lag = "at most " + lag
	}
	kind := "Kafka group"
	if !id.Kafka {
		kind = "Group"
		lag += fmt.Sprintf(", with %d leased", s.leased)
	}

	p := newProblem(CauseStuckGroup,
		"%s %q of queue %q has had messages waiting for %v, and has completed none in that time. "+
			"Its consumer lag is %s.",
		kind, id.Name, queue, stalled.Round(time.Second), lag)
	p.Group = id.Name
	p.Kafka = id.Kafka
	p.Advice = stuckGroupAdvice(queue, id)
	return p
}

func deadLettersProblem(queue string, lowest, current int64) Problem {
	p := newProblem(CauseDeadLetters, "The dead letters of queue %q have grown from %d to %d within the last hour.",
		queue, lowest, current)
	p.Advice = deadLettersAdvice(queue)
	return *p
}
