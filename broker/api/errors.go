package api

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"strconv"

	"queen/broker/raftlog"
	"queen/broker/raftnode"
	"queen/broker/state"
	"queen/internal/jsontext"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// Code identifies an error; clients branch on it.
type Code string

// Error codes. Package kv defines the reasons that accompany the KV codes.
const (
	codeBadBody        Code = "bad_body"
	codeBadRequest     Code = "bad_request"
	codeNameTooLong    Code = "name_too_long"
	codeTooLarge       Code = "payload_too_large"
	codeBodyTooLarge   Code = "body_too_large"
	codeBodyTimeout    Code = "body_timeout"
	codeEncoding       Code = "unsupported_encoding"
	codeOverloaded     Code = "overloaded"
	codeLimit          Code = "limit_exceeded"
	codeUnauthorized   Code = "unauthorized"
	codeForbidden      Code = "forbidden"
	codeReservedTenant Code = "reserved_tenant"
	codePushBlocked    Code = "push_blocked"
	codeStorageQuota   Code = "storage_quota_exceeded"
	codeRateLimited    Code = "rate_limited"
	codeNoRoute        Code = "no_such_route"
	codeNotFound       Code = "not_found"
	codeMethod         Code = "method_not_allowed"
	codeReadOnly       Code = "read_only_namespace"
	codeKVBadRequest   Code = "kv_bad_request"
	codeKVUnavailable  Code = "kv_unavailable"
	codeKVError        Code = "kv_error"
	codeNoLeader       Code = "no_leader"
	codeTimeout        Code = "timeout"
	codeOutcomeUnknown Code = "outcome_unknown"
	codeClusterVersion Code = "cluster_version"
	codeStorageFull    Code = "storage_full"
	codeEncryption     Code = "encryption_required"
	codeBackupRunning  Code = "backup_running"
	codeNoGroup        Code = "no_such_group"
	codeBucket         Code = "bucket_error"
	codeInternal       Code = "internal"
)

// errorSpec is one entry of the error table.
type errorSpec struct {
	code       Code
	status     int
	retryAfter int    // seconds; 0: no header
	text       string // used if the error has no text of its own
}

// errorTable is the complete list of codes. Docs and tests read it.
func errorTable() []errorSpec {
	return []errorSpec{
		{codeBadBody, http.StatusBadRequest, 0, "bad body"},
		{codeBadRequest, http.StatusBadRequest, 0, "bad request"},
		{codeNameTooLong, http.StatusRequestEntityTooLarge, 0, "name too long"},
		{codeTooLarge, http.StatusRequestEntityTooLarge, 0, "request too large"},
		{codeBodyTooLarge, http.StatusRequestEntityTooLarge, 0, "request body too large"},
		{codeBodyTimeout, http.StatusRequestTimeout, 0,
			"the request body stalled or arrived too slowly: send it again"},
		{codeEncoding, http.StatusUnsupportedMediaType, 0, "unsupported Content-Encoding"},
		{codeOverloaded, http.StatusTooManyRequests, 1, "this node is overloaded: try again"},
		{codeLimit, http.StatusConflict, 0, "too many queues or partitions"},
		{codeUnauthorized, http.StatusUnauthorized, 0, "Authentication required"},
		{codeForbidden, http.StatusForbidden, 0, "Insufficient permissions"},
		{codeReservedTenant, http.StatusForbidden, 0, "this tenant is reserved for internal use"},
		{codePushBlocked, http.StatusForbidden, 0, "pushes and KV writes to this cluster are blocked"},
		{codeStorageQuota, http.StatusForbidden, 0, "storage quota exceeded, nothing was stored"},
		{codeRateLimited, http.StatusTooManyRequests, 1, "a quota is used up: try again"},
		{codeNoRoute, http.StatusNotFound, 0, "not found"},
		{codeNotFound, http.StatusNotFound, 0, "not found"},
		{codeMethod, http.StatusMethodNotAllowed, 0, "method not allowed"},
		{codeReadOnly, http.StatusForbidden, 0, "this namespace is written by Queen and is read-only over HTTP"},
		{codeKVBadRequest, http.StatusBadRequest, 0, "bad request"},
		{codeKVUnavailable, http.StatusServiceUnavailable, 1, "try again"},
		{codeKVError, http.StatusInternalServerError, 0, "internal error"},
		{codeNoLeader, http.StatusServiceUnavailable, 1, "no leader is known: try again"},
		{codeTimeout, http.StatusServiceUnavailable, 1, "request timed out: try again"},
		{codeOutcomeUnknown, http.StatusServiceUnavailable, 1,
			"the outcome is unknown, it may have been stored: try again"},
		{codeClusterVersion, http.StatusServiceUnavailable, 1, "not all nodes support this yet: upgrade them"},
		{codeStorageFull, http.StatusInsufficientStorage, 0,
			"disk full, nothing was stored: free up space in this node's data directory, then try again"},
		{codeEncryption, http.StatusConflict, 0,
			"this node does not have the queue's encryption key: set QUEEN_ENCRYPTION_KEY to that key"},
		{codeBackupRunning, http.StatusConflict, 0, "this node is already sending a backup: wait until it is done"},
		{codeNoGroup, http.StatusConflict, 0, "the queue does not have the consumer group of the dead letter"},
		{codeBucket, http.StatusBadGateway, 0, "the bucket cannot be read"},
		{codeInternal, http.StatusInternalServerError, 0, "internal error"},
	}
}

