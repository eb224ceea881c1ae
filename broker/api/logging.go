package api

import (
	"errors"
	"fmt"
	"net/http"

	"github.com/rs/zerolog"

	"queen/broker/service"
	"queen/stages/sinkapi"
)

// logFor returns a logger that names the caller of an authorized request.
func (s *server) logFor(r *request) *zerolog.Logger {
	return r.client.Logger(s.shared.Log)
}

// logIfAdministrative logs who calls an admin route, if the route changes something or takes a
// backup. It runs before the handler, because a request that fails may still have had an effect.
func (s *server) logIfAdministrative(r *request, route *Route) {
	if route.Access == service.AccessAdmin && (route.Method != http.MethodGet || route.Pattern == BackupPath) {
		s.logChange(r).Str("request", fmt.Sprintf("%s %.1024s", r.Method, rawPath(r.URL))).
			Msg("administrative request")
	}
}

// logChange starts the log line of an administrative change. Only the node that received the
// request logs the change, because only that node knows the client. This also means that a replay
// of the raft log does not repeat the line.
func (s *server) logChange(r *request) *zerolog.Event {
	return s.logFor(r).Info()
}

// logIfOutcomeUnknown logs a failed change to a queue that may still have been applied, for example
// after the client disconnected.
func (s *server) logIfOutcomeUnknown(r *request, err error, queue, message string) {
	if errors.Is(err, sinkapi.ErrOutcomeUnknown) {
		s.logFor(r).Warn().Str("queue", queue).Err(err).Msg(message)
	}
}
