package health

import (
	"fmt"

	"queen/broker/state"
	"queen/stages/record"
)

// unconfirmedProblem returns a problem if the cluster is unconfirmed, and otherwise nil.
func unconfirmedProblem(st *state.State) *Problem {
	r := st.Recovery()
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

	const effect = "No sink runs, and retention removes nothing."
	switch r.Cause {
	case state.CauseReplaced:
		p := newProblem(CauseUnconfirmed, "%s Another cluster has replaced this one, with "+
			"`queen cluster confirm --original-stopped`. Records that are pushed here do not reach the lake.", effect)
		p.Advice = "Send all clients to the other cluster, save the records that only this one has, and stop it. To " +
			"keep this cluster instead, stop the other one for good, and run " +
			"`queen cluster confirm --original-stopped` here."
		return p
	case state.CauseRoster:
		return newProblem(CauseUnconfirmed, "%s The bucket contains the roster of another cluster.%s%s The lake does "+
			"not bring back records that were not mirrored, queues without a history, groups that pop, tenants, KV "+
			"entries, timers or dead letters.", effect, lakes, describeContinued(st))
	}
	return newProblem(CauseUnconfirmed, "%s The cluster has the original's data up to %s.%s%s",
		effect, r.At.ISO(), lakes, describeContinued(st))
}

// describeContinued says what has come back from the lake. Each sentence begins with a space.
func describeContinued(st *state.State) (text string) {
	var continued, missing int
	var end record.Micros
	_ = st.ScanContinuations(func(queue string, c state.Continuation) { // a failed state is reported elsewhere
		switch {
		case c.Note != "":
			missing++
			if missing <= maxProblemQueues {
				text += fmt.Sprintf(" Queue %.80q repeats offsets and lacks its earlier history: %s.", queue, c.Note)
			}
		case c.Digest != 0:
			continued++
			end = max(end, c.End)
		}
	})

	if missing > maxProblemQueues {
		text += fmt.Sprintf(" So do %d more queues.", missing-maxProblemQueues)
	}
	switch {
	case continued == 0:
		return text
	case end == 0:
		return fmt.Sprintf(" %d queue(s) came back from the lake, which has no record of them.%s", continued, text)
	}
	return fmt.Sprintf(" %d queue(s) came back from the lake, which has records until %s.%s", continued, end.ISO(), text)
}

// rosterProblems reports the nodes that cannot update the roster, and the queues that are not loaded from it.
func rosterProblems(st *state.State, reports []nodeReport) problemSet {
	problems := problemSet{}
	for _, r := range reports {
		if r.Roster != "" {
			p := newProblem(CauseRoster, "Node %d: %s.", r.Node.ID, r.Roster)
			problems.add(p, record.DefaultTenant, r.Node.ID, "")
		}
	}

	_ = st.Read(func(rd *state.Reader) error { // a failed state is reported elsewhere
		for _, q := range rd.Queues(record.DefaultTenant) {
			if q.Loading != "" {
				problems.add(newProblem(CauseNotLoaded, "Queue %q: %s.", q.Name, q.Loading), q.Tenant, 0, q.Name)
			}
		}
		return nil
	})
	return problems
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
