package node

import (
	"net"

	"github.com/rs/zerolog"

	"queen/broker/api"
	"queen/broker/jwtauth"
	"queen/internal/logline"
)

// apiSecurity returns the access control of the client port, which must be bound.
func (n *Node) apiSecurity() api.Security {
	c := n.opts.Config.Security
	sec := api.Security{
		SkipPaths:         c.JWT.SkipPaths,
		TrustTenantHeader: c.TenancyHeader,
		Loopback:          n.client.isLoopback(),
		AllowedHosts:      c.AllowedHosts,
		OnlyAllowedHosts:  len(c.AllowedHosts) > 0,
	}
	if bind := n.opts.Config.Bind; net.ParseIP(bind) == nil { // a name of this machine
		sec.AllowedHosts = append([]string{bind}, c.AllowedHosts...)
	}
	if c.JWT.Enabled {
		sec.Verify = jwtauth.New(jwtauth.Options{
			Algorithms: c.JWT.Algorithms(),
			Secret:     c.JWT.Secret,
			PublicKey:  c.JWT.PublicKey,
			JWKSURL:    c.JWT.JWKSURL,
			Issuer:     c.JWT.Issuer,
			Audience:   c.JWT.Audience,
			ClockSkew:  c.JWT.ClockSkew,
			RoleClaims: []string{c.JWT.RolesClaim, c.JWT.RolesArrayClaim},
			Roles: map[api.Access]string{
				api.AccessAdmin:     c.JWT.RoleAdmin,
				api.AccessReadWrite: c.JWT.RoleReadWrite,
				api.AccessReadOnly:  c.JWT.RoleReadOnly,
				api.AccessWriteOnly: c.JWT.RoleWriteOnly,
			},
			Now: n.opts.Now,
			Log: logline.Named(n.opts.Log, "auth"),
		}).Verify
	}
	return sec
}

// logSecurity logs how the client port is protected.
func (n *Node) logSecurity(log zerolog.Logger) {
	switch jwt := n.opts.Config.Security.JWT; {
	case jwt.Enabled:
		log.Info().Str("algorithm", jwt.Algorithm).Bool("tls", n.client.tls != nil).Msg("JWT authentication is on")
	case !n.client.isLoopback():
		log.Warn().Str("listen", n.Addr().String()).
			Msg("the API is reachable from other machines without authentication: " +
				"set JWT_ENABLED=true, or QUEEN_BIND_ADDR=127.0.0.1 to accept local clients only")
	}
}
