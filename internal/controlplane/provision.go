package controlplane

import (
	"cmp"
	"net/http"

	"queen/broker/protocol"
)

// provision creates a tenant, a cluster and a key.
func (tx *transaction) provision(req protocol.ProvisionRequest) (resp protocol.ProvisionResponse, err error) {
	resp.Tenant, err = tx.createTenant(protocol.TenantRequest{Slug: req.TenantSlug, Name: req.TenantName})
	if err != nil {
		return resp, err
	}
	cluster := protocol.ClusterRequest{Slug: req.ClusterSlug, BrokerTenant: req.BrokerTenant}
	if resp.Cluster, err = tx.createCluster(resp.Tenant, cluster); err != nil {
		return resp, err
	}
	resp.Key, err = tx.createKey(resp.Cluster, protocol.KeyRequest{
		Name: req.KeyName, Scopes: req.Scopes, KeyHash: req.KeyHash,
	})
	return resp, err
}

// bootstrap is like provision, but creates nothing if the tenant and its cluster exist.
func (tx *transaction) bootstrap(req protocol.ProvisionRequest) (protocol.ProvisionResponse, error) {
	t, err := tenants.lookup(tx, bySlug+req.TenantSlug)
	if err != nil {
		return protocol.ProvisionResponse{}, err
	}
	c, err := clusters.lookup(tx, bySlug+req.ClusterSlug)
	if err != nil {
		return protocol.ProvisionResponse{}, err
	}
	if t == nil || c == nil || c.TenantID != t.ID {
		return tx.provision(req)
	}
	info := newClusterInfo(t, c)
	return protocol.ProvisionResponse{Tenant: t, Cluster: info}, checkNotDeleting(info)
}

func (h *handler) handleProvision(w http.ResponseWriter, r *request) error {
	return h.provision(w, r, (*transaction).provision)
}

func (h *handler) handleBootstrap(w http.ResponseWriter, r *request) error {
	return h.provision(w, r, (*transaction).bootstrap)
}

func (h *handler) provision(
	w http.ResponseWriter, r *request,
	create func(*transaction, protocol.ProvisionRequest) (protocol.ProvisionResponse, error),
) error {
	var req protocol.ProvisionRequest
	if err := r.decode(&req); err != nil {
		return err
	}
	req.ClusterSlug = cmp.Or(req.ClusterSlug, req.TenantSlug)
	if req.Scopes == nil {
		req.Scopes = protocol.AllScopes()
	}

	var resp protocol.ProvisionResponse
	err := h.store.create(r.Context(), func(tx *transaction) (err error) {
		resp, err = create(tx, req)
		return err
	})
	if err != nil {
		return err
	}
	if resp.Key == nil {
		return writeJSON(w, http.StatusOK, resp)
	}

	h.logChange(r).Str("tenant", resp.Tenant.Slug).Str("cluster", resp.Cluster.Slug).
		Stringer("broker_tenant", resp.Cluster.BrokerTenant).Str("key_id", resp.Key.ID).Msg("tenant provisioned")
	return writeJSON(w, http.StatusCreated, resp)
}
