package health

import "queen/stages/record"

// The causes that concern a sink's access to its bucket, although the store reports no error.
const (
	CauseNoCredentials Cause = "no_credentials"
	CauseUnencrypted   Cause = "encryption_unconfirmed"
)

var noCredentials = causeSpec{
	CauseNoCredentials, SeverityError, "No credentials", "The node cannot get credentials for the bucket",
	"No request reaches the store. `queen check` tests the credentials. The sink keeps retrying, so only a " +
		"changed variable needs a restart.", "#wrong-credentials",
}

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
