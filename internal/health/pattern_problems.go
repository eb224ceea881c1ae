package health

import (
	"slices"
	"strings"

	"queen/broker/state"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// patternProblems checks the patterns in the settings of the running sinks. A pattern that is only
// registered does not count, because the registration keeps it after a correction.
func (mon *Monitor) patternProblems(reports []nodeReport) problemSet {
	patterns := map[record.TenantID][]string{} // by tenant
	for _, r := range reports {
		for _, sink := range r.Sinks {
			if sink.Settings == nil {
				continue
			}
			for _, selector := range sink.Settings.Patterns {
				patterns[sink.Sink.Tenant] = append(patterns[sink.Sink.Tenant], sinkstate.WithoutExclusions(selector))
			}
		}
	}

	problems := problemSet{}
	for tenant, list := range patterns {
		var queues []*state.QueueConfig
		// Ignore the error: a state that has failed is reported as a problem of its node.
		_ = mon.opts.Broker.State().Read(func(rd *state.Reader) error {
			queues = rd.Queues(tenant)
			return nil
		})

		slices.Sort(list)
		unmatched := slices.DeleteFunc(slices.Compact(list), func(pattern string) bool {
			matches := func(q *state.QueueConfig) bool { return sinkstate.Selects(pattern, q.Name) }
			return slices.ContainsFunc(queues, matches)
		})
		if len(queues) > 0 && len(unmatched) > 0 {
			p := newProblem(CauseMissingQueue, "No queue matches `%s`. One that exists is %.256q.",
				strings.Join(unmatched, "` or `"), queues[0].Name)
			problems.add(p, tenant, 0, "")
		}
	}
	return problems
}
