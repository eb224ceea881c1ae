package controlplane

import (
	"context"

	"queen/broker/protocol"
	"queen/internal/config"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// changeRegistrations adds the writes that apply change to a tenant's registrations.
//
// A registration tells the broker which queues a sink covers, so that retention and deletes wait
// for the sink. The KV batch that writes a sink's row also registers the sink, even if the sink is
// disabled. The batch that deletes the row unregisters the sink.
//
// If new settings turn out to be unusable, the old sink keeps running. So new
// settings at first only add queues to the registration, and SinkStarted removes the old queues
// later.

func (tx *transaction) changeRegistrations(
	tenant record.TenantID, change func(sinkstate.Registrations) sinkstate.Registrations,
) error {
	ops, err := tx.reader.RegistrationOps(tenant, change)
	tx.writes = append(tx.writes, ops...)
	return err
}

// register adds the queues of spec to the tenant's registration. If replace is set, it also removes
// all other queues.
func (tx *transaction) register(tenant record.TenantID, spec sinkapi.SinkSpec, replace bool) error {
	return tx.changeRegistrations(tenant, func(rs sinkstate.Registrations) sinkstate.Registrations {
		if replace {
			return rs.Replace(spec, tx.reader.SafeTime()+1)
		}
		return rs.Add(spec, tx.reader.SafeTime()+1)
	})
}

// checkSinkName rejects settings with another name than the tenant's sink has. A tenant has one sink,
// so a new name would abandon the records that the old name has not mirrored yet. The exception is a
// new name for the same lake before the first commit, which counts as a correction. storedLake is
// the lake in the previous settings, to which the sink may be about to move.
func (tx *transaction) checkSinkName(tenant record.TenantID, spec sinkapi.SinkSpec, storedLake string) error {
	registered, err := tx.reader.Registrations(tenant)
	if err != nil || len(registered) == 0 || registered[0].Name == spec.Name {
		return err
	}
	current := registered[0]
	committed, err := tx.reader.HasCommitted(tenant, current.Name)
	if committed || current.Lake != spec.Lake || storedLake != spec.Lake {
		return protocol.ProxyConflict.Errorf(
			"sink: the tenant's sink is named %q: keep that name, also for a new bucket or "+
				"prefix; or DELETE the sink, and start one with a new name and a new prefix "+
				"(retention does not wait in between)", current.Name)
	}
	return err
}

func (tx *transaction) unregister(tenant record.TenantID) error {
	return tx.changeRegistrations(tenant, func(sinkstate.Registrations) sinkstate.Registrations { return nil })
}

// sinkOf returns the sink of a broker tenant, or nil.
func (tx *transaction) sinkOf(tenant record.TenantID) (*sinkRow, error) {
	c, err := clusters.lookup(tx, byBrokerTenant+tenant.String())
	if c == nil {
		return nil, err
	}
	return sinks.get(tx, c.ID)
}

// SinkStarted is called once a tenant's sink runs with cfg. It unregisters the queues that only
// earlier settings selected. It does nothing if the settings have changed again since updatedAt.
func (s *Store) SinkStarted(ctx context.Context, cfg *config.Sink, updatedAt int64) error {
	return s.update(ctx, func(tx *transaction) error {
		row, err := tx.sinkOf(cfg.Tenant)
		if row == nil || int64(row.UpdatedAt) != updatedAt {
			return err
		}
		return tx.changeRegistrations(cfg.Tenant, func(rs sinkstate.Registrations) sinkstate.Registrations {
			return rs.Replace(cfg.Spec(), row.UpdatedAt)
		})
	})
}
