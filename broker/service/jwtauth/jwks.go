package jwtauth

import (
	"context"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/MicahParks/jwkset"
	"github.com/golang-jwt/jwt/v5"

	"queen/broker/service"
	"queen/internal/base/retry"
)

const (
	maxKeyAge        = 5 * time.Minute // how long a key that the provider has removed stays valid
	minFetchInterval = 5 * time.Second
	fetchTimeout     = 5 * time.Second
	maxKeySetBytes   = 1 << 20
	minRSABits       = 2048 // RFC 7518, section 3.3
)

// keyCache holds the keys of a JSON Web Key Set (JWKS). The keys are fetched again after maxKeyAge,
// or when a token's key is missing. If a fetch fails, the old keys stay in use.
//
// The jwkset library only parses single keys here. Its own client rejects a whole set because of one
// key, or because of a field that verification does not need.
type keyCache struct {
	opts    Options
	current atomic.Pointer[keySet] // nil until a fetch succeeds

	mu          sync.Mutex                // held during a fetch
	lastAttempt atomic.Pointer[time.Time] // when the last fetch ended
	lastError   atomic.Pointer[error]     // of the last fetch that failed
}

// keySet is the result of one fetch.
type keySet struct {
	keys    []publicKey
	ignored []string // why each other signing key cannot be used
	fetched time.Time
}

// publicKey is a key of a JWKS that can verify tokens.
type publicKey struct {
	id         string
	algorithms []string // the values of alg that it verifies
	key        jwt.VerificationKey
}

func newKeyCache(opts Options) *keyCache {
	c := &keyCache{opts: opts}
	c.refresh(context.Background())
	return c
}

// retryFirstFetch fetches the keys until it has succeeded once, or until ctx ends.
func (c *keyCache) retryFirstFetch(ctx context.Context) {
	for c.current.Load() == nil && retry.Sleep(ctx, minFetchInterval) == nil {
		c.mu.Lock()
		c.refresh(ctx)
		c.mu.Unlock()
	}
}

// find returns the keys that fit a token's algorithm and, if it names one, its key ID. The only
// possible errors are ErrUnknownKey and service.ErrNoKeys.
func (c *keyCache) find(token *jwt.Token) (any, error) {
	// An idle node has not looked for removed keys, perhaps for days, so all its requests wait for the fetch.
	wasIdle := c.opts.Now().Sub(*c.lastAttempt.Load()) > maxKeyAge+fetchTimeout
	set := c.current.Load()
	if set == nil {
		return nil, service.ErrNoKeys // without waiting for a provider that may hang
	}

	key, err := set.find(token)
	if err != nil || wasIdle {
		c.mu.Lock()
	} else if c.opts.Now().Sub(set.fetched) < maxKeyAge || !c.mu.TryLock() {
		// The key is fresh, or another request is already fetching new keys.
		return key, nil
	}
	defer c.mu.Unlock()
	if c.opts.Now().Sub(*c.lastAttempt.Load()) >= minFetchInterval {
		c.refresh(context.Background())
	}
	return c.current.Load().find(token)
}

func (s *keySet) find(token *jwt.Token) (any, error) {
	var found jwt.VerificationKeySet
	id, hasID := token.Header["kid"]
	for _, k := range s.keys {
		if (!hasID || id == k.id) && slices.Contains(k.algorithms, token.Method.Alg()) {
			found.Keys = append(found.Keys, k.key)
		}
	}
	if len(found.Keys) == 0 {
		return nil, ErrUnknownKey
	}
	return found, nil
}

// refresh replaces the keys, or logs why it cannot. The caller holds mu.
func (c *keyCache) refresh(ctx context.Context) {
	set, err := fetchKeys(ctx, c.opts.JWKSURL)
	if ctx.Err() != nil {
		return // the node is stopping
	}
	if err == nil && len(set.keys) == 0 && c.current.Load() == nil { // there is no key to revoke yet
		err = errors.New(strings.Join(append([]string{"the response has no usable key"}, set.ignored...), "; "))
	}
	now := c.opts.Now()
	defer c.lastAttempt.Store(&now) // after the keys, for a request that reads both without mu
	if err != nil {
		c.lastError.Store(&err)
		effect := "only keys that were fetched earlier are accepted"
		if c.current.Load() == nil {
			effect = "the provider's tokens get 503 until a retry succeeds"
		}
		c.opts.Log.Warn().Err(err).Msg("cannot fetch JWT_JWKS_URL: " + effect)
		return
	}

	set.fetched = now
	old := c.current.Swap(set)
	if old == nil && c.lastError.Load() != nil {
		c.opts.Log.Info().Msg("fetched the identity provider's keys")
	}
	if len(set.ignored) > 0 && (old == nil || !slices.Equal(old.ignored, set.ignored)) {
		c.opts.Log.Warn().Strs("reasons", set.ignored).Msg("ignoring keys of JWT_JWKS_URL")
	}
}

