package api

import (
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"unicode/utf8"

	"github.com/prometheus/client_golang/prometheus"

	"queen/broker/protocol"
	"queen/broker/service"
)

// Route is one entry of the route table. In a pattern, `:name` matches one non-empty segment, and a
// final `*name` matches the rest of the path, including slashes.
type Route struct {
	Method  string
	Pattern string
	Access  service.Access
	Scope   Scope
	// Query has the route's query parameters, if all others are rejected: see checksQuery.
	Query []string

	errorFormat errorFormat
	traits      Traits
	handle      HandlerFunc
}

// HandlerFunc serves a route. params are the decoded parameters of the path. It either returns an
// error and writes nothing, or writes its whole response.
type HandlerFunc func(w http.ResponseWriter, r *Request, params []string) error

// Traits is a set of ways in which a route differs from most others.
type Traits uint8

const (
	// Stateless routes work before the node has replayed its log, while other routes that need
	// credentials return 503. Without that, for example, no node could ever be added.
	Stateless      Traits = 1 << iota
	kvInputs              // takes no query string and no conditional header, and a body even with DELETE
	managesMembers        // needs Options.Members
	takesBackup           // needs Options.Backup, and is logged like a change
)

// NewRoute returns a route. The target is the pattern, followed by the names of Route.Query as in
// "/path?a b".
func NewRoute(method, target string, access service.Access, scope Scope, handle HandlerFunc, traits ...Traits) Route {
	pattern, query, _ := strings.Cut(target, "?")
	r := Route{Method: method, Pattern: pattern, Access: access, Scope: scope, handle: handle}
	r.Query = strings.Fields(query)
	for _, t := range traits {
		r.traits |= t
	}
	return r
}

// with returns the route with another format of errors than formatStandard.
func (r Route) with(format errorFormat) Route {
	r.errorFormat = format
	return r
}

func (r *Route) has(t Traits) bool { return r.traits&t != 0 }

// Routes describes the broker's own routes, to which Options.Routes adds. HEAD is served wherever
// GET is, except for pops.
func Routes() []Route { return new(server).ownRoutes() }

