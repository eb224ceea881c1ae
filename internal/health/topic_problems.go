package health

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"queen/broker/kafka/schemaregistry"
	"queen/broker/state"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// maxUndecodedDetails is how many topics the detail of the problem describes.
const maxUndecodedDetails = 3

// undecodedProblems reports the topics for which a node has recently stored undecoded values. The
// latest failure comes first, so that a cause that was fixed does not hide a new one.
func undecodedProblems(reports []nodeReport) problemSet {
	type finding struct {
		node int
		schemaregistry.Undecoded
	}

	var findings []finding
	for _, r := range reports {
		for _, u := range r.Undecoded {
			findings = append(findings, finding{node: r.Node.ID, Undecoded: u})
		}
	}
	slices.SortStableFunc(findings, func(a, b finding) int { return b.At.Compare(a.At) })

	var details []string
	listed := map[string]bool{}
	for i, f := range findings {
		if listed[f.Topic] {
			findings[i].Topic = "" // add counts each queue that it is given
		} else if len(details) < maxUndecodedDetails {
			details = append(details, fmt.Sprintf(
				"Node %d could not decode %d of the values of %q. The last reason: %s.",
				f.node, f.Values, f.Topic, strings.TrimSuffix(f.Reason, ".")))
		}
		listed[f.Topic] = true
	}

	problems := problemSet{}
	p := newProblem(CauseUndecodedValues, "%s", strings.Join(details, " "))
	for _, f := range findings {
		problems.add(p, record.DefaultTenant, f.node, f.Topic)
	}
	return problems
}

// joinTopic matches the repartition topics of a foreign-key join.
var joinTopic = regexp.MustCompile(`(?i)-subscription-(registration|response)(-[0-9]+)?-topic$`)

func isRepartitionTopic(name string) bool {
	return strings.HasSuffix(name, "-repartition") || (strings.HasSuffix(name, "-topic") && joinTopic.MatchString(name))
}

// checkRepartitionTopic describes a repartition topic that has no retention, or that only a pattern
// selects. Kafka Streams creates such a topic without a retention, and expects to trim it itself.
func checkRepartitionTopic(q *state.QueueConfig, sinks sinkstate.Registrations) (finding string) {
	if !q.IsTopic() || !isRepartitionTopic(q.Name) {
		return ""
	}
	if q.Limits() == (state.Limits{}) {
		return "has no retention"
	}
	options := q.SinkOptions()
	for _, sink := range sinks {
		if _, covered := sink.Coverage(q.Name, options); covered && options.Enabled == nil {
			return fmt.Sprintf("is mirrored by the sink %q", sink.Name)
		}
	}
	return ""
}
