package config

import (
	"crypto/ed25519"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
)

// zeroPublicKey is the Ed25519 key of 32 zero bytes, as it is written in an env file.
var zeroPublicKey = `-----BEGIN PUBLIC KEY-----\nMCowBQYDK2VwAyEA` + strings.Repeat("A",
	43) + `=\n-----END PUBLIC KEY-----`

func defaultSecurity() Security {
	return Security{JWT: JWT{
		Algorithm: "HS256", ClockSkew: 30 * time.Second,
		SkipPaths:  []string{"/health", "/metrics/prometheus", "/metrics", "/"},
		RolesClaim: "role", RolesArrayClaim: "roles",
		RoleAdmin: "admin", RoleReadWrite: "read-write", RoleReadOnly: "read-only", RoleWriteOnly: "write-only",
		RoleConsume: "consume", RoleMetrics: "metrics",
	}}
}

// securityEnv has the security settings, which depend on each other and are tested together.
var securityEnv = []string{
	"QUEEN_TLS_CERT=c", "QUEEN_TLS_KEY=k", "QUEEN_ALLOWED_HOSTS=a.example, ::2", "QUEEN_TENANCY_HEADER=true",
	"QUEEN_KV_TRUSTED_PROXY=1", "JWT_ENABLED=on", "JWT_ALGORITHM=eddsa", "JWT_SECRET=short",
	"JWT_PUBLIC_KEY=" + zeroPublicKey, "JWT_JWKS_URL=http://idp/keys", "JWT_ISSUER=i", "JWT_AUDIENCE=a",
	"JWT_CLOCK_SKEW=5", "JWT_SKIP_PATHS=/status,/api/v1/push", "JWT_ROLES_CLAIM=g", "JWT_ROLES_ARRAY_CLAIM=gs",
	"JWT_ROLE_ADMIN=root", "JWT_ROLE_READ_WRITE=rw", "JWT_ROLE_READ_ONLY=r", "JWT_ROLE_WRITE_ONLY=w",
	"JWT_ROLE_CONSUME=c", "JWT_ROLE_METRICS=m", "JWT_SECRET_PREVIOUS=old", "JWT_QUEUES_CLAIM=q",
}

func TestSecuritySettings(t *testing.T) {
	c, err := FromEnv(securityEnv)
	if err != nil || c.Bind != "0.0.0.0" || len(c.Warnings) != 4 {
		t.Fatalf("bind %s, warnings %q, error %v", c.Bind, c.Warnings, err)
	}
	want := Security{
		TLSCert: "c", TLSKey: "k", AllowedHosts: []string{"a.example", "::2"}, TenancyHeader: true, TrustedProxy: true,
		JWT: JWT{
			Enabled: true, Algorithm: "EdDSA", Secret: "short", PublicKey: make(ed25519.PublicKey, 32),
			JWKSURL: "http://idp/keys", Issuer: "i", Audience: "a", ClockSkew: 5 * time.Second,
			SkipPaths: []string{"/status", "/api/v1/push"}, RolesClaim: "g", RolesArrayClaim: "gs",
			RoleAdmin: "root", RoleReadWrite: "rw", RoleReadOnly: "r", RoleWriteOnly: "w",
			RoleConsume: "c", RoleMetrics: "m", PreviousSecret: "old", QueuesClaim: "q",
		},
	}
	if d := cmp.Diff(want, c.Security); d != "" {
		t.Error(d)
	}
}

func TestUnsafeSecuritySettingsAreRejected(t *testing.T) {
	for want, env := range map[string][]string{
		"is not a boolean":             {"JWT_ENABLED=ture"},
		"is not a supported algorithm": {"JWT_ALGORITHM=none"},
		"needs JWT_SECRET,":            {"JWT_ENABLED=1", "JWT_ALGORITHM=auto"},
		"needs JWT_PUBLIC_KEY":         {"JWT_ENABLED=1", "JWT_ALGORITHM=RS256", "JWT_SECRET=hunter2"},
		"another type of key":          {"JWT_ENABLED=1", "JWT_ALGORITHM=RS256", "JWT_PUBLIC_KEY=" + zeroPublicKey},
		"ES256 needs another type":     {"JWT_ENABLED=1", "JWT_ALGORITHM=ES256", "JWT_PUBLIC_KEY=" + zeroPublicKey},
		"JWT_SECRET is PEM":            {"JWT_ENABLED=1", "JWT_SECRET=" + zeroPublicKey},
		"use JWT_PUBLIC_KEY_FILE":      {"JWT_PUBLIC_KEY=hunter2"},
		"is not a public key":          {`JWT_PUBLIC_KEY=-----BEGIN KEY-----\nhunter2A\n-----END KEY-----`},
		"is not an https":              {"JWT_JWKS_URL=me:hunter2@idp"},
		"is not an exact path":         {"JWT_SKIP_PATHS=/api/*"},
		"is not a host name":           {"QUEEN_ALLOWED_HOSTS=a:80"},
		"QUEEN_KV_TRUSTED_PROXY=1":     {"QUEEN_TENANCY_HEADER=true"},
		"must be set together":         {"QUEEN_TLS_KEY=k"},
		"KEY is PEM text":              {"QUEEN_TLS_CERT=c", "QUEEN_TLS_KEY=-----BEGIN hunter2"},
		"are both set":                 {"JWT_SECRET=hunter2", "JWT_SECRET_FILE=f"},
		"no such file":                 {"JWT_SECRET_FILE=hunter2"},
		"the file is empty":            {"QUEEN_ENCRYPTION_KEY_FILE=/dev/null"},
		"the file is larger":           {"QUEEN_RAFT_TOKEN_FILE=/dev/zero"},
	} {
		_, err := FromEnv(env)
		if text := fmt.Sprint(err); !strings.Contains(text, want) || strings.Contains(text, "hunter2") {
			t.Errorf("%q: got %q, want %q", env, text, want)
		}
	}
}

