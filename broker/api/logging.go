package api

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/rs/zerolog"

	"queen/broker/protocol"
	"queen/broker/service"
	"queen/internal/base/logline"
	"queen/stages/sinkapi"
)

// Logger returns a logger that names the caller of a request.
func (r *Request) Logger() *zerolog.Logger {
	return r.Client.Logger(r.server.shared.Log)
}

// logRejection logs why a request has failed. Only internal errors are logged as errors. Any other
// error comes from the client, or from a condition that is reported elsewhere, such as a full disk.
func (s *server) logRejection(r *Request, route *Route, err error) {
	name := cmp.Or(strings.TrimSpace(route.Method+" "+route.Pattern), "unknown")
	switch e := service.AsError(err); {
	case e.Code == protocol.CodeInternal:
		r.Logger().Error().Err(err).Str("route", name).Msg("request failed")
	case statusOf(e.Code) == http.StatusForbidden:
		s.opts.Security.Failures.Deny(r.Logger(), r.Client.Subject).Str("route", name).Str("reason", e.LogText()).
			Msg("request denied")
	default:
		r.Logger().Debug().Str("route", name).Str("code", string(e.Code)).Msg("request rejected")
	}
}

// logIfAdministrative logs who calls an admin route, if the route changes something or takes a
// backup. It runs before the handler, because a request that fails may still have had an effect.
func (s *server) logIfAdministrative(r *Request, route *Route) {
	if route.Access == service.AccessAdmin && (route.Method != http.MethodGet || route.has(takesBackup)) {
		r.LogChange().Str("request", fmt.Sprintf("%s %.1024s", r.Method, rawPath(r.URL))).
			Msg("administrative request")
	}
}

// LogChange starts the log line of an administrative change. Only the node that received the
// request logs the change, because only that node knows the client. This also means that a replay
// of the raft log does not repeat the line.
func (r *Request) LogChange() *zerolog.Event {
	return logline.Audit(r.Logger())
}

// logIfOutcomeUnknown logs a failed change to a queue that may still have been applied, for example
// after the client disconnected.
func (s *server) logIfOutcomeUnknown(r *Request, err error, queue, message string) {
	if errors.Is(err, sinkapi.ErrOutcomeUnknown) {
		r.Logger().Warn().Str("queue", queue).Err(err).Msg(message)
	}
}
