package api

import (
	"errors"
	"net/http"
	"time"
)

// recheckInterval is how often a waiting request is authorized again.
const recheckInterval = time.Second

// errLapsed ends a request whose credentials have lapsed. The client gets caller.rejection.
var errLapsed = errors.New("the credentials are no longer valid")

// recheck authorizes a request again. A long poll can wait for a minute, and a body can take longer
// to arrive. Meanwhile a token may expire, a key may be revoked, or a tenant may be suspended.
// recheck then fails, and ServeHTTP sends the response that a new request would get.
func (s *server) recheck(r *http.Request) error {
	c := callerOf(r.Context())
	if c.checked.IsZero() {
		return nil
	}
	c.checked = s.opts.Now()
	switch {
	case c.Recheck != nil:
		c.rejection = c.Recheck()
	case c.checked.Before(c.Expires):
	default:
		if _, denied := s.opts.Security.authenticate(r); denied != nil {
			route, _, _ := findRoute(s.routes, r.Method, rawPath(r.URL))
			c.rejection = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				s.writeDenial(w, r, &route.Route, denied)
			})
		}
	}
	if c.rejection != nil {
		return errLapsed
	}
	return nil
}

// recheckIfDue is like recheck, for a step that is usually quick. It does nothing within
// recheckInterval of the last check.
func (s *server) recheckIfDue(r *http.Request) error {
	checked := callerOf(r.Context()).checked
	if checked.IsZero() || s.opts.Now().Sub(checked) < recheckInterval {
		return nil
	}
	return s.recheck(r)
}
