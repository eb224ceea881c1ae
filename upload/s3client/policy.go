package s3client

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
)

// EndpointPolicy says where a client may connect if a tenant has chosen the endpoint. Without a
// policy, a tenant could make the node send requests to any service that the node can reach.
//
// The policy is applied to the address of each connection, after the name has been resolved, so
// changing a DNS record does not get around the policy. The zero value denies only reserved
// addresses.
type EndpointPolicy struct {
	// Networks and Hosts form an allow list, unless both are empty. The address must be in one of
	// the Networks, or the host name must be one of the Hosts or a subdomain of one. Reserved
	// addresses and OwnAddresses are denied even if they are on the list.
	Networks []netip.Prefix
	Hosts    []string // in lower case
	// OwnAddresses returns host:port for every port on which this node and the other nodes of the
	// cluster listen. It may be nil.
	OwnAddresses func() []string

	lookup func(ctx context.Context, network, host string) ([]netip.Addr, error) // nil except in tests
}

// deniedError means that an EndpointPolicy forbids a connection.
type deniedError struct{ host, reason string }

func (e *deniedError) Error() string {
	return fmt.Sprintf("a tenant's sink may not connect to %s: %s", e.host, e.reason)
}

const (
	reasonReserved = "it is a link-local, metadata, multicast or unspecified address; use the address of an S3 store"
	reasonOwnPort  = "that port belongs to Queen; use the address of an S3 store"
	reasonUnlisted = "the operator has not listed it in QUEEN_PROXY_S3_ALLOW"
	reasonUnknown  = "this node uses a proxy and cannot resolve the name to check it; " +
		"correct the name, or have the operator list it in QUEEN_PROXY_S3_ALLOW"
)

// reservedNetworks are denied in addition to link-local, multicast and unspecified addresses. Most
// metadata services, which hand out the machine's credentials, have a link-local address.
var reservedNetworks = []netip.Prefix{
	netip.MustParsePrefix("0.0.0.0/8"),
	netip.MustParsePrefix("255.255.255.255/32"),
	netip.MustParsePrefix("100.100.100.200/32"),     // Alibaba Cloud
	netip.MustParsePrefix("168.63.129.16/32"),       // Azure
	netip.MustParsePrefix("192.0.0.192/32"),         // Oracle Cloud
	netip.MustParsePrefix("fd00:42::42/128"),        // Scaleway
	netip.MustParsePrefix("fd00:c1::a9fe:a9fe/128"), // Oracle Cloud
	netip.MustParsePrefix("fd00:ec2::/32"),          // AWS
	netip.MustParsePrefix("fd00:a9fe:a9fe::1/128"),  // Linode
	netip.MustParsePrefix("fd20:ce::254/128"),       // Google Cloud
}

// nat64 contains the IPv6 addresses that a gateway translates to the IPv4 address in their last
// bytes.
var nat64 = netip.MustParsePrefix("64:ff9b::/96")

// canonical removes the zone from ip, and unwraps an IPv4 address that is embedded in an IPv6
// address. The rules are written for this form.
func canonical(ip netip.Addr) netip.Addr {
	ip = ip.WithZone("").Unmap()
	if nat64.Contains(ip) {
		return netip.AddrFrom4([4]byte(ip.AsSlice()[12:]))
	}
	return ip
}

func inNetworks(networks []netip.Prefix, ip netip.Addr) bool {
	return slices.ContainsFunc(networks, func(n netip.Prefix) bool { return n.Contains(ip) })
}

// CheckEndpoint returns an error if the host of an endpoint URL is an IP address that is denied. A
// host name passes, because its addresses are checked when a client connects. An invalid URL passes
// too.
func (p *EndpointPolicy) CheckEndpoint(ctx context.Context, endpoint string) error {
	u, err := url.Parse(endpoint)
	if err != nil {
		return nil
	}
	ip, err := netip.ParseAddr(u.Hostname())
	if err != nil {
		return nil
	}
	return p.check(ctx, u.Hostname(), netip.AddrPortFrom(ip, portOf(u)))
}

