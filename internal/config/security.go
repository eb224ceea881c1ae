package config

import (
	"cmp"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"
	"time"

	"queen/internal/base/secret"
)

// Security holds the settings that protect the HTTP ports (docs/security.md).
type Security struct {
	TLSCert, TLSKey string   // QUEEN_TLS_CERT and QUEEN_TLS_KEY: paths; both are set, or none
	AllowedHosts    []string // QUEEN_ALLOWED_HOSTS
	TenancyHeader   bool     // QUEEN_TENANCY_HEADER; requires TrustedProxy
	TrustedProxy    bool     // QUEEN_KV_TRUSTED_PROXY
	JWT             JWT
}

// JWT holds the JWT_* settings. If Enabled is set, the settings include a key that suits Algorithm.
type JWT struct {
	Enabled        bool
	Algorithm      string
	Secret         secret.String
	PreviousSecret secret.String
	PublicKey      crypto.PublicKey // *rsa.PublicKey, *ecdsa.PublicKey, ed25519.PublicKey or nil
	JWKSURL        string

	Issuer, Audience string
	ClockSkew        time.Duration
	SkipPaths        []string

	RolesClaim, RolesArrayClaim                           string
	RoleAdmin, RoleReadWrite, RoleReadOnly, RoleWriteOnly string
	RoleConsume, RoleMetrics                              string

	QueuesClaim string // empty unless JWT_QUEUES_CLAIM is set
}

// Algorithms returns the accepted values of a token's alg.
func (j JWT) Algorithms() []string {
	switch j.Algorithm {
	case "auto":
		return []string{"HS256", "HS384", "HS512", "RS256", "RS384", "RS512", "ES256", "EdDSA"}
	case "RS256":
		return []string{"RS256", "RS384", "RS512"}
	}
	return []string{j.Algorithm}
}

// Roles maps each access level, such as read-only, to the name of the role that grants it.
func (j JWT) Roles() map[string]string {
	return map[string]string{
		"admin":      j.RoleAdmin,
		"read-write": j.RoleReadWrite,
		"read-only":  j.RoleReadOnly,
		"write-only": j.RoleWriteOnly,
		"consume":    j.RoleConsume,
		"metrics":    j.RoleMetrics,
	}
}

// SigningFromEnv reads only the JWT_* settings, for a command that signs tokens. It fails unless a broker
// with these settings would accept a token that is signed with JWT_SECRET.
func SigningFromEnv(environ []string) (JWT, error) {
	l := loader{env: parseEnviron(environ)}
	l.reject("JWT_SECRET", l.env.readFile("JWT_SECRET"))
	for _, s := range securitySettings() {
		if strings.HasPrefix(s.Env, "JWT_") {
			l.loadSetting(&s)
		}
	}

	j := l.c.Security.JWT
	switch {
	case l.err() != nil:
		return j, l.err()
	case !strings.HasPrefix(j.Algorithms()[0], "HS"):
		return j, fmt.Errorf("JWT_ALGORITHM=%s accepts only tokens that are signed with a private key, "+
			"which Queen does not have: get a token from your identity provider, "+
			"or run the broker with JWT_ALGORITHM=auto and JWT_SECRET", j.Algorithm)
	case !j.Secret.Set():
		return j, errors.New("a token needs the broker's secret: set JWT_SECRET or JWT_SECRET_FILE, " +
			"or run the command in the broker's environment")
	}
	return j, j.checkKeys()
}

// Minimum key sizes (RFC 7518, sections 3.2 and 3.3).
const (
	minSecretBytes = 32
	minRSABits     = 2048
)

// minTokenBytes is the length below which a shared token gets a warning.
const minTokenBytes = 16

