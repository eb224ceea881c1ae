package controlplane

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"net/http"
	"strings"

	"queen/broker/protocol"
	"queen/broker/raftnode"
	"queen/broker/segment/encryption"
	"queen/broker/state"
	"queen/internal/base/secret"
	"queen/internal/config"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

const (
	maxSecretBytes = 4 << 10
	maxConfigBytes = 32 << 10
)

// Sink is the S3 sink of a cluster.
type Sink struct {
	Cluster   string          // slug
	Tenant    record.TenantID // the broker tenant
	Config    []byte          // a JSON object for config.Sink.ForTenant
	SecretKey secret.String
	UpdatedAt int64 // microseconds since the epoch; every write increases it
	Err       error // set if this node cannot decrypt the secret
}

// sinkRow is a sink as it is stored.
type sinkRow struct {
	ClusterID       string          `json:"cluster_id"`
	BrokerTenant    record.TenantID `json:"broker_tenant"`
	Enabled         bool            `json:"enabled"`
	Config          json.RawMessage `json:"config"`
	EncryptedSecret string          `json:"secret_key_sealed"`
	CreatedAt       record.Micros   `json:"created_at_us"`
	UpdatedAt       record.Micros   `json:"updated_at_us"`
}

func (s sinkRow) keys() (string, []string) { return s.ClusterID, nil }

func (s sinkRow) response(cluster string) protocol.SinkResponse {
	return protocol.SinkResponse{
		Cluster:      cluster,
		Tenant:       s.BrokerTenant,
		Enabled:      s.Enabled,
		Config:       s.Config,
		SecretKeySet: s.EncryptedSecret != "",
		UpdatedAt:    s.UpdatedAt.ISO(),
	}
}

// Sinks returns the sinks that should run now: the enabled sinks of clusters that are active or
// push_blocked. The default tenant's sink is not included. The call fails until the node has
// replayed its log.
func (s *Store) Sinks(ctx context.Context) ([]Sink, error) {
	var running []Sink
	err := sinks.scan(s, func(tx *transaction, row *sinkRow) error {
		c, err := tx.cluster(row.ClusterID)
		if err != nil {
			return err
		}

		if row.Enabled && c.EffectiveStatus.Serving() && s.brokerTenant(&c.Cluster) != record.DefaultTenant {
			sink := Sink{Cluster: c.Slug, Tenant: row.BrokerTenant, Config: row.Config, UpdatedAt: int64(row.UpdatedAt)}
			sink.SecretKey, sink.Err = s.decrypt(row.EncryptedSecret)
			running = append(running, sink)
		}
		return ctx.Err()
	})
	if err != nil {
		return nil, err
	}
	return running, nil
}

// PausedTenants returns the broker tenants whose sinks should not run now, because the
// sink is disabled or its cluster is suspended. The call fails until the node has replayed its log.
func (s *Store) PausedTenants() (map[record.TenantID]bool, error) {
	paused := map[record.TenantID]bool{}
	err := sinks.scan(s, func(tx *transaction, row *sinkRow) error {
		c, err := tx.cluster(row.ClusterID)
		if err == nil && (!row.Enabled || !c.EffectiveStatus.Serving()) {
			paused[row.BrokerTenant] = true
		}
		return err
	})
	return paused, err
}

// SinkOwner returns the slug of the cluster whose sink mirrors a broker tenant, or "" if there is none.
func (s *Store) SinkOwner(tenant record.TenantID) (slug string, _ error) {
	err := sinks.scan(s, func(tx *transaction, row *sinkRow) error {
		if row.BrokerTenant != tenant {
			return nil
		}
		c, err := tx.cluster(row.ClusterID)
		if err == nil {
			slug = c.Slug
		}
		return err
	})
	return slug, err
}

func (s *Store) encrypt(plain secret.String) (envelope string, err error) {
	if s.opts.Key == nil {
		return "", protocol.ProxyEncryptionRequired.Errorf(
			"secretKey is only stored encrypted: set the same QUEEN_ENCRYPTION_KEY on every node")
	}
	var iv [encryption.IVBytes]byte
	rand.Read(iv[:])
	return string(s.opts.Key.Encrypt(nil, []byte(plain.Reveal()), iv, &encryption.Scratch{})), nil
}

func (s *Store) decrypt(envelope string) (secret.String, error) {
	plain, ok := s.opts.Key.Decrypt([]byte(envelope), &encryption.Scratch{})
	if !ok {
		return "", errors.New("cannot decrypt the secret key: this node's QUEEN_ENCRYPTION_KEY is not set, " +
			"or is not the key that encrypted it")
	}
	return secret.String(plain), nil
}