// portOf returns the port of an http:// or https:// URL, or 0 if the port is out of range.
func portOf(u *url.URL) uint16 {
	switch {
	case u.Port() == "" && u.Scheme == "https":
		return 443
	case u.Port() == "":
		return 80
	}
	port, err := strconv.ParseUint(u.Port(), 10, 16)
	if err != nil {
		return 0
	}
	return uint16(port)
}

// check returns an error if the policy denies a connection to addr. host is the name that resolved
// to addr.
func (p *EndpointPolicy) check(ctx context.Context, host string, addr netip.AddrPort) error {
	ip := canonical(addr.Addr())
	restricted := len(p.Networks)+len(p.Hosts) > 0
	switch {
	case ip.IsLinkLocalUnicast(), ip.IsMulticast(), ip.IsUnspecified(), inNetworks(reservedNetworks, ip):
		return &deniedError{host: host, reason: reasonReserved}
	case restricted && !inNetworks(p.Networks, ip) && !p.listsHost(host):
		return &deniedError{host: host, reason: reasonUnlisted}
	case p.isOwn(ctx, ip, addr.Port()):
		return &deniedError{host: net.JoinHostPort(host, strconv.Itoa(int(addr.Port()))), reason: reasonOwnPort}
	}
	return nil
}

// checkProxied is like check, for a request that goes through the operator's proxy. The proxy
// resolves the name itself and may get other addresses. checkProxied can only check the addresses
// that this node's own lookup returns.
func (p *EndpointPolicy) checkProxied(ctx context.Context, target *url.URL) error {
	host := target.Hostname()
	ips := p.resolve(ctx, host)
	if len(ips) == 0 && !p.listsHost(host) {
		return &deniedError{host: host, reason: reasonUnknown}
	}
	for _, ip := range ips {
		if err := p.check(ctx, host, netip.AddrPortFrom(ip, portOf(target))); err != nil {
			return err
		}
	}
	return nil
}

func (p *EndpointPolicy) listsHost(host string) bool {
	host = "." + strings.ToLower(strings.TrimSuffix(host, "."))
	return slices.ContainsFunc(p.Hosts, func(listed string) bool { return strings.HasSuffix(host, "."+listed) })
}

// isOwn reports whether ip and port are among OwnAddresses. All addresses of this machine count as
// the same, because a port may be bound to all of them.
func (p *EndpointPolicy) isOwn(ctx context.Context, ip netip.Addr, port uint16) bool {
	if p.OwnAddresses == nil {
		return false
	}

	for _, address := range p.OwnAddresses() {
		host, ownPort, err := net.SplitHostPort(address)
		if err != nil || ownPort != strconv.Itoa(int(port)) {
			continue
		}
		for _, own := range p.resolve(ctx, host) {
			own = canonical(own)
			if own == ip || (isLocal(own) && isLocal(ip)) {
				return true
			}
		}
	}
	return false
}

// resolve returns the addresses of a name or an IP address, or none if the lookup fails.
func (p *EndpointPolicy) resolve(ctx context.Context, host string) []netip.Addr {
	if ip, err := netip.ParseAddr(host); err == nil {
		return []netip.Addr{ip}
	}
	lookup := p.lookup
	if lookup == nil {
		lookup = net.DefaultResolver.LookupNetIP
	}
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	ips, _ := lookup(ctx, "ip", host)
	return ips
}

// isLocal reports whether ip is an address of this machine.
func isLocal(ip netip.Addr) bool {
	if ip.IsLoopback() || ip.IsUnspecified() {
		return true
	}
	addrs, err := net.InterfaceAddrs()
	return err != nil || slices.ContainsFunc(addrs, func(a net.Addr) bool {
		network, ok := a.(*net.IPNet)
		return ok && network.IP.Equal(ip.AsSlice())
	})
}