func securitySettings() []Setting {
	return []Setting{
		{
			Env: "QUEEN_TLS_CERT", Scope: Broker,
			Purpose: "the path of a PEM certificate and its chain; it enables TLS on the client, proxy and Kafka " +
				"ports, and is reloaded when it changes",
			parse: parsePEMPath(func(c *Config) *string { return &c.Security.TLSCert }),
		},
		{
			Env: "QUEEN_TLS_KEY", Scope: Broker,
			Purpose: "the path of the private key for QUEEN_TLS_CERT",
			parse:   parsePEMPath(func(c *Config) *string { return &c.Security.TLSKey }),
		},
		{
			Env: "QUEEN_ALLOWED_HOSTS", Scope: Broker,
			Purpose: "the comma-separated host names, besides localhost, that a node without authentication " +
				"accepts; if unset, a node that listens on other addresses than loopback accepts names without a " +
				"dot, names that end in .svc, .local, .internal or .consul, and the hosts in QUEEN_RAFT_PEERS",
			parse: parseAllowedHosts,
		},
		{
			Env: "QUEEN_TENANCY_HEADER", Scope: Broker, Shared: true, Kind: Boolean, Default: "false",
			Purpose: "whether the x-queen-tenant header selects the tenant on the client port; " +
				"the embedded proxy does not need it",
			field: func(c *Config) any { return &c.Security.TenancyHeader },
		},
		{
			Env: "QUEEN_KV_TRUSTED_PROXY", Scope: Broker, Kind: Boolean, Default: "false",
			Purpose: "whether tenants reach the client port only through a proxy that sets x-queen-tenant; " +
				"QUEEN_TENANCY_HEADER requires this confirmation",
			field: func(c *Config) any { return &c.Security.TrustedProxy },
		},
		{
			Env: "JWT_ENABLED", Scope: Broker, Shared: true, Kind: Boolean, Default: "false",
			Purpose: "whether requests to the client port need a JSON Web Token; it must be set, to true or " +
				"false, if another JWT setting is set, or if the proxy is on and the client port is not on loopback",
			field: func(c *Config) any { return &c.Security.JWT.Enabled },
		},
		{
			Env: "JWT_ALGORITHM", Scope: Broker, Shared: true, Kind: Choice,
			Default: "HS256", Noun: "supported algorithm",
			Options: []Option{
				{Value: "HS256", Description: "HMAC with SHA-256"},
				{Value: "HS384", Description: "HMAC with SHA-384"},
				{Value: "HS512", Description: "HMAC with SHA-512"},
				{Value: "RS256", Description: "RSA with SHA-256, SHA-384 or SHA-512"},
				{Value: "RS384", Description: "RSA with SHA-384"},
				{Value: "RS512", Description: "RSA with SHA-512"},
				{Value: "ES256", Description: "ECDSA with P-256 and SHA-256"},
				{Value: "EdDSA", Description: "Ed25519"},
				{Value: "auto", Description: "any of these for which there is a key"},
			},
			Purpose: "the signature algorithm of tokens",
			field:   func(c *Config) any { return &c.Security.JWT.Algorithm },
		},
		{
			Env: "JWT_SECRET", Scope: Broker, Shared: true, FromFile: true,
			Purpose: "the shared secret for HMAC tokens; use at least 32 random bytes",
			field:   func(c *Config) any { return &c.Security.JWT.Secret },
		},
		{
			Env: "JWT_SECRET_PREVIOUS", Scope: Broker, Shared: true, FromFile: true,
			Purpose: "a second secret whose tokens are accepted while JWT_SECRET is rotated",
			field:   func(c *Config) any { return &c.Security.JWT.PreviousSecret },
		},
		{
			Env: "JWT_PUBLIC_KEY", Scope: Broker, Shared: true, FromFile: true,
			Purpose:   "the RSA, P-256 or Ed25519 public key that verifies tokens, as PEM text",
			parse:     parsePublicKey,
			effective: effectivePublicKey,
		},
		{
			Env: "JWT_JWKS_URL", Scope: Broker, Shared: true,
			Purpose:   "the URL of a JSON Web Key Set with the public keys that verify tokens",
			parse:     parseJWKSURL,
			effective: func(c *Config) any { return &c.Security.JWT.JWKSURL },
		},
		{
			Env: "JWT_ISSUER", Scope: Broker, Shared: true,
			Purpose: "the required `iss` claim; unset accepts any",
			field:   func(c *Config) any { return &c.Security.JWT.Issuer },
		},
		{
			Env: "JWT_AUDIENCE", Scope: Broker, Shared: true,
			Purpose: "the value that the `aud` claim must contain; required with JWT_JWKS_URL or JWT_PUBLIC_KEY. " +
				"`*` or unset accepts any",
			parse:     parseAudience,
			effective: func(c *Config) any { return &c.Security.JWT.Audience },
		},
		{
			Env: "JWT_CLOCK_SKEW", Scope: Broker, Shared: true, Kind: Number,
			Default: "30", Max: 3600, Unit: int64(time.Second),
			Purpose: "the number of seconds by which the times in a token may be off; it applies to the `exp`, `nbf` " +
				"and `iat` claims",
			field: func(c *Config) any { return &c.Security.JWT.ClockSkew },
		},
		{
			Env: "JWT_SKIP_PATHS", Scope: Broker, Shared: true, Default: "/health,/metrics/prometheus,/metrics,/",
			Purpose:   "the comma-separated exact paths that need no token; /health, /livez and / never need one",
			parse:     parseSkipPaths,
			effective: func(c *Config) any { return &c.Security.JWT.SkipPaths },
		},
		{
			Env: "JWT_ROLES_CLAIM", Scope: Broker, Shared: true, Default: "role",
			Purpose: "the claim that holds a token's roles, such as `scope`, or a path such as " +
				"`resource_access.queen.roles`",
			field: func(c *Config) any { return &c.Security.JWT.RolesClaim },
		},
		{
			Env: "JWT_ROLES_ARRAY_CLAIM", Scope: Broker, Shared: true, Default: "roles",
			Purpose: "the claim that holds a list of further roles",
			field:   func(c *Config) any { return &c.Security.JWT.RolesArrayClaim },
		},
		{
			Env: "JWT_QUEUES_CLAIM", Scope: Broker, Shared: true,
			Purpose: "the claim or path that lists a token's queues, such as `custom:queues`; once it is set, only " +
				"an admin's token can use queues without it. If unset, the claim is `queues`, and is optional",
			field: func(c *Config) any { return &c.Security.JWT.QueuesClaim },
		},
		{
			Env: "JWT_ROLE_ADMIN", Scope: Broker, Shared: true, Default: "admin",
			Purpose: "the role that may use every route",
			field:   func(c *Config) any { return &c.Security.JWT.RoleAdmin },
		},
		{
			Env: "JWT_ROLE_READ_WRITE", Scope: Broker, Shared: true, Default: "read-write",
			Purpose: "the role that may read, push, configure queues and write KV entries",
			field:   func(c *Config) any { return &c.Security.JWT.RoleReadWrite },
		},
		{
			Env: "JWT_ROLE_READ_ONLY", Scope: Broker, Shared: true, Default: "read-only",
			Purpose: "the role that may only read",
			field:   func(c *Config) any { return &c.Security.JWT.RoleReadOnly },
		},
		{
			Env: "JWT_ROLE_WRITE_ONLY", Scope: Broker, Shared: true, Default: "write-only",
			Purpose: "the role that may only push",
			field:   func(c *Config) any { return &c.Security.JWT.RoleWriteOnly },
		},
		{
			Env: "JWT_ROLE_CONSUME", Scope: Broker, Shared: true, Default: "consume",
			Purpose: "the role that may read, pop and ack",
			field:   func(c *Config) any { return &c.Security.JWT.RoleConsume },
		},
		{
			Env: "JWT_ROLE_METRICS", Scope: Broker, Shared: true, Default: "metrics",
			Purpose: "the role that may only read metrics",
			field:   func(c *Config) any { return &c.Security.JWT.RoleMetrics },
		},
	}
}

