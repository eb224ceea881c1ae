package controlplane

import (
	"slices"

	"queen/broker/protocol"
)

// effectiveStatus returns the more restricted of two statuses. A status that only a newer build
// knows counts as suspended.
func effectiveStatus(tenant, cluster protocol.Status) protocol.Status {
	if tenant == protocol.StatusGrace {
		tenant = protocol.StatusPushBlocked
	}
	switch {
	case tenant == protocol.StatusDeleting || cluster == protocol.StatusDeleting:
		return protocol.StatusDeleting
	case !tenant.Serving() || !cluster.Serving():
		return protocol.StatusSuspended
	case tenant == protocol.StatusPushBlocked || cluster == protocol.StatusPushBlocked:
		return protocol.StatusPushBlocked
	}
	return protocol.StatusActive
}

// decodeStatus parses a StatusRequest.
func (r *request) decodeStatus(allowed ...protocol.Status) (protocol.Status, error) {
	var req protocol.StatusRequest
	if err := r.decode(&req); err != nil {
		return "", err
	}
	if !slices.Contains(allowed, req.Status) {
		return "", protocol.ProxyInvalid.Errorf("status must be one of %v", allowed)
	}
	return req.Status, nil
}
