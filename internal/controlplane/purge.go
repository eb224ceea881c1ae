package controlplane

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"queen/broker"
	"queen/broker/protocol"
	"queen/internal/base/retry"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

const (
	sweepInterval = 5 * time.Second
	// keysPerDelete is how many API keys one KV batch deletes. Each key takes three operations.
	keysPerDelete = 64
)

// tombstone marks a broker tenant whose data must be removed. The tombstone is written before
// anything is removed. Data can still arrive at any later time, from a request that was admitted
// earlier or from a node that is behind. So a tombstone is never deleted.
type tombstone struct {
	BrokerTenant record.TenantID `json:"broker_tenant"`
}

func (t tombstone) keys() (string, []string) { return t.BrokerTenant.String(), nil }

// deletingTenant returns a tenant and its clusters, or fails with not_deleting.
func (tx *transaction) deletingTenant(ref string) (*protocol.Tenant, []*protocol.Cluster, error) {
	t, err := tx.tenant(ref)
	if err != nil {
		return nil, nil, err
	}
	if t.Status != protocol.StatusDeleting {
		return nil, nil, protocol.ProxyNotDeleting.Errorf("tenant %s is %s: set its status to deleting first",
			t.Slug, t.Status)
	}
	owned, err := clusters.ownedBy(tx, t.ID, maxClusters)
	return t, owned, err
}

// checkMirrored returns an error if the lake of one of a tenant's clusters lacks records. The status
// deleting stops the sinks, so this is usual for a tenant that was in use. checkMirrored reads every
// queue of the tenant, which is too much work for a transaction, so its result goes to startPurge.
func (s *Store) checkMirrored(ctx context.Context, ref string) error {
	if err := s.opts.Broker.CatchUp(ctx); err != nil {
		return err
	}

	var t *protocol.Tenant
	var mirrored []*protocol.Cluster
	err := s.view(func(tx *transaction) (err error) {
		var owned []*protocol.Cluster
		if t, owned, err = tx.deletingTenant(ref); err != nil {
			return err
		}
		for _, c := range owned {
			row, err := sinks.get(tx, c.ID)
			if err != nil {
				return err
			}
			if row != nil {
				mirrored = append(mirrored, c)
			}
		}
		return nil
	})
	if err != nil {
		return err
	}

	var behind []string
	var first *broker.UnmirroredError
	for _, c := range mirrored {
		err := s.checkClusterMirrored(ctx, c.BrokerTenant)
		unmirrored, isBehind := errors.AsType[*broker.UnmirroredError](err)
		if isBehind {
			behind = append(behind, c.Slug)
			first = cmp.Or(first, unmirrored)
		} else if err != nil {
			return err
		}
	}
	if first == nil {
		return nil
	}
	return protocol.ProxyConflict.Errorf("nothing was deleted, because for %s, %s. To keep them: %s. "+
		"To lose them, add ?abandon=true (in a command, --abandon)",
		behind[0], first, purgeAdvice(t.Slug, behind, first.Steps))
}

// checkClusterMirrored returns a *broker.UnmirroredError if the stopped sink of a cluster owes records.
func (s *Store) checkClusterMirrored(ctx context.Context, tenant record.TenantID) error {
	registered, err := s.opts.Broker.State().Registrations(tenant)
	if err != nil || len(registered) == 0 {
		return err
	}
	_, err = s.opts.Broker.PrepareUnregister(ctx, broker.Unregistration{
		Tenant: tenant,
		Sink:   registered[0].Name,
		Change: func(sinkstate.Registrations) sinkstate.Registrations { return nil },
	})
	return err
}

// purgeAdvice lists the steps that mirror the first of the clusters that are behind. more has the steps
// that its queues need.
func purgeAdvice(account string, behind, more []string) string {
	start := fmt.Sprintf("let the sink run without new pushes (`queen tenant status %[1]s push_blocked` "+
		"and `queen tenant status %[2]s grace --account`); enable it (`queen tenant sink set %[1]s enabled=true`)",
		behind[0], account)
	steps := slices.Concat([]string{start}, more, []string{"run `queen sink flush` with an API key of " + behind[0]})
	if len(behind) > 1 {
		steps = append(steps, "do the same for "+strings.Join(behind[1:], ", "))
	}
	return strings.Join(steps, "; ") + "; and set the account to deleting again"
}

// startPurge removes a tenant's sinks and writes the tombstones of its clusters. From then on, the
// tenant's status cannot change. refusal is the result of checkMirrored, or nil to abandon the
// records. It does not stop a purge that has started, perhaps by a concurrent request.
func (tx *transaction) startPurge(t *protocol.Tenant, owned []*protocol.Cluster, refusal error) error {
	if t.Purge != "" {
		return nil
	}
	if refusal != nil {
		return refusal
	}

	for _, c := range owned {
		if c.BrokerTenant == record.DefaultTenant {
			continue
		}
		sinks.delete(tx, &sinkRow{ClusterID: c.ID})
		if err := tombstones.put(tx, &tombstone{BrokerTenant: c.BrokerTenant}); err != nil {
			return err
		}
	}

	t.Purge = protocol.PurgeStarted
	return tenants.put(tx, t)
}

// finishPurge records that a tenant has no data, unless the tenant was deleted in the meantime.
func (tx *transaction) finishPurge(tenantID string) error {
	t, err := tenants.get(tx, tenantID)
	if err != nil || t == nil || t.Purge == protocol.PurgeDone {
		return err
	}
	t.Purge = protocol.PurgeDone
	return tenants.put(tx, t)
}

