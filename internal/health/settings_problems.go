package health

import (
	"slices"

	"github.com/google/uuid"

	"queen/broker/api"
	"queen/broker/command"
	"queen/broker/state"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// For compatibility with the public clients, the API accepts some settings that do not do what the
// user expects. This file reports those settings as problems. Package state checks the queue
// options.

// The causes that lie in the settings of a queue or a group.
const (
	CauseEncryptionKey  Cause = "encryption_key"
	CauseQueueOption    Cause = "queue_option"
	CauseFutureStart    Cause = "future_start"
	CauseTopicNotChosen Cause = "compacted_topic_not_mirrored"
	CauseTopicLarge     Cause = "compacted_topic_large"
)

var settingsCauses = []causeSpec{
	{
		cause:    CauseEncryptionKey,
		severity: SeverityError,
		label:    "Missing key",
		title:    "A node lacks the key of an encrypted queue",
		advice:   "Give every node the same QUEEN_ENCRYPTION_KEY. That does not encrypt the payloads already stored.",
		docs:     "#missing-encryption-key",
	},
	{
		cause:    CauseQueueOption,
		severity: SeverityWarning,
		label:    "Ineffective option",
		title:    "An option of a queue does not do what it says",
		advice:   "`queen queue describe` lists all such options of a queue, and `queen queue configure` changes them.",
		docs:     "#ineffective-option",
	},
	{
		cause:    CauseFutureStart,
		severity: SeverityWarning,
		label:    "Future start",
		title:    "A consumer group starts in the future",
		advice: "Until its start, the group skips every message and shows no lag. If that is a mistake, move the " +
			"group with `queen group seek`, and check the time zone of the consumer's subscriptionFrom.",
		docs: "#group-starts-in-the-future",
	},
	{
		cause:    CauseTopicNotChosen,
		severity: SeverityWarning,
		label:    "Not mirrored",
		title:    "A compacted Kafka topic is left out of the lake",
		advice: "No pattern selects such a topic, because Kafka Connect keeps passwords in one. An administrator " +
			"decides for each with `queen queue configure QUEUE sinkEnabled=true`, or sinkEnabled=false. " +
			"`queen sink list` shows them all.",
		docs: "#compacted-topic-not-mirrored",
	},
	{
		cause:    CauseTopicLarge,
		severity: SeverityWarning,
		label:    "Large topic",
		title:    "A compacted Kafka topic has grown large",
		advice: "Queen keeps every record of such a topic, and a program that reads it from the start gets slower. " +
			"If old records may go, set cleanup.policy=compact,delete and a retention.ms with kafka-configs.sh. " +
			"The same policy with retention.ms=-1 and retention.bytes=-1 keeps them all, and ends this warning.",
		docs: "#compacted-topic-is-large",
	},
}

// largeTopicBytes is the size in the log at which a topic that keeps all records is reported.
const largeTopicBytes = 1 << 30

// settingsProblems checks the queues of all tenants. The reports say which encryption key each node
// has. The state is locked for one queue at a time.
func (mon *Monitor) settingsProblems(reports []nodeReport) problemSet {
	st := mon.opts.Broker.State()
	var ids []record.QueueID
	// Errors are ignored: a state that has failed is reported as a problem of its node.
	_ = st.Read(func(rd *state.Reader) error {
		ids = rd.QueueIDs()
		return nil
	})

	problems := problemSet{}
	sinks := map[[16]byte]sinkstate.Registrations{} // by tenant
	future := st.Now() + record.Micros(api.MaxClockSkew.Microseconds())
	for _, id := range ids {
		var q *state.QueueConfig
		var size int64
		var futureStart *Problem
		_ = st.Read(func(rd *state.Reader) (err error) {
			config, exists := rd.QueueByID(id)
			if !exists || rd.IsHidden(id) {
				return nil
			}

			q = config
			if q.Topic.KeepsAll {
				size = rd.Segments(id).Size()
			}
			for _, g := range rd.Consumers(id).Groups() {
				if g.Start > future {
					futureStart = newProblem(CauseFutureStart, "Group %.256q of queue %.256q starts at %s.",
						g.Name, q.Name, g.Start.ISO())
					break
				}
			}

			if _, known := sinks[q.Tenant]; !known {
				sinks[q.Tenant], err = rd.Registrations(q.Tenant)
			}
			return err
		})

		if futureStart != nil {
			problems.add(futureStart, uuid.UUID(q.Tenant).String(), 0, q.Name)
		}
		if q != nil {
			addOptionProblem(problems, q, sinks[q.Tenant])
			addKeyProblem(problems, q, reports)
			addTopicProblems(problems, q, sinks[q.Tenant], size)
		}
	}
	return problems
}

// addOptionProblem adds a problem for a queue's first ineffective option. It leaves encryption to
// addKeyProblem.
func addOptionProblem(problems problemSet, q *state.QueueConfig, sinks sinkstate.Registrations) {
	for _, p := range q.OptionProblems(0, sinks) {
		if p.Option.Number != command.OptEncryptionEnabled {
			problem := newProblem(CauseQueueOption, "Queue %.256q: %s.", q.Name, p.Text)
			problems.add(problem, uuid.UUID(q.Tenant).String(), 0, q.Name)
			return
		}
	}
}

// addTopicProblems checks a Kafka topic. size is that of its log if it keeps all records.
func addTopicProblems(problems problemSet, q *state.QueueConfig, sinks sinkstate.Registrations, size int64) {
	tenant := uuid.UUID(q.Tenant).String()
	awaitsChoice := func(sink sinkstate.Registration) bool { return sink.AwaitsChoice(q.Name, q.SinkOptions()) }
	if q.ByNameOnly && slices.ContainsFunc(sinks, awaitsChoice) {
		problem := newProblem(CauseTopicNotChosen,
			"Topic %q began with cleanup.policy=compact, or has the name of a deleted topic that did.", q.Name)
		problems.add(problem, tenant, 0, q.Name)
	}

	if finding := checkRepartitionTopic(q, sinks); finding != "" {
		problems.add(newProblem(CauseRepartitionTopic, "The topic %q %s.", q.Name, finding), tenant, 0, q.Name)
	}

	if size >= largeTopicBytes {
		problem := newProblem(CauseTopicLarge,
			"Topic %q takes %s, and has cleanup.policy=compact.", q.Name, FormatBytes(size))
		problems.add(problem, tenant, 0, q.Name)
	}
}

// addKeyProblem adds a problem for each node that lacks the key of an encrypted queue.
func addKeyProblem(problems problemSet, q *state.QueueConfig, reports []nodeReport) {
	name := q.Name
	for _, r := range reports {
		if r.Key == nil {
			continue
		}
		if reason := q.CheckEncryptionKey(*r.Key); reason != "" {
			problem := newProblem(CauseEncryptionKey, "Queue %.256q: encryptionEnabled=true %s.", q.Name, reason)
			problems.add(problem, uuid.UUID(q.Tenant).String(), r.Node.ID, name)
			name = "" // count the queue only once, however many nodes lack the key
		}
	}
}
