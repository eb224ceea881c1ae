package health

import (
	"fmt"

	"queen/internal/base/human"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// unfilledProblems returns the queues whose tables have files that were never checked for a column. The names of
// automatic columns come from payloads, so the console adds them, as for columnProblems.
func unfilledProblems(check *lakeCheck) (queues []queueProblems) {
	for _, sink := range check.sinks {
		for _, b := range sink.backlogs {
			if b.Unfilled == 0 || b.Deleted {
				continue
			}

			p := newProblem(CauseColumnUnfilled, "The table of queue %.256q lacks the values of earlier records in %s.",
				b.Queue, human.Count(b.Unfilled, "column"))
			p.Sink = sink.name
			p.Advice = FillAdvice(sink.tenant, b.Queue)
			key := QueueKey{Tenant: sink.tenant, Queue: b.Queue}
			queues = append(queues, queueProblems{key: key, problems: []Problem{*p}})
		}
	}
	return queues
}

// FillAdvice says what to do about the columns that are NULL in the earlier files of a queue's table.
func FillAdvice(tenant record.TenantID, queue string) string {
	command := "queen queue columns fill " + argument(queue, "QUEUE")
	remedy := fmt.Sprintf("To fill them in, run `%s`.", command)
	if tenant != record.DefaultTenant {
		remedy = "The table of a tenant cannot be filled. Query a view from `queen lake ddl --broker` instead, which " +
			"has the values of earlier records too."
	}
	return fmt.Sprintf("%s If NULL in the earlier rows is intended, run `%s --acknowledge`%s.",
		remedy, command, sinkstate.AsTenant(tenant))
}