// Error is an error that is sent to the client.
type Error struct {
	Code       Code
	Status     int
	Text       string // human-readable message
	RetryAfter int    // seconds; 0: no header
	Reason     string // more specific code, for the routes of KV, timers and the catalog
}

func (e *Error) Error() string { return string(e.Code) + ": " + e.Text }

// newError returns an Error with the table's values for code. An empty text is replaced by the
// table's text.
func newError(code Code, text string) *Error {
	for _, r := range errorTable() {
		if r.code == code {
			if text == "" {
				text = r.text
			}
			return &Error{Code: code, Status: r.status, Text: text, RetryAfter: r.retryAfter}
		}
	}
	panic("api: code " + string(code) + " is not in the table of errors")
}

// badBody reports an invalid body with the byte offset of the problem.
func badBody(err error) *Error {
	var syntaxErr *jsontext.Error
	if errors.As(err, &syntaxErr) {
		return badBodyAt(syntaxErr.Offset, syntaxErr.Reason)
	}
	return newError(codeBadBody, "bad body: "+err.Error())
}

func badBodyAt(offset int, reason string) *Error {
	return newError(codeBadBody, "bad body: "+reason+" at byte "+strconv.Itoa(offset))
}

// asError returns the Error in err, or converts an error of the broker. The code is outcome_unknown
// only if the command may really have been applied.
func asError(err error) *Error {
	var e *Error
	switch {
	case errors.As(err, &e):
		return e
	case errors.Is(err, raftlog.ErrDiskFull): // may also match ErrOutcomeUnknown, so check it first
		if full, ok := errors.AsType[*raftnode.DiskFullError](err); ok {
			return newError(codeStorageFull, "disk full, nothing was stored: "+
				"free up space in the data directory of node "+full.Node+", then try again")
		}
		return newError(codeStorageFull, "")
	case errors.Is(err, sinkapi.ErrOutcomeUnknown), errors.Is(err, state.ErrFailed):
		// The client can retry on another node, or on this one after a restart.
		return newError(codeOutcomeUnknown, "")
	case errors.Is(err, raftnode.ErrNoLeader):
		return newError(codeNoLeader, "")
	case errors.Is(err, raftnode.ErrUnknownCommand):
		return newError(codeClusterVersion, err.Error())
	case errors.Is(err, raftnode.ErrTooLarge):
		return newError(codeTooLarge, err.Error())
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled):
		return newError(codeTimeout, "")
	case errors.Is(err, record.ErrCorrupt):
		return newError(codeInternal, "stored data is damaged on this node: try another node, and see `queen status`")
	}
	return newError(codeInternal, "")
}