// sinkRequest is the body of PUT clusters/{slug}/s3.
type sinkRequest struct {
	abandon   bool          // unregister the queues that config drops, without waiting for SinkStarted
	secretKey secret.String // unset: keep the stored secret
	enabled   bool
	config    []byte // all other fields: compact JSON, sorted by name
}

func (r *request) decodeSink() (req sinkRequest, err error) {
	var fields map[string]json.RawMessage
	if err := r.decode(&fields); err != nil {
		return req, err
	}

	if text, ok := fields["secretKey"]; ok && string(text) != "null" {
		var key string
		if json.Unmarshal(text, &key) != nil || strings.TrimSpace(key) == "" || len(key) > maxSecretBytes {
			return req, protocol.ProxyInvalid.Errorf("secretKey must be a string of at most %d bytes that is not blank",
				maxSecretBytes)
		}
		req.secretKey = secret.String(key)
	}

	req.enabled = true
	if text, ok := fields["enabled"]; ok && json.Unmarshal(text, &req.enabled) != nil {
		return req, protocol.ProxyInvalid.Errorf("enabled must be true or false")
	}

	delete(fields, "secretKey")
	delete(fields, "enabled")
	if req.config, err = sinkapi.MarshalEntry(fields); err != nil {
		return req, err
	}
	if len(req.config) > maxConfigBytes {
		return req, protocol.ProxyInvalid.Errorf("the settings have %d bytes, at most %d",
			len(req.config), maxConfigBytes)
	}
	return req, nil
}

func (s *Store) checkRunsSinks() error {
	if s.opts.Sink == nil {
		return protocol.ProxyS3Unavailable.Errorf(
			"this node does not run the S3 sink: set QUEEN_S3_EMBEDDED=true on every node")
	}
	return nil
}

// checkEndpoint rejects a denied endpoint, unless the request disables the sink. The check may make
// DNS lookups, so it must run outside of a transaction.
func (s *Store) checkEndpoint(ctx context.Context, req sinkRequest) error {
	var settings struct{ Endpoint string }
	if s.opts.CheckEndpoint == nil || !req.enabled || json.Unmarshal(req.config, &settings) != nil {
		return nil // putSink reports invalid settings
	}
	if err := s.opts.CheckEndpoint(ctx, strings.TrimSpace(settings.Endpoint)); err != nil {
		return protocol.ProxyInvalid.Errorf("endpoint: %v", err)
	}
	return nil
}

// checkKey rejects a secret that most nodes could not decrypt. It asks the other nodes, so it must run
// outside of a transaction.
func (s *Store) checkKey(ctx context.Context, req sinkRequest) error {
	if !req.secretKey.Set() {
		return nil
	}
	err := s.opts.Broker.CheckKey(ctx)
	keyErr, ok := errors.AsType[*raftnode.KeyError](err)
	if !ok {
		return err
	}
	code := protocol.ProxyEncryptionRequired
	if keyErr.Temporary {
		code = protocol.ProxyUnavailable
	}
	return code.Errorf("secretKey is only stored encrypted, but %v", err)
}

// findSink returns a cluster and its sink, which is nil if none is set. It fails if the cluster may
// not have a sink.
func (s *Store) findSink(tx *transaction, ref string) (*protocol.ClusterInfo, *sinkRow, error) {
	if err := s.checkRunsSinks(); err != nil {
		return nil, nil, err
	}
	c, err := tx.cluster(ref)
	if err != nil {
		return nil, nil, err
	}
	if err := s.checkNotSystem(&c.Cluster); err != nil {
		return nil, nil, err
	}
	row, err := sinks.get(tx, c.ID)
	return c, row, err
}

