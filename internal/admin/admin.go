// Package admin has the HTTP routes of the sinks, of the Iceberg catalog and of recovery. A node
// mounts them on the router of broker/api. The tests that need a running sink are in internal/node.
package admin

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"time"

	"queen/broker"
	"queen/broker/api"
	"queen/broker/protocol"
	"queen/broker/service"
	"queen/internal/sink"
	"queen/internal/sink/status"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// changeTimeout is how long a request waits until its change is applied.
const changeTimeout = 30 * time.Second

// Options has the parts of a node that the routes use.
type Options struct {
	Broker *broker.Broker
	Sinks  *sink.Manager // nil if the node runs no sink
	// Unregister ends the registration of a sink, unless the node's settings still have it. If it
	// is nil, the route refuses every request.
	Unregister func(context.Context, sinkstate.UnregisterRequest) error
	// Confirm ends the unconfirmed state of the cluster. It may fail with a sinkstate.Refusal.
	Confirm func(context.Context, protocol.Answer) (protocol.ConfirmResponse, error)
	// Unattended returns the value of Completeness.Unattended, which depends on all nodes. It may be nil.
	Unattended func(record.TenantID, sinkstate.Completeness) sinkstate.Output
}

type server struct {
	opts Options
	// erasing is held by the one request to erase that is being decoded or stored. The decoded names of a million
	// records take about 100 MB.
	erasing chan struct{}
}

// Routes returns the routes, for api.Options.Routes.
func Routes(opts Options) []api.Route {
	const readOnly, readWrite, admin = service.AccessReadOnly, service.AccessReadWrite, service.AccessAdmin
	s := &server{opts: opts, erasing: make(chan struct{}, 1)}
	var report func(tenant record.TenantID) status.Report
	if opts.Sinks != nil {
		report = opts.Sinks.Status
	}

	return []api.Route{
		api.NewRoute("GET", protocol.SinksPath, readOnly, api.ScopeTenant, s.handleListSinks),
		api.NewRoute("GET", protocol.CompletenessPath, readOnly, api.ScopeQueues, s.handleCompleteness),
		api.NewRoute("POST", protocol.FlushPath, readWrite, api.ScopeTenant, s.needsSinks(s.handleFlush)),
		api.NewRoute("POST", protocol.ExcludePath, admin, api.ScopeTenant, s.handleExclude),
		api.NewRoute("GET", protocol.FillPath, readOnly, api.ScopeTenant, s.handleFillStatus),
		api.NewRoute("POST", protocol.FillPath, admin, api.ScopeTenant, s.needsSinks(s.handleFill)),
		api.NewRoute("GET", protocol.ErasePath, readOnly, api.ScopeTenant, s.handleEraseStatus),
		api.NewRoute("POST", protocol.ErasePath, admin, api.ScopeTenant, s.needsSinks(s.handleErase)),
		api.NewRoute("GET", protocol.IcebergPath+"/v1/config", readOnly, api.ScopeQueues,
			s.handleIcebergConfig, api.Stateless),
		api.NewRoute("GET", namespacesPath, readOnly, api.ScopeQueues, s.handleListNamespaces),
		api.NewRoute("GET", namespacesPath+"/:namespace", readOnly, api.ScopeQueues, s.handleGetNamespace),
		api.NewRoute("GET", namespacesPath+"/:namespace/tables", readOnly, api.ScopeQueues,
			s.needsSinks(s.handleListTables)),
		api.NewRoute("GET", namespacesPath+"/:namespace/tables/:table", readOnly, api.ScopeQueues,
			s.needsSinks(s.handleLoadTable)),
		api.NewRoute("POST", protocol.ConfirmPath, admin, api.ScopeNode, s.handleConfirm),
		api.NewRoute("POST", protocol.ResumePath, admin, api.ScopeNode, s.needsSinks(s.handleResume)),
		api.NewRoute("POST", protocol.UnregisterPath, admin, api.ScopeNode, s.handleUnregisterSink),
		api.NewRoute("POST", protocol.AcknowledgePath, admin, api.ScopeNode, s.handleAcknowledgeLosses),
		api.NewRoute("POST", protocol.MovePath, admin, api.ScopeNode, s.needsSinks(s.handleMoveSink)),
		api.NewRoute("POST", protocol.RemirrorPath, admin, api.ScopeNode, s.needsSinks(s.handleRemirror)),
		api.NewRoute("POST", protocol.GiveUpPath, admin, api.ScopeNode, s.handleGiveUp),
		api.NewRoute("POST", protocol.DropPath, admin, api.ScopeNode, s.needsSinks(s.handleDropDays)),
		api.NewRoute("PUT", protocol.FetchConcurrencyPath, admin, api.ScopeNode, s.handleSetFetchConcurrency),
		api.NewRoute("DELETE", protocol.FetchConcurrencyPath, admin, api.ScopeNode, s.handleClearFetchConcurrency),
		api.NewRoute("GET", protocol.StatusPath, readOnly, api.ScopeTenant, api.StatusHandler(report), api.Stateless),
	}
}

// needsSinks wraps the handler of a request that only a running sink can carry out, so that it is
// rejected while the cluster is unconfirmed.
func (s *server) needsSinks(handle api.HandlerFunc) api.HandlerFunc {
	return func(w http.ResponseWriter, r *api.Request, params []string) error {
		recovery := s.opts.Broker.State().Recovery
		if recovery().CheckConfirmed() != nil {
			if err := r.Call.CatchUp(); err != nil { // another node may just have taken the answer
				return err
			}
		}
		if err := recovery().CheckConfirmed(); err != nil {
			return refusalToBadRequest(err)
		}
		return handle(w, r, params)
	}
}

// decodeWithTenant decodes the body into req, and returns the id of the tenant that the request
// names. tenant points to the field of req that names the tenant. An empty name means the default
// tenant.
func decodeWithTenant(w http.ResponseWriter, r *api.Request, req any, tenant *string) (record.TenantID, error) {
	if err := r.Decode(w, req); err != nil {
		return record.NoTenant, err
	}
	id, ok := api.ParseUUID([]byte(cmp.Or(*tenant, record.DefaultTenant.String())))
	if !ok {
		return record.NoTenant, api.BadRequestf("tenant %q is not a UUID", *tenant)
	}
	return id, nil
}

// checkQueue checks the name of the queue that a request is about. Afterwards, this node has every change that the
// caller has made before.
func checkQueue(r *api.Request, queue string) error {
	if queue == "" {
		return api.BadRequestf("queue is required")
	}
	return cmp.Or(service.CheckNames(queue, ""), r.Call.CatchUp())
}

func refusalToBadRequest(err error) error {
	if _, refused := errors.AsType[sinkstate.Refusal](err); refused {
		return api.BadRequestf("%.1000s", err.Error())
	}
	return err
}
