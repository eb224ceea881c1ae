package controlplane

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/rs/zerolog"

	"queen/broker/api"
	"queen/broker/protocol"
	"queen/broker/service"
	"queen/internal/base/authfail"
	"queen/internal/base/logline"
	"queen/internal/base/secret"
	"queen/stages/sinkapi"
)

const (
	// subject is the name under which the log shows the holder of QUEEN_PROXY_CP_TOKEN.
	subject = "control-plane"

	maxBodyBytes   = 1 << 20
	requestTimeout = 20 * time.Second
)

// Route is one entry of the route table.
type Route struct {
	Method  string
	Pattern string
	// Query has the query parameters that a route other than GET takes. All others are rejected.
	Query []string

	handle func(*handler, http.ResponseWriter, *request) error
}

// Routes is the complete list of routes.
func Routes() []Route {
	return []Route{
		{"POST", protocol.BootstrapPath, nil, (*handler).handleBootstrap},
		{"POST", protocol.ProvisionPath, nil, (*handler).handleProvision},
		{"GET", protocol.TenantsPath, nil, (*handler).handleListTenants},
		{"POST", protocol.TenantsPath, nil, (*handler).handleCreateTenant},
		{"GET", protocol.TenantPath, nil, (*handler).handleGetTenant},
		{"PUT", protocol.SetTenantStatusPath, nil, (*handler).handleTenantStatus},
		{"POST", protocol.PurgePath, []string{"abandon"}, (*handler).handlePurge},
		{"DELETE", protocol.TenantPath, []string{"force", "abandon"}, (*handler).handleDeleteTenant},
		{"GET", protocol.ClustersPath, nil, (*handler).handleListClusters},
		{"POST", protocol.ClustersPath, nil, (*handler).handleCreateCluster},
		{"GET", protocol.ClusterPath, nil, (*handler).handleGetCluster},
		{"PUT", protocol.SetClusterStatusPath, nil, (*handler).handleClusterStatus},
		{"GET", protocol.ClusterQueuesPath, nil, (*handler).handleQueues},
		{"POST", protocol.ClusterConfigurePath, nil, (*handler).handleConfigure},
		{"PUT", protocol.QuotasPath, nil, (*handler).handlePutQuotas},
		{"GET", protocol.UsagePath, nil, (*handler).handleUsage},
		{"GET", protocol.ClusterKeysPath, nil, (*handler).handleListKeys},
		{"PUT", protocol.ClusterSinkPath, []string{"abandon"}, (*handler).handlePutSink},
		{"GET", protocol.ClusterSinkPath, nil, (*handler).handleGetSink},
		{"DELETE", protocol.ClusterSinkPath, []string{"dryRun", "abandon"}, (*handler).handleDeleteSink},
		{"POST", protocol.KeysPath, nil, (*handler).handleCreateKey},
		{"DELETE", protocol.KeyPath, nil, (*handler).handleDeleteKey},
	}
}

// checkInputs rejects the query parameters that the route does not take, and the fields of a body
// that its handler does not decode.
func (route Route) checkInputs(r *http.Request, body []byte) error {
	if route.Method == http.MethodGet {
		return nil
	}

	err := api.CheckQuery(r, route.Query)
	if err == nil && (route.Method == http.MethodDelete || route.Pattern == protocol.PurgePath) {
		err = api.CheckFields(body, new(struct{}))
	}
	if err != nil {
		return protocol.ProxyInvalid.Errorf("%s", service.AsError(err).Text)
	}
	return nil
}

type handler struct {
	store  *Store
	token  secret.String
	broker http.Handler
	mux    *http.ServeMux
	log    zerolog.Logger

	failures *authfail.Guard
}

// request is an authenticated request whose body has been read.
type request struct {
	*http.Request
	ref  string
	body []byte
}