func (s *server) ownRoutes() []Route {
	const (
		public    = service.AccessPublic
		metrics   = service.AccessMetrics
		readOnly  = service.AccessReadOnly
		writeOnly = service.AccessWriteOnly
		consume   = service.AccessConsume
		readWrite = service.AccessReadWrite
		admin     = service.AccessAdmin

		membership = managesMembers | Stateless
	)
	return []Route{
		NewRoute("POST", protocol.PushPath, writeOnly, ScopeQueues, s.handlePush),
		NewRoute("POST", protocol.FetchPath, readOnly, ScopeQueues, s.handleFetch).with(formatPlain),
		NewRoute("POST", protocol.OffsetsPath, readOnly, ScopeQueues, s.handleOffsets).with(formatPlain),
		NewRoute("POST", protocol.ChangedPath, readOnly, ScopeQueues, s.handleChanged).with(formatPlain),
		NewRoute("GET", protocol.PopPath+popQuery, consume, ScopeQueues, s.handlePop).with(formatPop),
		NewRoute("GET", protocol.PopQueuePath+popQuery, consume, ScopeQueues, s.handlePop).with(formatPop),
		NewRoute("GET", protocol.PopPartitionPath+popQuery, consume, ScopeQueues, s.handlePop).with(formatPop),
		NewRoute("POST", protocol.AckPath, consume, ScopeQueues, s.handleAck),
		NewRoute("POST", protocol.AckBatchPath, consume, ScopeQueues, s.handleAckBatch),
		NewRoute("POST", protocol.ExtendPath, consume, ScopeQueues, s.handleExtend),
		NewRoute("POST", protocol.TransactionPath, readWrite, ScopeQueues, s.handleTransaction).with(formatTransaction),
		NewRoute("POST", protocol.LocksPath, readWrite, ScopeTenant, s.handleLocks).with(formatLocks),
		NewRoute("POST", protocol.TimersPath, writeOnly, ScopeQueues, s.handleTimers).with(formatTimers),
		NewRoute("GET", protocol.QueueTimersPath, readOnly, ScopeQueues, s.handleListTimers).with(formatTimers),
		NewRoute("GET", protocol.TimerPath, readOnly, ScopeQueues, s.handleGetTimer).with(formatTimers),
		NewRoute("DELETE", protocol.TimerPath+"?txn", readWrite, ScopeQueues, s.handleCancelTimer).with(formatTimers),
		NewRoute("GET", protocol.DeadLettersPath, readOnly, ScopeQueues, s.handleListLetters),
		NewRoute("DELETE", protocol.DeadLettersPath+"?queue consumerGroup partition from to id upTo",
			admin, ScopeTenant, s.handleDeleteLetters),
		NewRoute("POST", protocol.ReplayPath, readWrite, ScopeTenant, s.handleReplay),
		NewRoute("GET", protocol.MessagesPath, readOnly, ScopeTenant, s.handleListMessages),
		NewRoute("GET", protocol.MessagePath, readOnly, ScopeTenant, s.handleGetMessage),
		NewRoute("DELETE", protocol.MessagePath, readWrite, ScopeTenant, s.handleDeleteMessage),
		NewRoute("POST", protocol.RetryMessagePath, readWrite, ScopeTenant, s.handleRetryMessage),
		NewRoute("GET", protocol.GroupsPath, readOnly, ScopeTenant, s.handleListGroups),
		NewRoute("GET", protocol.LaggingPath, readOnly, ScopeTenant, s.handleLagging),
		NewRoute("GET", protocol.GroupPath, readOnly, ScopeQueues, s.handleGetGroup),
		NewRoute("DELETE", protocol.GroupPath+"?deleteMetadata", admin, ScopeTenant, s.handleDeleteGroup),
		NewRoute("DELETE", protocol.GroupQueuePath+"?deleteMetadata", admin, ScopeTenant, s.handleDeleteGroup),
		NewRoute("POST", protocol.SeekPath, readWrite, ScopeTenant, s.handleSeek),
		NewRoute("POST", protocol.SeekQueuePath, readWrite, ScopeTenant, s.handleSeek),
		NewRoute("POST", protocol.SeekPartitionPath, readWrite, ScopeTenant, s.handleSeek),
		NewRoute("POST", protocol.KVPath, readWrite, ScopeTenant, s.handleKVBatch, kvInputs).with(formatKV),
		NewRoute("GET", protocol.KVEntryPath, readOnly, ScopeTenant, s.handleKVGet, kvInputs).with(formatKV),
		NewRoute("PUT", protocol.KVEntryPath, readWrite, ScopeTenant, s.handleKVPut, kvInputs).with(formatKV),
		NewRoute("DELETE", protocol.KVEntryPath, readWrite, ScopeTenant, s.handleKVDelete, kvInputs).with(formatKV),
		NewRoute("POST", protocol.ConfigurePath, readWrite, ScopeTenant, s.handleConfigure),
		NewRoute("GET", protocol.QueuesPath, readOnly, ScopeQueues, s.handleListQueues),
		NewRoute("GET", protocol.QueuePath, readOnly, ScopeQueues, s.handleQueueDetail).with(formatPlain),
		NewRoute("DELETE", protocol.QueuePath+"?wait", admin, ScopeTenant, s.handleDeleteQueue).with(formatPlain),
		NewRoute("GET", protocol.DepthPath, readOnly, ScopeQueues, s.handleDepth).with(formatPlain),
		NewRoute("GET", protocol.OverviewPath, readOnly, ScopeTenant, s.handleOverview),
		NewRoute("GET", protocol.NamespacesPath, readOnly, ScopeTenant, s.handleQueueNamespaces),
		NewRoute("GET", protocol.TasksPath, readOnly, ScopeTenant, s.handleQueueTasks),
		NewRoute("GET", protocol.PartitionsPath, readOnly, ScopeQueues, s.handleListPartitions),
		NewRoute("GET", protocol.TenantStatusPath, readOnly, ScopeTenant, s.handleTenantStatus),
		NewRoute("GET", protocol.QueueStatusesPath, readOnly, ScopeQueues, s.handleListQueues),
		NewRoute("GET", protocol.QueueStatusPath, readOnly, ScopeQueues, s.handleQueueStatus),
		NewRoute("GET", protocol.BackupPath, admin, ScopeNode, s.handleBackup, takesBackup),
		NewRoute("GET", protocol.MembershipPath, admin, ScopeNode, s.handleMembership, membership),
		NewRoute("POST", protocol.LearnersPath+"?timeoutMs", admin, ScopeNode,
			s.handleAddLearner, membership).with(formatSystem),
		NewRoute("POST", protocol.PromotePath+"?timeoutMs", admin, ScopeNode,
			s.handlePromote, membership).with(formatSystem),
		NewRoute("PUT", protocol.VotersPath+"?timeoutMs", admin, ScopeNode,
			s.handleSetVoters, membership).with(formatSystem),
		NewRoute("DELETE", protocol.MemberPath+"?timeoutMs", admin, ScopeNode,
			s.handleRemoveMember, membership).with(formatSystem),
		NewRoute("GET", protocol.HealthPath, public, ScopeTenant, s.handleHealth),
		NewRoute("GET", protocol.LivenessPath, public, ScopeTenant, s.handleLiveness),
		NewRoute("GET", protocol.MetricsPath, metrics, ScopeNode, s.handleMetrics, Stateless),
		NewRoute("GET", protocol.PrometheusPath, metrics, ScopeNode, s.handlePrometheus, Stateless),
	}
}

