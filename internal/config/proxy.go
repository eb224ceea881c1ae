package config

import (
	"fmt"
	"net"
	"strings"

	"queen/internal/secret"
)

// Proxy holds the settings of the embedded proxy and its control plane (docs/tenants.md).
type Proxy struct {
	Port         int           // QUEEN_PROXY_PORT, 6711; 0 = the system picks a free one
	Bind         string        // QUEEN_PROXY_BIND_ADDR; empty = Config.Bind
	Token        secret.String // QUEEN_PROXY_CP_TOKEN; unset = this node does not serve /api/cp
	SharedHosts  []string      // QUEEN_PROXY_SHARED_HOSTS
	TenantHeader bool          // QUEEN_PROXY_TENANT_HEADER, true
}

func proxySettings() []Setting {
	return []Setting{
		{
			Env: "QUEEN_PROXY_EMBEDDED", Scope: Broker, Kind: Boolean, Default: "false",
			Purpose: "whether this node serves tenants with API keys on a second port (docs/tenants.md); " +
				"if false, all other proxy settings are ignored",
			parse: parseProxyEmbedded,
		},
		{
			Env: "QUEEN_PROXY_PORT", Scope: Broker, Kind: Number, Default: "6711", Max: 65535, Unit: 1,
			Purpose: "the port of the proxy and the control plane; 0 lets the system pick a free one",
			parse:   parseProxyField(func(p *Proxy) any { return &p.Port }),
		},
		{
			Env: "QUEEN_PROXY_BIND_ADDR", Scope: Broker, DefaultDoc: "the address of the HTTP API",
			Purpose: "the address that the proxy listens on",
			parse:   parseProxyField(func(p *Proxy) any { return &p.Bind }),
		},
		{
			Env: "QUEEN_PROXY_CP_TOKEN", Scope: Broker, FromFile: true,
			Purpose: "the secret that requests to /api/cp send in x-queen-cp-token; without it, they get 404",
			parse:   parseProxyField(func(p *Proxy) any { return &p.Token }),
		},
		{
			Env: "QUEEN_PROXY_SHARED_HOSTS", Scope: Broker,
			Purpose: "the comma-separated host names or IP addresses on which the API key selects the cluster; " +
				"on any other host, the first label of its name does",
			parse: parseSharedHosts,
		},
		{
			Env: "QUEEN_PROXY_TENANT_HEADER", Scope: Broker, Kind: Boolean, Default: "true",
			Purpose: "whether each cluster has its own queues; if false, all API keys reach the default tenant's",
			parse:   parseProxyField(func(p *Proxy) any { return &p.TenantHeader }),
		},
	}
}

func parseProxyEmbedded(s *Setting, c *Config, _ environment, v string) error {
	on, err := s.parseBool(v)
	if on {
		c.Proxy = &Proxy{}
	}
	return err
}

// parseProxyField returns a parser that sets a field if the proxy is on.
func parseProxyField(field func(*Proxy) any) func(*Setting, *Config, environment, string) error {
	return func(s *Setting, c *Config, _ environment, v string) error {
		if c.Proxy == nil {
			return nil
		}
		if isKubernetesVar(s.Env, v) { // a Service named queen-proxy sets QUEEN_PROXY_PORT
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
			return fmt.Errorf("%s has %q, which is not a host without scheme, port or wildcard. It is %s",
				s.Env, hidePassword(host), s.Purpose)
		}
		c.Proxy.SharedHosts = append(c.Proxy.SharedHosts, strings.ToLower(strings.TrimSuffix(host, ".")))
	}
	return nil
}
