package api

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"queen/broker/protocol"
	"queen/broker/service"
	"queen/internal/sinkstate"
)

// This file is the read-only part of Apache Iceberg's REST catalog protocol (docs/iceberg.md).

const (
	namespacesPath = protocol.IcebergPath + "/v1/namespaces"

	// loadTableTimeout limits the wait for the bucket.
	loadTableTimeout = 10 * time.Second
	// listedTableBytes is the approximate memory of one table in a response.
	listedTableBytes = 256
)

// IsIceberg reports whether a request is for the catalog, whose errors have the format
// IcebergErrorResponse.
func IsIceberg(r *http.Request) bool {
	return strings.HasPrefix(rawPath(r.URL), protocol.IcebergPath+"/")
}

// NewIcebergError returns the body of an error, with the usual type for its HTTP status.
func NewIcebergError(status int, message string) protocol.IcebergErrorResponse {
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
	return protocol.IcebergErrorResponse{Error: protocol.IcebergError{Message: protocol.Text(message), Type: exception, Code: status}}
}

// rejectIceberg responds to a request under IcebergPath that matches no route.
func rejectIceberg(w http.ResponseWriter, r *http.Request) {
	if r.Method == http.MethodGet || r.Method == http.MethodHead {
		formatIceberg.write(w, r, service.NewError(protocol.CodeNoRoute,
			"no such route: the URI of the catalog ends in "+protocol.IcebergPath+", without /v1"))
		return
	}
	w.Header().Set("Allow", "GET, HEAD")
	formatIceberg.write(w, r, service.NewError(protocol.CodeMethod,
		"this catalog is read-only: only Queen writes its tables; push records to the queue instead"))
}

// catalogError converts an error of Tables. The text of a bucket error is safe to send: it
// contains no secret, and is about a table that the caller may read.
func catalogError(err error) error {
	if errors.Is(err, sinkstate.ErrNoIceberg) {
		return service.NewError(protocol.CodeNotFound, err.Error())
	}
	return service.NewError(protocol.CodeTimeout, fmt.Sprintf("the catalog is unavailable: %.1024s", err.Error()))
}

// checkNamespace fails unless namespace is sinkstate.TableNamespace, the only namespace. That
// namespace exists even without tables.
func checkNamespace(namespace string) error {
	if namespace == sinkstate.TableNamespace {
		return nil
	}
	e := service.NewError(protocol.CodeNotFound,
		fmt.Sprintf("namespace %.128q does not exist: all tables are in %q", namespace, sinkstate.TableNamespace))
	e.Reason = "NoSuchNamespaceException"
	return e
}

// noSuchTable returns the error for an unknown table, even if its namespace is unknown too. Spark
// depends on this: for queen.orders.snapshots, it first asks for the table "snapshots" in the
// namespace "queen.orders". Only after this error does Spark ask for the snapshots of "orders".
// similarQueue is "", or a queue whose table has a similar name.
func noSuchTable(namespace, table, similarQueue string) error {
	advice := fmt.Sprintf("a queue is %s.%s once its first window is published",
		sinkstate.TableNamespace, sinkstate.TableName(table))
	if similarQueue != "" {
		advice = fmt.Sprintf("the queue %.128q is %s.%s",
			similarQueue, sinkstate.TableNamespace, sinkstate.TableName(similarQueue))
	}

	e := service.NewError(protocol.CodeNotFound,
		fmt.Sprintf("table %.128q does not exist in namespace %.128q: %s", table, namespace, advice))
	e.Reason = "NoSuchTableException"
	return e
}

// handleIcebergConfig serves GET /iceberg/v1/config.
func (s *server) handleIcebergConfig(w http.ResponseWriter, _ *request, _ []string) error {
	return writeJSON(w, http.StatusOK, protocol.IcebergConfigResponse{Endpoints: []string{
		"GET /v1/{prefix}/namespaces",
		"GET /v1/{prefix}/namespaces/{namespace}",
		"GET /v1/{prefix}/namespaces/{namespace}/tables",
		"GET /v1/{prefix}/namespaces/{namespace}/tables/{table}",
	}})
}

// handleListNamespaces serves GET /iceberg/v1/namespaces.
func (s *server) handleListNamespaces(w http.ResponseWriter, r *request, _ []string) error {
	namespaces := [][]string{{sinkstate.TableNamespace}}
	if parent := r.URL.Query().Get("parent"); parent != "" {
		if err := checkNamespace(parent); err != nil {
			return err
		}
		namespaces = [][]string{}
	}
	return writeJSON(w, http.StatusOK, protocol.IcebergNamespacesResponse{Namespaces: namespaces})
}

