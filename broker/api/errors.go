package api

import (
	"cmp"
	"errors"
	"net/http"
	"strconv"

	"queen/broker/raftnode"
	"queen/internal/jsontext"
	"queen/stages/sinkapi"
)

// statusOf returns the HTTP status of an error code.
func statusOf(code Code) int {
	switch code {
	case CodeBadBody, CodeBadRequest, CodeKVBadRequest:
		return http.StatusBadRequest
	case CodeUnauthorized:
		return http.StatusUnauthorized
	case CodeForbidden, CodeReservedTenant, CodePushBlocked, CodeStorageQuota,
		CodeReadOnly:
		return http.StatusForbidden
	case CodeNoRoute, CodeNotFound:
		return http.StatusNotFound
	case CodeMethod:
		return http.StatusMethodNotAllowed
	case CodeBodyTimeout:
		return http.StatusRequestTimeout
	case CodeLimit, CodeEncryption, CodeBackupRunning, CodeNoGroup:
		return http.StatusConflict
	case CodeNameTooLong, CodeTooLarge, CodeBodyTooLarge:
		return http.StatusRequestEntityTooLarge
	case CodeEncoding:
		return http.StatusUnsupportedMediaType
	case CodeOverloaded, CodeRateLimited:
		return http.StatusTooManyRequests
	case CodeKVError, CodeInternal:
		return http.StatusInternalServerError
	case CodeBucket:
		return http.StatusBadGateway
	case CodeKVUnavailable, CodeNoLeader, CodeTimeout, CodeOutcomeUnknown,
		CodeClusterVersion:
		return http.StatusServiceUnavailable
	case CodeStorageFull:
		return http.StatusInsufficientStorage
	}
	panic("api: code " + string(code) + " has no status")
}

// badBody reports an invalid body with the byte offset of the problem.
func badBody(err error) *Error {
	var syntaxErr *jsontext.Error
	if errors.As(err, &syntaxErr) {
		return badBodyAt(syntaxErr.Offset, syntaxErr.Reason)
	}
	return NewError(CodeBadBody, "bad body: "+err.Error())
}

func badBodyAt(offset int, reason string) *Error {
	return NewError(CodeBadBody, "bad body: "+reason+" at byte "+strconv.Itoa(offset))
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
	status := statusOf(e.Code) // before withKVCode replaces the code
	if e.RetryAfter > 0 {
		w.Header().Set("Retry-After", strconv.Itoa(e.RetryAfter))
	}
	if e.Code == CodeBodyTooLarge { // rejected before the body is parsed; clients expect plain text here
		w.Header().Set("Content-Type", "text/plain; charset=utf-8")
		w.Header().Set("Connection", "close")
		w.WriteHeader(status)
		w.Write([]byte(e.Text + "\n"))
		return
	}
	if e.Code == CodePushBlocked || e.Code == CodeStorageQuota || e.Code == CodeRateLimited {
		f = formatStandard // clients expect these errors in the format that the proxy uses
	}
	// The plain format has no code, but a client needs the code no_leader to try another node.
	if f == formatPlain && e.Code == CodeNoLeader {
		f = formatStandard
	}
	// All errors of the Iceberg catalog have its format, even those of authorization.
	if IsIceberg(r) {
		f = formatIceberg
	}
	var resp any = ErrorResponse{Error: Text(e.Text), Code: e.Code}
	switch f {
	case formatKV:
		if e.Code != CodeKVBadRequest && e.Code != CodeKVError &&
			e.Code != CodeReadOnly && e.Code != CodeTooLarge {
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
		if status == http.StatusBadRequest {
			resp = PopErrorResponse{Error: Text(e.Text), Code: e.Code, Messages: []any{}}
		}
	case formatTransaction:
		resp = RollbackResponse{Reason: cmp.Or(e.Reason, string(e.Code)), Error: Text(e.Text)}
	case formatIceberg:
		body := NewIcebergError(status, e.Text)
		body.Error.Type = cmp.Or(e.Reason, body.Error.Type)
		resp = body
	case formatTimers, formatLocks:
		code := e.Code
		if status == http.StatusBadRequest {
			code = map[errorFormat]Code{formatTimers: "timers_bad_request", formatLocks: "locks_bad_request"}[f]
		}
		resp = KVErrorResponse{Error: code, Reason: cmp.Or(e.Reason, string(e.Code)), Detail: Text(e.Text)}
	}
	_ = writeJSON(w, status, resp) // encoding strings cannot fail
}

// afterChanges returns the error for a request of several commands, which has failed with err after
// making some changes. The code no_leader would tell the client that nothing was applied.
func afterChanges(changes int, err error) error {
	if changes > 0 && errors.Is(err, raftnode.ErrNoLeader) {
		return sinkapi.ErrOutcomeUnknown
	}
	return err
}
