package api

import (
	"context"
	"errors"
	"net/http"
	"time"

	"queen/broker/service"
)

type recheckKey struct{}

// WithRecheck adds to a result of WithPrincipal a function that authorizes the request again after
// the request has waited. recheck returns nil if the request may continue, and otherwise a handler
// that sends the rejection.
func WithRecheck(ctx context.Context, recheck func() http.Handler) context.Context {
	return context.WithValue(ctx, recheckKey{}, recheck)
}

// errLapsed ends a request whose credentials have lapsed. The client gets Request.rejection.
var errLapsed = errors.New("the credentials are no longer valid")

// recheck authorizes a request again. A long poll can wait for a minute, and a body can take longer
// to arrive. Meanwhile a token may expire, a key may be revoked, or a tenant may be suspended.
// recheck then fails, and ServeHTTP sends the response that a new request would get.
func (s *server) recheck(r *Request) error {
	if r.checked.IsZero() {
		return nil
	}

	r.checked = s.shared.Now()
	switch {
	case r.recheck != nil:
		r.rejection = r.recheck()
	case r.checked.Before(r.Client.VerifyAt):
	default:
		principal, _, denied := s.opts.Security.authenticate(r.Request)
		r.Client.VerifyAt = principal.VerifyAt
		if denied != nil {
			route, _, _ := findRoute(s.routes, r.Method, rawPath(r.URL))
			r.rejection = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				s.writeDenial(w, r, &route.Route, denied)
			})
		}
	}

	if r.rejection != nil {
		return errLapsed
	}
	return nil
}

// RecheckIfDue is like recheck, for a step that is usually quick. It does nothing within
// service.RecheckInterval of the last check.
func (r *Request) RecheckIfDue() error {
	if r.checked.IsZero() || r.server.shared.Now().Sub(r.checked) < service.RecheckInterval {
		return nil
	}
	return r.server.recheck(r)
}

// headerMemory is the memory in bytes of a parsed header line, without its text.
const headerMemory = 96

// WaitFor returns how a request may wait: it holds its URL and its headers meanwhile, and ends when
// its credentials lapse.
func (r *Request) WaitFor(timeout time.Duration) service.Wait {
	wait := service.Wait{Timeout: timeout}
	if !r.checked.IsZero() {
		wait.Recheck = func() error { return r.server.recheck(r) }
	}
	wait.Memory = 2 * len(r.RequestURI) // the URL is kept twice: as it was sent, and decoded
	for name, values := range r.Header {
		for _, value := range values {
			wait.Memory += headerMemory + len(name) + len(value)
		}
	}
	return wait
}
