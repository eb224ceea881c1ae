package controlplane

import "slices"

// Status says what a tenant or a cluster may do.
type Status string

// The statuses, from the least to the most restricted.
const (
	StatusActive      Status = "active"
	StatusGrace       Status = "grace"        // tenants only: their clusters count as push_blocked
	StatusPushBlocked Status = "push_blocked" // clusters only: nothing can be stored
	StatusSuspended   Status = "suspended"    // no requests and no sink
	StatusDeleting    Status = "deleting"     // like suspended, and nothing can be added
)

// StatusRequest is the body of PUT tenants/{slug}/status and PUT clusters/{slug}/status.
type StatusRequest struct {
	Status Status `json:"status"`
}

// Serving reports whether a cluster with this effective status accepts requests and runs its sink.
func (s Status) Serving() bool { return s == StatusActive || s == StatusPushBlocked }

// effectiveStatus returns the more restricted of two statuses. A status that only a newer build
// knows counts as suspended.
func effectiveStatus(tenant, cluster Status) Status {
	if tenant == StatusGrace {
		tenant = StatusPushBlocked
	}
	switch {
	case tenant == StatusDeleting || cluster == StatusDeleting:
		return StatusDeleting
	case !tenant.Serving() || !cluster.Serving():
		return StatusSuspended
	case tenant == StatusPushBlocked || cluster == StatusPushBlocked:
		return StatusPushBlocked
	}
	return StatusActive
}

// decodeStatus parses a StatusRequest.
func (r *request) decodeStatus(allowed ...Status) (Status, error) {
	var req StatusRequest
	if err := r.decode(&req); err != nil {
		return "", err
	}
	if !slices.Contains(allowed, req.Status) {
		return "", CodeInvalid.Errorf("status must be one of %v", allowed)
	}
	return req.Status, nil
}
