package node

import (
	"net/http"

	"queen/broker/service/quota"
	"queen/internal/base/logline"
	"queen/internal/controlplane"
	"queen/internal/proxy"
	"queen/stages/record"
)

// newControlPlane returns nil if the proxy is off. The broker must be open.
func (n *Node) newControlPlane() *controlplane.Store {
	c := n.opts.Config
	if c.Proxy == nil {
		return nil
	}
	return controlplane.NewStore(controlplane.Options{
		Broker:       n.broker,
		Key:          n.key,
		Sink:         c.Sink,
		SingleTenant: !c.Proxy.TenantHeader,
		Log:          logline.Named(n.opts.Log, "control-plane"),

		Quotas:        n.quotas,
		DefaultQuotas: quota.Limits(c.Quotas),
		CheckEndpoint: n.tenantPolicy().CheckEndpoint,
		Stop:          n.stopping,
	})
}

// quotasOf returns the quotas of a tenant, for requests that arrive on the client port instead of
// the proxy port.
func (n *Node) quotasOf(tenant record.TenantID) (quota.Limits, error) {
	if n.controlPlane == nil {
		return quota.Limits(n.opts.Config.Quotas), nil
	}
	return n.controlPlane.QuotasOf(tenant)
}

// serveProxy starts to serve the proxy port, which passes tenants' requests to the broker's
// handler.
func (n *Node) serveProxy(broker http.Handler) {
	c := n.opts.Config.Proxy
	n.proxy.startup.Finish(proxy.New(proxy.Options{
		Routes:      Routes(),
		Store:       n.controlPlane,
		Broker:      broker,
		Token:       c.Token,
		Failures:    n.newAuthGuard("proxy", n.proxy.listener.limit),
		SharedHosts: c.SharedHosts,
		MaxRequests: n.proxy.listener.limit * 3 / 4,
		Log:         logline.Named(n.opts.Log, "proxy"),
	}))

	n.serving.Go(func() {
		ctx, cancel := n.untilStopping()
		defer cancel()
		n.controlPlane.RunSweeper(ctx)
	})
}

// ProxyURL returns where a client on this machine reaches the proxy, which must be on.
func (n *Node) ProxyURL() string { return n.proxy.url() }

// ControlPlane returns the store of the tenants, or nil if the proxy is off.
func (n *Node) ControlPlane() *controlplane.Store { return n.controlPlane }
