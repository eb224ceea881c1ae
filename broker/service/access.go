package service

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/rs/zerolog"

	"queen/broker/protocol"
	"queen/broker/service/quota"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// Access is the access level that a request needs. Nobody has the level that is the zero value.
type Access string

// Access levels.
const (
	AccessPublic    Access = "public" // needs no credentials
	AccessMetrics   Access = "metrics"
	AccessReadOnly  Access = "read-only" // includes metrics
	AccessWriteOnly Access = "write-only"
	AccessConsume   Access = "consume"    // pop, ack and extend; includes read-only
	AccessReadWrite Access = "read-write" // includes the levels above
	AccessAdmin     Access = "admin"      // includes all levels
)

// Principal is the authenticated caller of a request. The zero value may only use public routes.
type Principal struct {
	// Tenant is the tenant whose queues and KV entries the request sees.
	Tenant record.TenantID
	// TenantHeader is the text with which a trusted proxy has named the tenant, if it has. Tenant is
	// then zero until Client.ResolveTenant has parsed the text.
	TenantHeader string
	// Subject identifies the caller in logs, and is stored with pushed records as producerSub. It
	// may be empty.
	Subject string
	// Expires is when the caller's token stops being valid. Zero means never.
	Expires time.Time
	// VerifyAt is when a connection or a request that is still open must verify the token again,
	// because it expires or its key may have been removed. It is zero without a token.
	VerifyAt time.Time
	// Levels are the access levels that the caller was granted.
	Levels []Access
	// Denial, if not empty, tells the caller why it lacks the levels of its roles.
	Denial string
	// DescribeRoles, if not nil, says for the log which roles the token has, and which role grants a level.
	DescribeRoles func(Access) string
	// Queues, if not nil, limits the caller to producing and consuming in these queues.
	Queues *QueueSet
	// PushBlocked denies every request that would store data: messages, timers, KV values, dead
	// letters, and new queues and groups.
	PushBlocked bool
	// Quotas are the tenant's quotas, unless the client is on the main port (Client.MainPort).
	Quotas quota.Limits
}

// Allows reports whether p has this access level, or a higher level that includes it. It ignores
// p.Queues; see Call.Require.
func (p Principal) Allows(level Access) bool {
	switch level {
	case AccessPublic:
		return true
	case AccessMetrics:
		return slices.Contains(p.Levels, level) || p.Allows(AccessReadOnly)
	case AccessReadOnly:
		return slices.Contains(p.Levels, level) || p.Allows(AccessConsume)
	case AccessWriteOnly, AccessConsume:
		return slices.Contains(p.Levels, level) || p.Allows(AccessReadWrite)
	case AccessReadWrite:
		return slices.Contains(p.Levels, level) || p.Allows(AccessAdmin)
	case AccessAdmin:
		return slices.Contains(p.Levels, level)
	}
	return false
}

// LevelError returns the error for a request that needs a level which p lacks. text is for the
// client, unless p has a Denial.
func (p Principal) LevelError(level Access, text string) *Error {
	e := NewError(protocol.CodeForbidden, cmp.Or(p.Denial, text))
	if p.DescribeRoles != nil {
		e.Detail = p.DescribeRoles(level)
	}
	return e
}

// ErrNoKeys means that a token may be valid, but cannot be verified yet. It is not a failed
// authentication: clients give up after those.
var ErrNoKeys = errors.New("this node has not fetched the identity provider's keys yet: try again")

// ClaimError rejects a correctly signed token because of the value of a claim.
type ClaimError struct {
	Err    error
	Detail string // as in Error
}

func (e *ClaimError) Error() string { return e.Err.Error() }
func (e *ClaimError) Unwrap() error { return e.Err }

// CredentialsError converts an error from verifying a token or a password.
func CredentialsError(err error) *Error {
	if errors.Is(err, ErrNoKeys) {
		// As for StartingError, this code says that nothing was applied and that another node may work.
		return NewError(protocol.CodeNoLeader, err.Error())
	}

	e := NewError(protocol.CodeUnauthorized, err.Error())
	if claim, ok := errors.AsType[*ClaimError](err); ok {
		e.Detail = claim.Detail
	}
	return e
}

// QueueSet is the queues that a token may use. A nil QueueSet has all queues.
type QueueSet struct {
	names    []string // sorted
	patterns []string
	claim    string
}

