package sink

import (
	"cmp"
	"context"

	"queen/broker/protocol"
	"queen/internal/sink/table"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// This file connects the sink to package table.

// newTables returns the tables and markers of the sink.
func (s *Sink) newTables(opts Options) *table.Set {
	return table.New(table.Env{
		Config:         s.cfg,
		Log:            s.log,
		KV:             s.kv,
		Applied:        opts.Applied,
		Queues:         s.catalog,
		ClusterVersion: opts.ClusterVersion,
		Reporter:       s.reporter,
		Now:            s.now,
		Backoff:        s.backoff,
		Lake:           func() sinkapi.Location { return s.output.spec.Location() }, // waitForBinding changes spec
		Client:         s.output.client,
		Bucket:         s.output.bucket,
		MaxConns:       opts.MaxConns,
		Format:         s.output.format,
		Upload:         s.output.uploadOptions(nil),
		Formats:        s.shared.formats,
		Erasures:       opts.Erasures,
		Budget:         s.shared.budget,
		Account:        s.output.account,
		StallTimeout:   stallTimeout,
		Compacting:     &s.shared.compacting,
		VersionBurst:   cmp.Or(opts.VersionBurst, 10),
		AbortOnPanic:   s.lifecycle.abortOnPanic,
	})
}

// LakeChecked implements table.Owner.
func (q *queueRunner) LakeChecked() bool { return q.lakeChecked.Load() }

// HasCommitted implements table.Owner.
func (q *queueRunner) HasCommitted(k uint64) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.cursor != nil && q.cursor.committed().K >= k
}

// RequestWindow implements table.Owner.
func (q *queueRunner) RequestWindow() {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.cursor.valid() {
		q.cursor.requestWindow(q.log.SafeTime())
	}
}

// Tables returns a tenant's tables that have a published version, sorted by table name. Like
// LoadTable and DropDays, it may fail with sinkstate.ErrNoIceberg.
func (m *Manager) Tables(ctx context.Context, tenant record.TenantID) ([]sinkstate.Table, error) {
	tables, err := m.tablesOf(tenant)
	if err != nil {
		return nil, err
	}
	return tables.Tables(ctx)
}

// LoadTable returns a table and the JSON of its published metadata, or ErrNoTable. With that error,
// it returns the table that may have been meant, if any: for page_views, that of the queue page-views.
// The result is as if only the tables of the visible queues existed. With nil, all are visible.
func (m *Manager) LoadTable(
	ctx context.Context, tenant record.TenantID, name string, visible func(queue string) bool,
) (sinkstate.Table, []byte, error) {
	tables, err := m.tablesOf(tenant)
	if err != nil {
		return sinkstate.Table{}, nil, err
	}
	return tables.LoadTable(ctx, name, visible)
}

// DropDays carries out a request that is valid. It fails with ErrNoTable if the request names a
// queue without a table; other failures are in the response.
func (m *Manager) DropDays(
	ctx context.Context, tenant record.TenantID, req protocol.DropRequest,
) (protocol.DropResponse, error) {
	tables, err := m.tablesOf(tenant)
	if err != nil {
		return protocol.DropResponse{}, err
	}
	return tables.DropDays(ctx, req)
}

// FillStatus describes the fill of a queue's table. With count, it also counts the files that lack a
// column, from a UTC date on. from may be empty.
func (m *Manager) FillStatus(
	ctx context.Context, tenant record.TenantID, queue, from string, count bool,
) (protocol.FillResponse, error) {
	tables, err := m.tablesOf(tenant)
	if err != nil {
		return table.WithoutTables(queue), nil //nolint:nilerr // the response has the reason
	}
	return tables.FillStatus(ctx, queue, from, count)
}

// Fill carries out a request that is valid. It may fail with a sinkstate.Refusal.
func (m *Manager) Fill(
	ctx context.Context, tenant record.TenantID, req protocol.FillRequest,
) (protocol.FillResponse, error) {
	tables, err := m.tablesOf(tenant)
	if err != nil {
		resp := table.WithoutTables(req.Queue)
		return resp, sinkstate.Refusal(resp.Refusal)
	}
	return tables.Fill(ctx, req)
}

func (m *Manager) tablesOf(tenant record.TenantID) (*table.Set, error) {
	supervisor := m.supervisor(tenant)
	if supervisor == nil || !supervisor.opts.Config.Iceberg {
		return nil, sinkstate.ErrNoIceberg
	}
	return supervisor.current().tables, nil
}