// The public clients send frames, and also send namespace and task when the path names a queue.
// Neither has an effect.
const popQuery = "?namespace task consumerGroup subscriptionMode subscriptionFrom conflation batch partitions " +
	"autopilot wait timeout leaseSeconds autoAck commitOnDelivery frames raw"

// onlyReads reports whether a route that needs credentials changes nothing.
func (r *Route) onlyReads() bool {
	return r.Access == service.AccessReadOnly || r.Access == service.AccessMetrics
}

// queuesIn returns the parameter :queue, if the route has it.
func (r *Route) queuesIn(params []string) []string {
	before, _, found := strings.Cut(r.Pattern, ":queue")
	if !found {
		return nil
	}
	return params[strings.Count(before, ":"):][:1]
}

// servedRoutes returns the broker's routes that this node can serve, and the mounted routes.
func (s *server) servedRoutes() []Route {
	return slices.DeleteFunc(append(s.ownRoutes(), s.opts.Routes...), func(r Route) bool {
		return (s.opts.Members == nil && r.has(managesMembers)) || (s.opts.Backup == nil && r.has(takesBackup))
	})
}

// compiledRoute is a route with its pattern split into segments.
type compiledRoute struct {
	Route
	segments []string

	// latency is the route's series of server.latency. The first request creates the series, so
	// that unused routes do not appear in a scrape. The series is kept here so that later requests
	// need not hash the labels.
	latency     prometheus.Observer
	latencyOnce sync.Once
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

// NewRouter returns a Router for a list of routes.
func NewRouter(routes []Route) Router { return Router{routes: compileRoutes(routes)} }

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

// findRoute returns the route for a method and a path, and the parameters in the path. If there is
// no such route, the last result has the methods that the path supports, sorted. That list is empty
// for an unknown path.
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
	return nil, nil, slices.Compact(allow)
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
			return nil, service.NewError(protocol.CodeBadRequest, "a path segment is not percent-encoded UTF-8")
		}
		params[i] = d
	}
	return params, nil
}