// CheckJWKS fetches a JWKS, and fails unless it has a key for one of the algorithms. The error does not
// contain the address, which may have credentials.
func CheckJWKS(ctx context.Context, address string, algorithms []string) error {
	set, err := fetchKeys(ctx, address)
	if err != nil {
		return fmt.Errorf("%.500w. The provider's tokens would get 503 until this node can fetch "+
			"the jwks_uri of its OpenID configuration", err)
	}

	found := append([]string{"no key fits JWT_ALGORITHM"}, set.ignored...)
	for _, k := range set.keys {
		if slices.ContainsFunc(k.algorithms, func(alg string) bool { return slices.Contains(algorithms, alg) }) {
			return nil
		}
		found = append(found, fmt.Sprintf("key %.80q is for %s", k.id, k.algorithms[0]))
	}
	return fmt.Errorf("%.500s. The provider's tokens would be rejected: "+
		"compare the settings with jwks_uri and the algorithms in its OpenID configuration", strings.Join(found, "; "))
}

// fetchKeys fails unless the response is a JWKS, so that an error page cannot revoke the keys. A
// JWKS without usable keys does revoke them.
func fetchKeys(ctx context.Context, address string) (*keySet, error) {
	body, err := download(ctx, address)
	if urlErr, ok := errors.AsType[*url.Error](err); ok {
		err = urlErr.Err // the URL may contain credentials
	}
	if _, ok := errors.AsType[x509.UnknownAuthorityError](err); ok {
		return nil, fmt.Errorf("%w: set SSL_CERT_FILE to a PEM file with the certificate of the provider's CA", err)
	}
	if err != nil {
		return nil, err
	}

	var document struct{ Keys []json.RawMessage }
	if json.Unmarshal(body, &document) != nil || document.Keys == nil {
		return nil, errors.New("the response is not a JSON Web Key Set")
	}

	set := &keySet{}
	for _, text := range document.Keys {
		switch key, err := parseKey(text); {
		case err == nil:
			set.keys = append(set.keys, key)
		case !errors.Is(err, errNotForSigning):
			set.ignored = append(set.ignored, fmt.Sprintf("key %.80q: %.200s", key.id, err))
		}
	}
	return set, nil
}

func download(ctx context.Context, address string) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, address, nil)
	if err != nil {
		return nil, err
	}
	client := http.Client{
		Transport: &http.Transport{Proxy: http.ProxyFromEnvironment, DisableKeepAlives: true},
		Timeout:   fetchTimeout,
	}
	resp, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()

	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("the response has status %d", resp.StatusCode)
	}
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxKeySetBytes+1))
	if len(body) > maxKeySetBytes {
		return nil, fmt.Errorf("the response has more than %d bytes", maxKeySetBytes)
	}
	return body, err
}

// errNotForSigning is no reason for a warning, because many providers also publish encryption keys.
var errNotForSigning = errors.New("not a signing key")

// parseKey parses a JSON Web Key. It reads only the fields that verification needs. With an error,
// the result has only its id.
func parseKey(text []byte) (publicKey, error) {
	var f struct{ Kid, Use, Alg, Kty, Crv, X, Y, N, E string }
	err := json.Unmarshal(text, &f)
	k := publicKey{id: f.Kid}
	if err != nil {
		return k, errors.New("it is not an object whose parameters are strings")
	}
	if f.Use != "" && f.Use != "sig" {
		return k, errNotForSigning
	}

	fields := jwkset.JWKMarshal{KTY: jwkset.KTY(f.Kty), CRV: jwkset.CRV(f.Crv), X: f.X, Y: f.Y, N: f.N, E: f.E}
	jwk, err := jwkset.NewJWKFromMarshal(fields, jwkset.JWKMarshalOptions{}, jwkset.JWKValidateOptions{})
	if err != nil {
		return k, err
	}

	var algorithms []string
	switch key := jwk.Key().(type) {
	case *rsa.PublicKey:
		if bits := key.N.BitLen(); bits < minRSABits {
			return k, fmt.Errorf("it has %d bits, and an RSA key needs at least %d", bits, minRSABits)
		}
		algorithms = []string{"RS256", "RS384", "RS512"}
	case *ecdsa.PublicKey:
		if f.Crv == "P-256" {
			algorithms = []string{"ES256"}
		}
	case ed25519.PublicKey:
		algorithms = []string{"EdDSA"}
	}

	algorithms = slices.DeleteFunc(algorithms, func(alg string) bool { return f.Alg != "" && alg != f.Alg })
	if len(algorithms) == 0 {
		return k, fmt.Errorf("its algorithm %.20q or its curve %.20q is not supported", f.Alg, f.Crv)
	}
	return publicKey{id: f.Kid, algorithms: algorithms, key: jwk.Key()}, nil
}
