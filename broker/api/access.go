package api

import (
	"context"
	"net/http"
	"slices"
	"time"

	"queen/broker/quota"
)

// Access is the access level of a route. Nobody may use a route whose Access is the zero value.
type Access string

// Access levels.
const (
	AccessPublic    Access = "public" // needs no credentials
	AccessReadOnly  Access = "read-only"
	AccessWriteOnly Access = "write-only"
	AccessConsume   Access = "consume"    // pop, ack and extend
	AccessReadWrite Access = "read-write" // includes the three above
	AccessAdmin     Access = "admin"      // includes all levels
)

// Scope says what a route is about.
type Scope uint8

// Scopes.
const (
	// ScopeNode routes expose or change the node or the cluster. No tenant may use them, whatever
	// the tenant's access level.
	ScopeNode Scope = iota
	// ScopeTenant routes expose or change only the data of the caller's own tenant.
	ScopeTenant
)

// Principal is the authenticated caller of a request. The zero value may only use public routes.
type Principal struct {
	// Tenant is the UUID of the tenant whose queues and KV entries the request sees.
	Tenant string
	// Subject identifies the caller in logs, and is stored with pushed records as producerSub. It
	// may be empty.
	Subject string
	// Expires is when the caller's token stops being valid. Zero means never.
	Expires time.Time
	// Recheck, if not nil, authorizes a request again after the request has waited. Recheck returns
	// nil if the request may continue, and otherwise a handler that sends the rejection.
	Recheck func() http.Handler
	// Levels are the access levels that the caller was granted.
	Levels []Access
	// PushBlocked denies every request that would store data: messages, timers, KV values, dead
	// letters, and new queues and groups.
	PushBlocked bool
	// Quotas are the tenant's quotas, if the principal comes from WithPrincipal.
	Quotas quota.Limits
}

// Allows reports whether p has this access level, or a higher level that includes it.
func (p Principal) Allows(level Access) bool {
	switch level {
	case AccessPublic:
		return true
	case AccessReadOnly, AccessWriteOnly, AccessConsume:
		return slices.Contains(p.Levels, level) || p.Allows(AccessReadWrite)
	case AccessReadWrite:
		return slices.Contains(p.Levels, level) || p.Allows(AccessAdmin)
	case AccessAdmin:
		return slices.Contains(p.Levels, level)
	}
	return false
}

type principalKey struct{}

// WithPrincipal returns the context for a request that was already authenticated in this process.
// The handler then ignores the Authorization, Host and tenancy headers. The handler still enforces
// the route's access level, and denies reserved tenants and all routes with ScopeNode.
func WithPrincipal(ctx context.Context, p Principal) context.Context {
	return context.WithValue(ctx, principalKey{}, p)
}
