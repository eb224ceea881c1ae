package node

import (
	"cmp"
	"net"
	"strconv"

	"queen/broker/raftnode/peer"
	"queen/upload/s3client"
)

// tenantPolicy says where the sinks of tenants may connect. The broker must be open.
func (n *Node) tenantPolicy() *s3client.EndpointPolicy {
	policy := &s3client.EndpointPolicy{OwnAddresses: n.ownAddresses}
	c := n.opts.Config.Proxy
	if c != nil {
		policy.Networks = c.S3Networks
		policy.Hosts = c.S3Hosts
	}
	return policy
}

// ownAddresses returns the host:port addresses of this node and of all cluster members. Each
// member is assumed to use the same proxy port and Kafka port as this node.
func (n *Node) ownAddresses() (addresses []string) {
	for _, p := range n.ports {
		addresses = append(addresses, p.addr().String())
	}

	addListener := func(address string) {
		if host, port, err := net.SplitHostPort(address); err == nil {
			addresses = append(addresses, net.JoinHostPort(cmp.Or(host, "0.0.0.0"), port))
		}
	}
	addListener(n.opts.Config.PprofAddr)

	c := n.opts.Config.Cluster
	if c == nil {
		return addresses
	}
	addListener(c.Listen)
	for _, server := range n.broker.Node().Members() {
		member := peer.ParseMember(string(server.ID), string(server.Address))
		addresses = append(addresses, member.Raft, member.HTTP)
		host, _, err := net.SplitHostPort(member.HTTP)
		for _, p := range n.ports {
			if err == nil && p != n.client.port {
				addresses = append(addresses, net.JoinHostPort(host, strconv.Itoa(p.addr().Port)))
			}
		}
	}
	return addresses
}