// handleGetNamespace serves GET /iceberg/v1/namespaces/:namespace.
func (s *server) handleGetNamespace(w http.ResponseWriter, _ *request, params []string) error {
	if err := checkNamespace(params[0]); err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, protocol.IcebergNamespaceResponse{Namespace: params})
}

// handleListTables serves GET /iceberg/v1/namespaces/:namespace/tables.
func (s *server) handleListTables(w http.ResponseWriter, r *request, params []string) error {
	if err := checkNamespace(params[0]); err != nil {
		return err
	}
	if s.opts.Tables == nil {
		return catalogError(sinkstate.ErrNoIceberg)
	}

	// Reserve memory before reading the list. That limits how many lists are being read at once.
	if err := r.call.ReserveResponse(s.queueCount(r) * listedTableBytes); err != nil {
		return err
	}

	resp, err := loadReserved(r, func() (protocol.IcebergTablesResponse, int, error) {
		tables, err := s.opts.Tables.Tables(r.Context(), r.client.Tenant)
		tables = slices.DeleteFunc(tables, func(t sinkstate.Table) bool { return !r.call.Queues().Has(t.Queue) })
		resp := protocol.IcebergTablesResponse{Identifiers: make([]protocol.IcebergIdentifier, len(tables))}
		if err != nil {
			return resp, 0, catalogError(err)
		}
		for i, t := range tables {
			resp.Identifiers[i] = protocol.IcebergIdentifier{Namespace: params, Name: sinkstate.TableName(t.Queue)}
		}
		return resp, len(tables) * listedTableBytes, nil
	})
	if err != nil {
		return err
	}

	return writeJSON(w, http.StatusOK, resp)
}

// handleLoadTable serves GET /iceberg/v1/namespaces/:namespace/tables/:table.
func (s *server) handleLoadTable(w http.ResponseWriter, r *request, params []string) error {
	namespace, name := params[0], params[1]
	if namespace != sinkstate.TableNamespace {
		return noSuchTable(namespace, name, "")
	}
	if s.opts.Tables == nil {
		return catalogError(sinkstate.ErrNoIceberg)
	}

	poll := r.call.NewLongPoll(s.waitOf(r, loadTableTimeout))
	defer poll.Close()
	if err := poll.Admit(0); err != nil {
		return err
	}

	resp, err := loadReserved(r, func() (resp protocol.IcebergTableResponse, size int, _ error) {
		table, metadata, err := s.opts.Tables.LoadTable(poll.Context(), r.client.Tenant, name, r.call.Queues().Has)
		switch {
		case errors.Is(err, sinkstate.ErrNoTable):
			return resp, 0, noSuchTable(namespace, name, table.Queue)
		case err != nil && errors.Is(poll.Context().Err(), context.DeadlineExceeded):
			return resp, 0, catalogError(fmt.Errorf("no result within %v, see /status: %w", loadTableTimeout, err))
		case err != nil:
			return resp, 0, catalogError(err)
		}

		resp = protocol.IcebergTableResponse{MetadataLocation: table.MetadataLocation(), Metadata: metadata}
		return resp, 2 * len(metadata), s.recheckIfDue(r)
	})
	if err != nil {
		return err
	}

	return writeJSON(w, http.StatusOK, resp)
}

// Tables gives access to the Iceberg tables of all tenants. Each method may fail with ErrNoIceberg.
type Tables interface {
	// Tables returns the tables that have a published version, sorted by table name.
	Tables(ctx context.Context, tenant string) ([]sinkstate.Table, error)
	// LoadTable returns a table and the JSON of its published metadata, or ErrNoTable. With that error,
	// it returns the table that may have been meant, if any: for page_views, that of the queue page-views.
	// The result is as if only the tables of the visible queues existed. With nil, all are visible.
	LoadTable(
		ctx context.Context, tenant, table string, visible func(queue string) bool,
	) (sinkstate.Table, []byte, error)
	// DropDays carries out a request that is valid. It fails with ErrNoTable if the request
	// names a queue without a table; other failures are in the response.
	DropDays(ctx context.Context, tenant string, req protocol.DropRequest) (protocol.DropResponse, error)
}
