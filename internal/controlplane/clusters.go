package controlplane

import (
	"bytes"
	"cmp"
	"io"
	"net/http"
	"net/url"

	"github.com/google/uuid"

	"queen/broker/api"
	"queen/broker/service"
	"queen/stages/record"
)

// maxClusters limits the clusters of a tenant, so that a single KV batch can start the purge of all
// of them.
const maxClusters = 100

// Cluster is the stored form of a cluster: a set of queues and KV entries that a tenant owns. This
// is not the raft cluster. The broker knows each such set as a tenant of its own, here called the
// broker tenant.
type Cluster struct {
	ID       string `json:"id"`
	TenantID string `json:"tenant_id"`
	// BrokerTenant identifies the cluster in the broker, in metrics and in object keys.
	BrokerTenant record.TenantID `json:"broker_tenant_uuid"`
	Slug         string          `json:"slug"` // unique among the clusters of all tenants
	Status       Status          `json:"status"`
	Quotas       Quotas          `json:"quotas,omitzero"`
	CreatedAt    string          `json:"created_at"`
}

func (c Cluster) keys() (string, []string) {
	return c.ID, []string{bySlug + c.Slug, byBrokerTenant + c.BrokerTenant.String(), byOwner + c.TenantID + "/" + c.ID}
}

// ClusterInfo is a cluster as it is returned.
type ClusterInfo struct {
	Cluster
	TenantSlug string `json:"tenant_slug"`
	// EffectiveStatus is the cluster's own status or its tenant's status, whichever is more
	// restricted.
	EffectiveStatus Status `json:"effective_status"`
}

func newClusterInfo(t *Tenant, c *Cluster) *ClusterInfo {
	return &ClusterInfo{Cluster: *c, TenantSlug: t.Slug, EffectiveStatus: effectiveStatus(t.Status, c.Status)}
}

func (c *ClusterInfo) checkNotDeleting() error {
	if c.EffectiveStatus == StatusDeleting {
		return CodeDeleting.Errorf("cluster %s or its tenant is being deleted", c.Slug)
	}
	return nil
}

// ClusterRequest is the body of POST clusters. It has either tenant_id or tenant_slug.
type ClusterRequest struct {
	TenantID   string `json:"tenant_id,omitempty"`   // the ID or slug of a tenant that exists
	TenantSlug string `json:"tenant_slug,omitempty"` // the slug of a tenant, which is created if it is missing
	Slug       string `json:"slug"`
	// BrokerTenant gives the cluster the queues of an existing broker tenant. Default: a new UUID.
	BrokerTenant string `json:"broker_tenant_uuid,omitempty"`
}

