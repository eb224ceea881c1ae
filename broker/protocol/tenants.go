package protocol

import (
	"encoding/json"

	"queen/internal/sinkstate"
	"queen/stages/record"
)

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

// ClusterInfo is a cluster as it is returned.
type ClusterInfo struct {
	Cluster
	TenantSlug string `json:"tenant_slug"`
	// EffectiveStatus is the cluster's own status or its tenant's status, whichever is more
	// restricted.
	EffectiveStatus Status `json:"effective_status"`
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

// ProxyError is an error of the control plane or the proxy.
type ProxyError struct {
	Code ProxyCode
	Text string
}

func (e *ProxyError) Error() string { return e.Text }

// Scope is a permission of an API key.
type Scope string

// The scopes.
const (
	ScopeProduce Scope = "produce"
	ScopeConsume Scope = "consume"
	ScopeRead    Scope = "read"
	ScopeAdmin   Scope = "admin"
)

// AllScopes returns every scope.
func AllScopes() []Scope { return []Scope{ScopeProduce, ScopeConsume, ScopeRead, ScopeAdmin} }

// Key describes an API key.
type Key struct {
	ID        string  `json:"id"`
	ClusterID string  `json:"cluster_id"`
	Name      string  `json:"name"`
	Scopes    []Scope `json:"scopes"`
	CreatedAt string  `json:"created_at"`
}

// KeyRequest is the body of POST keys.
type KeyRequest struct {
	ClusterID string  `json:"cluster_id"` // the cluster's ID or slug
	Name      string  `json:"name,omitempty"`
	Scopes    []Scope `json:"scopes"`
	// KeyHash is the SHA-256, in hex, of a key that the caller made. Default: a key is generated.
	KeyHash string `json:"key_hash,omitempty"`
}

// CreatedKey is the response to POST keys.
type CreatedKey struct {
	Key
	APIKey string `json:"api_key,omitempty"` // set if the key was generated; shown only once
}

// KeyList is the response to GET clusters/{slug}/keys.
type KeyList struct {
	Keys []Key `json:"keys"`
}

// DeleteResponse is the response to DELETE keys/{id} and DELETE tenants/{slug}.
type DeleteResponse struct {
	ID      string `json:"id"`
	Deleted bool   `json:"deleted"`
}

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

// PurgeState is the progress of a tenant's purge. It is empty before the purge starts.
type PurgeState string

// The states of a purge.
const (
	PurgeStarted PurgeState = "started"
	PurgeDone    PurgeState = "done"
)

// PurgeResponse is the response to POST tenants/{slug}/purge.
type PurgeResponse struct {
	Tenant string `json:"tenant"` // slug
	Done   bool   `json:"done"`
	// WaitingForSink is the slug of a cluster whose sink has not stopped yet.
	WaitingForSink string `json:"waiting_for_sink,omitempty"`
}

// Quotas are the quotas that were set for a cluster, and the body of PUT clusters/{slug}/quotas.
// For a quota that is absent, the node's default applies. 0 means no limit.
type Quotas struct {
	StoredBytes       *int64 `json:"stored_bytes,omitempty"`
	RequestsPerSecond *int64 `json:"requests_per_second,omitempty"` // the limit for each node
	BytesPerSecond    *int64 `json:"bytes_per_second,omitempty"`    // bytes of request bodies; the limit for each node
}

// SinkResponse is the response to PUT and GET clusters/{slug}/s3.
type SinkResponse struct {
	Cluster      string          `json:"cluster"`
	Tenant       record.TenantID `json:"tenant"` // the broker tenant's UUID
	Enabled      bool            `json:"enabled"`
	Config       json.RawMessage `json:"config"`
	SecretKeySet bool            `json:"secretKeySet"`
	UpdatedAt    string          `json:"updatedAt"`
	// Unmirrored is set if a PUT drops queues of which the lake lacks records.
	Unmirrored *sinkstate.Unmirrored `json:"unmirrored,omitempty"`
}

// DeleteSinkResponse is the response to DELETE clusters/{slug}/s3.
type DeleteSinkResponse struct {
	Cluster string `json:"cluster"`
	Removed bool   `json:"removed"`
	// Unmirrored is set if the lake lacks records.
	Unmirrored *sinkstate.Unmirrored `json:"unmirrored,omitempty"`
}

// Status says what a tenant or a cluster may do.
type Status string

// The statuses, from the least to the most restricted.
const (
	StatusActive      Status = "active"
	StatusGrace       Status = "grace"        // tenants only: their clusters count as push_blocked
	StatusPushBlocked Status = "push_blocked" // clusters only: nothing can be stored
	StatusSuspended   Status = "suspended"    // no requests and no sink
	StatusDeleting    Status = "deleting"     // like suspended, and nothing can be added
)

// StatusRequest is the body of PUT tenants/{slug}/status and PUT clusters/{slug}/status.
type StatusRequest struct {
	Status Status `json:"status"`
}

// Serving reports whether a cluster with this effective status accepts requests and runs its sink.
func (s Status) Serving() bool { return s == StatusActive || s == StatusPushBlocked }

// Tenant is the owner of clusters, as it is stored and returned.
type Tenant struct {
	ID        string     `json:"id"`
	Slug      string     `json:"slug"`
	Name      string     `json:"name"`
	Status    Status     `json:"status"`
	Purge     PurgeState `json:"purge,omitempty"`
	CreatedAt string     `json:"created_at"`
}

// TenantRequest is the body of POST tenants.
type TenantRequest struct {
	Slug string `json:"slug"`
	Name string `json:"name,omitempty"` // default: the slug
}

// TenantList is the response to GET tenants.
type TenantList struct {
	Tenants []Tenant `json:"tenants"`
	// Next is set if there are more tenants. Pass it as the query parameter "after" to get the next
	// page.
	Next string `json:"next,omitempty"`
}

// Usage is the response to GET clusters/{slug}/usage. It covers the queues and KV entries that
// exist now.
type Usage struct {
	Cluster        string `json:"cluster"`
	Queues         int    `json:"queues"`
	Partitions     int    `json:"partitions"`
	Messages       int64  `json:"messages"`        // records that are still stored
	MessagesPushed int64  `json:"messages_pushed"` // including records that retention has removed
	Bytes          int64  `json:"bytes"`           // size of the segment files on this node
	KVRows         int64  `json:"kv_rows"`
	KVBytes        int64  `json:"kv_bytes"` // size of the namespaces, keys and values of the KV entries

	Stored StoredUsage `json:"stored"`
	Quotas QuotaUsage  `json:"quotas"`
}

// StoredUsage has the parts of the stored bytes, as they count against the quota.
type StoredUsage struct {
	Records     int64 `json:"records"` // segment files and their indexes
	Dedup       int64 `json:"dedup"`   // transaction IDs, kept to detect duplicates
	DeadLetters int64 `json:"dead_letters"`
	Timers      int64 `json:"timers"`
	KV          int64 `json:"kv"`
	LostRanges  int64 `json:"lost_ranges"` // lists of lost records that a sink has yet to report
	Columns     int64 `json:"columns"`     // the queues' lists of typed columns
}

// QuotaUsage shows each quota, and how much of it is used. The rates are measured on the node that
// responds, over the last complete period of ten seconds.
type QuotaUsage struct {
	StoredBytes       QuotaFigure `json:"stored_bytes"`
	RequestsPerSecond QuotaFigure `json:"requests_per_second"`
	BytesPerSecond    QuotaFigure `json:"bytes_per_second"`
}

// QuotaFigure is the limit of a quota and the amount that is used.
type QuotaFigure struct {
	Used  int64 `json:"used"`
	Limit int64 `json:"limit"` // 0: no limit
}
