package health

import "queen/stages/record"

// CauseUnencrypted means that the store accepts uploads without confirming their encryption.
const CauseUnencrypted Cause = "encryption_unconfirmed"

var unencrypted = causeSpec{
	CauseUnencrypted, SeverityWarning, "Not encrypted", "The store does not confirm that it encrypts the lake",
	"Mirroring continues, and the objects may be stored unencrypted. Enable server-side encryption in the " +
		"store. If the lake needs none, ", "#encryption-not-confirmed",
}

func unencryptedProblem(tenant, detail string) *Problem {
	p := newProblem(CauseUnencrypted, "%s", detail)
	if tenant == record.DefaultTenant {
		p.Advice += "unset QUEEN_S3_SSE and restart."
	} else {
		p.Advice += "send the control plane settings without `sse` (docs/tenants.md)."
	}
	return p
}