// ClusterList is the response to GET clusters.
type ClusterList struct {
	Clusters []*ClusterInfo `json:"clusters"`
	// Next is set if there are more clusters. Pass it as the query parameter "after" to get the
	// next page.
	Next string `json:"next,omitempty"`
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
func (s *Store) cluster(ref string) (c *ClusterInfo, err error) {
	err = s.view(func(tx *transaction) error {
		c, err = tx.cluster(ref)
		return err
	})
	return c, err
}

// cluster returns the cluster with this ID or slug, or fails with cluster_unknown.
func (tx *transaction) cluster(ref string) (*ClusterInfo, error) {
	c, err := clusters.find(tx, ref)
	if err != nil || c == nil {
		return nil, cmp.Or(err, CodeClusterUnknown.Errorf("no cluster has the slug or ID %.64q", ref))
	}
	return tx.clusterInfo(c)
}

func (tx *transaction) clusterInfo(c *Cluster) (*ClusterInfo, error) {
	t, err := tenants.mustGet(tx, c.TenantID)
	if err != nil {
		return nil, err
	}
	return newClusterInfo(t, c), nil
}

func (tx *transaction) createCluster(t *Tenant, req ClusterRequest) (*ClusterInfo, error) {
	if err := checkSlug("cluster", req.Slug); err != nil {
		return nil, err
	}
	if t.Status == StatusDeleting {
		return nil, CodeDeleting.Errorf("tenant %s is being deleted", t.Slug)
	}
	if other, err := clusters.lookup(tx, bySlug+req.Slug); err != nil || other != nil {
		return nil, cmp.Or(err, CodeConflict.Errorf("cluster %s already exists", req.Slug))
	}
	if owned, err := clusters.ownedBy(tx, t.ID, maxClusters); err != nil || len(owned) == maxClusters {
		return nil, cmp.Or(err, CodeConflict.Errorf("tenant %s has the maximum of %d clusters", t.Slug, maxClusters))
	}

	brokerTenant, err := tx.unusedBrokerTenant(cmp.Or(req.BrokerTenant, uuid.NewString()))
	if err != nil {
		return nil, err
	}
	c := &Cluster{
		ID:           newID(),
		TenantID:     t.ID,
		BrokerTenant: brokerTenant,
		Slug:         req.Slug,
		Status:       StatusActive,
		CreatedAt:    tx.now(),
	}
	return newClusterInfo(t, c), clusters.put(tx, c)
}

// unusedBrokerTenant parses a UUID, and fails unless a new cluster may use that broker tenant.
func (tx *transaction) unusedBrokerTenant(text string) (record.TenantID, error) {
	id, err := record.ParseTenantID(text)
	if err != nil {
		return id, CodeInvalid.Errorf("broker_tenant_uuid is not a UUID")
	}
	if id == proxyTenant || id.String() == record.InternalTenant {
		return id, CodeSystemTenant.Errorf("broker tenant %s is reserved", id)
	}

	if other, err := clusters.lookup(tx, byBrokerTenant+id.String()); err != nil || other != nil {
		return id, cmp.Or(err, CodeConflict.Errorf("broker tenant %s belongs to another cluster", id))
	}
	if purged, err := tombstones.get(tx, id.String()); err != nil || purged != nil {
		return id, cmp.Or(err, CodeConflict.Errorf("broker tenant %s was purged and cannot be used again", id))
	}
	return id, nil
}

// ownerOf returns the tenant that req names. It creates a tenant that tenant_slug names and that is
// missing, in the same transaction as the cluster, so a rejected cluster leaves no tenant behind.
func (tx *transaction) ownerOf(req ClusterRequest) (t *Tenant, created bool, err error) {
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
	t, err = tx.createTenant(TenantRequest{Slug: req.TenantSlug})
	return t, true, err
}

func (h *handler) handleCreateCluster(w http.ResponseWriter, r *request) error {
	var req ClusterRequest
	if err := r.decode(&req); err != nil {
		return err
	}
	if (req.TenantID == "") == (req.TenantSlug == "") {
		return CodeInvalid.Errorf("send either tenant_id, for a tenant that exists, " +
			"or tenant_slug, to create the tenant if it is missing")
	}

	var c *ClusterInfo
	var tenantIsNew bool
	err := h.store.create(r.Context(), func(tx *transaction) (err error) {
		var t *Tenant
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
	list := ClusterList{Clusters: []*ClusterInfo{}}
	list.Next, err = clusters.page(h.store, r, func(tx *transaction, c *Cluster) error {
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
	status, err := r.decodeStatus(StatusActive, StatusPushBlocked, StatusSuspended, StatusDeleting)
	if err != nil {
		return err
	}

	var c *ClusterInfo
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
	h.forward(w, r, c, "/api/v1/resources/queues")
	return nil
}

func (h *handler) handleConfigure(w http.ResponseWriter, r *request) error {
	c, err := h.store.cluster(r.ref)
	if err != nil {
		return err
	}
	if err := c.checkNotDeleting(); err != nil {
		return err
	}
	h.forward(w, r, c, "/api/v1/configure")
	return nil
}

// forward passes a request to a route of the broker, on behalf of a cluster.
func (h *handler) forward(w http.ResponseWriter, r *request, c *ClusterInfo, path string) {
	forwarded := r.WithContext(api.WithPrincipal(r.Context(), service.Principal{
		Tenant:  h.store.brokerTenant(&c.Cluster).String(),
		Subject: subject,
		Levels:  []service.Access{service.AccessAdmin},
	}))
	forwarded.URL = &url.URL{Path: path, RawQuery: r.URL.RawQuery}
	forwarded.Body = io.NopCloser(bytes.NewReader(r.body))
	h.broker.ServeHTTP(w, forwarded)
}