// splitList returns the trimmed, non-empty items of a comma-separated list.
func splitList(v string) (items []string) {
	for item := range strings.SplitSeq(v, ",") {
		item = strings.TrimSpace(item)
		if item != "" {
			items = append(items, item)
		}
	}
	return items
}

// parsePEMPath returns a parser for the path of a certificate or a key. The parser rejects PEM text,
// because the error from opening that text as a path would print the key.
func parsePEMPath(field func(*Config) *string) func(*Setting, *Config, environment, string) error {
	return func(s *Setting, c *Config, _ environment, v string) error {
		if strings.Contains(v, "-----BEGIN") {
			return fmt.Errorf("%s is PEM text: put the text into a file, and set the variable to its path", s.Env)
		}
		*field(c) = v
		return nil
	}
}

func parseAllowedHosts(s *Setting, c *Config, _ environment, v string) error {
	c.Security.AllowedHosts = splitList(v)
	for _, host := range c.Security.AllowedHosts {
		if strings.Trim(host, nameChars) != "" && net.ParseIP(host) == nil {
			return fmt.Errorf("%s: %q is not a host name: leave out the scheme, the port and wildcards", s.Env, host)
		}
	}
	return nil
}

func parseSkipPaths(s *Setting, c *Config, _ environment, v string) error {
	c.Security.JWT.SkipPaths = splitList(v)
	for _, path := range c.Security.JWT.SkipPaths {
		if !strings.HasPrefix(path, "/") || strings.Contains(path, "*") {
			return fmt.Errorf("%s: %q is not an exact path: start it with a slash, and use no wildcards", s.Env, path)
		}
	}
	return nil
}

