package health

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/google/uuid"

	"queen/broker/kafka/schemaregistry"
	"queen/broker/state"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// The causes that lie in Kafka topics.
const (
	CauseUndecodedValues  Cause = "undecoded_values"
	CauseRepartitionTopic Cause = "repartition_topic"
	CauseHiddenPartitions Cause = "hidden_partitions"
)

var (
	undecodedValues = causeSpec{
		cause:    CauseUndecodedValues,
		severity: SeverityWarning,
		label:    "Not decoded",
		title:    "Kafka values were stored without a JSON copy",
		advice: "Their columns are NULL, and `_kafka_value` has their bytes. The guide has the remedy for each " +
			"reason. The warning ends an hour after the last such value.",
		docs: "#values-not-decoded",
	}
	repartitionTopic = causeSpec{
		cause:    CauseRepartitionTopic,
		severity: SeverityWarning,
		label:    "Repartition topic",
		title:    "A repartition topic of Kafka Streams grows for ever, or is mirrored",
		advice: "Kafka Streams cannot trim such a topic in Queen. Run `queen queue configure " +
			"TOPIC retentionEnabled=true retentionSeconds=604800 sinkEnabled=false`.",
		docs: "#repartition-topic",
	}
	hiddenPartitions = causeSpec{
		cause:    CauseHiddenPartitions,
		severity: SeverityWarning,
		label:    "Hidden from Kafka",
		title:    "A Kafka consumer does not get all records of a queue",
		advice: "Push to numbered partitions, as with `queen push QUEUE --partition 0`. The warning then ends " +
			"within an hour. To get the earlier records, consume them over HTTP, or copy them as the guide shows.",
		docs: "#records-hidden-from-kafka",
	}
)

// maxUndecodedDetails is how many topics the detail of the problem describes.
const maxUndecodedDetails = 3

// undecodedProblems reports the topics for which a node has recently stored values without a copy. The latest
// failure comes first, so that a cause that was fixed does not hide a new one.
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

// repartitionProblems reports the repartition topics that have no retention, or that only a pattern selects
// for a sink. Kafka Streams creates them without a retention, and expects to delete their records itself.
func (mon *Monitor) repartitionProblems() problemSet {
	var topics []*state.QueueConfig
	sinks := map[[16]byte]sinkstate.Registrations{} // by tenant
	// Ignore the errors: a state that has failed is reported as a problem of its node.
	_ = mon.opts.Broker.State().Read(func(rd *state.Reader) error {
		for _, id := range rd.QueueIDs() {
			q, ok := rd.QueueByID(id)
			if !ok || rd.IsHidden(id) || !q.IsTopic() || !isRepartitionTopic(q.Name) {
				continue
			}
			topics = append(topics, q)
			if _, known := sinks[q.Tenant]; !known {
				sinks[q.Tenant], _ = rd.Registrations(q.Tenant)
			}
		}
		return nil
	})
	problems := problemSet{}
	for _, q := range topics {
		if finding := checkRepartitionTopic(q, sinks[q.Tenant]); finding != "" {
			p := newProblem(CauseRepartitionTopic, "The topic %q %s.", q.Name, finding)
			problems.add(p, uuid.UUID(q.Tenant).String(), 0, q.Name)
		}
	}
	return problems
}

// joinTopic matches the repartition topics of a foreign-key join.
var joinTopic = regexp.MustCompile(`(?i)-subscription-(registration|response)(-[0-9]+)?-topic$`)

func isRepartitionTopic(name string) bool {
	return strings.HasSuffix(name, "-repartition") || (strings.HasSuffix(name, "-topic") && joinTopic.MatchString(name))
}

func checkRepartitionTopic(q *state.QueueConfig, sinks sinkstate.Registrations) (finding string) {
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