func TestOpenAccessMustBeChosenOnPurpose(t *testing.T) {
	const tenants = "QUEEN_PROXY_EMBEDDED=true,QUEEN_PROXY_BIND_ADDR=0.0.0.0,QUEEN_BIND_ADDR="
	for _, c := range []struct{ unsafe, advice, choice string }{
		{"JWT_SECRET=hunter2", "set it to true", "JWT_ENABLED=true"},
		{"JWT_JWKS_URL=https://idp/", "or to false", "JWT_ENABLED=false"},
		{"JWT_ENABLED= ,JWT_PUBLIC_KEY=" + zeroPublicKey, "or to false", "JWT_ENABLED=false"},
		{"JWT_ENABLED=1,JWT_ALGORITHM=RS256,JWT_JWKS_URL=https://idp/", "or to `*`", "JWT_AUDIENCE=*"},
		{"JWT_ENABLED=1,JWT_ALGORITHM=auto,JWT_PUBLIC_KEY=" + zeroPublicKey, "or to `*`", "JWT_AUDIENCE=*"},
		{tenants + "0.0.0.0", "QUEEN_BIND_ADDR=127.0.0.1", "QUEEN_BIND_ADDR=127.0.0.1"},
		{tenants + "queen-1", "JWT_ENABLED=false", "JWT_ENABLED=false"},
	} {
		env := strings.Split(c.unsafe, ",")
		_, atStart := FromEnv(env)
		_, inCheck := Review(env)
		if atStart == nil || len(inCheck) != 1 || !strings.Contains(inCheck.Error(), c.advice) {
			t.Errorf("%s: the start says %v, and the check %q, want %q", c.unsafe, atStart, inCheck, c.advice)
		}

		chosen, err := FromEnv(append([]string{c.choice}, env...))
		if audience := chosen.Security.JWT.Audience; err != nil || audience != "" {
			t.Errorf("%s with %s: audience %q, error %v", c.unsafe, c.choice, audience, err)
		}
	}
}

func TestEverySecretCanBeReadFromAFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(path, []byte(encryptionKey+"\r\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	others := sinkEnv("QUEEN_RAFT_LISTEN=a:1", "QUEEN_RAFT_TOKEN=t", "QUEEN_PROXY_EMBEDDED=true", "JWT_ENABLED=false")
	isSecret := regexp.MustCompile(`SECRET|TOKEN|PASSWORD|(ACCESS|ENCRYPTION)_KEY`)
	for _, s := range Settings() {
		if !isSecret.MatchString(s.Env) {
			continue
		}
		for _, read := range []func([]string) (Config, error){FromEnv, BucketFromEnv} {
			want, _ := read(append([]string{s.Env + "=" + encryptionKey}, others...))
			got, err := read(append([]string{s.Env + "=", s.Env + "_FILE=" + path}, others...))
			if d := cmp.Diff(want, got, cmpopts.IgnoreTypes(KeyFiles{})); err != nil || d != "" {
				t.Errorf("%s_FILE: %v\n%s", s.Env, err, d)
			}
		}
	}

	for _, field := range []string{"accessKeyFile", "secretKeyFile", "QUEEN_S3_ACCESS_KEY_FILE"} {
		_, err := Sink{}.ForTenant(otherTenant, fmt.Appendf(nil, `{%q:%q}`, field, path), "hunter2")
		if err == nil || !strings.Contains(err.Error(), field) {
			t.Errorf("a tenant's %s: %v", field, err)
		}
	}
}
