package controlplane

import (
	"cmp"
	"context"
	"net/http"

	"queen/broker/protocol"
	"queen/broker/service/quota"
	"queen/broker/state"
	"queen/stages/record"
)

// maxQuota is the largest integer that every JSON parser reads exactly.
const maxQuota = 1<<53 - 1

func checkQuotas(q protocol.Quotas) error {
	check := func(name string, value *int64) error {
		if value != nil && (*value < 0 || *value > maxQuota) {
			return protocol.ProxyInvalid.Errorf("%s is %d: it must be between 0 (no limit) and %d",
				name, *value, maxQuota)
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
		return protocol.ProxySystemTenant.Errorf(
			"QUEEN_PROXY_TENANT_HEADER is off, so all clusters share the default tenant: " +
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

func (h *handler) handleUsage(w http.ResponseWriter, r *request) error {
	var usage protocol.Usage
	var tenant record.TenantID
	var limits quota.Limits
	var queues []*state.QueueConfig
	err := h.store.view(func(tx *transaction) error {
		c, err := tx.cluster(r.ref)
		if err != nil {
			return err
		}

		tenant = h.store.brokerTenant(&c.Cluster)
		limits = h.store.limits(&c.Cluster)
		queues = tx.reader.Queues(tenant)
		usage = protocol.Usage{Cluster: c.Slug, Queues: len(queues)}
		return nil
	})
	if err != nil {
		return err
	}

	for _, q := range queues {
		if err := h.store.addUsage(r.Context(), &usage, q); err != nil {
			return err
		}
	}

	storage, err := h.store.opts.Broker.State().Storage(r.Context(), tenant, 0)
	if err != nil {
		return err
	}
	usage.KVRows = storage.Documents.Documents
	usage.KVBytes = storage.Documents.Bytes
	usage.Stored = protocol.StoredUsage{
		Records:     storage.Records,
		Dedup:       storage.Dedup,
		DeadLetters: storage.DeadLetters,
		Timers:      storage.Timers,
		KV:          storage.KV,
		LostRanges:  storage.LostRanges,
		Columns:     storage.Columns,
	}

	requests, bytes := h.store.opts.Quotas.Tenant(tenant).Rates()
	usage.Quotas = protocol.QuotaUsage{
		StoredBytes:       protocol.QuotaFigure{Used: storage.Total(), Limit: limits.StoredBytes},
		RequestsPerSecond: protocol.QuotaFigure{Used: requests, Limit: limits.RequestsPerSecond},
		BytesPerSecond:    protocol.QuotaFigure{Used: bytes, Limit: limits.BytesPerSecond},
	}
	return writeJSON(w, http.StatusOK, usage)
}

func (s *Store) addUsage(ctx context.Context, usage *protocol.Usage, queue *state.QueueConfig) error {
	err := s.opts.Broker.State().ScanPartitions(ctx, queue.Tenant, queue.ID, 0, func(p *state.Partition) bool {
		usage.Partitions++
		usage.Messages += p.Next - p.Start
		usage.MessagesPushed += p.Lag(0)
		return true
	})
	if err != nil {
		return err
	}
	return s.view(func(tx *transaction) error {
		usage.Bytes += tx.reader.Segments(queue.ID).Size()
		return nil
	})
}
