package state

import (
	"slices"

	"queen/broker/command"
	"queen/broker/state/retention"
	"queen/internal/sinkstate"
)

// version9Plan is plan for the deletes in a log below cluster version 10, which must keep their effect.
// There, the delete ends a pause, so a sink whose settings select the name covers it again, and lists what
// it has not read as lost. A queue is paused by sinkEnabled=false, or by ByNameOnly once the lake has a
// window of it.
func (d deleteEffect) version9Plan(r sinkReader, q *queue, sinks []retention.Sink) (p deletePlan, err error) {
	config := q.config
	disabled := config.SinkOptions().IsDisabled()
	// That includes a topic that became compacted too late for ByNameOnly, and was kept out of the lake.
	byNameOnly := config.ByNameOnly || (config.Topic.KeepsAll && disabled)
	p = deletePlan{losing: slices.Clone(sinks), left: sinkstate.QueueOptions{ByNameOnly: byNameOnly}}

	for _, s := range sinks {
		hasWindow, err := r.hasWindow(s.Name, config)
		if err != nil {
			return p, err
		}
		hasEnded := s.Relation != sinkstate.Mirrored && hasWindow
		if byNameOnly && d.CountsMirroredTopic && hasEnded && !config.Bool(command.OptSinkEnabled) {
			p.left = sinkstate.QueueOptions{NextByNameOnly: true}
		}
	}

	registered, err := r.readRegistrations()
	for i, s := range sinks {
		covered := s.Relation == sinkstate.Mirrored
		if disabled || p.left.NextByNameOnly {
			registration, _ := registered.sinks.Find(s.Name)
			_, covered = registration.Coverage(config.Name, p.left)
		}
		p.losing[i].Relation = deletionRelation(covered)
		if p.refusal == nil && covered && q.hasRecordsFrom(firstUnread(s)) {
			p.refusal = &DeleteResult{KeptFor: s.Name, Paused: s.Relation != sinkstate.Mirrored}
		}
	}
	return p, err
}