func parseAudience(_ *Setting, c *Config, _ environment, v string) error {
	if v != "*" {
		c.Security.JWT.Audience = v
	}
	return nil
}

func parseJWKSURL(s *Setting, c *Config, _ environment, v string) error {
	u, err := url.ParseRequestURI(v)
	if err != nil || u.Hostname() == "" || (u.Scheme != "http" && u.Scheme != "https") {
		return fmt.Errorf("%s is not an https:// or http:// URL. %s", s.Env, s.explain())
	}
	c.Security.JWT.JWKSURL = v
	return nil
}

// parsePublicKey never includes the value in an error, because the value may be the private key.
func parsePublicKey(s *Setting, c *Config, _ environment, v string) error {
	// A value in an env file cannot contain line breaks, so they may be written as \n.
	block, _ := pem.Decode([]byte(strings.ReplaceAll(v, `\n`, "\n")))
	if block == nil {
		return fmt.Errorf("%s is not PEM text: to give a path, use %[1]s_FILE", s.Env)
	}

	key, err := x509.ParsePKIXPublicKey(block.Bytes)
	if err != nil {
		key, err = x509.ParsePKCS1PublicKey(block.Bytes)
	}
	if err != nil {
		return fmt.Errorf("%s is not a public key: extract one with `openssl pkey -pubout` or `openssl x509 -pubkey`",
			s.Env)
	}

	if algorithmsOf(key) == nil {
		return fmt.Errorf("%s is not an Ed25519 key, a P-256 key or an RSA key of at least %d bits", s.Env, minRSABits)
	}
	c.Security.JWT.PublicKey = key
	return nil
}

// algorithmsOf returns the algorithms that a public key may verify, or nil.
func algorithmsOf(key crypto.PublicKey) []string {
	switch key := key.(type) {
	case *rsa.PublicKey:
		if key.N.BitLen() >= minRSABits {
			return []string{"RS256", "RS384", "RS512"}
		}
	case *ecdsa.PublicKey:
		if key.Curve == elliptic.P256() {
			return []string{"ES256"}
		}
	case ed25519.PublicKey:
		return []string{"EdDSA"}
	}
	return nil
}

