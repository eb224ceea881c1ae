package sink

import (
	"context"

	"queen/internal/sink/table"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// Erase asks the owner of a queue to check an erasure of the named records, which must not be empty. Nothing is changed
// before ConfirmErasure. If an erasure of the same records is running, Erase returns that one. It may fail with a
// sinkstate.Refusal.
func (m *Manager) Erase(
	ctx context.Context, tenant record.TenantID, queue string, named record.Runs, trimLog bool,
) (sinkstate.ErasureProgress, error) {
	tables, err := m.erasingTables(ctx, tenant)
	if err != nil {
		return sinkstate.ErasureProgress{}, err
	}
	return tables.Erase(ctx, queue, named, trimLog)
}

// ConfirmErasure lets the owner of a queue carry out the erasure with an ID. It may be repeated, and may fail with a
// sinkstate.Refusal.
func (m *Manager) ConfirmErasure(
	ctx context.Context, tenant record.TenantID, queue string, id record.Micros,
) (sinkstate.ErasureProgress, error) {
	tables, err := m.erasingTables(ctx, tenant)
	if err != nil {
		return sinkstate.ErasureProgress{}, err
	}
	return tables.ConfirmErasure(ctx, queue, id)
}

func (m *Manager) erasingTables(ctx context.Context, tenant record.TenantID) (*table.Set, error) {
	if tenant != record.DefaultTenant {
		return nil, sinkstate.Refusal("the records of a tenant cannot be erased, because Queen rewrites no file in a " +
			"tenant's bucket: copy the other records to a new queue, and then delete the old queue and its objects")
	}
	supervisor := m.supervisor(tenant)
	if supervisor == nil {
		return nil, sinkstate.Refusal("this node mirrors no queue, so it knows no lake to erase from: " +
			"ask a node with QUEEN_S3_QUEUES, or remove the records with the queue's retention")
	}

	s := supervisor.awaitCurrent(ctx)
	if !s.reachedBucket.Load() {
		return nil, sinkstate.Refusal("this node's sink has not reached its bucket yet: `queen status` says why")
	}
	return s.tables, nil
}
