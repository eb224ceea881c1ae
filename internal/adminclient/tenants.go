package adminclient

import (
	"context"
	"net/http"
	"strconv"

	"queen/broker/protocol"
)

// These calls need Options.ControlPlaneToken, and the address of the proxy. ref is an ID or a slug.
// What the control plane calls a tenant and a cluster, the commands call an account and a tenant.

// Provision creates a tenant, its first cluster and an API key.
func (c *Client) Provision(ctx context.Context, req protocol.ProvisionRequest) (protocol.ProvisionResponse, error) {
	return call[protocol.ProvisionResponse](ctx, c, http.MethodPost, protocol.ProvisionPath, req)
}

// Tenant returns a tenant.
func (c *Client) Tenant(ctx context.Context, ref string) (*protocol.Tenant, error) {
	return get[*protocol.Tenant](ctx, c, protocol.Path(protocol.TenantPath, ref))
}

// SetTenantStatus changes what the clusters of a tenant may do.
func (c *Client) SetTenantStatus(ctx context.Context, ref string, status protocol.Status) (*protocol.Tenant, error) {
	path := protocol.Path(protocol.SetTenantStatusPath, ref)
	return call[*protocol.Tenant](ctx, c, http.MethodPut, path, protocol.StatusRequest{Status: status})
}

// Purge removes a part of a tenant's data. Repeat it until it is done. abandon lets a purge start
// although records are not in the lake.
func (c *Client) Purge(ctx context.Context, ref string, abandon bool) (protocol.PurgeResponse, error) {
	path := protocol.Path(protocol.PurgePath, ref) + optional("abandon", abandon)
	return callWithRetry[protocol.PurgeResponse](ctx, c, http.MethodPost, path, nil)
}

// DeleteTenant deletes a tenant that is purged.
func (c *Client) DeleteTenant(ctx context.Context, ref string) (protocol.DeleteResponse, error) {
	return call[protocol.DeleteResponse](ctx, c, http.MethodDelete, protocol.Path(protocol.TenantPath, ref), nil)
}

// Clusters returns one page of all clusters. after is "", or Next of the previous page.
func (c *Client) Clusters(ctx context.Context, after string) (protocol.ClusterList, error) {
	return get[protocol.ClusterList](ctx, c, protocol.ClustersPath+optional("after", after))
}

// CreateCluster adds a cluster to a tenant.
func (c *Client) CreateCluster(ctx context.Context, req protocol.ClusterRequest) (*protocol.ClusterInfo, error) {
	return call[*protocol.ClusterInfo](ctx, c, http.MethodPost, protocol.ClustersPath, req)
}

// Cluster returns a cluster.
func (c *Client) Cluster(ctx context.Context, ref string) (*protocol.ClusterInfo, error) {
	return get[*protocol.ClusterInfo](ctx, c, protocol.Path(protocol.ClusterPath, ref))
}

// SetClusterStatus changes what a cluster may do.
func (c *Client) SetClusterStatus(
	ctx context.Context, ref string, status protocol.Status,
) (*protocol.ClusterInfo, error) {
	path := protocol.Path(protocol.SetClusterStatusPath, ref)
	return call[*protocol.ClusterInfo](ctx, c, http.MethodPut, path, protocol.StatusRequest{Status: status})
}

// SetQuotas replaces all quotas of a cluster.
func (c *Client) SetQuotas(ctx context.Context, ref string, quotas protocol.Quotas) (*protocol.ClusterInfo, error) {
	return call[*protocol.ClusterInfo](ctx, c, http.MethodPut, protocol.Path(protocol.QuotasPath, ref), quotas)
}

// Usage returns what a cluster stores, and how much of its quotas it uses.
func (c *Client) Usage(ctx context.Context, ref string) (protocol.Usage, error) {
	return get[protocol.Usage](ctx, c, protocol.Path(protocol.UsagePath, ref))
}

// Keys lists the API keys of a cluster.
func (c *Client) Keys(ctx context.Context, ref string) (protocol.KeyList, error) {
	return get[protocol.KeyList](ctx, c, protocol.Path(protocol.ClusterKeysPath, ref))
}

// CreateKey creates an API key.
func (c *Client) CreateKey(ctx context.Context, req protocol.KeyRequest) (*protocol.CreatedKey, error) {
	return call[*protocol.CreatedKey](ctx, c, http.MethodPost, protocol.KeysPath, req)
}

// DeleteKey revokes an API key of any cluster.
func (c *Client) DeleteKey(ctx context.Context, id string) (protocol.DeleteResponse, error) {
	return call[protocol.DeleteResponse](ctx, c, http.MethodDelete, protocol.Path(protocol.KeyPath, id), nil)
}

// ClusterSink returns the settings of a cluster's sink.
func (c *Client) ClusterSink(ctx context.Context, ref string) (protocol.SinkResponse, error) {
	return get[protocol.SinkResponse](ctx, c, protocol.Path(protocol.ClusterSinkPath, ref))
}

// SetClusterSink replaces those settings. abandon allows a change that leaves records out of the lake.
func (c *Client) SetClusterSink(
	ctx context.Context, ref string, settings map[string]any, abandon bool,
) (protocol.SinkResponse, error) {
	path := protocol.Path(protocol.ClusterSinkPath, ref) + optional("abandon", abandon)
	return call[protocol.SinkResponse](ctx, c, http.MethodPut, path, settings)
}

// DeleteClusterSink removes a cluster's sink, once the sink has mirrored the records from before the
// call. abandon removes the sink at once.
func (c *Client) DeleteClusterSink(ctx context.Context, ref string, abandon bool) (protocol.DeleteSinkResponse, error) {
	// A node that would not wait for the sink rejects the parameter, so send it even if it is false.
	path := protocol.Path(protocol.ClusterSinkPath, ref) + "?abandon=" + strconv.FormatBool(abandon)
	return call[protocol.DeleteSinkResponse](ctx, c, http.MethodDelete, path, nil)
}
