package kv

import "fmt"

// Limits of a batch in the HTTP interface.
const (
	MaxValue     = 64 << 10 // bytes of compact JSON
	MaxKey       = 512      // bytes
	MaxNamespace = 64       // bytes
	MaxOps       = 256      // operations of a batch
	MaxKeys      = 1024     // keys in all getMany operations of a batch together
	MaxLimit     = 1000     // entries of a getPrefix
	DefaultLimit = 100

	// MaxStoreKey limits the combined length of the tenant, the namespace and the key. The tenant
	// counts as 36 bytes, the length of a UUID in text. The limit applies only to batches that come
	// over HTTP.
	MaxStoreKey = 511

	// MaxTTL is the longest time to live except "forever", in seconds: a hundred years.
	MaxTTL = 100 * 366 * 24 * 3600
)

// Codes of rejected batches (field "error" of the response).
const (
	CodeBadRequest = "kv_bad_request"    // 400
	CodeTooLarge   = "payload_too_large" // 413
)

// Detailed reasons of rejected batches (field "reason" of the response).
const (
	BadBody            = "kv_bad_body"
	BadNamespace       = "kv_bad_namespace"
	BadKey             = "kv_bad_key"
	ExpiryNotSpecified = "kv_expiry_not_specified"
	BadTTL             = "kv_bad_ttl"
	BadExpect          = "kv_bad_expect"
	UnknownOp          = "kv_unknown_op"
	PrefixRequired     = "kv_prefix_required"
	TooManyOps         = "kv_too_many_ops"
	TooManyKeys        = "kv_too_many_keys"
	DuplicateKey       = "kv_duplicate_key_in_call"
	TenantNotAnInput   = "kv_tenant_not_an_input"
	NoQueryString      = "kv_no_query_string"
	FieldInPath        = "kv_field_in_path" // only for requests with the key in the path
	ValueTooLarge      = "kv_value_too_large"
)

// Error describes a batch that was rejected before being proposed. Nothing was stored.
type Error struct {
	Code   string // CodeBadRequest or CodeTooLarge
	Reason string // one of the detailed reasons
	Detail string // one sentence
}

var _ error = (*Error)(nil)

func (e *Error) Error() string { return e.Reason + ": " + e.Detail }

// badRequest returns an Error with CodeBadRequest.
func badRequest(reason, format string, args ...any) *Error {
	return &Error{Code: CodeBadRequest, Reason: reason, Detail: fmt.Sprintf(format, args...)}
}

// withIndex adds the index of the operation to an error.
func (e *Error) withIndex(i int) *Error {
	if e != nil {
		e.Detail = fmt.Sprintf("operation %d: %s", i, e.Detail)
	}
	return e
}
