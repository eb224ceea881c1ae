package admin

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"queen/broker/api"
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

// catalogError converts an error of sink.Manager. The text of a bucket error is safe to send: it
// contains no secret, and is about a table that the caller may read.
func catalogError(err error) error {
	if errors.Is(err, sinkstate.ErrNoIceberg) {
		return service.NewError(protocol.CodeNotFound, err.Error())
	}
	return service.Errorf(protocol.CodeTimeout, "the catalog is unavailable: %.1024s", err.Error())
}

// checkNamespace fails unless namespace is sinkstate.TableNamespace, the only namespace. That
// namespace exists even without tables.
func checkNamespace(namespace string) error {
	if namespace == sinkstate.TableNamespace {
		return nil
	}
	e := service.Errorf(protocol.CodeNotFound,
		"namespace %.128q does not exist: all tables are in %q", namespace, sinkstate.TableNamespace)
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

	e := service.Errorf(protocol.CodeNotFound,
		"table %.128q does not exist in namespace %.128q: %s", table, namespace, advice)
	e.Reason = "NoSuchTableException"
	return e
}

// handleIcebergConfig serves GET /iceberg/v1/config.
func (s *server) handleIcebergConfig(w http.ResponseWriter, _ *api.Request, _ []string) error {
	return api.WriteJSON(w, http.StatusOK, protocol.IcebergConfigResponse{Endpoints: []string{
		"GET /v1/{prefix}/namespaces",
		"GET /v1/{prefix}/namespaces/{namespace}",
		"GET /v1/{prefix}/namespaces/{namespace}/tables",
		"GET /v1/{prefix}/namespaces/{namespace}/tables/{table}",
	}})
}

// handleListNamespaces serves GET /iceberg/v1/namespaces.
func (s *server) handleListNamespaces(w http.ResponseWriter, r *api.Request, _ []string) error {
	namespaces := [][]string{{sinkstate.TableNamespace}}
	if parent := r.URL.Query().Get("parent"); parent != "" {
		if err := checkNamespace(parent); err != nil {
			return err
		}
		namespaces = [][]string{}
	}
	return api.WriteJSON(w, http.StatusOK, protocol.IcebergNamespacesResponse{Namespaces: namespaces})
}

// handleGetNamespace serves GET /iceberg/v1/namespaces/:namespace.
func (s *server) handleGetNamespace(w http.ResponseWriter, _ *api.Request, params []string) error {
	if err := checkNamespace(params[0]); err != nil {
		return err
	}
	return api.WriteJSON(w, http.StatusOK, protocol.IcebergNamespaceResponse{Namespace: params})
}

// handleListTables serves GET /iceberg/v1/namespaces/:namespace/tables.
func (s *server) handleListTables(w http.ResponseWriter, r *api.Request, params []string) error {
	if err := checkNamespace(params[0]); err != nil {
		return err
	}
	if s.opts.Sinks == nil {
		return catalogError(sinkstate.ErrNoIceberg)
	}

	// Reserve memory before reading the list. That limits how many lists are being read at once.
	if err := r.Call.ReserveResponse(r.QueueCount() * listedTableBytes); err != nil {
		return err
	}

	resp, err := api.LoadReserved(r, func() (protocol.IcebergTablesResponse, int, error) {
		tables, err := s.opts.Sinks.Tables(r.Context(), r.Client.Tenant)
		tables = slices.DeleteFunc(tables, func(t sinkstate.Table) bool { return !r.Call.Queues().Has(t.Queue) })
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

	return api.WriteJSON(w, http.StatusOK, resp)
}

// handleLoadTable serves GET /iceberg/v1/namespaces/:namespace/tables/:table.
func (s *server) handleLoadTable(w http.ResponseWriter, r *api.Request, params []string) error {
	namespace, name := params[0], params[1]
	if namespace != sinkstate.TableNamespace {
		return noSuchTable(namespace, name, "")
	}
	if s.opts.Sinks == nil {
		return catalogError(sinkstate.ErrNoIceberg)
	}

	poll := r.Call.NewLongPoll(r.WaitFor(loadTableTimeout))
	defer poll.Close()
	if err := poll.Admit(0); err != nil {
		return err
	}

	resp, err := api.LoadReserved(r, func() (resp protocol.IcebergTableResponse, size int, _ error) {
		table, metadata, err := s.opts.Sinks.LoadTable(poll.Context(), r.Client.Tenant, name, r.Call.Queues().Has)
		switch {
		case errors.Is(err, sinkstate.ErrNoTable):
			return resp, 0, noSuchTable(namespace, name, table.Queue)
		case err != nil && errors.Is(poll.Context().Err(), context.DeadlineExceeded):
			return resp, 0, catalogError(fmt.Errorf("no result within %v, see /status: %w", loadTableTimeout, err))
		case err != nil:
			return resp, 0, catalogError(err)
		}

		resp = protocol.IcebergTableResponse{MetadataLocation: table.MetadataLocation(), Metadata: metadata}
		return resp, 2 * len(metadata), r.RecheckIfDue()
	})
	if err != nil {
		return err
	}

	return api.WriteJSON(w, http.StatusOK, resp)
}
