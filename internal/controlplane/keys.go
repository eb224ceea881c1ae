package controlplane

import (
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"net/http"
	"regexp"
	"slices"

	"queen/broker/service"
)

// maxKeys limits the API keys of a cluster.
const maxKeys = 256

// keyPattern matches an API key. Its last part is 32 random bytes, so an unsalted hash is enough.
var keyPattern = regexp.MustCompile(`^qk_[a-z0-9]{1,16}_[A-Za-z0-9_-]{43}$`)

// Scope is a permission of an API key.
type Scope string

// The scopes.
const (
	ScopeProduce Scope = "produce"
	ScopeConsume Scope = "consume"
	ScopeRead    Scope = "read"
	ScopeAdmin   Scope = "admin"
)

// AllScopes returns every scope.
func AllScopes() []Scope { return []Scope{ScopeProduce, ScopeConsume, ScopeRead, ScopeAdmin} }

// accessLevels translates scopes to the access levels of routes. The scope consume alone does not
// give the level read-write, because that level allows pushing.
func accessLevels(scopes []Scope) (levels []service.Access) {
	has := func(scope Scope) bool { return slices.Contains(scopes, scope) }
	if has(ScopeProduce) {
		levels = append(levels, service.AccessWriteOnly)
	}
	if has(ScopeRead) {
		levels = append(levels, service.AccessReadOnly)
	}
	if has(ScopeConsume) {
		levels = append(levels, service.AccessConsume)
	}
	if has(ScopeProduce) && has(ScopeConsume) {
		levels = append(levels, service.AccessReadWrite)
	}
	if has(ScopeAdmin) {
		levels = append(levels, service.AccessAdmin)
	}
	return levels
}

// Key describes an API key.
type Key struct {
	ID        string  `json:"id"`
	ClusterID string  `json:"cluster_id"`
	Name      string  `json:"name"`
	Scopes    []Scope `json:"scopes"`
	CreatedAt string  `json:"created_at"`
}

// keyRow is an API key as it is stored.
type keyRow struct {
	Key
	Hash string `json:"key_hash"`
}

func (k keyRow) keys() (string, []string) {
	return k.ID, []string{byHash + k.Hash, byOwner + k.ClusterID + "/" + k.ID}
}

// KeyRequest is the body of POST keys.
type KeyRequest struct {
	ClusterID string  `json:"cluster_id"` // the cluster's ID or slug
	Name      string  `json:"name,omitempty"`
	Scopes    []Scope `json:"scopes"`
	// KeyHash is the SHA-256, in hex, of a key that the caller made. Default: a key is generated.
	KeyHash string `json:"key_hash,omitempty"`
}

// CreatedKey is the response to POST keys.
type CreatedKey struct {
	Key
	APIKey string `json:"api_key,omitempty"` // set if the key was generated; shown only once
}

// KeyList is the response to GET clusters/{slug}/keys.
type KeyList struct {
	Keys []Key `json:"keys"`
}

// DeleteResponse is the response to DELETE keys/{id} and DELETE tenants/{slug}.
type DeleteResponse struct {
	ID      string `json:"id"`
	Deleted bool   `json:"deleted"`
}

// Caller is the holder of a valid API key.
type Caller struct {
	service.Principal
	Cluster string // slug
	Status  Status // the cluster's effective status
}

// Authenticate returns the holder of an API key, or nil if the key is not valid.
func (s *Store) Authenticate(apiKey string) (caller *Caller, err error) {
	if !keyPattern.MatchString(apiKey) {
		return nil, nil
	}

	hash := hashKey(apiKey)
	err = s.view(func(tx *transaction) error {
		key, err := apiKeys.lookup(tx, byHash+hash)
		if err != nil || key == nil {
			return err
		}
		c, err := tx.cluster(key.ClusterID)
		if err != nil {
			return err
		}

		principal := service.Principal{
			Tenant:      s.brokerTenant(&c.Cluster).String(),
			Subject:     key.ID,
			Levels:      accessLevels(key.Scopes),
			PushBlocked: c.EffectiveStatus == StatusPushBlocked,
			Quotas:      s.limits(&c.Cluster),
		}
		caller = &Caller{Principal: principal, Cluster: c.Slug, Status: c.EffectiveStatus}
		return nil
	})
	return caller, err
}

