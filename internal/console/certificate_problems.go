package console

import (
	"fmt"
	"strings"
)

// The causes that lie in a node's TLS files.
const (
	CauseCertificateExpired  Cause = "certificate_expired"
	CauseCertificateExpiring Cause = "certificate_expiring"
	CauseCertificateReload   Cause = "certificate_reload"
)

const renewAdvice = "Replace the file with a renewed certificate, and its key if that has changed. " +
	"The node loads them within a second, without a restart."

var (
	certificateExpired = causeSpec{
		cause:    CauseCertificateExpired,
		severity: SeverityError,
		label:    "Certificate expired",
		title:    "A TLS certificate has expired, so new connections fail",
		advice:   renewAdvice,
		docs:     "#certificate-expires",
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
		problems.add(newProblem(cause, ""), "", node, "")
		p := problems[problemKey{cause: cause}]
		p.Detail = strings.TrimSpace(fmt.Sprintf("%s Node %d: %.500s.", p.Detail, node, finding))
	}
	for _, r := range reports {
		for _, s := range r.Certificates {
			if s.Expired {
				add(CauseCertificateExpired, r.Node.ID, s.String())
			} else if s.Expiring {
				add(CauseCertificateExpiring, r.Node.ID, s.String())
			}
			if s.ReloadError != "" {
				add(CauseCertificateReload, r.Node.ID, s.ReloadError)
			}
		}
	}
	return problems
}
