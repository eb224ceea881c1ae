package api

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"queen/internal/sinkapi"
)

// This file is the read-only part of Apache Iceberg's REST catalog protocol (docs/iceberg.md).

const (
	// IcebergPath is the URI of the catalog, as readers are configured with it.
	IcebergPath = "/iceberg"

	namespacesPath = IcebergPath + "/v1/namespaces"

	// loadTableTimeout limits the wait for the bucket.
	loadTableTimeout = 10 * time.Second
)

// IsIceberg reports whether a request is for the catalog, whose errors are IcebergErrorResponse.
func IsIceberg(r *http.Request) bool { return strings.HasPrefix(rawPath(r.URL), IcebergPath+"/") }

// IcebergConfigResponse is the response of GET /iceberg/v1/config. It has no properties: readers
// bring their own settings for the bucket.
type IcebergConfigResponse struct {
	Defaults  struct{} `json:"defaults"`
	Overrides struct{} `json:"overrides"`
	// Endpoints are the supported operations. Clients refuse others without sending a request.
	Endpoints []string `json:"endpoints"`
}

// IcebergNamespacesResponse lists namespaces. Each is a list of levels, and has one.
type IcebergNamespacesResponse struct {
	Namespaces [][]string `json:"namespaces"`
}

// IcebergNamespaceResponse describes a namespace.
type IcebergNamespaceResponse struct {
	Namespace  []string `json:"namespace"`
	Properties struct{} `json:"properties"`
}

// IcebergTablesResponse lists the tables of a namespace, sorted by name, in one page.
type IcebergTablesResponse struct {
	Identifiers []IcebergIdentifier `json:"identifiers"`
}

// IcebergIdentifier names a table.
type IcebergIdentifier struct {
	Namespace []string `json:"namespace"`
	Name      string   `json:"name"`
}

// IcebergTableResponse has the published version of a table.
type IcebergTableResponse struct {
	MetadataLocation string          `json:"metadata-location"` // s3://bucket/key
	Metadata         json.RawMessage `json:"metadata"`          // the content of that object
	Config           struct{}        `json:"config"`
}

// IcebergErrorResponse is the body of the catalog's errors.
type IcebergErrorResponse struct {
	Error IcebergError `json:"error"`
}

// IcebergError is an error as Iceberg clients expect it.
type IcebergError struct {
	Message Text   `json:"message"`
	Type    string `json:"type"` // the name of an exception of Iceberg's Java library
	Code    int    `json:"code"` // the HTTP status
}

// NewIcebergError returns the body of an error, with the usual type for its HTTP status.
func NewIcebergError(status int, message string) IcebergErrorResponse {
	exception, ok := map[int]string{
		http.StatusBadRequest:          "BadRequestException",
		http.StatusUnauthorized:        "NotAuthorizedException",
		http.StatusForbidden:           "ForbiddenException",
		http.StatusNotFound:            "NotFoundException",
		http.StatusMethodNotAllowed:    "UnsupportedOperationException",
		http.StatusInternalServerError: "ServiceFailureException",
		http.StatusServiceUnavailable:  "ServiceUnavailableException",
	}[status]
	if !ok {
		exception = "RESTException"
	}
	return IcebergErrorResponse{Error: IcebergError{Message: Text(message), Type: exception, Code: status}}
}

// rejectIceberg responds to a request for the catalog that has no route.
func rejectIceberg(w http.ResponseWriter, r *http.Request) {
	if r.Method == http.MethodGet || r.Method == http.MethodHead {
		formatIceberg.write(w, r, newError(codeNoRoute,
			"no such route: the URI of the catalog ends in "+IcebergPath+", without /v1"))
		return
	}
	w.Header().Set("Allow", "GET, HEAD")
	formatIceberg.write(w, r, newError(codeMethod,
		"this catalog is read-only: only Queen writes its tables; push records to the queue instead"))
}

func noSuchNamespace(namespace string) error {
	e := newError(codeNotFound, fmt.Sprintf("namespace %.128q does not exist", namespace))
	e.Reason = "NoSuchNamespaceException"
	return e
}

func noSuchTable(name sinkapi.TableName) error {
	e := newError(codeNotFound, fmt.Sprintf(
		"table %.128q does not exist in namespace %.128q: a queue gets its table when its first window is published",
		name.Name, name.Namespace))
	e.Reason = "NoSuchTableException"
	return e
}

// catalog returns the catalog once this node has caught up, so that a reader that changes nodes
// does not see a table go back.
func (s *server) catalog(r *http.Request) (sinkapi.Catalog, error) {
	if s.opts.Catalog == nil {
		return nil, newError(codeNotFound,
			"this node runs no S3 sink: use a node with QUEEN_S3_EMBEDDED=true and QUEEN_S3_ICEBERG=true")
	}
	return s.opts.Catalog, s.opts.Broker.CatchUp(r.Context())
}

