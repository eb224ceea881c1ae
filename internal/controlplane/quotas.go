package controlplane

import (
	"cmp"
	"net/http"

	"queen/broker/protocol"
	"queen/broker/service/quota"
	"queen/stages/record"
)

// maxQuota is the largest integer that every JSON parser reads exactly.
const maxQuota = 1<<53 - 1

func checkQuotas(q protocol.Quotas) error {
	check := func(name string, value *int64) error {
		if value != nil && (*value < 0 || *value > maxQuota) {
			return protocol.ProxyInvalid.Errorf("%s is %d: it must be between 0 (no limit) and %d", name, *value, maxQuota)
		}
		return nil
	}
	return cmp.Or(
		check("stored_bytes", q.StoredBytes),
		check("requests_per_second", q.RequestsPerSecond),
		check("bytes_per_second", q.BytesPerSecond))
}

// limits returns the quotas that apply to a cluster.
func (s *Store) limits(c *protocol.Cluster) quota.Limits {
	defaults := s.opts.DefaultQuotas
	if s.opts.SingleTenant { // all clusters share one tenant's quotas
		return defaults
	}
	return quota.Limits{
		StoredBytes:       *cmp.Or(c.Quotas.StoredBytes, &defaults.StoredBytes),
		RequestsPerSecond: *cmp.Or(c.Quotas.RequestsPerSecond, &defaults.RequestsPerSecond),
		BytesPerSecond:    *cmp.Or(c.Quotas.BytesPerSecond, &defaults.BytesPerSecond),
	}
}

// QuotasOf returns the quotas of a broker tenant: the quotas of its cluster, or the defaults if no
// cluster uses that broker tenant.
func (s *Store) QuotasOf(brokerTenant record.TenantID) (quota.Limits, error) {
	limits := s.opts.DefaultQuotas
	err := s.view(func(tx *transaction) error {
		c, err := clusters.lookup(tx, byBrokerTenant+brokerTenant.String())
		if c != nil {
			limits = s.limits(c)
		}
		return err
	})
	return limits, err
}

func (h *handler) handlePutQuotas(w http.ResponseWriter, r *request) error {
	var quotas protocol.Quotas
	if err := r.decode(&quotas); err != nil {
		return err
	}
	if err := checkQuotas(quotas); err != nil {
		return err
	}
	if h.store.opts.SingleTenant {
		return protocol.ProxySystemTenant.Errorf("QUEEN_PROXY_TENANT_HEADER is off, so all clusters share the default tenant: " +
			"set its quotas with the QUEEN_QUOTA_* variables")
	}

	var c *protocol.ClusterInfo
	err := h.store.update(r.Context(), func(tx *transaction) (err error) {
		if c, err = tx.cluster(r.ref); err != nil {
			return err
		}
		c.Quotas = quotas
		return clusters.put(tx, &c.Cluster)
	})
	if err != nil {
		return err
	}

	h.logChange(r).Str("cluster", c.Slug).Interface("quotas", quotas).Msg("cluster quotas set")
	return writeJSON(w, http.StatusOK, c)
}
