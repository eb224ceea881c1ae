package controlplane

import (
	"context"
	"errors"
	"net/http"

	"github.com/rs/zerolog"

	"queen/broker/api"
	"queen/broker/protocol"
	"queen/broker/raftnode"
	"queen/broker/raftnode/raftlog"
	"queen/broker/state"
	"queen/stages/sinkapi"
)

// ErrorResponse is the body of an error.
type ErrorResponse struct {
	Error string `json:"error"`
	Code  string `json:"code"`
}

// WriteError sends err to the client. An unexpected error is logged, and its text is not sent.
func WriteError(w http.ResponseWriter, r *http.Request, log zerolog.Logger, err error) {
	var e *protocol.ProxyError
	switch {
	case errors.As(err, &e):
	case isTransient(err):
		e = &protocol.ProxyError{
			Code: protocol.ProxyUnavailable,
			Text: "this node is starting or cannot commit to the log, and a change may have been applied: try again",
		}
	default:
		log.Error().Err(err).Msg("request failed")
		e = &protocol.ProxyError{Code: protocol.ProxyInternal, Text: "internal error"}
	}

	if e.Code == protocol.ProxyUnavailable || e.Code == protocol.ProxyRateLimited {
		w.Header().Set("Retry-After", "1")
	}
	var body any = ErrorResponse{Error: e.Text, Code: e.Code.Name}
	if api.IsIceberg(r) {
		body = api.NewIcebergError(e.Code.Status, e.Text)
	}
	_ = writeJSON(w, e.Code.Status, body) // strings always encode
}

// isTransient reports whether a retry, maybe on another node, can succeed.
func isTransient(err error) bool {
	return errors.Is(err, raftnode.ErrNoLeader) || errors.Is(err, sinkapi.ErrOutcomeUnknown) ||
		errors.Is(err, raftlog.ErrDiskFull) || errors.Is(err, state.ErrFailed) ||
		errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled)
}
