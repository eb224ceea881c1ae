package health

import (
	"fmt"

	"queen/broker/state"
)

// The causes that follow a restore or a forced recovery.
const (
	CauseUnconfirmed  Cause = "unconfirmed"
	CauseOriginalLake Cause = "original_lake"
)

var recoveryCauses = []causeSpec{
	{
		cause:    CauseUnconfirmed,
		severity: SeverityError,
		label:    "Unconfirmed",
		title:    "The cluster is unconfirmed after a restore or a forced recovery",
		advice: "If this cluster replaces the original, stop all nodes of the original for good, and run " +
			"`queen cluster confirm --original-stopped`: the sinks continue. If the original goes on running, as in " +
			"a drill, run `queen cluster confirm --copy`: all sinks are removed from this cluster. After either " +
			"answer, retention removes the records that have expired.",
		docs: "#unconfirmed-cluster",
	},
	{
		cause:    CauseOriginalLake,
		severity: SeverityError,
		label:    "Original's lake",
		title:    "The settings of a copy name the lake of the original",
		advice: "The node serves clients, but mirrors nothing. Restart it with another QUEEN_S3_PREFIX or " +
			"QUEEN_S3_BUCKET, and without the original's QUEEN_S3_GLUE_DATABASE. If the copy needs no lake, " +
			"restart the node without QUEEN_S3_EMBEDDED.",
		docs: "#lake-of-the-original",
	},
}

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
