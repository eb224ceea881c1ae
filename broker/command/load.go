package command

import "queen/stages/record"

// Load says which tenant a command belongs to, and how much work the command may cause. The
// proposer uses the Load to let tenants take turns. A Load is not part of the log, and no result
// depends on it.
type Load struct {
	Tenant record.TenantID // zero for the broker's own commands
	// Cost estimates the work of storing and applying the command. A cost of 1 is the work of
	// pushing one small record, about a microsecond.
	Cost int
	// DeadLetters means that the command may store dead letters. All commands of a raft entry share
	// one limit on dead letters. So that no tenant can use up the limit for another, an entry has
	// such commands from only one tenant.
	DeadLetters bool
}

// TenantOf returns the tenant of a command. ok is false for the broker's own commands, such as
// retention, and for a body that is too short.
func TenantOf(kind Kind, body []byte) (tenant record.TenantID, ok bool) {
	switch kind {
	case KindPush, KindKV, KindConfigure, KindDelete, KindPop, KindAck, KindLease, KindGroup, KindTransaction,
		KindKeepAlive, KindRebind, KindRewind, KindExclude:
		return tenant, copy(tenant[:], body) == len(tenant)
	}
	return tenant, false
}
