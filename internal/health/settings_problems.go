package health

import (
	"slices"

	"queen/broker/api"
	"queen/broker/command"
	"queen/broker/state"
	"queen/internal/base/human"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// For compatibility with the public clients, the API accepts some settings that do not do what the
// user expects. This file reports those settings as problems. Package state checks the queue
// options.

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
	sinks := map[record.TenantID]sinkstate.Registrations{} // by tenant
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
			problems.add(futureStart, q.Tenant, 0, q.Name)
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
			problems.add(problem, q.Tenant, 0, q.Name)
			return
		}
	}
}

// addTopicProblems checks a Kafka topic. size is that of its log if it keeps all records.
func addTopicProblems(problems problemSet, q *state.QueueConfig, sinks sinkstate.Registrations, size int64) {
	awaitsChoice := func(sink sinkstate.Registration) bool { return sink.AwaitsChoice(q.Name, q.SinkOptions()) }
	if q.ByNameOnly && slices.ContainsFunc(sinks, awaitsChoice) {
		problem := newProblem(CauseTopicNotChosen,
			"Topic %q began with cleanup.policy=compact, or has the name of a deleted topic that did.", q.Name)
		problems.add(problem, q.Tenant, 0, q.Name)
	}

	if finding := checkRepartitionTopic(q, sinks); finding != "" {
		problems.add(newProblem(CauseRepartitionTopic, "The topic %q %s.", q.Name, finding), q.Tenant, 0, q.Name)
	}

	if size >= largeTopicBytes {
		problem := newProblem(CauseTopicLarge,
			"Topic %q takes %s, and has cleanup.policy=compact.", q.Name, human.Bytes(size))
		problems.add(problem, q.Tenant, 0, q.Name)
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
			problems.add(problem, q.Tenant, r.Node.ID, name)
			name = "" // count the queue only once, however many nodes lack the key
		}
	}
}
