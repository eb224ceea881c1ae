package api

import (
	"net/http"
	"net/url"
	"slices"
	"strings"
	"unicode/utf8"
)

// Route is one line of the route table. In a pattern, `:name` matches one non-empty segment, and a
// final `*name` matches the rest of the path, including slashes.
type Route struct {
	Method  string
	Pattern string

	family errorFormat
	handle func(*server, http.ResponseWriter, *http.Request, []string) error
}

// Routes is the complete list of routes. HEAD is answered wherever GET is.
func Routes() []Route {
	return []Route{
		{"POST", "/api/v1/push", engine, (*server).push},
		{"POST", "/api/v1/fetch", plain, (*server).fetch},
		{"POST", "/api/v1/fetch/offsets", plain, (*server).offsets},
		{"POST", "/api/v1/partitions/changed", plain, (*server).changed},
		{"POST", "/api/v1/kv", kvForm, (*server).kvBatch},
		{"GET", "/api/v1/kv/:ns/*key", kvForm, (*server).kvGet},
		{"PUT", "/api/v1/kv/:ns/*key", kvForm, (*server).kvPut},
		{"DELETE", "/api/v1/kv/:ns/*key", kvForm, (*server).kvDelete},
		{"POST", "/api/v1/configure", engine, (*server).configure},
		{"GET", "/api/v1/resources/queues", engine, (*server).queues},
		{"GET", "/api/v1/resources/queues/:queue", plain, (*server).queue},
		{"DELETE", "/api/v1/resources/queues/:queue", plain, (*server).deleteQueue},
		{"GET", "/api/v1/system/raft/membership", engine, (*server).members},
		{"POST", "/api/v1/system/raft/membership/learners", engine, (*server).addLearner},
		{"POST", "/api/v1/system/raft/membership/promote", engine, (*server).promote},
		{"PUT", "/api/v1/system/raft/membership/voters", engine, (*server).setVoters},
		{"DELETE", "/api/v1/system/raft/membership/members/:id", engine, (*server).removeMember},
		{"GET", "/health", engine, (*server).health},
		{"GET", "/status", engine, (*server).status},
		{"GET", "/metrics", engine, (*server).handleMetrics},
		{"GET", "/metrics/prometheus", engine, (*server).prometheus},
		{"GET", "/", engine, (*server).root},
	}
}

// membershipPath is the prefix of the routes that manage nodes, not data.
const membershipPath = "/api/v1/system/raft/"

// needsState says whether a route reads or changes the replicated state. Until a node has applied
// what was in its log at the start, such routes return 503. The membership routes work before that,
// or no node could ever be added.
func (r *Route) needsState() bool {
	return strings.HasPrefix(r.Pattern, "/api/") && !strings.HasPrefix(r.Pattern, membershipPath)
}

// routesFor leaves out routes that this node cannot serve.
func routesFor(o Options) []Route {
	return slices.DeleteFunc(Routes(), func(r Route) bool {
		return o.Members == nil && strings.HasPrefix(r.Pattern, membershipPath)
	})
}

// compiled is a route with its pattern split into segments.
type compiled struct {
	Route
	segments []string
}

func compile(routes []Route) []compiled {
	var out []compiled
	for _, r := range routes {
		out = append(out, compiled{Route: r, segments: strings.Split(r.Pattern, "/")[1:]})
	}
	return out
}

// rawPath returns the path as the client sent it. If the path contains a raw non-ASCII byte,
// EscapedPath would re-encode it from its decoded form, in which %2F is already a slash.
func rawPath(u *url.URL) string {
	if u.RawPath != "" {
		return u.RawPath
	}
	return u.EscapedPath()
}

// find returns the route for a method and a path. If there is none, it returns the methods that the
// path supports, sorted; an empty list means an unknown path.
func find(routes []compiled, method, path string) (*compiled, []string, []string) {
	if method == http.MethodHead {
		method = http.MethodGet
	}
	var allow []string
	for i := range routes {
		params, ok := match(routes[i].segments, path)
		if !ok {
			continue
		}
		if routes[i].Method == method {
			return &routes[i], params, nil
		}
		allow = append(allow, routes[i].Method)
	}
	if slices.Contains(allow, http.MethodGet) {
		allow = append(allow, http.MethodHead)
	}
	slices.Sort(allow)
	return nil, nil, allow
}

// match compares a pattern with an escaped path. It returns the parameters, still escaped.
func match(segments []string, path string) (params []string, ok bool) {
	rest, ok := strings.CutPrefix(path, "/")
	if !ok {
		return nil, false
	}
	for i, want := range segments {
		if strings.HasPrefix(want, "*") {
			return append(params, rest), true
		}
		got, tail, more := strings.Cut(rest, "/")
		if more == (i == len(segments)-1) {
			return nil, false // the path is longer or shorter than the pattern
		}
		switch {
		case strings.HasPrefix(want, ":"):
			if got == "" {
				return nil, false
			}
			params = append(params, got)
		case got != want:
			return nil, false
		}
		rest = tail
	}
	return params, true
}

// decode percent-decodes each parameter once. A plus sign stays a plus sign.
func decode(params []string) ([]string, error) {
	for i, p := range params {
		d, err := url.PathUnescape(p)
		if err != nil || !utf8.ValidString(d) {
			return nil, refuse(codeBadRequest, "a path segment is not percent-encoded UTF-8")
		}
		params[i] = d
	}
	return params, nil
}
