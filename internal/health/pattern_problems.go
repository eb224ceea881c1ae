package health

import (
	"slices"
	"strings"

	"github.com/google/uuid"

	"queen/broker/state"
	"queen/internal/sinkstate"
)

// CauseUnmatchedPattern means that a pattern in the settings of a sink matches none of its tenant's queues.
const CauseUnmatchedPattern Cause = "unmatched_pattern"

// misspellingAdvice follows the advice to correct a name or a pattern. With the default start
// position, the sink would skip what the intended queues have received before the correction.
const misspellingAdvice = "In the same change, set QUEEN_S3_START=earliest (for a tenant's sink, start=earliest). " +
	"Otherwise the lake will lack the records that were pushed before the correction."

var unmatchedPattern = causeSpec{
	cause:    CauseUnmatchedPattern,
	severity: SeverityWarning,
	label:    "Unmatched pattern",
	title:    "A pattern of the sink matches no queue",
	advice: "If its queues are yet to be created, there is nothing to do. Otherwise compare the pattern with " +
		"`queen queue list`, and correct it: `*` is the only wildcard. " + misspellingAdvice,
	docs: "#queue-or-pattern-not-found",
}

// patternProblems checks the patterns in the settings of the running sinks. A pattern that is only
// registered does not count, because the registration keeps it after a correction.
func (mon *Monitor) patternProblems(reports []nodeReport) problemSet {
	patterns := map[string][]string{} // by tenant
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
		id, _ := uuid.Parse(tenant)
		var queues []*state.QueueConfig
		// Ignore the error: a state that has failed is reported as a problem of its node.
		_ = mon.opts.Broker.State().Read(func(rd *state.Reader) error {
			queues = rd.Queues(id)
			return nil
		})
		slices.Sort(list)
		unmatched := slices.DeleteFunc(slices.Compact(list), func(pattern string) bool {
			matches := func(q *state.QueueConfig) bool { return sinkstate.Selects(pattern, q.Name) }
			return slices.ContainsFunc(queues, matches)
		})
		if len(queues) > 0 && len(unmatched) > 0 {
			p := newProblem(CauseUnmatchedPattern, "No queue matches `%s`. One that exists is %.256q.",
				strings.Join(unmatched, "` or `"), queues[0].Name)
			problems.add(p, tenant, 0, "")
		}
	}
	return problems
}
