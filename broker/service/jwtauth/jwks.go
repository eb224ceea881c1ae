package jwtauth

import (
	"context"
	"crypto/rsa"
	"errors"
	"net/http"
	"net/url"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/MicahParks/jwkset"
	"github.com/MicahParks/keyfunc/v3"
	"github.com/golang-jwt/jwt/v5"
	"github.com/rs/zerolog"
)

const (
	maxKeyAge        = time.Hour
	minFetchInterval = 5 * time.Second
	fetchTimeout     = 5 * time.Second
	minRSABits       = 2048 // RFC 7518, section 3.3
)

// keyCache holds the keys of a JSON Web Key Set (JWKS). The keys are fetched again after an hour,
// or when a token's key is missing. If a fetch fails, the old keys stay in use.
//
// The keyfunc library can refresh keys itself, but its fetch timeout includes the wait for its rate
// limiter. A stream of tokens with unknown key IDs could then make every fetch time out, and a new
// key would never be loaded.
type keyCache struct {
	opts    Options
	current atomic.Pointer[keySet] // nil until a fetch succeeds

	mu          sync.Mutex // held during a fetch
	lastAttempt time.Time  // when the last fetch ended
}

// keySet is the result of one fetch.
type keySet struct {
	keys    keyfunc.Keyfunc
	fetched time.Time
}

func newKeyCache(opts Options) *keyCache {
	c := &keyCache{opts: opts}
	c.refresh()
	return c
}

// find returns the key that a token names, or all keys if the token names no key. The only possible
// error is ErrUnknownKey.
func (c *keyCache) find(token *jwt.Token) (any, error) {
	set := c.current.Load()
	key, err := set.find(token)
	if err != nil {
		c.mu.Lock()
	} else if c.opts.Now().Sub(set.fetched) < maxKeyAge || !c.mu.TryLock() {
		// The key is fresh, or another request is already fetching new keys.
		return key, nil
	}
	defer c.mu.Unlock()
	if c.opts.Now().Sub(c.lastAttempt) >= minFetchInterval {
		c.refresh()
	}
	return c.current.Load().find(token)
}

func (s *keySet) find(token *jwt.Token) (any, error) {
	if s == nil {
		return nil, ErrUnknownKey
	}
	key, err := s.keys.Keyfunc(token)
	if all, ok := key.(jwt.VerificationKeySet); err != nil || (ok && len(all.Keys) == 0) {
		return nil, ErrUnknownKey
	}
	return key, nil
}

// refresh replaces the keys, or logs why it cannot. The caller holds mu.
func (c *keyCache) refresh() {
	keys, err := fetchKeys(c.opts.JWKSURL, c.opts.Log)
	c.lastAttempt = c.opts.Now()
	if err != nil {
		c.opts.Log.Warn().Err(err).Msg("cannot fetch JWT_JWKS_URL: only keys that were fetched earlier are accepted")
		return
	}
	c.current.Store(&keySet{keys: keys, fetched: c.lastAttempt})
}

func fetchKeys(address string, log zerolog.Logger) (keyfunc.Keyfunc, error) {
	storage, err := jwkset.NewStorageFromHTTP(address, jwkset.HTTPClientStorageOptions{
		Client: &http.Client{
			Transport: &http.Transport{Proxy: http.ProxyFromEnvironment, DisableKeepAlives: true},
		},
		HTTPTimeout: fetchTimeout,
	})
	if urlErr, ok := errors.AsType[*url.Error](err); ok {
		err = urlErr.Err // the URL may contain credentials
	}
	if err == nil {
		err = removeWeakKeys(storage, log)
	}
	if err != nil {
		return nil, err
	}
	return keyfunc.New(keyfunc.Options{Storage: storage, UseWhitelist: []jwkset.USE{jwkset.UseSig, ""}})
}

// removeWeakKeys removes the RSA keys that are too short to be trusted, and keeps all others.
func removeWeakKeys(storage jwkset.Storage, log zerolog.Logger) error {
	keys, err := storage.KeyReadAll(context.Background())
	if err != nil {
		return err
	}
	return storage.KeyReplaceAll(context.Background(), slices.DeleteFunc(keys, func(key jwkset.JWK) bool {
		public, _ := key.Key().(*rsa.PublicKey)
		if private, ok := key.Key().(*rsa.PrivateKey); ok { // keyfunc would use the public part of this key
			public = &private.PublicKey
		}

		weak := public != nil && public.N.BitLen() < minRSABits
		if weak {
			log.Warn().Str("kid", key.Marshal().KID).Int("bits", public.N.BitLen()).
				Msgf("ignoring an RSA key of JWT_JWKS_URL: replace it with one of at least %d bits", minRSABits)
		}
		return weak
	}))
}