// tables returns the caller's tables.
func (s *server) tables(r *http.Request) ([]sinkapi.TableName, error) {
	catalog, err := s.catalog(r)
	if err != nil {
		return nil, err
	}
	return catalog.Tables(r.Context(), callerOf(r.Context()).Tenant)
}

// tablesIn returns the caller's tables in a namespace, which exists only if it has any.
func (s *server) tablesIn(r *http.Request, namespace string) ([]sinkapi.TableName, error) {
	tables, err := s.tables(r)
	if err != nil {
		return nil, err
	}
	tables = slices.DeleteFunc(tables, func(t sinkapi.TableName) bool { return t.Namespace != namespace })
	if len(tables) == 0 {
		return nil, noSuchNamespace(namespace)
	}
	return tables, nil
}

// handleIcebergConfig serves GET /iceberg/v1/config.
func (s *server) handleIcebergConfig(w http.ResponseWriter, _ *http.Request, _ []string) error {
	return writeJSON(w, http.StatusOK, IcebergConfigResponse{Endpoints: []string{
		"GET /v1/{prefix}/namespaces",
		"GET /v1/{prefix}/namespaces/{namespace}",
		"GET /v1/{prefix}/namespaces/{namespace}/tables",
		"GET /v1/{prefix}/namespaces/{namespace}/tables/{table}",
	}})
}

// handleListNamespaces serves GET /iceberg/v1/namespaces.
func (s *server) handleListNamespaces(w http.ResponseWriter, r *http.Request, _ []string) error {
	resp := IcebergNamespacesResponse{Namespaces: [][]string{}}
	if parent := r.URL.Query().Get("parent"); parent != "" { // namespaces are not nested
		if _, err := s.tablesIn(r, parent); err != nil {
			return err
		}
		return writeJSON(w, http.StatusOK, resp)
	}
	tables, err := s.tables(r)
	if err != nil {
		return err
	}
	for _, t := range tables {
		resp.Namespaces = append(resp.Namespaces, []string{t.Namespace})
	}
	resp.Namespaces = slices.CompactFunc(resp.Namespaces, slices.Equal)
	return writeJSON(w, http.StatusOK, resp)
}

// handleGetNamespace serves GET /iceberg/v1/namespaces/:namespace.
func (s *server) handleGetNamespace(w http.ResponseWriter, r *http.Request, params []string) error {
	if _, err := s.tablesIn(r, params[0]); err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, IcebergNamespaceResponse{Namespace: params})
}

// handleListTables serves GET /iceberg/v1/namespaces/:namespace/tables.
func (s *server) handleListTables(w http.ResponseWriter, r *http.Request, params []string) error {
	tables, err := s.tablesIn(r, params[0])
	if err != nil {
		return err
	}
	if err := s.reserveResponse(r, len(tables)*listedTableBytes); err != nil {
		return err
	}
	var resp IcebergTablesResponse
	for _, t := range tables {
		resp.Identifiers = append(resp.Identifiers, IcebergIdentifier{Namespace: params, Name: t.Name})
	}
	return writeJSON(w, http.StatusOK, resp)
}

// listedTableBytes is the approximate memory of one table in a response.
const listedTableBytes = 256

// handleLoadTable serves GET /iceberg/v1/namespaces/:namespace/tables/:table.
func (s *server) handleLoadTable(w http.ResponseWriter, r *http.Request, params []string) error {
	catalog, err := s.catalog(r)
	if err != nil {
		return err
	}
	tenant := callerOf(r.Context()).Tenant
	name := sinkapi.TableName{Namespace: params[0], Name: params[1]}
	location, err := catalog.FindTable(r.Context(), tenant, name)
	if errors.Is(err, sinkapi.ErrNoTable) {
		// Even for an unknown namespace: Spark asks for the table "snapshots" in the namespace
		// "queen.orders", and only after this error for the snapshots of "orders".
		return noSuchTable(name)
	}
	if err != nil {
		return err
	}
	poll := s.newLongPoll(r, loadTableTimeout)
	defer poll.close()
	if err := poll.count(); err != nil {
		return err
	}
	metadata, err := loadReserved(s, r, func() ([]byte, int, error) {
		metadata, err := catalog.ReadMetadata(poll.ctx, tenant, location)
		if err != nil {
			return nil, 0, newError(codeBucket, fmt.Sprintf("cannot read the table's metadata: %.1024s", err.Error()))
		}
		return metadata, 2 * len(metadata), nil
	})
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, IcebergTableResponse{MetadataLocation: location, Metadata: metadata})
}
