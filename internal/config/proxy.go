package config

import (
	"fmt"
	"net"
	"net/netip"
	"strings"

	"queen/internal/base/secret"
)

// Proxy holds the settings of the embedded proxy and its control plane (docs/tenants.md).
type Proxy struct {
	Port         int           // QUEEN_PROXY_PORT, 6711; 0 = the system picks a free one
	Bind         string        // QUEEN_PROXY_BIND_ADDR; empty = Config.Bind
	Token        secret.String // QUEEN_PROXY_CP_TOKEN; unset = this node does not serve /api/cp
	SharedHosts  []string      // QUEEN_PROXY_SHARED_HOSTS
	TenantHeader bool          // QUEEN_PROXY_TENANT_HEADER, true

	// S3Networks and S3Hosts are the networks and the host names in QUEEN_PROXY_S3_ALLOW.
	S3Networks []netip.Prefix
	S3Hosts    []string
}

func proxySettings() []Setting {
	return []Setting{
		{
			Env: "QUEEN_PROXY_EMBEDDED", Scope: Broker, Shared: true, Kind: Boolean, Default: "false",
			Purpose: "whether this node serves tenants with API keys on a second port; if false, all other proxy " +
				"settings are ignored (see `queen docs tenants`)",
			parse:     parseProxyEmbedded,
			effective: func(c *Config) any { return new(c.Proxy != nil) },
		},
		{
			Env: "QUEEN_PROXY_PORT", Scope: Broker, Kind: Number, Default: "6711", Max: 65535, Unit: 1,
			Purpose: "the port of the proxy and the control plane; 0 lets the system pick a free one",
			parse:   parseProxyField(func(p *Proxy) any { return &p.Port }),
		},
		{
			Env: "QUEEN_PROXY_BIND_ADDR", Scope: Broker, DefaultDoc: "the address of the HTTP API",
			Purpose: "the address that the proxy listens on",
			parse:   parseProxyBind,
		},
		{
			Env: "QUEEN_PROXY_CP_TOKEN", Scope: Broker, Shared: true, FromFile: true,
			Purpose:   "the secret that requests to /api/cp send in x-queen-cp-token; without it, they get 404",
			parse:     parseProxyField(func(p *Proxy) any { return &p.Token }),
			effective: func(c *Config) any { return &c.Proxy.Token },
		},
		{
			Env: "QUEEN_PROXY_SHARED_HOSTS", Scope: Broker, Shared: true,
			Purpose: "the comma-separated host names or IP addresses on which the API key selects the cluster; " +
				"on any other host, the first label of the host name selects the cluster",
			parse:     parseSharedHosts,
			effective: func(c *Config) any { return &c.Proxy.SharedHosts },
		},
		{
			Env: "QUEEN_PROXY_TENANT_HEADER", Scope: Broker, Shared: true, Kind: Boolean, Default: "true",
			Purpose:   "whether each cluster has its own queues; if false, all use the default tenant's queues",
			parse:     parseProxyField(func(p *Proxy) any { return &p.TenantHeader }),
			effective: func(c *Config) any { return &c.Proxy.TenantHeader },
		},
		{
			Env: "QUEEN_PROXY_S3_ALLOW", Scope: Broker, Shared: true,
			DefaultDoc: "any but link-local addresses and Queen's ports",
			Purpose: "the comma-separated networks (10.1.0.0/16), IP addresses and host names, with their " +
				"subdomains, that tenants' sinks may connect to",
			parse:     parseS3Allow,
			effective: effectiveS3Allow,
		},
	}
}

func parseProxyEmbedded(s *Setting, c *Config, _ environment, v string) error {
	on, err := s.parseBool(v)
	if on || err != nil { // after a typo, still look for errors in the proxy's other settings
		c.Proxy = &Proxy{}
	}
	return err
}

func parseProxyBind(s *Setting, c *Config, _ environment, v string) error {
	if c.Proxy == nil {
		return nil
	}
	return s.storeBind(&c.Proxy.Bind, v)
}

// parseProxyField returns a parser that sets a field if the proxy is on.
func parseProxyField(field func(*Proxy) any) func(*Setting, *Config, environment, string) error {
	return func(s *Setting, c *Config, _ environment, v string) error {
		if c.Proxy == nil {
			return nil
		}
		if isKubernetesVar(s.Env, v) { // Kubernetes sets QUEEN_PROXY_PORT for a Service named queen-proxy
			v = s.Default
		}
		return s.store(field(c.Proxy), v)
	}
}

func parseSharedHosts(s *Setting, c *Config, _ environment, v string) error {
	if c.Proxy == nil {
		return nil
	}

	for item := range strings.SplitSeq(v, ",") {
		host := strings.TrimSpace(item)
		if host == "" {
			continue
		}
		if strings.Trim(host, nameChars) != "" && net.ParseIP(host) == nil {
			return fmt.Errorf("%s has %q, which is not a host name: leave out the scheme, the port and wildcards",
				s.Env, hidePassword(host))
		}
		c.Proxy.SharedHosts = append(c.Proxy.SharedHosts, strings.ToLower(strings.TrimSuffix(host, ".")))
	}
	return nil
}

func parseS3Allow(s *Setting, c *Config, _ environment, v string) error {
	if c.Proxy == nil {
		return nil
	}

	for item := range strings.SplitSeq(v, ",") {
		item = strings.ToLower(strings.TrimSpace(item))
		network, isNetwork := parseNetwork(item)
		host := strings.Trim(item, ".")
		switch {
		case isNetwork:
			c.Proxy.S3Networks = append(c.Proxy.S3Networks, network)
		// Reject a host of only digits and dots, such as 10.1. Hosts match by suffix, so 10.1 would
		// allow every address that ends in 10.1.
		case strings.Trim(host, nameChars) == "" && strings.Trim(host, "0123456789.") != "":
			c.Proxy.S3Hosts = append(c.Proxy.S3Hosts, host)
		// An empty item is an error too. Otherwise a list of only commas would be empty, and would
		// allow every endpoint.
		default:
			return fmt.Errorf("%s has %q, which is not a network such as 10.1.0.0/16, an IP address or a host name: "+
				"leave out the scheme, the port and wildcards", s.Env, hidePassword(item))
		}
	}
	return nil
}

// parseNetwork parses CIDR notation, or an IP address as a network with a single address.
func parseNetwork(text string) (network netip.Prefix, ok bool) {
	if ip, err := netip.ParseAddr(text); err == nil {
		return netip.PrefixFrom(ip, ip.BitLen()), true
	}
	network, err := netip.ParsePrefix(text)
	return network, err == nil
}
