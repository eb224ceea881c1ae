package jwtauth

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"github.com/rs/zerolog"

	"queen/broker/service"
)

const (
	sharedSecret = "0123456789abcdef0123456789abcdef"
	now          = 1_800_000_000
)

type fields = map[string]any

func testOptions() Options {
	return Options{
		Algorithms: []string{"HS256", "HS384", "HS512", "RS256", "RS384", "RS512", "ES256", "EdDSA"},
		Now:        func() time.Time { return time.Unix(now, 0) },
	}
}

func edKey(seed byte) ed25519.PrivateKey {
	return ed25519.NewKeyFromSeed(bytes.Repeat([]byte{seed}, 32))
}

func encode(b []byte) string { return base64.RawURLEncoding.EncodeToString(b) }

func sign(t *testing.T, alg string, key any, header, claims fields) string {
	t.Helper()
	token := jwt.NewWithClaims(jwt.GetSigningMethod(alg), jwt.MapClaims(claims))
	for name, value := range header {
		token.Header[name] = value
	}
	text, err := token.SignedString(key)
	if err != nil {
		t.Fatal(err)
	}
	return text
}

func TestTokenCannotChooseHowItIsVerified(t *testing.T) {
	private, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	der, _ := x509.MarshalPKIXPublicKey(private.Public())
	publicPEM := pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der})
	provider := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `{"keys":[{"kty":"oct","kid":"oct","k":%q},{"kty":"RSA","kid":"rsa","e":"AQAB","n":%q},`+
			`{"kty":"RSA","kid":"enc","use":"enc","e":"AQAB","n":%[2]q}]}`, encode(der), encode(private.N.Bytes()))
	}))
	defer provider.Close()

	opts := testOptions()
	opts.PublicKey = private.Public()
	noSecret := New(opts)
	opts.Secret = sharedSecret
	both := New(opts)
	opts.Algorithms = []string{"RS512"}
	onlyRS512 := New(opts)
	opts.Algorithms = testOptions().Algorithms
	opts.PublicKey = edKey(1).Public()
	opts.JWKSURL = provider.URL
	withJWKS := New(opts)
	ownKey := fields{"jwk": fields{"kty": "OKP", "crv": "Ed25519", "x": encode(edKey(2)[32:])}}

	for name, c := range map[string]struct {
		verifier *Verifier
		alg      string
		key      any
		header   fields
		want     error
	}{
		"HS256":            {both, "HS256", []byte(sharedSecret), nil, nil},
		"HS384":            {both, "HS384", []byte(sharedSecret), nil, nil},
		"HS512":            {both, "HS512", []byte(sharedSecret), nil, nil},
		"RS256":            {both, "RS256", private, nil, nil},
		"RS384":            {withJWKS, "RS384", private, fields{"kid": "rsa"}, nil},
		"RS512":            {onlyRS512, "RS512", private, nil, nil},
		"EdDSA":            {withJWKS, "EdDSA", edKey(1), fields{"kid": "any"}, nil},
		"JWKS without kid": {withJWKS, "RS256", private, nil, nil},
		"none":             {withJWKS, "none", jwt.UnsafeAllowNoneSignatureType, nil, ErrAlgorithm},
		"NoNe":             {both, "none", jwt.UnsafeAllowNoneSignatureType, fields{"alg": "NoNe"}, ErrAlgorithm},
		"no signature":     {both, "none", jwt.UnsafeAllowNoneSignatureType, fields{"alg": "HS256"}, ErrSignature},
		"PS256":            {withJWKS, "PS256", private, fields{"kid": "rsa"}, ErrAlgorithm},
		"not configured":   {onlyRS512, "HS256", []byte(sharedSecret), nil, ErrAlgorithm},
		"PEM as secret":    {both, "HS256", publicPEM, nil, ErrSignature},
		"PEM, no secret":   {noSecret, "HS256", publicPEM, nil, ErrAlgorithm},
		"empty secret":     {noSecret, "HS256", []byte{0}, nil, ErrAlgorithm}, // HMAC pads keys with zeros
		"secret in JWKS":   {withJWKS, "HS256", der, fields{"kid": "oct"}, ErrSignature},
		"encryption key":   {withJWKS, "RS256", private, fields{"kid": "enc"}, ErrUnknownKey},
		"key in header":    {withJWKS, "EdDSA", edKey(2), ownKey, ErrUnknownKey},
		"crit":             {both, "RS256", private, fields{"crit": []string{"x"}}, ErrMalformed},
	} {
		if _, err := c.verifier.Verify(sign(t, c.alg, c.key, c.header, nil)); err != c.want {
			t.Errorf("%s: got %v, want %v", name, err, c.want)
		}
	}

	for _, text := range []string{"", "x", "..", "a.b.c", "qk_live_abc"} {
		if _, err := withJWKS.Verify(text); err != ErrMalformed {
			t.Errorf("%q: %v", text, err)
		}
	}
}