// checkSecurity validates the security settings together, and sets the default bind address.
func (l *loader) checkSecurity() {
	sec := l.c.Security
	if (sec.TLSCert == "") != (sec.TLSKey == "") {
		l.rule(errors.New("QUEEN_TLS_CERT and QUEEN_TLS_KEY must be set together"), "QUEEN_TLS_CERT", "QUEEN_TLS_KEY")
	}
	if sec.TenancyHeader && !sec.TrustedProxy {
		l.rule(errors.New("QUEEN_TENANCY_HEADER=true lets every client of the port choose its tenant: "+
			"set QUEEN_KV_TRUSTED_PROXY=1 if tenants reach it only through a proxy that sets the header"),
			"QUEEN_TENANCY_HEADER", "QUEEN_KV_TRUSTED_PROXY")
	}

	bind := "127.0.0.1"
	if sec.JWT.Enabled {
		bind = "0.0.0.0"
		l.rule(sec.JWT.checkKeys(), "JWT_ALGORITHM", "JWT_SECRET", "JWT_PUBLIC_KEY", "JWT_JWKS_URL")
	}
	l.c.Bind = cmp.Or(l.c.Bind, bind)

	l.checkAudience()
	l.checkOpenAccess()
}

// checkAudience requires JWT_AUDIENCE if someone else signs the tokens. An identity provider signs
// the tokens of all its applications with the same keys.
func (l *loader) checkAudience() {
	j := l.c.Security.JWT
	usesPublicKeys := (j.PublicKey != nil || j.JWKSURL != "") && !strings.HasPrefix(j.Algorithm, "HS")
	if j.Enabled && usesPublicKeys && l.env["JWT_AUDIENCE"] == "" {
		l.rule(errors.New("JWT_AUDIENCE is not set, so Queen would accept the tokens that your identity provider "+
			"signs for other applications: set it to the `aud` claim of Queen's tokens, or to `*` to accept any"),
			"JWT_AUDIENCE", "JWT_ALGORITHM")
	}
}

// checkOpenAccess rejects settings that seem to leave authentication off by accident. An explicit
// JWT_ENABLED=false says that it is off on purpose.
func (l *loader) checkOpenAccess() {
	if l.env["JWT_ENABLED"] != "" {
		return
	}

	ignored := l.env.settingsBehind("JWT_ENABLED", "JWT_")
	switch {
	case len(ignored) > 0:
		l.rule(fmt.Errorf("JWT_ENABLED is not set, so the broker would ignore %s and let everyone in: "+
			"set it to true, or to false if you want no authentication", summarize(ignored)), "JWT_ENABLED")
	case l.c.Proxy != nil && !isLoopback(l.c.Bind):
		l.rule(fmt.Errorf("QUEEN_PROXY_EMBEDDED=true with QUEEN_BIND_ADDR=%s lets everyone who reaches the client "+
			"port read all tenants' data: set JWT_ENABLED=true, or open only the proxy with "+
			"QUEEN_BIND_ADDR=127.0.0.1 and QUEEN_PROXY_BIND_ADDR=%[1]s. If only operators can reach the client "+
			"port, set JWT_ENABLED=false", oneLine(l.c.Bind)),
			"JWT_ENABLED", "QUEEN_PROXY_EMBEDDED", "QUEEN_BIND_ADDR")
	}
}

// isLoopback reports whether only this machine can reach a listener on host.
func isLoopback(host string) bool {
	return strings.EqualFold(host, "localhost") || net.ParseIP(host).IsLoopback()
}

