package api

import (
	"net/http"
	"net/url"
	"slices"
	"strings"
	"unicode/utf8"

	"queen/internal/sinkapi"
)

// Route is one entry of the route table. In a pattern, `:name` matches one non-empty segment, and a
// final `*name` matches the rest of the path, including slashes.
type Route struct {
	Method  string
	Pattern string
	Access  Access
	Scope   Scope

	errorFormat errorFormat
	handle      func(*server, http.ResponseWriter, *http.Request, []string) error
}

// Routes is the complete list of routes. HEAD is served wherever GET is.
func Routes() []Route {
	return []Route{
		{"POST", "/api/v1/push", AccessWriteOnly, ScopeTenant, formatStandard, (*server).handlePush},
		{"POST", "/api/v1/fetch", AccessReadOnly, ScopeTenant, formatPlain, (*server).handleFetch},
		{"POST", "/api/v1/fetch/offsets", AccessReadOnly, ScopeTenant, formatPlain, (*server).handleOffsets},
		{"POST", "/api/v1/partitions/changed", AccessReadOnly, ScopeTenant, formatPlain, (*server).handleChanged},
		{"POST", "/api/v1/kv", AccessReadWrite, ScopeTenant, formatKV, (*server).handleKVBatch},
		{"GET", "/api/v1/kv/:ns/*key", AccessReadOnly, ScopeTenant, formatKV, (*server).handleKVGet},
		{"PUT", "/api/v1/kv/:ns/*key", AccessReadWrite, ScopeTenant, formatKV, (*server).handleKVPut},
		{"DELETE", "/api/v1/kv/:ns/*key", AccessReadWrite, ScopeTenant, formatKV, (*server).handleKVDelete},
		{"POST", "/api/v1/configure", AccessReadWrite, ScopeTenant, formatStandard, (*server).handleConfigure},
		{"GET", "/api/v1/resources/queues", AccessReadOnly, ScopeTenant, formatStandard, (*server).handleListQueues},
		{"GET", "/api/v1/resources/queues/:queue", AccessReadOnly, ScopeTenant, formatPlain,
			(*server).handleQueueDetail},
		{"DELETE", "/api/v1/resources/queues/:queue", AccessAdmin, ScopeTenant, formatPlain,
			(*server).handleDeleteQueue},
		{"GET", BackupPath, AccessAdmin, ScopeNode, formatStandard, (*server).handleBackup},
		{"GET", membershipPath, AccessAdmin, ScopeNode, formatStandard, (*server).handleMembership},
		{"POST", membershipPath + "/learners", AccessAdmin, ScopeNode, formatStandard, (*server).handleAddLearner},
		{"POST", membershipPath + "/promote", AccessAdmin, ScopeNode, formatStandard, (*server).handlePromote},
		{"PUT", membershipPath + "/voters", AccessAdmin, ScopeNode, formatStandard, (*server).handleSetVoters},
		{"DELETE", membershipPath + "/members/:id", AccessAdmin, ScopeNode, formatStandard,
			(*server).handleRemoveMember},
		{"POST", sinkapi.ResumePath, AccessAdmin, ScopeNode, formatStandard, (*server).handleResume},
		{"GET", "/health", AccessPublic, ScopeTenant, formatStandard, (*server).handleHealth},
		{"GET", "/livez", AccessPublic, ScopeTenant, formatStandard, (*server).handleLiveness},
		{"GET", "/status", AccessReadOnly, ScopeTenant, formatStandard, (*server).handleStatus},
		{"GET", "/metrics", AccessReadOnly, ScopeNode, formatStandard, (*server).handleMetrics},
		{"GET", "/metrics/prometheus", AccessReadOnly, ScopeNode, formatStandard, (*server).handlePrometheus},
		{"GET", "/", AccessPublic, ScopeTenant, formatStandard, (*server).handleRoot},
	}
}

// membershipPath is the prefix of the routes that manage nodes, not data.
const membershipPath = "/api/v1/system/raft/membership"

// needsState reports whether a route reads or changes the replicated state. Such routes return 503
// until the node has replayed its log after startup. The membership routes work before that, or no
// node could ever be added.
func (r *Route) needsState() bool {
	return strings.HasPrefix(r.Pattern, "/api/") && !strings.HasPrefix(r.Pattern, membershipPath)
}

// routesFor leaves out routes that this node cannot serve.
func routesFor(opts Options) []Route {
	return slices.DeleteFunc(Routes(), func(r Route) bool {
		return opts.Members == nil && strings.HasPrefix(r.Pattern, membershipPath) ||
			opts.Backup == nil && r.Pattern == BackupPath
	})
}

// compiledRoute is a route with its pattern split into segments.
type compiledRoute struct {
	Route
	segments []string
}

func compileRoutes(routes []Route) []compiledRoute {
	var out []compiledRoute
	for _, r := range routes {
		out = append(out, compiledRoute{Route: r, segments: strings.Split(r.Pattern, "/")[1:]})
	}
	return out
}

// Router finds routes by the same rules as the handler.
type Router struct{ routes []compiledRoute }

// NewRouter returns a Router for all of Routes.
func NewRouter() Router { return Router{routes: compileRoutes(Routes())} }

// Find returns the route of a request, or nil.
func (t Router) Find(r *http.Request) *Route {
	if route, _, _ := findRoute(t.routes, r.Method, rawPath(r.URL)); route != nil {
		return &route.Route
	}
	return nil
}

// rawPath returns the path as the client sent it. If the path contains a raw non-ASCII byte,
// EscapedPath would re-encode it from its decoded form, in which %2F is already a slash.
func rawPath(u *url.URL) string {
	if u.RawPath != "" {
		return u.RawPath
	}
	return u.EscapedPath()
}

// findRoute returns the route for a method and a path. If there is none, it returns the methods
// that the path supports, sorted; an empty list means an unknown path.
func findRoute(routes []compiledRoute, method, path string) (*compiledRoute, []string, []string) {
	if method == http.MethodHead {
		method = http.MethodGet
	}
	var allow []string
	for i := range routes {
		params, ok := matchPattern(routes[i].segments, path)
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

// matchPattern compares a pattern with an escaped path. It returns the parameters, still escaped.
func matchPattern(segments []string, path string) (params []string, ok bool) {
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

// decodeParams percent-decodes each parameter once. A plus sign stays a plus sign.
func decodeParams(params []string) ([]string, error) {
	for i, p := range params {
		d, err := url.PathUnescape(p)
		if err != nil || !utf8.ValidString(d) {
			return nil, newError(codeBadRequest, "a path segment is not percent-encoded UTF-8")
		}
		params[i] = d
	}
	return params, nil
}
