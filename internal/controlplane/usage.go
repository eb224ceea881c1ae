package controlplane

import (
	"context"
	"net/http"

	"queen/broker/service/quota"
	"queen/broker/state"
	"queen/stages/record"
)

// Usage is the response to GET clusters/{slug}/usage. It covers the queues and KV entries that
// exist now.
type Usage struct {
	Cluster        string `json:"cluster"`
	Queues         int    `json:"queues"`
	Partitions     int    `json:"partitions"`
	Messages       int64  `json:"messages"`        // records that are still stored
	MessagesPushed int64  `json:"messages_pushed"` // including records that retention has removed
	Bytes          int64  `json:"bytes"`           // size of the segment files on this node
	KVRows         int64  `json:"kv_rows"`
	KVBytes        int64  `json:"kv_bytes"` // size of the namespaces, keys and values of the KV entries

	Stored StoredUsage `json:"stored"`
	Quotas QuotaUsage  `json:"quotas"`
}

// StoredUsage has the parts of the stored bytes, as they count against the quota.
type StoredUsage struct {
	Records     int64 `json:"records"` // segment files and their indexes
	Dedup       int64 `json:"dedup"`   // transaction IDs, kept to detect duplicates
	DeadLetters int64 `json:"dead_letters"`
	Timers      int64 `json:"timers"`
	KV          int64 `json:"kv"`
	LostRanges  int64 `json:"lost_ranges"` // lists of lost records that a sink has yet to report
	Columns     int64 `json:"columns"`     // the queues' lists of typed columns
}

// QuotaUsage shows each quota, and how much of it is used. The rates are measured on the node that
// responds, over the last complete period of ten seconds.
type QuotaUsage struct {
	StoredBytes       QuotaFigure `json:"stored_bytes"`
	RequestsPerSecond QuotaFigure `json:"requests_per_second"`
	BytesPerSecond    QuotaFigure `json:"bytes_per_second"`
}

// QuotaFigure is the limit of a quota and the amount that is used.
type QuotaFigure struct {
	Used  int64 `json:"used"`
	Limit int64 `json:"limit"` // 0: no limit
}

func (h *handler) handleUsage(w http.ResponseWriter, r *request) error {
	var usage Usage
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
		usage = Usage{Cluster: c.Slug, Queues: len(queues)}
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
	usage.Stored = StoredUsage{
		Records:     storage.Records,
		Dedup:       storage.Dedup,
		DeadLetters: storage.DeadLetters,
		Timers:      storage.Timers,
		KV:          storage.KV,
		LostRanges:  storage.LostRanges,
		Columns:     storage.Columns,
	}

	requests, bytes := h.store.opts.Quotas.Tenant(tenant).Rates()
	usage.Quotas = QuotaUsage{
		StoredBytes:       QuotaFigure{Used: storage.Total(), Limit: limits.StoredBytes},
		RequestsPerSecond: QuotaFigure{Used: requests, Limit: limits.RequestsPerSecond},
		BytesPerSecond:    QuotaFigure{Used: bytes, Limit: limits.BytesPerSecond},
	}
	return writeJSON(w, http.StatusOK, usage)
}

func (s *Store) addUsage(ctx context.Context, usage *Usage, queue *state.QueueConfig) error {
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