func TestClaims(t *testing.T) {
	opts := testOptions()
	opts.Secret = sharedSecret
	opts.Issuer = "idp"
	opts.Audience = "queen"
	opts.ClockSkew = 30 * time.Second
	opts.RoleClaims = []string{"role", "groups"}
	opts.Roles = map[service.Access]string{
		service.AccessAdmin: "root", service.AccessReadOnly: "r", service.AccessWriteOnly: "w",
	}
	v := New(opts)

	for _, c := range []struct {
		claim string
		value any
		want  error
	}{
		{"exp", now - 29, nil}, {"exp", now - 31, ErrExpired}, {"exp", 0, ErrExpired}, {"exp", "never", ErrMalformed},
		{"nbf", now + 29, nil}, {"nbf", now + 31, ErrNotYetValid},
		{"iat", now + 29, nil}, {"iat", now + 31, ErrIssuedFuture},
		{"iss", "other", ErrIssuer}, {"iss", nil, ErrIssuer}, {"iss", []string{"idp"}, ErrIssuer},
		{"aud", []string{"a", "queen"}, nil}, {"aud", "a", ErrAudience}, {"aud", nil, ErrAudience},
		{"sub", 7, nil}, {"sub", strings.Repeat("s", 256), ErrSubject},
		{"queues", nil, ErrQueues}, {"queues", []any{"a", 1}, ErrQueues}, {"queues", "!a", ErrQueues},
		{"queues", "*, !a !b", ErrQueues}, {"queues", []string{"*", "!a, b"}, ErrQueues},
		{"queues", "[a, *, !b]", ErrQueues}, {"queues", []string{"*", "a,!b"}, ErrQueues},
		{"queues", []string{"*", "a !b"}, ErrQueues}, {"queues", "*,!a b", ErrQueues},
		{"queues", "*,!a\u00a0b", ErrQueues}, {"queues", "*,!a;b", ErrQueues},
	} {
		claims := fields{"iss": "idp", "aud": "queen", "sub": "7", "role": "r", "groups": []any{"admin", fields{}, "w"}}
		claims[c.claim] = c.value
		p, err := v.Verify(sign(t, "HS256", []byte(sharedSecret), nil, claims))
		granted := p.Subject == "7" &&
			slices.Equal(p.Levels, []service.Access{service.AccessReadOnly, service.AccessWriteOnly})
		if !errors.Is(err, c.want) || granted != (c.want == nil) {
			t.Errorf("%s=%v: got %+v, %v, want %v", c.claim, c.value, p, err, c.want)
		}
	}
}

func TestRolesAndQueuesAsProvidersWriteThem(t *testing.T) {
	opts := testOptions()
	opts.Secret = sharedSecret
	opts.RoleClaims = []string{"role", "scope", "realm_access.roles", "resource_access.my.app.roles", "https://a.b/r"}
	opts.Roles = map[service.Access]string{service.AccessAdmin: "admin"}
	roles := fields{"roles": []string{"x", "admin"}}

	for _, c := range []struct {
		claims  fields
		allowed bool
	}{
		{fields{"realm_access": roles}, true},
		{fields{"resource_access": fields{"my.app": roles}}, true},
		{fields{"resource_access": fields{"other": roles}}, false},
		{fields{"https://a.b/r": "admin"}, true},
		{fields{"scope": "openid admin email"}, true},
		{fields{"scope": "openid administrator"}, false},
		{fields{"role": "billing admin"}, false},
		{fields{"role": "admin", "queues": "z, orders,a"}, true},
		{fields{"role": "admin", "queues": []string{"order", "orders.*"}}, false},
		{fields{"role": "admin", "queues": []string{}}, false},
		{fields{"role": "admin", "queues": ""}, false},
		{fields{"role": "admin", "queues": []string{"*", " !orders"}}, false},
		{fields{"role": "admin", "queues": []string{"*", "\t!ord*\n"}}, false},
		{fields{"role": "admin", "queues": []string{" ord* "}}, true},
		{fields{"role": "admin", "queues": `["a", "orders"]`}, true},
		{fields{"role": "admin", "queues": `["*", " !orders"]`}, false},
	} {
		p, err := New(opts).Verify(sign(t, "HS256", []byte(sharedSecret), nil, c.claims))
		if err != nil || (p.Allows(service.AccessAdmin) && p.Queues.Has("orders")) != c.allowed {
			t.Errorf("%v: got %+v, %v", c.claims, p, err)
		}
	}
}

