package controlplane

import (
	"cmp"
	"context"

	"github.com/google/uuid"

	"queen/broker/command"
	"queen/internal/record"
	"queen/internal/secret"
	"queen/internal/sinkapi"
)

// A sink is registered with the broker by the batch that writes its row, whether it is enabled or
// not, and unregistered by the batch that deletes the row.

// register adds the registration of a sink's settings to the transaction. Queues that it did not
// cover before are covered from since on.
func (tx *transaction) register(tenant uuid.UUID, spec sinkapi.SinkSpec, since record.Micros) error {
	ops, err := tx.reader.RegistrationOps(tenant, func(rs sinkapi.Registrations) sinkapi.Registrations {
		return rs.Replace(spec, since)
	})
	tx.writes = append(tx.writes, ops...)
	return err
}

func (tx *transaction) unregister(tenant uuid.UUID) error {
	ops, err := tx.reader.RegistrationOps(tenant, func(sinkapi.Registrations) sinkapi.Registrations { return nil })
	tx.writes = append(tx.writes, ops...)
	return err
}

// RepairRegistrations makes the registrations match the sinks that an older build has written or
// deleted. Once it has succeeded in a cluster without such members, it does nothing.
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
	c, err := clusters.lookup(tx, byBrokerTenant+tenant.String())
	var row *sinkRow
	if c != nil {
		row, err = sinks.get(tx, c.ID)
	}
	if err != nil {
		return err
	}
	if row == nil {
		return tx.unregister(tenant)
	}
	cfg, err := s.opts.Sink.ForTenant(row.BrokerTenant, row.Config, secret.Mask)
	if err != nil {
		return nil // the status of the tenant's sink reports it
	}
	since := row.UpdatedAt
	if registered, err := tx.reader.Registrations(tenant); err != nil {
		return err
	} else if len(registered) == 0 {
		since = cmp.Or(row.CreatedAt, since)
	}
	return tx.register(tenant, cfg.Spec(), since)
}
