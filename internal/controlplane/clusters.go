package controlplane

import (
	"bytes"
	"cmp"
	"io"
	"net/http"
	"net/url"
	"slices"

	"github.com/google/uuid"

	"queen/broker/api"
	"queen/broker/protocol"
	"queen/broker/service"
	"queen/stages/record"
)

// maxClusters limits the clusters of a tenant, so that a single KV batch can start the purge of all
// of them.
const maxClusters = 100

func clusterKeys(c protocol.Cluster) (string, []string) {
	return c.ID, []string{bySlug + c.Slug, byBrokerTenant + c.BrokerTenant.String(), byOwner + c.TenantID + "/" + c.ID}
}

func newClusterInfo(t *protocol.Tenant, c *protocol.Cluster) *protocol.ClusterInfo {
	return &protocol.ClusterInfo{Cluster: *c, TenantSlug: t.Slug, EffectiveStatus: effectiveStatus(t.Status, c.Status)}
}

func checkNotDeleting(c *protocol.ClusterInfo) error {
	if c.EffectiveStatus == protocol.StatusDeleting {
		return protocol.ProxyDeleting.Errorf("cluster %s or its tenant is being deleted", c.Slug)
	}
	return nil
}

// HasCluster reports whether a cluster has this slug.
func (s *Store) HasCluster(slug string) (found bool, err error) {
	err = s.view(func(tx *transaction) error {
		c, err := clusters.lookup(tx, bySlug+slug)
		found = c != nil
		return err
	})
	return found, err
}

// cluster calls transaction.cluster in a new read-only transaction.
func (s *Store) cluster(ref string) (c *protocol.ClusterInfo, err error) {
	err = s.view(func(tx *transaction) error {
		c, err = tx.cluster(ref)
		return err
	})
	return c, err
}

// cluster returns the cluster with this ID or slug, or fails with cluster_unknown.
func (tx *transaction) cluster(ref string) (*protocol.ClusterInfo, error) {
	c, err := clusters.find(tx, ref)
	if err != nil || c == nil {
		return nil, cmp.Or(err, protocol.ProxyClusterUnknown.Errorf("no cluster has the slug or ID %.64q", ref))
	}
	return tx.clusterInfo(c)
}

func (tx *transaction) clusterInfo(c *protocol.Cluster) (*protocol.ClusterInfo, error) {
	t, err := tenants.mustGet(tx, c.TenantID)
	if err != nil {
		return nil, err
	}
	return newClusterInfo(t, c), nil
}

func (tx *transaction) createCluster(t *protocol.Tenant, req protocol.ClusterRequest) (*protocol.ClusterInfo, error) {
	if err := checkSlug("cluster", req.Slug); err != nil {
		return nil, err
	}
	if t.Status == protocol.StatusDeleting {
		return nil, protocol.ProxyDeleting.Errorf("tenant %s is being deleted", t.Slug)
	}
	if other, err := clusters.lookup(tx, bySlug+req.Slug); err != nil || other != nil {
		return nil, cmp.Or(err, protocol.ProxyConflict.Errorf("cluster %s already exists", req.Slug))
	}
	if owned, err := clusters.ownedBy(tx, t.ID, maxClusters); err != nil || len(owned) == maxClusters {
		return nil, cmp.Or(err, protocol.ProxyConflict.Errorf("tenant %s has the maximum of %d clusters",
			t.Slug, maxClusters))
	}

	brokerTenant, err := tx.unusedBrokerTenant(cmp.Or(req.BrokerTenant, uuid.NewString()))
	if err != nil {
		return nil, err
	}
	c := &protocol.Cluster{
		ID:           newID(),
		TenantID:     t.ID,
		BrokerTenant: brokerTenant,
		Slug:         req.Slug,
		Status:       protocol.StatusActive,
		CreatedAt:    tx.now(),
	}
	return newClusterInfo(t, c), clusters.put(tx, c)
}

// unusedBrokerTenant parses a UUID, and fails unless a new cluster may use that broker tenant.
func (tx *transaction) unusedBrokerTenant(text string) (record.TenantID, error) {
	id, err := record.ParseTenantID(text)
	if err != nil {
		return id, protocol.ProxyInvalid.Errorf("broker_tenant_uuid is not a UUID")
	}
	if id.IsReserved() {
		return id, protocol.ProxySystemTenant.Errorf("broker tenant %s is reserved", id)
	}

	if other, err := clusters.lookup(tx, byBrokerTenant+id.String()); err != nil || other != nil {
		return id, cmp.Or(err, protocol.ProxyConflict.Errorf("broker tenant %s belongs to another cluster", id))
	}
	if purged, err := tombstones.get(tx, id.String()); err != nil || purged != nil {
		return id, cmp.Or(err, protocol.ProxyConflict.Errorf("broker tenant %s was purged and cannot be used again",
			id))
	}
	return id, nil
}

// ownerOf returns the tenant that req names. It creates a tenant that tenant_slug names and that is
// missing, in the same transaction as the cluster, so a rejected cluster leaves no tenant behind.
func (tx *transaction) ownerOf(req protocol.ClusterRequest) (t *protocol.Tenant, created bool, err error) {
	if req.TenantID != "" {
		t, err = tx.tenant(req.TenantID)
		return t, false, err
	}
	if err := checkSlug("tenant", req.TenantSlug); err != nil {
		return nil, false, err
	}
	if t, err = tenants.lookup(tx, bySlug+req.TenantSlug); err != nil || t != nil {
		return t, false, err
	}
	t, err = tx.createTenant(protocol.TenantRequest{Slug: req.TenantSlug})
	return t, true, err
}