// putSink validates and writes a cluster's sink. It skips the write if req has no secret and equals
// the stored sink.
func (s *Store) putSink(tx *transaction, ref string, req sinkRequest) (resp protocol.SinkResponse, err error) {
	c, row, err := s.findSink(tx, ref)
	if err != nil {
		return resp, err
	}
	if err := checkNotDeleting(c); err != nil {
		return resp, err
	}
	if row == nil {
		row = &sinkRow{ClusterID: c.ID, BrokerTenant: c.BrokerTenant}
	}

	// Ignore a failure to decrypt the secret. Even a node without the right key can validate the
	// settings, or disable a sink.
	stored, _ := s.decrypt(row.EncryptedSecret)
	secretKey := cmp.Or(req.secretKey, stored, secret.Mask)
	cfg, err := s.opts.Sink.ForTenant(row.BrokerTenant, req.config, secretKey)
	if err == nil && req.enabled { // it must be possible to disable any stored sink
		err = config.CheckTenantQueues(req.config)
	}
	if err != nil {
		return resp, protocol.ProxyInvalid.Errorf("%v", err)
	}
	if err := s.opts.Broker.State().Recovery().CheckRegistration(cfg.Spec()); err != nil {
		return resp, protocol.ProxyConflict.Errorf("%v", err)
	}

	switch {
	case req.secretKey.Set():
		if row.EncryptedSecret, err = s.encrypt(req.secretKey); err != nil {
			return resp, err
		}
	case row.EncryptedSecret == "":
		return resp, protocol.ProxyInvalid.Errorf("secretKey is required, because cluster %s has no sink yet", c.Slug)
	case row.Enabled == req.enabled && bytes.Equal(row.Config, req.config) && !req.abandon:
		return row.response(c.Slug), nil
	}

	var storedLake string
	if stored, err := s.opts.Sink.ForTenant(row.BrokerTenant, row.Config, secret.Mask); err == nil {
		storedLake = stored.Spec().Lake
	}
	if err := tx.checkSinkName(c.BrokerTenant, cfg.Spec(), storedLake); err != nil {
		return resp, err
	}

	row.Enabled = req.enabled
	row.Config = req.config
	row.UpdatedAt = max(tx.reader.SafeTime(), row.UpdatedAt+1)
	row.CreatedAt = cmp.Or(row.CreatedAt, row.UpdatedAt)
	if err := tx.register(c.BrokerTenant, cfg.Spec(), req.abandon); errors.Is(err, state.ErrTooManyNames) {
		return resp, protocol.ProxyInvalid.Errorf("queues: %v: use *", err)
	} else if err != nil {
		return resp, err
	}
	return row.response(c.Slug), sinks.put(tx, row)
}

func (h *handler) handlePutSink(w http.ResponseWriter, r *request) error {
	if err := h.store.checkRunsSinks(); err != nil {
		return err
	}

	req, err := r.decodeSink()
	if err != nil {
		return err
	}
	if err := h.store.checkEndpoint(r.Context(), req); err != nil {
		return err
	}
	if err := h.store.checkKey(r.Context(), req); err != nil {
		return err
	}
	if req.abandon, err = r.flag("abandon"); err != nil {
		return err
	}

	var resp protocol.SinkResponse
	put := func(tx *transaction) (err error) {
		resp, err = h.store.putSink(tx, r.ref, req)
		return err
	}
	if err := h.store.view(put); err != nil { // reject invalid settings before the wait; a view writes nothing
		return err
	}
	left, err := h.store.prepareUnregister(r.Context(), r.ref, req.config, req.abandon)
	if err != nil {
		return err
	}
	if err := h.store.create(r.Context(), put); err != nil {
		return err
	}

	resp.Unmirrored = left
	action := "kept"
	if req.secretKey.Set() {
		action = "set"
	}
	h.logChange(r).Str("cluster", resp.Cluster).Stringer("broker_tenant", resp.Tenant).Bool("enabled", resp.Enabled).
		Str("secret", action).Any("unmirrored", left).Msg("s3 sink set")
	return writeJSON(w, http.StatusOK, resp)
}

func (h *handler) handleGetSink(w http.ResponseWriter, r *request) error {
	var resp protocol.SinkResponse
	err := h.store.view(func(tx *transaction) error {
		c, row, err := h.store.findSink(tx, r.ref)
		if err != nil {
			return err
		}
		if row == nil {
			return protocol.ProxyS3Unset.Errorf("cluster %s has no S3 sink", c.Slug)
		}

		resp = row.response(c.Slug)
		return nil
	})
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, resp)
}

func (h *handler) handleDeleteSink(w http.ResponseWriter, r *request) error {
	dryRun, err := r.flag("dryRun")
	if err != nil {
		return err
	}
	abandon, err := r.flag("abandon")
	if err != nil {
		return err
	}
	// A dry run reports what abandon would leave behind.
	left, err := h.store.prepareUnregister(r.Context(), r.ref, nil, abandon || dryRun)
	if err != nil {
		return err
	}

	var resp protocol.DeleteSinkResponse
	err = h.store.update(r.Context(), func(tx *transaction) error {
		c, row, err := h.store.findSink(tx, r.ref)
		if err != nil {
			return err
		}

		resp = protocol.DeleteSinkResponse{Cluster: c.Slug, Removed: row != nil && !dryRun, Unmirrored: left}
		if dryRun {
			return nil
		}
		if resp.Removed {
			sinks.delete(tx, row)
		}
		return tx.unregister(c.BrokerTenant)
	})
	if err != nil {
		return err
	}

	if resp.Removed {
		h.logChange(r).Str("cluster", resp.Cluster).Any("unmirrored", left).Msg("s3 sink removed")
	}
	return writeJSON(w, http.StatusOK, resp)
}
