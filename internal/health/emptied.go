package health

import (
	"cmp"
	"fmt"
	"slices"

	"queen/broker/state"
	"queen/internal/base/human"
	"queen/stages/record"
)

// addEmptied adds the problem of a sink whose bucket has lost committed windows.
func (s *Snapshot) addEmptied(sink *sinkCheck, problems problemSet) {
	if len(sink.emptied) == 0 {
		return
	}

	p := s.emptiedProblem(sink, sink.emptied)
	for i, loss := range sink.emptied {
		problems.add(p, sink.tenant, 0, loss.Queue)
		if m := s.mirrors[sink.tenant][loss.Queue]; m != nil && m.Problem == nil {
			m.Problem = s.emptiedProblem(sink, sink.emptied[i:i+1]) // a queue's page gives up no other queue
		}
	}

	// The usual advice drops days from the table, and those would stay out after a remirror.
	for i, other := range s.Problems {
		if other.Cause == CauseTableBroken && other.Tenant == sink.tenant {
			s.Problems[i].Advice = "The bucket has lost objects, so drop no days from the table. Follow the advice " +
				"for the error lake_emptied. A table without its metadata is built again within an hour."
		}
	}
}

// emptiedProblem returns the problem for some of the queues of which a sink's bucket has lost windows.
func (s *Snapshot) emptiedProblem(sink *sinkCheck, emptied []state.LossTally) *Problem {
	last := slices.MaxFunc(emptied, func(a, b state.LossTally) int { return cmp.Compare(a.Last, b.Last) })
	p := sink.problem(CauseLakeEmptied, "The bucket of sink %q has lost the last committed window of %s, and "+
		"probably the earlier windows too. That was last noticed for queue %.256q at %s.",
		sink.name, human.Count(int64(len(emptied)), "queue"), last.Queue, last.Last.ISO())
	// The check may have missed a loss that was stored while it ran, so the advice stops before
	// that.
	p.Through = min(last.Last, s.CheckedAt).ISO()
	p.Advice = emptiedAdvice(sink, p, emptied)
	return p
}

func emptiedAdvice(sink *sinkCheck, p *Problem, emptied []state.LossTally) string {
	acknowledge := fmt.Sprintf("`%s`.", sink.acknowledgeCommand(p, emptied[0].Queue))
	if len(emptied) > 1 {
		acknowledge = fmt.Sprintf("`%s`. That covers all %d queues, unless you add --queue QUEUE. Without --through, "+
			"it lists them.", sink.acknowledgeCommand(p, ""), len(emptied))
	}

	// A deleted queue cannot be mirrored again.
	var remirror string
	existing := slices.DeleteFunc(slices.Clone(emptied), func(t state.LossTally) bool { return t.Deleted })
	if len(existing) > 0 {
		queue := "QUEUE"
		if len(existing) == 1 {
			queue = argument(existing[0].Queue, queue)
		}
		command := fmt.Sprintf("queen sink remirror %s --sink %s", queue, argument(sink.name, "SINK"))
		if sink.tenant != record.DefaultTenant {
			command += " --tenant " + sink.tenant.String()
		}
		remirror = fmt.Sprintf("The broker may have the only copy of these records, and keeps them unless the queue "+
			"has maxWaitTimeSeconds or retentionSinkHoldMaxSeconds. To write them once more, an operator runs `%s` "+
			"for each queue that still exists. A paused queue first needs sinkEnabled=true. ", command)
	}

	var repair string
	if sink.registration != nil && sink.registration.Iceberg {
		repair = " Objects that you put back return to a table only if you repair it " +
			"(docs/reference/lake.md#repair-a-table)."
	}

	return fmt.Sprintf("Find out why the store has lost objects, for example because its container has no volume. "+
		"%sIf you have put the objects back, or accept the loss, run %s%s New records are still mirrored.",
		remirror, acknowledge, repair)
}