// NewQueueSet parses names, patterns and exclusions, as in QUEEN_S3_QUEUES. Without entries, the set
// is empty. The error is the rest of a sentence that begins with the source of the entries.
func NewQueueSet(entries []string) (*QueueSet, error) {
	names, patterns, err := sinkstate.ParseSelectors(entries)
	slices.Sort(names)
	claim, _ := json.Marshal(append([]string{}, entries...)) // encoding strings cannot fail
	return &QueueSet{names: names, patterns: patterns, claim: string(claim)}, err
}

// Claim returns the entries as a JSON list, or "" if s is nil.
func (s *QueueSet) Claim() string {
	if s == nil {
		return ""
	}
	return s.claim
}

// MarshalJSON returns the Claim.
func (s *QueueSet) MarshalJSON() ([]byte, error) { return []byte(s.claim), nil }

// UnmarshalJSON reverses MarshalJSON.
func (s *QueueSet) UnmarshalJSON(claim []byte) error {
	var entries []string
	if err := json.Unmarshal(claim, &entries); err != nil {
		return err
	}
	parsed, err := NewQueueSet(entries)
	*s = *parsed
	return err
}

// Has reports whether the set has a queue, which need not exist.
func (s *QueueSet) Has(queue string) bool {
	if s == nil {
		return true
	}
	_, named := slices.BinarySearch(s.names, queue)
	return named || sinkstate.HowSelected(s.patterns, queue) != sinkstate.NotSelected
}

// LimitedTokenError returns the error for a request that no caller with Principal.Queues may make.
func LimitedTokenError() *Error {
	return NewError(protocol.CodeForbidden,
		"a token that is limited to some queues may only produce, consume and read "+
			"in those queues: use a token without a limit")
}

// Client is the authenticated sender of requests. Its listener must end the requests when the
// credentials lapse, either by closing the connection or through Wait.Recheck.
type Client struct {
	Principal
	// Operator is false if the client acts for a tenant, even the default tenant: it holds an API
	// key, or a proxy has named its tenant. Quotas and a tenant's share of each limit apply only
	// then.
	Operator bool
	// MainPort says that the client is on the broker's own HTTP port, not on the proxy port or the
	// Kafka port. Options.QuotasOf and Options.MaxLongPolls apply only then.
	MainPort bool
	Address  string // host:port, for the log
	Conn     Conn   // nil for a client that never lags
}

// Conn is the connection of a client. A memory budget uses Conn to take memory back from a client
// that is too slow.
type Conn interface {
	// Lag returns how far the client has fallen behind in sending the current request or in reading
	// its response. The baseline is a client that never stalls. The lag is 0 unless the server is
	// waiting for the client.
	Lag() time.Duration
	Close() error
}

// ResolveTenant sets c.Tenant from c.TenantHeader, unless it is already set, and checks that a
// client may act as that tenant. It fails with bad_request or reserved_tenant. Begin calls it too.
func (c *Client) ResolveTenant() error {
	if c.Tenant == record.NoTenant {
		id, err := record.ParseTenantID(c.TenantHeader)
		if err != nil || len(c.TenantHeader) != 36 { // only the form with hyphens and nothing around it
			return NewError(protocol.CodeBadRequest, "invalid x-queen-tenant header (must be a UUID)")
		}
		c.Tenant = id
		c.TenantHeader = strings.ToLower(c.TenantHeader)
	}
	if c.Tenant.IsReserved() {
		return NewError(protocol.CodeReservedTenant, "")
	}
	return nil
}

// TenantText returns the client's tenant for a response or a log line, or "" if it has none.
func (c *Client) TenantText() string {
	if c.TenantHeader != "" || c.Tenant == record.NoTenant {
		return c.TenantHeader
	}
	return c.Tenant.String()
}

// Logger returns log with fields that name the client.
func (c *Client) Logger(log zerolog.Logger) *zerolog.Logger {
	fields := withTenant(log.With().Str("client", c.Address), c.TenantText())
	if c.Subject != "" {
		fields = fields.Str("subject", c.Subject)
	}
	return new(fields.Logger())
}

// withTenant adds a tenant to the fields of a logger, except for the default tenant.
func withTenant(fields zerolog.Context, tenant string) zerolog.Context {
	if tenant == "" || tenant == record.DefaultTenant.String() {
		return fields
	}
	return fields.Str("tenant", fmt.Sprintf("%.36s", tenant)) // a denied request may have any header
}