func (h *handler) handlePurge(w http.ResponseWriter, r *request) error {
	abandon, err := r.flag("abandon")
	if err != nil {
		return err
	}
	var refusal error
	if !abandon {
		refusal = h.store.checkMirrored(r.Context(), r.ref)
	}

	var t *protocol.Tenant
	var owned []*protocol.Cluster
	var first bool
	err = h.store.update(r.Context(), func(tx *transaction) (err error) {
		if t, owned, err = tx.deletingTenant(r.ref); err != nil {
			return err
		}
		for _, c := range owned {
			if err := h.store.checkNotSystem(c); err != nil {
				return err
			}
		}

		first = t.Purge == ""
		return tx.startPurge(t, owned, refusal)
	})
	if err != nil {
		return err
	}
	if first {
		h.logChange(r).Str("tenant", t.Slug).Bool("abandon", abandon).Msg("tenant purge started")
	}

	for _, c := range owned {
		switch done, err := h.store.opts.Broker.PurgeTenant(r.Context(), c.BrokerTenant); {
		case errors.Is(err, broker.ErrSinkActive):
			return writeJSON(w, http.StatusOK, protocol.PurgeResponse{Tenant: t.Slug, WaitingForSink: c.Slug})
		case err != nil:
			return err
		case !done:
			return writeJSON(w, http.StatusOK, protocol.PurgeResponse{Tenant: t.Slug})
		}
	}

	if err := h.store.update(r.Context(), func(tx *transaction) error { return tx.finishPurge(t.ID) }); err != nil {
		return err
	}
	h.logChange(r).Str("tenant", t.Slug).Msg("tenant purged")
	return writeJSON(w, http.StatusOK, protocol.PurgeResponse{Tenant: t.Slug, Done: true})
}

func (h *handler) handleDeleteTenant(w http.ResponseWriter, r *request) error {
	force, err := r.flag("force")
	if err != nil {
		return err
	}
	abandon, err := r.flag("abandon")
	if err != nil {
		return err
	}
	var refusal error
	if !abandon {
		refusal = h.store.checkMirrored(r.Context(), r.ref)
	}

	var t *protocol.Tenant
	err = h.store.update(r.Context(), func(tx *transaction) (err error) {
		var owned []*protocol.Cluster
		if t, owned, err = tx.deletingTenant(r.ref); err != nil {
			return err
		}
		if t.Purge != protocol.PurgeDone && !force {
			return protocol.ProxyNotPurged.Errorf(
				"tenant %s is not purged: repeat POST tenants/%[1]s/purge until it is done, "+
					"or add ?force=true to purge it in the background", t.Slug)
		}
		return tx.startPurge(t, owned, refusal)
	})

	for done := false; err == nil && !done; {
		err = h.store.update(r.Context(), func(tx *transaction) (err error) {
			done, err = tx.deleteTenantRows(t.ID)
			return err
		})
	}
	if err != nil {
		return err
	}

	h.logChange(r).Str("tenant", t.Slug).Bool("force", force).Bool("abandon", abandon).Msg("tenant deleted")
	return writeJSON(w, http.StatusOK, protocol.DeleteResponse{ID: t.ID, Deleted: true})
}

// deleteTenantRows deletes some rows of a tenant, and reports whether none are left. Keys are
// deleted before their cluster, and clusters before their tenant, so an interrupted delete can be
// repeated.
func (tx *transaction) deleteTenantRows(tenantID string) (done bool, err error) {
	t, err := tenants.get(tx, tenantID)
	if err != nil || t == nil {
		return true, err
	}

	owned, err := clusters.ownedBy(tx, t.ID, 1)
	if err != nil {
		return false, err
	}
	if len(owned) == 0 {
		tenants.delete(tx, t)
		return true, nil
	}

	keys, err := apiKeys.ownedBy(tx, owned[0].ID, keysPerDelete)
	if err != nil {
		return false, err
	}
	for _, key := range keys {
		apiKeys.delete(tx, key)
	}
	if len(keys) < keysPerDelete {
		clusters.delete(tx, owned[0])
	}
	return false, nil
}

// RunSweeper removes the data of purged tenants until ctx ends: data that a purge has not reached,
// and data that was written after the purge. The sweeper runs on every node that has the proxy on,
// because the leader may have the proxy off.
func (s *Store) RunSweeper(ctx context.Context) {
	for range retry.Ticks(ctx, sweepInterval) {
		if err := s.Sweep(ctx); err != nil && !isTransient(err) {
			s.opts.Log.Error().Err(err).Msg("removing the data of purged tenants failed, retrying")
		}
	}
}

// Sweep is one round of RunSweeper. Tenants take turns, so that a large tenant does not hold up the
// others. A tenant whose sink has not stopped yet is skipped.
func (s *Store) Sweep(ctx context.Context) error {
	purged, err := tombstones.all(s)
	if err != nil {
		return err
	}

	for len(purged) > 0 {
		t := purged[0]
		purged = purged[1:]
		switch done, err := s.opts.Broker.PurgeTenant(ctx, t.BrokerTenant); {
		case errors.Is(err, broker.ErrSinkActive):
		case err != nil:
			return err
		case !done:
			purged = append(purged, t)
		}
	}
	return nil
}
