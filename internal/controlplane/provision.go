package controlplane

import (
	"cmp"
	"net/http"
)

// ProvisionRequest is the body of POST provision and POST bootstrap. See TenantRequest,
// ClusterRequest and KeyRequest for the fields.
type ProvisionRequest struct {
	TenantSlug   string  `json:"tenant_slug"`
	TenantName   string  `json:"tenant_name,omitempty"`
	ClusterSlug  string  `json:"cluster_slug,omitempty"` // default: TenantSlug
	BrokerTenant string  `json:"broker_tenant_uuid,omitempty"`
	KeyName      string  `json:"key_name,omitempty"`
	KeyHash      string  `json:"key_hash,omitempty"`
	Scopes       []Scope `json:"scopes,omitempty"` // default: all
}

// ProvisionResponse is the response to POST provision and POST bootstrap.
type ProvisionResponse struct {
	Tenant  *Tenant      `json:"tenant"`
	Cluster *ClusterInfo `json:"cluster"`
	Key     *CreatedKey  `json:"key,omitempty"` // nil if bootstrap created nothing
}

// provision creates a tenant, a cluster and a key.
func (tx *transaction) provision(req ProvisionRequest) (resp ProvisionResponse, err error) {
	if resp.Tenant, err = tx.createTenant(TenantRequest{Slug: req.TenantSlug, Name: req.TenantName}); err != nil {
		return resp, err
	}
	cluster := ClusterRequest{Slug: req.ClusterSlug, BrokerTenant: req.BrokerTenant}
	if resp.Cluster, err = tx.createCluster(resp.Tenant, cluster); err != nil {
		return resp, err
	}
	resp.Key, err = tx.createKey(resp.Cluster, KeyRequest{Name: req.KeyName, Scopes: req.Scopes, KeyHash: req.KeyHash})
	return resp, err
}

// bootstrap is like provision, but creates nothing if the tenant and its cluster exist.
func (tx *transaction) bootstrap(req ProvisionRequest) (ProvisionResponse, error) {
	t, err := tenants.lookup(tx, bySlug+req.TenantSlug)
	if err != nil {
		return ProvisionResponse{}, err
	}
	c, err := clusters.lookup(tx, bySlug+req.ClusterSlug)
	if err != nil {
		return ProvisionResponse{}, err
	}
	if t == nil || c == nil || c.TenantID != t.ID {
		return tx.provision(req)
	}
	info := newClusterInfo(t, c)
	return ProvisionResponse{Tenant: t, Cluster: info}, info.checkNotDeleting()
}

func (h *handler) handleProvision(w http.ResponseWriter, r *request) error {
	return h.provision(w, r, (*transaction).provision)
}

func (h *handler) handleBootstrap(w http.ResponseWriter, r *request) error {
	return h.provision(w, r, (*transaction).bootstrap)
}

func (h *handler) provision(
	w http.ResponseWriter, r *request, create func(*transaction, ProvisionRequest) (ProvisionResponse, error),
) error {
	var req ProvisionRequest
	if err := r.decode(&req); err != nil {
		return err
	}
	req.ClusterSlug = cmp.Or(req.ClusterSlug, req.TenantSlug)
	if req.Scopes == nil {
		req.Scopes = AllScopes()
	}

	var resp ProvisionResponse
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