// checkKeys returns an error unless there is a suitable key for the algorithm.
func (j JWT) checkKeys() error {
	hasPublicKeys := j.PublicKey != nil || j.JWKSURL != ""
	var missing string
	switch {
	case strings.Contains(j.Secret.Reveal(), "-----BEGIN"):
		return errors.New("JWT_SECRET is PEM text, and anyone who knows it could sign tokens: use JWT_PUBLIC_KEY")
	case strings.Contains(j.PreviousSecret.Reveal(), "-----BEGIN"):
		return errors.New("JWT_SECRET_PREVIOUS is PEM text, and anyone who knows it could sign tokens: unset it")
	case j.PreviousSecret.Set() && !j.Secret.Set():
		return errors.New("JWT_SECRET_PREVIOUS is set without JWT_SECRET: put the current secret into JWT_SECRET")
	case j.Algorithm == "auto":
		if !j.Secret.Set() && !hasPublicKeys {
			missing = "JWT_SECRET, JWT_PUBLIC_KEY or JWT_JWKS_URL"
		}
	case strings.HasPrefix(j.Algorithm, "HS"):
		if !j.Secret.Set() {
			missing = "JWT_SECRET"
		}
	case !hasPublicKeys:
		missing = "JWT_PUBLIC_KEY or JWT_JWKS_URL"
	case j.PublicKey != nil && !slices.Contains(algorithmsOf(j.PublicKey), j.Algorithm):
		missing = "another type of key in JWT_PUBLIC_KEY"
	}

	if missing != "" {
		return fmt.Errorf("JWT_ENABLED=true with JWT_ALGORITHM=%s needs %s", j.Algorithm, missing)
	}
	return nil
}

// securityWarnings describes settings that protect less than they appear to.
func (l *loader) securityWarnings() (out []string) {
	c := &l.c
	if l.usable("JWT_ENABLED") {
		out = c.Security.JWT.warnings()
	}
	if c.Cluster != nil {
		out = append(out, shortSecretWarning("QUEEN_RAFT_TOKEN", c.Cluster.Token, minTokenBytes)...)
		if l.usable("QUEEN_RAFT_LISTEN", "QUEEN_RAFT_TLS_CERT") {
			out = append(out, c.Cluster.plaintextWarning()...)
		}
	}
	if c.Proxy != nil {
		out = append(out, shortSecretWarning("QUEEN_PROXY_CP_TOKEN", c.Proxy.Token, minTokenBytes)...)
	}
	return out
}

// plaintextWarning returns a warning if other machines can reach the raft port and TLS is off.
func (c *Cluster) plaintextWarning() []string {
	host, _, _ := net.SplitHostPort(c.Listen) // the address has been validated
	if c.TLS.Cert != "" || isLoopback(host) {
		return nil
	}
	return []string{"the raft port listens on " + oneLine(c.Listen) + " without TLS, so records cross the network " +
		"in plain text: set QUEEN_RAFT_TLS_CERT, QUEEN_RAFT_TLS_KEY and QUEEN_RAFT_TLS_CA on all nodes"}
}

// shortSecretWarning returns a warning if a secret is set and has fewer than minBytes.
func shortSecretWarning(env string, value secret.String, minBytes int) []string {
	if !value.Set() || len(value) >= minBytes {
		return nil
	}
	return []string{env + " is short enough to be guessed: generate one with `openssl rand -hex 32`"}
}

// warnings describes JWT settings that protect less than they appear to.
func (j JWT) warnings() (out []string) {
	if !j.Enabled {
		if j.Secret.Set() || j.PublicKey != nil || j.JWKSURL != "" {
			out = append(out, "a JWT key is set, but JWT_ENABLED is not true: requests are not authenticated")
		}
		return out
	}

	out = shortSecretWarning("JWT_SECRET", j.Secret, minSecretBytes)
	out = append(out, shortSecretWarning("JWT_SECRET_PREVIOUS", j.PreviousSecret, minSecretBytes)...)
	if strings.HasPrefix(strings.ToLower(j.JWKSURL), "http:") {
		out = append(out, "JWT_JWKS_URL does not use https: whoever can alter its response can forge tokens")
	}
	for _, path := range j.SkipPaths {
		if strings.HasPrefix(path, "/api/") {
			out = append(out, "JWT_SKIP_PATHS lets anyone use "+oneLine(path)+" without a token")
		}
	}
	return out
}
