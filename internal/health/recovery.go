package health

import (
	"fmt"

	"queen/broker/state"
)

// unconfirmedProblem returns a problem if the cluster is unconfirmed, and otherwise nil.
func unconfirmedProblem(r state.Recovery) *Problem {
	if !r.Unconfirmed() {
		return nil
	}
	var lakes string
	switch inherited := r.Inherited.Lakes; {
	case len(inherited) == 1:
		lakes = fmt.Sprintf(" The original has the lake %s.", inherited[0])
	case len(inherited) > 1:
		lakes = fmt.Sprintf(" The original has the lake %s and %d more.", inherited[0], len(inherited)-1)
	}
	return newProblem(CauseUnconfirmed, "No sink runs, and retention removes nothing. "+
		"The cluster has the original's data up to %s.%s", r.At.ISO(), lakes)
}

// addUnconfirmed adds the result of unconfirmedProblem to a snapshot that is still being built. The
// problem also explains why no queue is mirrored.
func (s *Snapshot) addUnconfirmed(p *Problem) {
	s.addNodeProblem(p, 0)
	for _, sink := range s.Sinks {
		s.stopped[sink.Tenant] = p
		for _, m := range s.mirrors[sink.Tenant] {
			m.Problem = p
		}
	}
}
