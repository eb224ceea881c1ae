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
	handle      routeHandler
}

type routeHandler func(*server, http.ResponseWriter, *request, []string) error

// routeRow is a Route as the table has it. The target is the pattern, followed by the names of
// Route.Query as in "/path?a b".
type routeRow struct {
	method, target string
	access         service.Access
	scope          Scope
	errorFormat    errorFormat
	handle         routeHandler
}

// Routes is the complete list of routes. HEAD is served wherever GET is, except for pops.
func Routes() (routes []Route) {
	for _, row := range routeTable() {
		pattern, query, _ := strings.Cut(row.target, "?")
		routes = append(routes, Route{
			Method:      row.method,
			Pattern:     pattern,
			Access:      row.access,
			Scope:       row.scope,
			Query:       strings.Fields(query),
			errorFormat: row.errorFormat,
			handle:      row.handle,
		})
	}
	return routes
}

func routeTable() []routeRow {
	const (
		public    = service.AccessPublic
		metrics   = service.AccessMetrics
		readOnly  = service.AccessReadOnly
		writeOnly = service.AccessWriteOnly
		consume   = service.AccessConsume
		readWrite = service.AccessReadWrite
		admin     = service.AccessAdmin
	)
	return []routeRow{
		{"POST", protocol.PushPath, writeOnly, ScopeQueues, formatStandard, (*server).handlePush},
		{"POST", protocol.FetchPath, readOnly, ScopeQueues, formatPlain, (*server).handleFetch},
		{"POST", protocol.OffsetsPath, readOnly, ScopeQueues, formatPlain, (*server).handleOffsets},
		{"POST", protocol.ChangedPath, readOnly, ScopeQueues, formatPlain, (*server).handleChanged},
		{"GET", protocol.PopPath + popQuery, consume, ScopeQueues, formatPop, (*server).handlePop},
		{"GET", protocol.PopQueuePath + popQuery, consume, ScopeQueues, formatPop, (*server).handlePop},
		{"GET", protocol.PopPartitionPath + popQuery, consume, ScopeQueues, formatPop,
			(*server).handlePop},
		{"POST", protocol.AckPath, consume, ScopeQueues, formatStandard, (*server).handleAck},
		{"POST", protocol.AckBatchPath, consume, ScopeQueues, formatStandard, (*server).handleAckBatch},
		{"POST", protocol.ExtendPath, consume, ScopeQueues, formatStandard, (*server).handleExtend},
		{"POST", protocol.TransactionPath, readWrite, ScopeQueues, formatTransaction, (*server).handleTransaction},
		{"POST", protocol.LocksPath, readWrite, ScopeTenant, formatLocks, (*server).handleLocks},
		{"POST", protocol.TimersPath, writeOnly, ScopeQueues, formatTimers, (*server).handleTimers},
		{"GET", protocol.QueueTimersPath, readOnly, ScopeQueues, formatTimers, (*server).handleListTimers},
		{"GET", protocol.TimerPath, readOnly, ScopeQueues, formatTimers, (*server).handleGetTimer},
		{"DELETE", protocol.TimerPath + "?txn", readWrite, ScopeQueues, formatTimers, (*server).handleCancelTimer},
		{"GET", protocol.DeadLettersPath, readOnly, ScopeQueues, formatStandard, (*server).handleListLetters},
		{"DELETE", protocol.DeadLettersPath + "?queue consumerGroup partition from to id upTo", admin, ScopeTenant,
			formatStandard, (*server).handleDeleteLetters},
		{"POST", protocol.ReplayPath, readWrite, ScopeTenant, formatStandard, (*server).handleReplay},
		{"GET", protocol.MessagesPath, readOnly, ScopeTenant, formatStandard, (*server).handleListMessages},
		{"GET", protocol.MessagePath, readOnly, ScopeTenant, formatStandard, (*server).handleGetMessage},
		{"DELETE", protocol.MessagePath, readWrite, ScopeTenant, formatStandard, (*server).handleDeleteMessage},
		{"POST", protocol.RetryMessagePath, readWrite, ScopeTenant, formatStandard, (*server).handleRetryMessage},
		{"GET", protocol.GroupsPath, readOnly, ScopeTenant, formatStandard, (*server).handleListGroups},
		{"GET", protocol.LaggingPath, readOnly, ScopeTenant, formatStandard, (*server).handleLagging},
		{"GET", protocol.GroupPath, readOnly, ScopeQueues, formatStandard, (*server).handleGetGroup},
		{"DELETE", protocol.GroupPath + "?deleteMetadata", admin, ScopeTenant, formatStandard, (*server).handleDeleteGroup},
		{"DELETE", protocol.GroupQueuePath + "?deleteMetadata", admin, ScopeTenant, formatStandard,
			(*server).handleDeleteGroup},
		{"POST", protocol.SeekPath, readWrite, ScopeTenant, formatStandard, (*server).handleSeek},
		{"POST", protocol.SeekQueuePath, readWrite, ScopeTenant, formatStandard, (*server).handleSeek},
		{"POST", protocol.SeekPartitionPath, readWrite, ScopeTenant, formatStandard,
			(*server).handleSeek},
		{"POST", protocol.KVPath, readWrite, ScopeTenant, formatKV, (*server).handleKVBatch},
		{"GET", protocol.KVEntryPath, readOnly, ScopeTenant, formatKV, (*server).handleKVGet},
		{"PUT", protocol.KVEntryPath, readWrite, ScopeTenant, formatKV, (*server).handleKVPut},
		{"DELETE", protocol.KVEntryPath, readWrite, ScopeTenant, formatKV, (*server).handleKVDelete},
		{"POST", protocol.ConfigurePath, readWrite, ScopeTenant, formatStandard, (*server).handleConfigure},
		{"GET", protocol.QueuesPath, readOnly, ScopeQueues, formatStandard, (*server).handleListQueues},
		{"GET", protocol.QueuePath, readOnly, ScopeQueues, formatPlain, (*server).handleQueueDetail},
		{"DELETE", protocol.QueuePath + "?wait", admin, ScopeTenant, formatPlain,
			(*server).handleDeleteQueue},
		{"GET", protocol.DepthPath, readOnly, ScopeQueues, formatPlain, (*server).handleDepth},
		{"GET", protocol.OverviewPath, readOnly, ScopeTenant, formatStandard, (*server).handleOverview},
		{"GET", protocol.NamespacesPath, readOnly, ScopeTenant, formatStandard, (*server).handleQueueNamespaces},
		{"GET", protocol.TasksPath, readOnly, ScopeTenant, formatStandard, (*server).handleQueueTasks},
		{"GET", protocol.PartitionsPath, readOnly, ScopeQueues, formatStandard, (*server).handleListPartitions},
		{"GET", protocol.TenantStatusPath, readOnly, ScopeTenant, formatStandard, (*server).handleTenantStatus},
		{"GET", protocol.QueueStatusesPath, readOnly, ScopeQueues, formatStandard, (*server).handleListQueues},
		{"GET", protocol.QueueStatusPath, readOnly, ScopeQueues, formatStandard, (*server).handleQueueStatus},
		{"GET", protocol.SinksPath, readOnly, ScopeTenant, formatStandard, (*server).handleListSinks},
		{"GET", protocol.CompletenessPath, readOnly, ScopeQueues, formatStandard, (*server).handleCompleteness},
		{"POST", protocol.FlushPath, readWrite, ScopeTenant, formatStandard, needsSinks((*server).handleFlush)},
		{"GET", protocol.IcebergPath + "/v1/config", readOnly, ScopeQueues, formatIceberg, (*server).handleIcebergConfig},
		{"GET", namespacesPath, readOnly, ScopeQueues, formatIceberg, (*server).handleListNamespaces},
		{"GET", namespacesPath + "/:namespace", readOnly, ScopeQueues, formatIceberg, (*server).handleGetNamespace},
		{"GET", namespacesPath + "/:namespace/tables", readOnly, ScopeQueues, formatIceberg,
			needsSinks((*server).handleListTables)},
		{"GET", namespacesPath + "/:namespace/tables/:table", readOnly, ScopeQueues, formatIceberg,
			needsSinks((*server).handleLoadTable)},
		{"GET", protocol.BackupPath, admin, ScopeNode, formatStandard, (*server).handleBackup},
		{"GET", protocol.MembershipPath, admin, ScopeNode, formatStandard, (*server).handleMembership},
		{"POST", protocol.LearnersPath + "?timeoutMs", admin, ScopeNode, formatSystem, (*server).handleAddLearner},
		{"POST", protocol.PromotePath + "?timeoutMs", admin, ScopeNode, formatSystem, (*server).handlePromote},
		{"PUT", protocol.VotersPath + "?timeoutMs", admin, ScopeNode, formatSystem, (*server).handleSetVoters},
		{"DELETE", protocol.MemberPath + "?timeoutMs", admin, ScopeNode, formatSystem,
			(*server).handleRemoveMember},
		{"POST", protocol.ConfirmPath, admin, ScopeNode, formatStandard, (*server).handleConfirm},
		{"POST", protocol.ResumePath, admin, ScopeNode, formatStandard, needsSinks((*server).handleResume)},
		{"POST", protocol.UnregisterPath, admin, ScopeNode, formatStandard, (*server).handleUnregisterSink},
		{"POST", protocol.AcknowledgePath, admin, ScopeNode, formatStandard, (*server).handleAcknowledgeLosses},
		{"POST", protocol.MovePath, admin, ScopeNode, formatStandard, needsSinks((*server).handleMoveSink)},
		{"POST", protocol.RemirrorPath, admin, ScopeNode, formatStandard, needsSinks((*server).handleRemirror)},
		{"POST", protocol.GiveUpPath, admin, ScopeNode, formatStandard, (*server).handleGiveUp},
		{"POST", protocol.DropPath, admin, ScopeNode, formatStandard, needsSinks((*server).handleDropDays)},
		{"PUT", protocol.FetchConcurrencyPath, admin, ScopeNode, formatStandard, (*server).handleSetFetchConcurrency},
		{"DELETE", protocol.FetchConcurrencyPath, admin, ScopeNode, formatStandard, (*server).handleClearFetchConcurrency},
		{"GET", protocol.HealthPath, public, ScopeTenant, formatStandard, (*server).handleHealth},
		{"GET", protocol.LivenessPath, public, ScopeTenant, formatStandard, (*server).handleLiveness},
		{"GET", protocol.StatusPath, readOnly, ScopeTenant, formatStandard, (*server).handleStatus},
		{"GET", protocol.MetricsPath, metrics, ScopeNode, formatStandard, (*server).handleMetrics},
		{"GET", protocol.PrometheusPath, metrics, ScopeNode, formatStandard, (*server).handlePrometheus},
		{"GET", protocol.ConsolePath + "overview", readOnly, ScopeTenant, formatStandard, consoleView(Console.Overview)},
		{"GET", protocol.ConsolePath + "queues", readOnly, ScopeTenant, formatStandard, consoleView(Console.Queues)},
		{"GET", protocol.ConsolePath + "queue", readOnly, ScopeTenant, formatStandard, consoleView(Console.Queue)},
		{"GET", protocol.ConsolePath + "group", readOnly, ScopeTenant, formatStandard, consoleView(Console.Group)},
		{"GET", protocol.ConsolePath + "history", readOnly, ScopeTenant, formatStandard, consoleView(Console.History)},
		{"GET", protocol.ConsolePath + "windows", readOnly, ScopeTenant, formatStandard, consoleView(Console.Windows)},
		{"GET", protocol.ConsolePath + "window", readOnly, ScopeTenant, formatStandard, consoleView(Console.Window)},
		{"GET", protocol.ConsolePath + "messages", readOnly, ScopeTenant, formatStandard, (*server).handleBrowse},
		{"GET", "/console/:file", public, ScopeTenant, formatStandard, (*server).handleConsoleFile},
		{"GET", "/", public, ScopeTenant, formatStandard, (*server).handleConsoleFile},
	}
}