// errorFormat is the format of a route's errors.
type errorFormat uint8

const (
	formatStandard    errorFormat = iota // {"error":text,"code":code}
	formatKV                             // {"error":code,"reason":finer code,"detail":text}
	formatPlain                          // {"error":text}
	formatSystem                         // {"ok":false,"code":code,"error":text}
	formatNoRoute                        // {"code":code,"error":text,"path":path}: 404 for an unknown path
	formatPop                            // formatStandard; a 400 also has "success":false,"messages":[]
	formatTransaction                    // {"success":false,"reason":code,"error":text}
	formatTimers                         // formatKV, with timers_bad_request for a 400
	formatLocks                          // formatKV, with locks_bad_request for a 400
	formatIceberg                        // {"error":{"message":text,"type":exception,"code":status}}
)

// write sends e in this format.
func (f errorFormat) write(w http.ResponseWriter, r *http.Request, e *Error) {
	if e.RetryAfter > 0 {
		w.Header().Set("Retry-After", strconv.Itoa(e.RetryAfter))
	}
	if e.Code == codeBodyTooLarge { // rejected before the body is parsed; clients expect plain text here
		w.Header().Set("Content-Type", "text/plain; charset=utf-8")
		w.Header().Set("Connection", "close")
		w.WriteHeader(e.Status)
		w.Write([]byte(e.Text + "\n"))
		return
	}
	if e.Code == codePushBlocked || e.Code == codeStorageQuota || e.Code == codeRateLimited {
		f = formatStandard // clients expect these errors in the format that the proxy uses
	}
	// The plain format has no code, but a client needs the code no_leader to try another node.
	if f == formatPlain && e.Code == codeNoLeader {
		f = formatStandard
	}
	// All errors of the Iceberg catalog have its format, even those of authorization.
	if IsIceberg(r) {
		f = formatIceberg
	}
	var resp any = ErrorResponse{Error: Text(e.Text), Code: e.Code}
	switch f {
	case formatKV:
		if e.Code != codeKVBadRequest && e.Code != codeKVError && e.Code != codeReadOnly && e.Code != codeTooLarge {
			e = withKVCode(e)
		}
		resp = KVErrorResponse{Error: e.Code, Reason: e.Reason, Detail: Text(e.Text)}
	case formatPlain:
		resp = ErrorResponse{Error: Text(e.Text)}
	case formatSystem:
		resp = MembershipErrorResponse{Code: string(e.Code), Error: Text(e.Text)}
	case formatNoRoute:
		resp = NoRouteResponse{Code: e.Code, Error: Text(e.Text), Path: Text(rawPath(r.URL))}
	case formatPop:
		if e.Status == http.StatusBadRequest {
			resp = PopErrorResponse{Error: Text(e.Text), Code: e.Code, Messages: []any{}}
		}
	case formatTransaction:
		resp = RollbackResponse{Reason: cmp.Or(e.Reason, string(e.Code)), Error: Text(e.Text)}
	case formatIceberg:
		body := NewIcebergError(e.Status, e.Text)
		body.Error.Type = cmp.Or(e.Reason, body.Error.Type)
		resp = body
	case formatTimers, formatLocks:
		code := e.Code
		if e.Status == http.StatusBadRequest {
			code = map[errorFormat]Code{formatTimers: "timers_bad_request", formatLocks: "locks_bad_request"}[f]
		}
		resp = KVErrorResponse{Error: code, Reason: cmp.Or(e.Reason, string(e.Code)), Detail: Text(e.Text)}
	}
	_ = writeJSON(w, e.Status, resp) // encoding strings cannot fail
}

// afterChanges returns the error for a request of several commands, which has failed with err after
// making some changes. The code no_leader would tell the client that nothing was applied.
func afterChanges(changes int, err error) error {
	if changes > 0 && errors.Is(err, raftnode.ErrNoLeader) {
		return sinkapi.ErrOutcomeUnknown
	}
	return err
}
