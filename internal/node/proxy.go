package node

import (
	"queen/internal/controlplane"
	"queen/internal/logline"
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
	})
}
