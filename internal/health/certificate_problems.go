package health

import (
	"fmt"
	"slices"
	"strings"

	"queen/internal/base/tlsfiles"
)

// certificateProblems checks the TLS files of the nodes that have responded.
func certificateProblems(reports []nodeReport) problemSet {
	problems := problemSet{}
	add := func(cause Cause, node int, finding string) {
		problems.addFinding(newProblem(cause, "Node %d: %.500s.", node, finding), node)
	}

	for _, r := range reports {
		for _, s := range r.Certificates {
			if s.NotYetValid || s.Expired {
				add(CauseCertificateExpired, r.Node.ID, s.String())
			} else if s.Expiring {
				add(CauseCertificateExpiring, r.Node.ID, s.String())
			}
			if s.ReloadError != "" {
				add(CauseCertificateReload, r.Node.ID, s.ReloadError)
			}

			var rejecting []string
			for _, other := range reports {
				rejects := func(theirs tlsfiles.Status) bool { return theirs.Rejects(s) }
				if other.Node.ID != r.Node.ID && slices.ContainsFunc(other.Certificates, rejects) {
					rejecting = append(rejecting, fmt.Sprintf("node %d", other.Node.ID))
				}
			}
			if len(rejecting) > 0 {
				add(CauseCertificateUntrusted, r.Node.ID,
					"the CA of its certificate is missing on "+strings.Join(rejecting, " and "))
			}
		}
	}
	return problems
}
