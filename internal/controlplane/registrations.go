package controlplane

import (
	"cmp"
	"context"

	"github.com/google/uuid"

	"queen/broker/command"
	"queen/internal/config"
	"queen/internal/secret"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// A sink is registered with the broker by the batch that writes its row, even if the sink is
// disabled, and unregistered by the batch that deletes the row. New settings only add coverage at
// first, because the old sink keeps running if the new settings turn out to be unusable (contract
// B10).

func (tx *transaction) changeRegistrations(
	tenant uuid.UUID, change func(sinkapi.Registrations) sinkapi.Registrations,
) error {
	ops, err := tx.reader.RegistrationOps(tenant, change)
	tx.writes = append(tx.writes, ops...)
	return err
}

// register covers the queues of a sink's settings. Newly covered queues are covered from the
// timestamp since.
func (tx *transaction) register(tenant uuid.UUID, spec sinkapi.SinkSpec, since record.Micros) error {
	return tx.changeRegistrations(tenant, func(rs sinkapi.Registrations) sinkapi.Registrations {
		return rs.Add(spec, since)
	})
}

func (tx *transaction) unregister(tenant uuid.UUID) error {
	return tx.changeRegistrations(tenant, func(sinkapi.Registrations) sinkapi.Registrations { return nil })
}

// sinkOf returns the sink of a broker tenant, or nil.
func (tx *transaction) sinkOf(tenant uuid.UUID) (*sinkRow, error) {
	c, err := clusters.lookup(tx, byBrokerTenant+tenant.String())
	if c == nil {
		return nil, err
	}
	return sinks.get(tx, c.ID)
}

// SinkStarted ends the coverage of a tenant's earlier settings, now that a sink runs with cfg. It
// does nothing if the settings have changed again since updatedAt.
func (s *Store) SinkStarted(ctx context.Context, cfg *config.Sink, updatedAt int64) error {
	tenant, err := uuid.Parse(cfg.Tenant)
	if err != nil {
		return err
	}
	return s.update(ctx, func(tx *transaction) error {
		row, err := tx.sinkOf(tenant)
		if row == nil || int64(row.UpdatedAt) != updatedAt {
			return err
		}
		return tx.changeRegistrations(tenant, func(rs sinkapi.Registrations) sinkapi.Registrations {
			return rs.Replace(cfg.Spec(), row.UpdatedAt)
		})
	})
}

// RepairRegistrations makes the registrations match the sinks that an older build has written or
// deleted. After one success in a raft cluster without older members, later calls do nothing.
func (s *Store) RepairRegistrations(ctx context.Context) error {
	if s.opts.Sink == nil || s.opts.SingleTenant || s.repaired.Load() {
		return nil
	}
	state := s.opts.Broker.State()
	upgraded := state.ClusterVersion() >= command.RegistrationVersion
	tenants := map[uuid.UUID]bool{}
	err := sinks.scan(s, func(_ *transaction, row *sinkRow) error {
		tenant, err := uuid.Parse(row.BrokerTenant)
		tenants[tenant] = true
		return err
	})
	if err != nil {
		return err
	}
	if err := state.ScanRegisteredTenants(func(tenant [16]byte) { tenants[tenant] = true }); err != nil {
		return err
	}
	delete(tenants, defaultTenant) // its sinks come from the settings of the nodes
	for tenant := range tenants {
		if err := s.update(ctx, func(tx *transaction) error { return s.repairRegistration(tx, tenant) }); err != nil {
			return err
		}
	}
	s.repaired.Store(upgraded)
	return nil
}

func (s *Store) repairRegistration(tx *transaction, tenant uuid.UUID) error {
	row, err := tx.sinkOf(tenant)
	if err != nil {
		return err
	}
	if row == nil {
		return tx.unregister(tenant)
	}
	cfg, err := s.opts.Sink.ForTenant(row.BrokerTenant, row.Config, secret.Mask)
	if err != nil {
		return nil // the status of the tenant's sink reports the error
	}
	since := row.UpdatedAt
	if registered, err := tx.reader.Registrations(tenant); err != nil {
		return err
	} else if len(registered) == 0 {
		since = cmp.Or(row.CreatedAt, since)
	}
	return tx.register(tenant, cfg.Spec(), since)
}
