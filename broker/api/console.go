package api

import (
	"context"
	"math"
	"net/http"

	"queen/broker/protocol"
	"queen/broker/service"
	"queen/broker/state"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// Console is the web console (docs/console.md). Each view returns the body of its response, and
// shows only what the request's caller may see.
type Console interface {
	// ServeFile serves a static file, and reports whether it exists.
	ServeFile(w http.ResponseWriter, r *http.Request, name string) bool

	Overview(context.Context, ConsoleRequest) (any, error)
	Queues(context.Context, ConsoleRequest) (any, error)
	Queue(context.Context, ConsoleRequest) (any, error)
	Group(context.Context, ConsoleRequest) (any, error)
	History(context.Context, ConsoleRequest) (any, error)
	Windows(context.Context, ConsoleRequest) (any, error)
	Window(context.Context, ConsoleRequest) (any, error)

	// TypedColumns returns the columns that the sink would write for a queue now, and a function that
	// returns their values for a payload. The function is not safe for concurrent use.
	TypedColumns(context.Context, *state.QueueConfig) ([]sinkapi.Column, func(payload []byte) []protocol.ColumnValue, error)
}

// ConsoleRequest is an authorized request for a view, with its query parameters.
type ConsoleRequest struct {
	// Operator says that the caller is an operator. An operator sees the nodes and the state of all
	// tenants, as in /status and /metrics.
	Operator bool
	// Admin says that the caller has the admin level. An operator with that level also sees the
	// addresses of the nodes.
	Admin bool
	// Tenant is the tenant to show. Only an operator may choose a tenant other than its own.
	Tenant record.TenantID
	// OwnTenant says that Tenant is the caller's own tenant, so the caller may read the tenant's
	// records.
	OwnTenant bool

	Queue, Group  string
	Kafka         bool // Group is a Kafka group
	Search, Sort  string
	Reverse       bool // the opposite of the order that Sort names
	Offset, Limit int
	K             uint64 // the number of a window; 0 means the last window
}

// Sizes of a page of queues or partitions.
const (
	defaultConsolePage = 25
	maxConsolePage     = 200
)

// BadRequestError returns the error for a 400.
func BadRequestError(text string) error { return service.NewError(protocol.CodeBadRequest, text) }

// NotFoundError returns the error for a 404.
func NotFoundError(text string) error { return service.NewError(protocol.CodeNotFound, text) }

// ForbiddenError returns the error for a 403.
func ForbiddenError(text string) error { return service.NewError(protocol.CodeForbidden, text) }

// BucketError returns the error for a 502, which means that a bucket could not be read.
func BucketError(err error) error { return service.NewError(protocol.CodeBucket, err.Error()) }

// OverloadedError returns the error for a 429.
func OverloadedError(text string) error { return service.NewError(protocol.CodeOverloaded, text) }

func parseConsoleRequest(r *request) (ConsoleRequest, error) {
	q := parseQuery(r.Request)
	req := ConsoleRequest{
		Operator: r.client.Operator,
		Admin:    r.client.Allows(service.AccessAdmin),
		Tenant:   r.call.Tenant(),
		Queue:    q.text("queue"),
		Group:    q.text("group"),
		Kafka:    q.flag("kafka", false),
		Search:   q.text("search"),
		Sort:     q.text("sort"),
		Reverse:  q.flag("reverse", false),
		Offset:   q.number("offset", 0, 0, math.MaxInt32),
		Limit:    q.number("limit", defaultConsolePage, 1, maxConsolePage),
		K:        uint64(q.number("k", 0, 0, math.MaxInt)),
	}

	if q.has("tenant") {
		var ok bool
		req.Tenant, ok = parseUUID([]byte(q.text("tenant")))
		if !ok {
			q.fail("tenant", "a UUID")
		}
	}

	req.OwnTenant = req.Tenant == r.call.Tenant()
	if q.err == nil && !req.OwnTenant && !req.Operator {
		return req, ForbiddenError("only an operator can see another tenant")
	}
	return req, q.err
}

// consoleView returns the handler of a view.
func consoleView(
	view func(Console, context.Context, ConsoleRequest) (any, error),
) func(*server, http.ResponseWriter, *request, []string) error {
	return func(s *server, w http.ResponseWriter, r *request, _ []string) error {
		req, err := parseConsoleRequest(r)
		if err != nil {
			return err
		}

		body, err := loadReserved(r, func() (body []byte, size int, err error) {
			resp, err := view(s.opts.Console, r.Context(), req)
			if err == nil {
				body, err = appendJSON(nil, resp)
			}
			return body, cap(body), err
		})
		if err != nil {
			return err
		}

		writeConsoleJSON(w, body)
		return nil
	}
}

func writeConsoleJSON(w http.ResponseWriter, body []byte) {
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	writeRawJSON(w, http.StatusOK, body)
}

// handleConsoleFile serves GET / and GET /console/:file.
func (s *server) handleConsoleFile(w http.ResponseWriter, r *request, params []string) error {
	name := "index.html"
	if len(params) > 0 {
		name = params[0]
	}
	if !s.opts.Console.ServeFile(w, r.Request, name) {
		return NotFoundError("the console has no such file")
	}
	return nil
}
