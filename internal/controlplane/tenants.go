package controlplane

import (
	"cmp"
	"net/http"
	"regexp"

	"github.com/google/uuid"

	"queen/broker/protocol"
)

func tenantKeys(t protocol.Tenant) (string, []string) { return t.ID, []string{bySlug + t.Slug} }

const maxNameBytes = 200

// slugPattern matches a DNS label in lower case.
var slugPattern = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$`)

// newID returns a UUID. IDs sort by the time of their creation.
func newID() string { return uuid.Must(uuid.NewV7()).String() }

func isID(ref string) bool { return len(ref) == 36 && uuid.Validate(ref) == nil }

func checkSlug(noun, slug string) error {
	if !slugPattern.MatchString(slug) || isID(slug) {
		return protocol.ProxyInvalid.Errorf("the %s's slug must be 1 to 63 characters of a-z, 0-9 and inner hyphens, "+
			"and not a UUID", noun)
	}
	return nil
}

func checkName(noun, name string) error {
	if len(name) > maxNameBytes {
		return protocol.ProxyInvalid.Errorf("the %s's name has %d bytes, at most %d", noun, len(name), maxNameBytes)
	}
	return nil
}

// tenant returns the tenant with this ID or slug, or fails with tenant_unknown.
func (tx *transaction) tenant(ref string) (*protocol.Tenant, error) {
	t, err := tenants.find(tx, ref)
	if err == nil && t == nil {
		err = protocol.ProxyTenantUnknown.Errorf("no tenant has the slug or ID %.64q", ref)
	}
	return t, err
}

func (tx *transaction) createTenant(req protocol.TenantRequest) (*protocol.Tenant, error) {
	if err := cmp.Or(checkSlug("tenant", req.Slug), checkName("tenant", req.Name)); err != nil {
		return nil, err
	}
	if other, err := tenants.lookup(tx, bySlug+req.Slug); err != nil || other != nil {
		return nil, cmp.Or(err, protocol.ProxyConflict.Errorf("tenant %s already exists", req.Slug))
	}

	t := &protocol.Tenant{
		ID:        newID(),
		Slug:      req.Slug,
		Name:      cmp.Or(req.Name, req.Slug),
		Status:    protocol.StatusActive,
		CreatedAt: tx.now(),
	}
	return t, tenants.put(tx, t)
}

func (h *handler) handleCreateTenant(w http.ResponseWriter, r *request) error {
	var req protocol.TenantRequest
	if err := r.decode(&req); err != nil {
		return err
	}

	var t *protocol.Tenant
	err := h.store.create(r.Context(), func(tx *transaction) (err error) {
		t, err = tx.createTenant(req)
		return err
	})
	if err != nil {
		return err
	}

	h.logChange(r).Str("tenant", t.Slug).Msg("tenant created")
	return writeJSON(w, http.StatusCreated, t)
}

func (h *handler) handleListTenants(w http.ResponseWriter, r *request) (err error) {
	list := protocol.TenantList{Tenants: []protocol.Tenant{}}
	list.Next, err = tenants.page(h.store, r, func(_ *transaction, t *protocol.Tenant) error {
		list.Tenants = append(list.Tenants, *t)
		return nil
	})
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, list)
}

func (h *handler) handleGetTenant(w http.ResponseWriter, r *request) error {
	var t *protocol.Tenant
	err := h.store.view(func(tx *transaction) (err error) {
		t, err = tx.tenant(r.ref)
		return err
	})
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, t)
}

func (h *handler) handleTenantStatus(w http.ResponseWriter, r *request) error {
	status, err := r.decodeStatus(protocol.StatusActive, protocol.StatusGrace, protocol.StatusSuspended,
		protocol.StatusDeleting)
	if err != nil {
		return err
	}

	var t *protocol.Tenant
	err = h.store.update(r.Context(), func(tx *transaction) (err error) {
		if t, err = tx.tenant(r.ref); err != nil || t.Status == status {
			return err
		}
		if t.Purge != "" {
			return protocol.ProxyDeleting.Errorf("the purge of tenant %s has started: it can only be deleted", t.Slug)
		}
		t.Status = status
		return tenants.put(tx, t)
	})
	if err != nil {
		return err
	}

	h.logChange(r).Str("tenant", t.Slug).Str("status", string(status)).Msg("tenant status set")
	return writeJSON(w, http.StatusOK, t)
}
