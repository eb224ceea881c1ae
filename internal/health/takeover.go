package health

import (
	"fmt"

	"queen/internal/sinkstate"
	"queen/stages/record"
)

// takeoverProblem returns a problem if the sink waits for a confirmation, and otherwise nil.
func (s *sinkCheck) takeoverProblem() *Problem {
	if s.paused || s.takeover.Check(s.tenant) == nil {
		return nil
	}
	p := s.problem(CauseSinkUnconfirmed, "Sink %q has written no window yet, but %s already has windows of queue "+
		"%.256q. The sink mirrors nothing, and records wait in the log.", s.name, s.takeover.Lake, s.takeover.Queue)
	p.Advice = takeoverAdvice(s.sinkKey)
	return p
}

func takeoverAdvice(sink sinkKey) string {
	otherwise := "If the node runs on the wrong data directory, correct QUEEN_RAFT_DIR. If another cluster writes " +
		"to this lake, use another QUEEN_S3_PREFIX."
	var withKey, operator string
	if sink.tenant != record.DefaultTenant {
		otherwise = "If another cluster writes to this lake, give the tenant's sink another prefix."
		withKey = ", with an API key of the tenant"
		operator = "have the cluster's operator "
	}

	return fmt.Sprintf("%s If this cluster replaces one that has lost its disks, the options of the queues are lost "+
		"too, so restore them first%s. For each queue that must stay out of the bucket, run "+
		"`queen queue configure QUEUE sinkEnabled=false`, and if it has records, also `%s`. For each encrypted "+
		"queue, run `queen queue configure QUEUE encryptionEnabled=true`; the records that it has now stay "+
		"unencrypted. Create the queues that do not exist yet with those options. Then make sure that the old "+
		"cluster is stopped, and %srun `%s`. The sink then copies all other queues.",
		otherwise, withKey, "queen sink unregister "+argument(sink.name, "SINK")+" --queue QUEUE --abandon",
		operator, sinkstate.ConfirmCommand(sink.tenant))
}

// addTakeover adds the result of takeoverProblem, unless it is nil, to a snapshot that is still being built. The
// problem also explains why the sink's queues are not mirrored.
func (s *Snapshot) addTakeover(c *sinkCheck, p *Problem, problems problemSet) {
	if p == nil {
		return
	}
	problems.add(p, c.tenant, 0, "")
	s.stopped[c.tenant] = p
	for _, m := range s.mirrors[c.tenant] {
		m.Problem = p
	}
}
