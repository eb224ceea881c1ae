package api

import (
	"maps"
	"net/http"
	"slices"
	"strings"

	"queen/broker/kv"
)

// A request that changes something must not do more than its sender meant. If a parameter were
// ignored, ?dryRun=true would delete a queue, and a misspelled filter would delete all dead
// letters. So a route other than GET takes only the query parameters that its route table lists.

// checkInputs rejects the query parameters that a route does not take, and the members of a body
// that its handler does not read: that of every DELETE, except for a KV entry.
func (s *server) checkInputs(w http.ResponseWriter, r *request, route *Route) error {
	isKV := route.errorFormat == formatKV
	if isKV && (r.URL.RawQuery != "" || r.URL.ForceQuery) { // clients know this error, also from GET
		return fromKVError(&kv.Error{
			Status: http.StatusBadRequest,
			Code:   kv.CodeBadRequest,
			Reason: kv.NoQueryString,
			Detail: "a query string is not allowed here",
		})
	}
	err := CheckQuery(r.Request, route.Query)
	if err != nil || route.Method != http.MethodDelete || isKV || r.ContentLength == 0 {
		return err
	}
	body, err := s.readBody(w, r)
	if err != nil {
		return err
	}
	return CheckNoMembers(body)
}

// CheckQuery fails if a request other than GET or HEAD has a query parameter that is not among the
// known names, or has a parameter twice. Pass the error to service.AsError.
func CheckQuery(r *http.Request, known []string) error {
	if r.URL.RawQuery == "" || r.Method == http.MethodGet || r.Method == http.MethodHead {
		return nil
	}
	q := parseQuery(r)
	for _, name := range slices.Sorted(maps.Keys(q.values)) {
		switch {
		case !slices.Contains(known, name):
			takes := "no query parameters"
			if len(known) > 0 {
				takes = "only " + strings.Join(known, ", ")
			}
			return badRequestf("unknown query parameter %.64q: this route takes %s", name, takes)
		case len(q.values[name]) > 1:
			return badRequestf("the query parameter %s is given %d times: send it once", name, len(q.values[name]))
		}
	}
	return q.err
}

// CheckNoMembers fails unless a body is empty, or an object whose members are all null. Pass the
// error to service.AsError.
func CheckNoMembers(body []byte) error {
	_, err := decodeStrictly(body, "this route takes no body")
	return err
}