func (h *handler) handleCreateCluster(w http.ResponseWriter, r *request) error {
	var req protocol.ClusterRequest
	if err := r.decode(&req); err != nil {
		return err
	}
	if (req.TenantID == "") == (req.TenantSlug == "") {
		return protocol.ProxyInvalid.Errorf("send either tenant_id, for a tenant that exists, " +
			"or tenant_slug, to create the tenant if it is missing")
	}

	var c *protocol.ClusterInfo
	var tenantIsNew bool
	err := h.store.create(r.Context(), func(tx *transaction) (err error) {
		var t *protocol.Tenant
		if t, tenantIsNew, err = tx.ownerOf(req); err != nil {
			return err
		}
		c, err = tx.createCluster(t, req)
		return err
	})
	if err != nil {
		return err
	}

	if tenantIsNew {
		h.logChange(r).Str("tenant", c.TenantSlug).Msg("tenant created")
	}
	h.logChange(r).Str("tenant", c.TenantSlug).Str("cluster", c.Slug).Stringer("broker_tenant", c.BrokerTenant).
		Msg("cluster created")
	return writeJSON(w, http.StatusCreated, c)
}

func (h *handler) handleListClusters(w http.ResponseWriter, r *request) (err error) {
	list := protocol.ClusterList{Clusters: []*protocol.ClusterInfo{}}
	list.Next, err = clusters.page(h.store, r, func(tx *transaction, c *protocol.Cluster) error {
		info, err := tx.clusterInfo(c)
		list.Clusters = append(list.Clusters, info)
		return err
	})
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, list)
}

func (h *handler) handleGetCluster(w http.ResponseWriter, r *request) error {
	c, err := h.store.cluster(r.ref)
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, c)
}

func (h *handler) handleClusterStatus(w http.ResponseWriter, r *request) error {
	status, err := r.decodeStatus(protocol.StatusActive, protocol.StatusPushBlocked, protocol.StatusSuspended,
		protocol.StatusDeleting)
	if err != nil {
		return err
	}

	var c *protocol.ClusterInfo
	err = h.store.update(r.Context(), func(tx *transaction) (err error) {
		if c, err = tx.cluster(r.ref); err != nil || c.Status == status {
			return err
		}

		c.Status = status
		if c, err = tx.clusterInfo(&c.Cluster); err != nil {
			return err
		}
		return clusters.put(tx, &c.Cluster)
	})
	if err != nil {
		return err
	}

	h.logChange(r).Str("cluster", c.Slug).Str("status", string(status)).Msg("cluster status set")
	return writeJSON(w, http.StatusOK, c)
}

func (h *handler) handleQueues(w http.ResponseWriter, r *request) error {
	c, err := h.store.cluster(r.ref)
	if err != nil {
		return err
	}
	h.forward(w, r, c, protocol.QueuesPath)
	return nil
}

func (h *handler) handleConfigure(w http.ResponseWriter, r *request) error {
	c, err := h.store.cluster(r.ref)
	if err != nil {
		return err
	}
	if err := checkNotDeleting(c); err != nil {
		return err
	}
	h.forward(w, r, c, protocol.ConfigurePath)
	return nil
}

// forward passes a request to a route of the broker, on behalf of a cluster.
func (h *handler) forward(w http.ResponseWriter, r *request, c *protocol.ClusterInfo, path string) {
	forwarded := r.WithContext(api.WithPrincipal(r.Context(), service.Principal{
		Tenant:  h.store.brokerTenant(&c.Cluster),
		Subject: subject,
		Levels:  []service.Access{service.AccessAdmin},
	}))
	forwarded.URL = &url.URL{Path: path, RawQuery: r.URL.RawQuery}
	forwarded.Body = io.NopCloser(bytes.NewReader(r.body))
	h.broker.ServeHTTP(w, forwarded)
}

// effectiveStatus returns the more restricted of two statuses. A status that only a newer build
// knows counts as suspended.
func effectiveStatus(tenant, cluster protocol.Status) protocol.Status {
	if tenant == protocol.StatusGrace {
		tenant = protocol.StatusPushBlocked
	}
	switch {
	case tenant == protocol.StatusDeleting || cluster == protocol.StatusDeleting:
		return protocol.StatusDeleting
	case !tenant.Serving() || !cluster.Serving():
		return protocol.StatusSuspended
	case tenant == protocol.StatusPushBlocked || cluster == protocol.StatusPushBlocked:
		return protocol.StatusPushBlocked
	}
	return protocol.StatusActive
}

// decodeStatus parses a StatusRequest.
func (r *request) decodeStatus(allowed ...protocol.Status) (protocol.Status, error) {
	var req protocol.StatusRequest
	if err := r.decode(&req); err != nil {
		return "", err
	}
	if !slices.Contains(allowed, req.Status) {
		return "", protocol.ProxyInvalid.Errorf("status must be one of %v", allowed)
	}
	return req.Status, nil
}