func generateKey() string {
	var random [32]byte
	rand.Read(random[:])
	return "qk_live_" + base64.RawURLEncoding.EncodeToString(random[:])
}

func hashKey(apiKey string) string {
	sum := sha256.Sum256([]byte(apiKey))
	return hex.EncodeToString(sum[:])
}

func checkScopes(scopes []Scope) error {
	isUnknown := func(scope Scope) bool { return !slices.Contains(AllScopes(), scope) }
	if len(scopes) == 0 || len(scopes) > len(AllScopes()) || slices.ContainsFunc(scopes, isUnknown) {
		return CodeInvalid.Errorf("scopes must list one or more of %v", AllScopes())
	}
	return nil
}

func (tx *transaction) createKey(c *ClusterInfo, req KeyRequest) (*CreatedKey, error) {
	if err := cmp.Or(checkName("key", req.Name), checkScopes(req.Scopes), c.checkNotDeleting()); err != nil {
		return nil, err
	}

	key := &CreatedKey{Key: Key{ID: newID(), ClusterID: c.ID, Name: req.Name, Scopes: req.Scopes, CreatedAt: tx.now()}}
	if req.KeyHash == "" {
		key.APIKey = generateKey()
		req.KeyHash = hashKey(key.APIKey)
	}

	sum, err := hex.DecodeString(req.KeyHash)
	if err != nil || len(sum) != sha256.Size {
		return nil, CodeInvalid.Errorf("key_hash is not 64 hex digits: it is the SHA-256 of the API key")
	}
	hash := hex.EncodeToString(sum)

	if other, err := apiKeys.lookup(tx, byHash+hash); err != nil || other != nil {
		return nil, cmp.Or(err, CodeConflict.Errorf("a key with this hash already exists"))
	}
	if owned, err := apiKeys.ownedBy(tx, c.ID, maxKeys); err != nil || len(owned) == maxKeys {
		return nil, cmp.Or(err, CodeConflict.Errorf("cluster %s has the maximum of %d keys", c.Slug, maxKeys))
	}
	return key, apiKeys.put(tx, &keyRow{Key: key.Key, Hash: hash})
}

func (h *handler) handleCreateKey(w http.ResponseWriter, r *request) error {
	var req KeyRequest
	if err := r.decode(&req); err != nil {
		return err
	}
	if req.ClusterID == "" {
		return CodeInvalid.Errorf("cluster_id is required")
	}

	var c *ClusterInfo
	var key *CreatedKey
	err := h.store.create(r.Context(), func(tx *transaction) (err error) {
		if c, err = tx.cluster(req.ClusterID); err != nil {
			return err
		}
		key, err = tx.createKey(c, req)
		return err
	})
	if err != nil {
		return err
	}

	h.logChange(r).Str("cluster", c.Slug).Str("key_id", key.ID).Msg("API key created")
	return writeJSON(w, http.StatusCreated, key)
}

func (h *handler) handleListKeys(w http.ResponseWriter, r *request) error {
	list := KeyList{Keys: []Key{}}
	err := h.store.view(func(tx *transaction) error {
		c, err := tx.cluster(r.ref)
		if err != nil {
			return err
		}

		owned, err := apiKeys.ownedBy(tx, c.ID, maxKeys)
		for _, key := range owned {
			list.Keys = append(list.Keys, key.Key)
		}
		return err
	})
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, list)
}

func (h *handler) handleDeleteKey(w http.ResponseWriter, r *request) error {
	err := h.store.update(r.Context(), func(tx *transaction) error {
		key, err := apiKeys.get(tx, r.ref)
		if err != nil || key == nil {
			// The ID is not quoted, because the caller may have sent the key itself by mistake.
			return cmp.Or(err, CodeKeyUnknown.Errorf("no key has this ID: GET clusters/{slug}/keys lists them"))
		}
		apiKeys.delete(tx, key)
		return nil
	})
	if err != nil {
		return err
	}

	h.logChange(r).Str("key_id", r.ref).Msg("API key deleted")
	return writeJSON(w, http.StatusOK, DeleteResponse{ID: r.ref, Deleted: true})
}