const (
	// The public clients send frames, and also send namespace and task when the path names a queue.
	// Neither has an effect.
	popQuery = "?namespace task consumerGroup subscriptionMode subscriptionFrom conflation batch partitions " +
		"autopilot wait timeout leaseSeconds autoAck commitOnDelivery frames raw"
)

// needsState reports whether a route reads or changes the replicated state. Such routes return 503
// until the node has replayed its log after startup. The membership routes work earlier, because
// otherwise no node could ever be added. The console works earlier too, because it has to explain
// why a node is not ready.
func (r *Route) needsState() bool {
	return (strings.HasPrefix(r.Pattern, "/api/") && !strings.HasPrefix(r.Pattern, protocol.MembershipPath) && !r.isConsole()) ||
		strings.HasPrefix(r.Pattern, namespacesPath)
}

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

func (r *Route) isConsole() bool { return r.Pattern == "/" || strings.Contains(r.Pattern, "/console/") }

// routesFor leaves out routes that this node cannot serve.
func routesFor(opts Options) []Route {
	return slices.DeleteFunc(Routes(), func(r Route) bool {
		return (opts.Members == nil && strings.HasPrefix(r.Pattern, protocol.MembershipPath)) ||
			(opts.Backup == nil && r.Pattern == protocol.BackupPath) ||
			(opts.Console == nil && r.isConsole())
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
