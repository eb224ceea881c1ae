package proxy

import (
	"net/http"

	"queen/broker/api"
)

// newRecheck returns a function that authorizes a waiting request again (api.WithRecheck).
// Thousands of long polls may call the function every second, so the key is looked up again only if
// the control plane has changed.
func (p *proxy) newRecheck(r *http.Request, route *api.Route) func() http.Handler {
	var checked uint64 // the revision at the last call
	return func() http.Handler {
		revision, err := p.opts.Store.Revision()
		if err == nil && revision == checked {
			return nil
		}
		checked = revision

		caller, err := p.authenticate(r)
		if err == nil && caller != nil {
			if err = authorize(caller, route); err == nil {
				return nil
			}
			err = p.deny(r, caller, err)
		}

		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if err == nil {
				err = p.unauthorized(w, r)
			}
			p.reject(w, r, err)
		})
	}
}
