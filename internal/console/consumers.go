package console

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"sync/atomic"
	"time"

	"queen/broker/consume"
	"queen/broker/state"
	"queen/internal/rolling"
	"queen/stages/record"
)

// deploy/prometheus/alerts.yaml has the same thresholds.
const (
	// stuckAfter is how long a group may have messages waiting without completing any.
	stuckAfter = 5 * time.Minute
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
// A group is a suspect if it has a backlog and has completed nothing for stuckAfter. That test
// takes constant time. But a suspect need not be stuck, because its messages may be delayed, or
// removed by retention. To find out, the checker must look at every partition of the queue. A queue
// can have 1,024 suspects, so each check measures only one suspect per queue. If that suspect is
// stuck, the next check measures it again. Otherwise the next check takes the next suspect.
type consumerChecker struct {
	state  *state.State
	queues map[record.QueueID]*checkedQueue // used only by check
	found  atomic.Pointer[[]queueProblems]  // sorted by queue name; replaced, never modified
}

// checkedQueue is what the checker remembers about a queue.
type checkedQueue struct {
	deadLetters rolling.Min
	nextGroup   string // the search for a suspect begins at this name
}

// queueProblems has the problems of one queue.
type queueProblems struct {
	key      queueKey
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
func (s *snapshot) addQueueProblems(queues []queueProblems) {
	s.queueProblems = make(map[queueKey][]Problem, len(queues))
	merged := problemSet{}
	for _, q := range queues {
		s.queueProblems[q.key] = q.problems
		for i := range q.problems {
			merged.add(&q.problems[i], q.key.Tenant.String(), 0, q.key.Queue)
		}
	}
	s.addProblems(merged)
}

// check examines all queues, and returns how many groups and partitions it has visited.
func (c *consumerChecker) check(now time.Time) (visited int) {
	var ids []record.QueueID
	_ = c.state.Read(func(rd *state.Reader) error { // a state that has failed has no queues
		ids = rd.QueueIDs()
		return nil
	})
	queues := make(map[record.QueueID]*checkedQueue, len(ids))
	var found []queueProblems
	for _, id := range ids {
		q := c.queues[id]
		if q == nil {
			q = &checkedQueue{deadLetters: rolling.Min{Step: deadLetterStep, Span: deadLetterPeriod}}
			if c.queues != nil {
				q.deadLetters.Add(now, 0) // the queue was created since the last check
			}
		}
		queues[id] = q
		result, n := c.checkQueue(now, id, q)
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

func (c *consumerChecker) checkQueue(
	now time.Time, id record.QueueID, q *checkedQueue,
) (out queueProblems, visited int) {
	var suspect string
	var deadLetters int64
	logNow := c.state.Now()
	_ = c.state.Read(func(rd *state.Reader) error {
		config, exists := rd.QueueByID(id)
		if !exists || rd.IsHidden(id) {
			return nil
		}
		consumers := rd.Consumers(id)
		out.key = queueKey{Tenant: config.Tenant, Queue: config.Name}
		deadLetters = consumers.NumDeadLetters()
		suspect = nextSuspect(consumers.Groups(), q.nextGroup, logNow)
		out.problems = missedProblems(config.Name, consumers.Groups(), logNow)
		visited = len(consumers.Groups())
		return nil
	})
	if suspect != "" {
		s := c.measureStall(id, suspect)
		visited += s.partitions
		q.nextGroup = suspect + "\x00" // the lowest name that sorts after the suspect's name
		if stalledFor(s.since, logNow) >= stuckAfter {
			q.nextGroup = suspect
			out.problems = append(out.problems, stuckGroupProblem(out.key.Queue, suspect, s, logNow))
		}
	}
	q.deadLetters.Add(now, deadLetters)
	lowest, ok := q.deadLetters.Lowest(now, deadLetterPeriod)
	if ok && deadLetters-lowest >= minNewDeadLetters {
		out.problems = append(out.problems, deadLettersProblem(out.key.Queue, lowest, deadLetters))
	}
	return out, visited
}

// nextSuspect returns the name of a group that may be stuck, or "" if there is no such group.
// groups must be sorted by name. The search begins at the name from, and wraps around.
func nextSuspect(groups []*consume.Group, from string, now record.Micros) (first string) {
	for _, g := range groups {
		if !g.HasBacklog() || stalledFor(g.LastProgress(), now) < stuckAfter {
			continue
		}
		if g.Name >= from {
			return g.Name
		}
		first = cmp.Or(first, g.Name)
	}
	return first
}

// stalledFor returns the time that has passed since a stall began. It returns 0 if since is 0,
// which means no stall, or is in the future.
func stalledFor(since, now record.Micros) time.Duration {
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

func stuckGroupProblem(queue, group string, s stall, now record.Micros) Problem {
	lag := fmt.Sprint(s.lag)
	if s.inexact {
		lag = "at most " + lag
	}
	p := newProblem(CauseStuckGroup,
		"Group %q of queue %q has had messages waiting for %v, and has completed none in that time. "+
			"Its consumer lag is %s, with %d leased.",
		group, queue, stalledFor(s.since, now).Round(time.Second), lag, s.leased)
	p.Group = group
	p.Advice = fmt.Sprintf(p.Advice, argument(queue, "QUEUE"), argument(group, "GROUP"))
	return *p
}

func deadLettersProblem(queue string, lowest, current int64) Problem {
	p := newProblem(CauseDeadLetters, "The dead letters of queue %q have grown from %d to %d within the last hour.",
		queue, lowest, current)
	p.Advice = fmt.Sprintf(p.Advice, argument(queue, "QUEUE"))
	return *p
}

var plainArgument = regexp.MustCompile(`^\w[\w./:@-]*$`)

// argument returns a queue or group name for use in a command that the advice suggests. Clients
// choose the names, and an operator pastes the command into a shell. So a name that could mean
// something to a shell, or look like a flag, is replaced by the placeholder.
func argument(name, placeholder string) string {
	if plainArgument.MatchString(name) {
		return name
	}
	return placeholder
}
