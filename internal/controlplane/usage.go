package controlplane

import (
	"context"
	"net/http"

	"queen/broker/protocol"
	"queen/broker/service/quota"
	"queen/broker/state"
	"queen/stages/record"
)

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
		usage.MessagesPushed += p.Next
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