func TestNamedQueuesClaimIsRequired(t *testing.T) {
	opts := testOptions()
	opts.Secret = sharedSecret
	opts.RoleClaims = []string{"role"}
	opts.Roles = map[service.Access]string{
		service.AccessAdmin: "admin", service.AccessReadWrite: "rw", service.AccessWriteOnly: "w",
	}

	for _, c := range []struct {
		name   string
		claims fields
		want   string // the levels, and the queues if they are limited
	}{
		{"https://a.b/queues", fields{"role": "rw", "https://a.b/queues": []string{"a"}}, `[read-write]["a"]`},
		{"https://a.b/app.queues", fields{"role": "rw", "https://a.b/app": fields{"queues": "a"}}, `[read-write]["a"]`},
		{"custom:queues", fields{"role": "rw", "custom:queues": "a, b"}, `[read-write]["a","b"]`},
		{"q", fields{"role": "rw", "q": []string{"*"}}, `[read-write]`},
		{"q", fields{"role": "rw", "q": "*"}, `[read-write]`},
		{"q", fields{"role": "rw", "q": "*,!a"}, `[read-write]["*","!a"]`},
		{"q", fields{"role": "rw", "q": []string{}}, `[read-write][]`},
		{"q", fields{"role": "rw", "q": 1}, `[]`},
		{"q", fields{"role": "rw", "q": nil}, `[metrics]`},
		{"q", fields{"role": "rw", "queues": "*"}, `[metrics]`},
		{"queues", fields{"role": "rw"}, `[metrics]`},
		{"q", fields{"role": "w"}, `[]`},
		{"q", fields{"role": "admin"}, `[admin]`},
		{"q", fields{"role": "admin", "q": "a"}, `[admin]["a"]`},
		{"q", fields{"role": "admin", "queues": "a"}, `[admin]["a"]`},
		{"", fields{"role": "admin", "queues": "*"}, `[admin]["*"]`},
	} {
		opts.QueuesClaim = c.name
		p, err := New(opts).Verify(sign(t, "HS256", []byte(sharedSecret), nil, c.claims))
		if got := fmt.Sprint(p.Levels) + p.Queues.Claim(); got != c.want {
			t.Errorf("%q in %v: got %s, %v, want %s", c.name, c.claims, got, err, c.want)
		}
	}
}

func TestDenialNamesItsCauseForTheLog(t *testing.T) {
	opts := testOptions()
	opts.Secret = sharedSecret
	opts.RoleClaims = []string{"role", "role"}
	opts.QueuesClaim = "q"
	opts.Roles = map[service.Access]string{
		service.AccessReadOnly: "r", service.AccessConsume: "c", service.AccessWriteOnly: "w",
	}
	verify := func(claims fields) service.Principal {
		p, err := New(opts).Verify(sign(t, "HS256", []byte(sharedSecret), nil, claims))
		if err != nil {
			t.Fatal(err)
		}
		return p
	}

	for _, c := range []struct {
		claims fields
		level  service.Access
		want   string
	}{
		{fields{"role": "c", "q": "a"}, service.AccessWriteOnly, `role is "c", and the request needs the role "w"`},
		{fields{"role": "typo"}, service.AccessConsume, `role is "typo", and the request needs the role "c"`},
		{fields{"role": "c"}, service.AccessConsume, ""}, // only the queues are missing
		{fields{"q": "a"}, service.AccessReadOnly,
			`role is missing, and the request needs the role "r" (a consumer needs "c", and a producer "w")`},
	} {
		if got := verify(c.claims).LevelError(c.level, "").Detail; got != c.want {
			t.Errorf("%v: got %q, want %q", c.claims, got, c.want)
		}
	}

	// The claim is encoded once, so further denials allocate less than its size.
	p := verify(fields{"q": "a", "role": slices.Repeat([]string{"some-group"}, 1000)})
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for range 1000 {
		_ = p.LevelError(service.AccessConsume, "")
	}
	runtime.ReadMemStats(&after)
	if each := (after.TotalAlloc - before.TotalAlloc) / 1000; each > 5000 {
		t.Errorf("each denial allocates %d bytes", each)
	}
}

