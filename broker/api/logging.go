package api

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/rs/zerolog"

	"queen/broker/command"
	"queen/broker/state"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// logFor returns a logger that names the caller of an authorized request.
func (s *server) logFor(r *http.Request) *zerolog.Logger {
	return s.logForCaller(r.Context(), r.RemoteAddr)
}

func (s *server) logForCaller(ctx context.Context, address string) *zerolog.Logger {
	caller := callerOf(ctx)
	fields := withTenant(s.opts.Log.With().Str("client", address), caller.Tenant)
	if caller.Subject != "" {
		fields = fields.Str("subject", caller.Subject)
	}
	return new(fields.Logger())
}

// withTenant adds a tenant to the fields of a logger, except for the default tenant.
func withTenant(fields zerolog.Context, tenant string) zerolog.Context {
	if tenant == "" || tenant == record.DefaultTenant {
		return fields
	}
	return fields.Str("tenant", tenant)
}

// logIfAdministrative logs who calls an admin route, if the route changes something or takes a
// backup. It runs before the handler, because a request that fails may still have had an effect.
func (s *server) logIfAdministrative(r *http.Request, route *Route) {
	if route.Access == AccessAdmin && (route.Method != http.MethodGet || route.Pattern == BackupPath) {
		s.logChange(r).Str("request", fmt.Sprintf("%s %.1024s", r.Method, rawPath(r.URL))).
			Msg("administrative request")
	}
}

// logChange starts the log line of an administrative change. Only the node that received the
// request logs the change, because only that node knows the client. This also means that a replay
// of the raft log does not repeat the line.
func (s *server) logChange(r *http.Request) *zerolog.Event {
	return s.logFor(r).Info()
}

// logIfOutcomeUnknown logs a failed change to a queue that may still have been applied, for example
// after the client disconnected.
func (s *server) logIfOutcomeUnknown(r *http.Request, err error, queue, message string) {
	if errors.Is(err, sinkapi.ErrOutcomeUnknown) {
		s.logFor(r).Warn().Str("queue", queue).Err(err).Msg(message)
	}
}

// nonDefaultOptions returns the options of a queue that differ from their defaults.
func nonDefaultOptions(meta *state.QueueConfig) *zerolog.Event {
	options := zerolog.Dict()
	for _, spec := range state.OptionSpecs() {
		switch o := meta.Option(spec.Number); {
		case o == spec.Default:
		case spec.Number == command.OptColumns:
			options.RawJSON(spec.Name, []byte(o.Str))
		case spec.Type == command.TypeBool:
			options.Bool(spec.Name, o.Bool)
		case spec.Type == command.TypeString:
			options.Str(spec.Name, o.Str)
		default:
			options.Int64(spec.Name, o.Int)
		}
	}
	return options
}
