package health

import (
	"fmt"
	"slices"
	"strings"

	"queen/internal/base/tlsfiles"
)

// The causes that lie in a node's TLS files.
const (
	CauseCertificateExpired   Cause = "certificate_expired"
	CauseCertificateExpiring  Cause = "certificate_expiring"
	CauseCertificateReload    Cause = "certificate_reload"
	CauseCertificateUntrusted Cause = "certificate_untrusted"
)

const renewAdvice = "Replace the file with a renewed certificate, and its key if that has changed. " +
	"The node loads them within a second, without a restart."

var (
	certificateExpired = causeSpec{
		cause:    CauseCertificateExpired,
		severity: SeverityError,
		label:    "Certificate not valid",
		title:    "A TLS certificate has expired or is not valid yet, so new connections fail",
		advice:   renewAdvice + " If the certificate's dates are right, correct the node's clock instead.",
		docs:     "#certificate-expires",
	}
	certificateUntrusted = causeSpec{
		cause:    CauseCertificateUntrusted,
		severity: SeverityWarning,
		label:    "Certificate not trusted",
		title:    "A node does not trust the raft certificate of another node",
		advice: "Append the CA that has signed the certificate to the file in QUEEN_RAFT_TLS_CA on every node. " +
			"Restart no node before this warning has ended: only the connections that are already open still work.",
		docs: "#certificate-not-trusted",
	}
	certificateExpiring = causeSpec{
		cause:    CauseCertificateExpiring,
		severity: SeverityWarning,
		label:    "Certificate expiring",
		title:    "A TLS certificate expires soon",
		advice:   renewAdvice,
		docs:     "#certificate-expires",
	}
	certificateReload = causeSpec{
		cause:    CauseCertificateReload,
		severity: SeverityWarning,
		label:    "Certificate not reloaded",
		title:    "A node cannot use its new TLS files",
		advice: "Correct the files. The node uses the previous ones meanwhile, so do not restart it " +
			"before this warning has ended.",
		docs: "#certificate-not-reloaded",
	}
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