// NewHandler returns the handler of the control plane's paths. broker is the broker's HTTP API. If
// token is not set, every response is 404. failures is told of each wrong token, and may be nil.
func NewHandler(store *Store, token secret.String, broker http.Handler, failures *authfail.Guard) http.Handler {
	h := &handler{
		store:    store,
		token:    token,
		broker:   broker,
		mux:      http.NewServeMux(),
		log:      store.opts.Log,
		failures: failures,
	}

	for _, route := range Routes() {
		h.mux.HandleFunc(route.Method+" "+route.Pattern, func(w http.ResponseWriter, r *http.Request) {
			if err := h.serveRoute(route, w, r); err != nil {
				WriteError(w, r, h.log, err)
			}
		})
	}

	h.mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		WriteError(w, r, h.log,
			protocol.ProxyNotFound.Errorf(
				"no route has this method and path: see `queen docs api control-plane`"))
	})
	return h
}

// ServeHTTP checks the token before anything else.
func (h *handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	// Comparing hashes does not reveal the token's length.
	got := sha256.Sum256([]byte(r.Header.Get(protocol.ControlPlaneHeader)))
	want := sha256.Sum256([]byte(h.token.Reveal()))

	var err error
	switch {
	case !h.token.Set():
		err = protocol.ProxyNotFound.Errorf("not found")
	case subtle.ConstantTimeCompare(got[:], want[:]) != 1:
		err = protocol.ProxyUnauthorized.Errorf("bad control-plane token")
		h.failures.Fail(r.Context(), r.RemoteAddr, err.Error())
	default:
		h.mux.ServeHTTP(w, r)
		return
	}

	w.Header().Set("Connection", "close")
	WriteError(w, r, h.log, err)
}

// serveRoute runs a route. It first waits until this node has caught up with the log, so that the
// route sees the effects of all earlier requests to any node.
func (h *handler) serveRoute(route Route, w http.ResponseWriter, r *http.Request) error {
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxBodyBytes))
	if errors.As(err, new(*http.MaxBytesError)) {
		return protocol.ProxyBodyTooLarge.Errorf("the body is larger than %d bytes", maxBodyBytes)
	}
	if err != nil {
		return protocol.ProxyInvalid.Errorf("the body is incomplete")
	}
	if err := route.checkInputs(r, body); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(r.Context(), requestTimeout)
	defer cancel()
	if err := h.store.barrier(ctx); err != nil {
		return err
	}

	req := &request{Request: r.WithContext(ctx), ref: r.PathValue("ref"), body: body}
	if route.Method != http.MethodGet { // log the pattern, because the path may contain an API key by mistake
		h.logChange(req).Str("request", r.Pattern).Msg("administrative request")
	}
	return route.handle(h, w, req)
}

// logChange starts the log line of a change.
func (h *handler) logChange(r *request) *zerolog.Event {
	return logline.Audit(&h.log).Str("client", r.RemoteAddr).Str("subject", subject)
}

// decode parses the body, a JSON object without unknown fields. The error never quotes a value from
// the body.
func (r *request) decode(into any) error {
	if !json.Valid(r.body) || bytes.TrimSpace(r.body)[0] != '{' {
		return protocol.ProxyInvalid.Errorf("the body is not a JSON object")
	}
	if err := api.CheckFields(r.body, into); err != nil {
		return protocol.ProxyInvalid.Errorf("%s", service.AsError(err).Text)
	}

	decoder := json.NewDecoder(bytes.NewReader(r.body))
	decoder.DisallowUnknownFields()
	err := decoder.Decode(into)
	if typeErr, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		return protocol.ProxyInvalid.Errorf("%s cannot be a JSON %s", typeErr.Field, typeErr.Value)
	}
	if err != nil {
		return protocol.ProxyInvalid.Errorf("%.100s", strings.TrimPrefix(err.Error(), "json: "))
	}
	return nil
}

// flag returns the value of a query parameter that is true or false, and false by default.
func (r *request) flag(name string) (bool, error) {
	query := r.URL.Query()
	value := query.Get(name)
	if query.Has(name) && value != "true" && value != "false" {
		return false, protocol.ProxyInvalid.Errorf("%s is %.64q, but must be true or false", name, value)
	}
	return value == "true", nil
}

// writeJSON writes a complete response. If it returns an error, it has written nothing.
func writeJSON(w http.ResponseWriter, status int, response any) error {
	body, err := sinkapi.MarshalEntry(response)
	if err != nil {
		return err
	}
	w.Header().Set("Cache-Control", "no-store")
	api.WriteRawJSON(w, status, body)
	return nil
}
