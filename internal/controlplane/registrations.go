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

// changeRegistrations adds the writes that apply change to a tenant's registrations.
//
// A registration tells the broker which queues a sink covers, so that retention and deletes wait
// for the sink. The KV batch that writes a sink's row also registers the sink, even if the sink is
// disabled. The batch that deletes the row unregisters the sink.
//
// If new settings turn out to be unusable, the old sink keeps running (contract B10). So new
// settings at first only add queues to the registration, and SinkStarted removes the old queues
// later.

func (tx *transaction) changeRegistrations(
	tenant uuid.UUID, change func(sinkapi.Registrations) sinkapi.Registrations,
) error {
	ops, err := tx.reader.RegistrationOps(tenant, change)
	tx.writes = append(tx.writes, ops...)
	return err
}

// register adds the queues of spec to the tenant's registration. For a queue that was not covered
// before, coverage begins at the timestamp since.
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

// SinkStarted is called once a tenant's sink runs with cfg. It unregisters the queues that only
// earlier settings selected. It does nothing if the settings have changed again since updatedAt.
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

// RepairRegistrations makes the registrations match the stored sinks, because an older build writes
// and deletes sinks without registering them. Once a call has succeeded after all nodes were
// upgraded, later calls do nothing.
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
	delete(tenants, defaultTenant) // the default tenant's sinks come from the nodes' settings, not from rows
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
