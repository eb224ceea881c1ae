package api

import (
	"cmp"
	"errors"
	"net/http"
	"strconv"

	"queen/broker/raftnode"
	"queen/broker/service"
	"queen/internal/base/jsontext"
	"queen/stages/sinkapi"
)

// statusOf returns the HTTP status of an error code.
func statusOf(code service.Code) int {
	switch code {
	case service.CodeBadBody, service.CodeBadRequest, service.CodeKVBadRequest:
		return http.StatusBadRequest
	case service.CodeUnauthorized:
		return http.StatusUnauthorized
	case service.CodeForbidden, service.CodeReservedTenant, service.CodePushBlocked, service.CodeStorageQuota,
		service.CodeReadOnly:
		return http.StatusForbidden
	case service.CodeNoRoute, service.CodeNotFound:
		return http.StatusNotFound
	case service.CodeMethod:
		return http.StatusMethodNotAllowed
	case service.CodeBodyTimeout:
		return http.StatusRequestTimeout
	case service.CodeLimit, service.CodeEncryption, service.CodeBackupRunning, service.CodeNoGroup:
		return http.StatusConflict
	case service.CodeNameTooLong, service.CodeTooLarge, service.CodeBodyTooLarge:
		return http.StatusRequestEntityTooLarge
	case service.CodeEncoding:
		return http.StatusUnsupportedMediaType
	case service.CodeOverloaded, service.CodeRateLimited:
		return http.StatusTooManyRequests
	case service.CodeKVError, service.CodeInternal:
		return http.StatusInternalServerError
	case service.CodeBucket:
		return http.StatusBadGateway
	case service.CodeKVUnavailable, service.CodeNoLeader, service.CodeTimeout, service.CodeOutcomeUnknown,
		service.CodeClusterVersion:
		return http.StatusServiceUnavailable
	case service.CodeStorageFull:
		return http.StatusInsufficientStorage
	}
	panic("api: code " + string(code) + " has no status")
}

// badBody reports an invalid body with the byte offset of the problem.
func badBody(err error) *service.Error {
	var syntaxErr *jsontext.Error
	if errors.As(err, &syntaxErr) {
		return badBodyAt(syntaxErr.Offset, syntaxErr.Reason)
	}
	return service.NewError(service.CodeBadBody, "bad body: "+err.Error())
}

func badBodyAt(offset int, reason string) *service.Error {
	return service.NewError(service.CodeBadBody, "bad body: "+reason+" at byte "+strconv.Itoa(offset))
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
func (f errorFormat) write(w http.ResponseWriter, r *http.Request, e *service.Error) {
	status := statusOf(e.Code) // before withKVCode replaces the code
	if e.RetryAfter > 0 {
		w.Header().Set("Retry-After", strconv.Itoa(e.RetryAfter))
	}
	if e.Code == service.CodeBodyTooLarge { // rejected before the body is parsed; clients expect plain text here
		w.Header().Set("Content-Type", "text/plain; charset=utf-8")
		w.Header().Set("Connection", "close")
		w.Header().Set("Content-Length", strconv.Itoa(len(e.Text)+1))
		w.WriteHeader(status)
		w.Write([]byte(e.Text + "\n"))
		return
	}

	if e.Code == service.CodePushBlocked || e.Code == service.CodeStorageQuota || e.Code == service.CodeRateLimited {
		f = formatStandard // clients expect these errors in the format that the proxy uses
	}
	// The plain format has no code, but a client needs the code no_leader to try another node.
	if f == formatPlain && e.Code == service.CodeNoLeader {
		f = formatStandard
	}
	// All errors of the Iceberg catalog have its format, even those of authorization.
	if IsIceberg(r) {
		f = formatIceberg
	}

	var resp any = ErrorResponse{Error: Text(e.Text), Code: e.Code}
	switch f {
	case formatKV:
		if e.Code != service.CodeKVBadRequest && e.Code != service.CodeKVError &&
			e.Code != service.CodeReadOnly && e.Code != service.CodeTooLarge {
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
			code = map[errorFormat]service.Code{formatTimers: "timers_bad_request", formatLocks: "locks_bad_request"}[f]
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
