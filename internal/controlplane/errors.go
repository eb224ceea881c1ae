package controlplane

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/rs/zerolog"

	"queen/broker/api"
	"queen/broker/raftnode"
	"queen/broker/raftnode/raftlog"
	"queen/broker/state"
	"queen/stages/sinkapi"
)

// Code is a kind of error on the proxy port.
type Code struct {
	Status int    // HTTP status
	Name   string // what clients branch on
}

// The codes of the control plane and the proxy.
var (
	CodeInvalid            = Code{http.StatusBadRequest, "invalid"}
	CodeUnauthorized       = Code{http.StatusUnauthorized, "unauthorized"}
	CodeForbidden          = Code{http.StatusForbidden, "forbidden"}
	CodeSuspended          = Code{http.StatusForbidden, "cluster_suspended"}
	CodeNotFound           = Code{http.StatusNotFound, "not_found"}
	CodeTenantUnknown      = Code{http.StatusNotFound, "tenant_unknown"}
	CodeClusterUnknown     = Code{http.StatusNotFound, "cluster_unknown"}
	CodeKeyUnknown         = Code{http.StatusNotFound, "key_unknown"}
	CodeS3Unavailable      = Code{http.StatusNotFound, "s3_unavailable"}
	CodeS3Unset            = Code{http.StatusNotFound, "s3_unset"}
	CodeConflict           = Code{http.StatusConflict, "conflict"}
	CodeDeleting           = Code{http.StatusConflict, "deleting"}
	CodeNotDeleting        = Code{http.StatusConflict, "not_deleting"}
	CodeNotPurged          = Code{http.StatusConflict, "not_purged"}
	CodeSystemTenant       = Code{http.StatusConflict, "system_tenant"}
	CodeEncryptionRequired = Code{http.StatusConflict, "encryption_required"}
	CodeBodyTooLarge       = Code{http.StatusRequestEntityTooLarge, "body_too_large"}
	CodeHostUnknown        = Code{http.StatusMisdirectedRequest, "cluster_unknown"}
	CodeRateLimited        = Code{http.StatusTooManyRequests, "rate_limited"}
	CodeInternal           = Code{http.StatusInternalServerError, "internal"}
	CodeUnavailable        = Code{http.StatusServiceUnavailable, "unavailable"}
	CodeStorageFull        = Code{http.StatusInsufficientStorage, "storage_full"}
)

// Errorf returns an error that WriteError sends to the client unchanged.
func (c Code) Errorf(format string, args ...any) error {
	return &clientError{code: c, text: fmt.Sprintf(format, args...)}
}

type clientError struct {
	code Code
	text string
}

func (e *clientError) Error() string { return e.text }

// ErrorResponse is the body of an error.
type ErrorResponse struct {
	Error string `json:"error"`
	Code  string `json:"code"`
}

// WriteError sends err to the client. An unexpected error is logged, and its text is not sent.
func WriteError(w http.ResponseWriter, r *http.Request, log zerolog.Logger, err error) {
	var e *clientError
	switch {
	case errors.As(err, &e):
	case isTransient(err):
		e = &clientError{
			code: CodeUnavailable,
			text: "this node is starting or cannot commit to the log, and a change may have been applied: try again",
		}
	default:
		log.Error().Err(err).Msg("request failed")
		e = &clientError{code: CodeInternal, text: "internal error"}
	}

	if e.code == CodeUnavailable || e.code == CodeRateLimited {
		w.Header().Set("Retry-After", "1")
	}
	var body any = ErrorResponse{Error: e.text, Code: e.code.Name}
	if api.IsIceberg(r) {
		body = api.NewIcebergError(e.code.Status, e.text)
	}
	_ = writeJSON(w, e.code.Status, body) // strings always encode
}

// isTransient reports whether a retry, maybe on another node, can succeed.
func isTransient(err error) bool {
	return errors.Is(err, raftnode.ErrNoLeader) || errors.Is(err, sinkapi.ErrOutcomeUnknown) ||
		errors.Is(err, raftlog.ErrDiskFull) || errors.Is(err, state.ErrFailed) ||
		errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled)
}
