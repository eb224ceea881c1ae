package health

import (
	"cmp"
	"fmt"
	"slices"

	"queen/broker/protocol"
	"queen/broker/state"
	"queen/internal/base/human"
	"queen/stages/record"
)

// addEmptied adds the problem of a sink whose bucket has lost committed windows.
func (s *Snapshot) addEmptied(sink *sinkCheck, problems problemSet) {
	if len(sink.emptied) == 0 {
		return
	}

	last := slices.MaxFunc(sink.emptied, func(a, b state.LossTally) int { return cmp.Compare(a.Last, b.Last) })
	p := sink.problem(CauseLakeEmptied, "The bucket of sink %q has lost the last committed window of %s, and "+
		"probably the earlier windows too. That was last noticed for queue %.256q at %s.",
		sink.name, human.Count(int64(len(sink.emptied)), "queue"), last.Queue, last.Last.ISO())
	// The check may have missed a loss that was stored while it ran, so the advice stops before
	// that.
	p.Through = min(last.Last, s.CheckedAt).ISO()
	p.Advice = emptiedAdvice(sink, p.Through)

	for _, loss := range sink.emptied {
		problems.add(p, sink.tenant, 0, loss.Queue)
		if m := s.mirrors[sink.tenant][loss.Queue]; m != nil {
			m.Problem = cmp.Or(m.Problem, p)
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

func emptiedAdvice(sink *sinkCheck, through string) string {
	acknowledge := AcknowledgeCommand(
		protocol.AcknowledgeRequest{Tenant: sink.tenant.String(), Sink: sink.name, Through: through})

	// A deleted queue cannot be mirrored again.
	var remirror string
	existing := slices.DeleteFunc(slices.Clone(sink.emptied), func(t state.LossTally) bool { return t.Deleted })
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
		"%sIf you have put the objects back, or accept the loss, run `%s`. That also lists "+
		"the queues if you leave out --through.%s New records are still mirrored.", remirror, acknowledge, repair)
}