func TestOddKeysAndResponsesLeaveOtherKeysValid(t *testing.T) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	point, _ := key.PublicKey.Bytes()
	var body atomic.Value
	body.Store(fmt.Sprintf(`{"keys":[7, {"kid":7}, {"kty":"AKP"}, {"kty":"RSA","n":"!","e":"AQAB"},
		{"kid":"k","kty":"OKP","crv":"Ed25519","x":%q},
		{"kid":"k","kty":"EC","crv":"P-256","x":%q,"y":%q,"x5t":"0a1b2c","x5c":["?"],"x5u":1,"key_ops":["x"]}]}`,
		encode(edKey(1)[32:]), encode(point[1:33]), encode(point[33:])))
	provider := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, body.Load())
	}))
	defer provider.Close()

	clock := time.Unix(now, 0)
	opts := testOptions()
	opts.JWKSURL = provider.URL
	opts.Now = func() time.Time { return clock }
	v := New(opts)
	token := sign(t, "ES256", key, fields{"kid": "k"}, nil)

	for _, response := range []string{"<html>", `{"error":"down"}`, `{"keys":[]}` + strings.Repeat(" ", 1<<20)} {
		body.Store(response)
		clock = clock.Add(time.Hour)
		if _, err := v.Verify(token); err != nil {
			t.Errorf("after the response %.20s: %v", response, err)
		}
	}

	body.Store(`{"keys":[]}`)
	clock = clock.Add(time.Hour)
	if _, err := v.Verify(token); err != ErrUnknownKey {
		t.Errorf("after the last key was removed: %v", err)
	}
	restarted := New(v.opts)
	if _, err := restarted.Verify(token); !errors.Is(err, service.ErrNoKeys) || restarted.Problem() == "" {
		t.Errorf("after a start without a key: %v, and the problem %q", err, restarted.Problem())
	}
}

func TestJWKSFollowsRotationAndSurvivesOutages(t *testing.T) {
	var published, fetches atomic.Int32 // published is the seed of the provider's only key, or 0 during an outage
	provider := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fetches.Add(1)
		seed := byte(published.Load())
		if seed == 0 {
			panic(http.ErrAbortHandler)
		}
		fmt.Fprintf(w, `{"keys":[{"kty":"OKP","crv":"Ed25519","kid":"%d","x":%q}]}`, seed, encode(edKey(seed)[32:]))
	}))
	defer provider.Close()

	var logs bytes.Buffer
	clock := time.Unix(now, 0)
	opts := testOptions()
	opts.JWKSURL = provider.URL + "/?key=hunter2"
	opts.Now = func() time.Time { return clock }
	opts.Log = zerolog.New(&logs)
	published.Store(1)
	v := New(opts)

	for _, step := range []struct {
		name              string
		wait              time.Duration
		published, signer byte
		requests          int
		want              error
		fetches           int32
	}{
		{"fetched at startup", 0, 1, 1, 8, nil, 1},
		{"unknown key in an outage", 5 * time.Second, 0, 9, 8, ErrUnknownKey, 2},
		{"unknown key", 5 * time.Second, 1, 9, 8, ErrUnknownKey, 3},
		{"too soon", 4 * time.Second, 2, 2, 8, ErrUnknownKey, 3},
		{"rotated", time.Second, 2, 2, 8, nil, 4},
		{"cached", 4 * time.Minute, 0, 2, 8, nil, 4},
		{"outage", time.Minute, 0, 2, 8, nil, 5},
		{"revoked", 5 * time.Second, 3, 2, 1, ErrUnknownKey, 6},
		{"revoked while idle", time.Hour, 4, 3, 64, ErrUnknownKey, 7},
	} {
		clock = clock.Add(step.wait)
		published.Store(int32(step.published))
		token := sign(t, "EdDSA", edKey(step.signer), fields{"kid": fmt.Sprint(step.signer)}, nil)

		var wg sync.WaitGroup
		for range step.requests {
			wg.Go(func() {
				if _, err := v.Verify(token); err != step.want {
					t.Errorf("%s: got %v, want %v", step.name, err, step.want)
				}
			})
		}
		wg.Wait()
		if fetches.Load() != step.fetches {
			t.Errorf("%s: %d fetches, want %d", step.name, fetches.Load(), step.fetches)
		}
	}

	if text := logs.String(); strings.Count(text, "JWT_JWKS_URL") != 2 || strings.Contains(text, "hunter2") {
		t.Errorf("log:\n%s", text)
	}
}
