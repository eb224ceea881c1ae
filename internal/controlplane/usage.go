package controlplane

import (
	"cmp"
	"net/http"

	"queen/broker/state"
	"queen/internal/record"
)

// usagePageSize is how many partitions are counted per view.
const usagePageSize = 4096

// Usage is the response to GET clusters/{slug}/usage. It covers the queues and KV entries that
// exist now.
type Usage struct {
	Cluster        string `json:"cluster"`
	Queues         int    `json:"queues"`
	Partitions     int    `json:"partitions"`
	Messages       int64  `json:"messages"`        // retained
	MessagesPushed int64  `json:"messages_pushed"` // including those that retention has removed
	Bytes          int64  `json:"bytes"`           // of the segment files on this node
	KVRows         int64  `json:"kv_rows"`
	KVBytes        int64  `json:"kv_bytes"` // of their namespaces, keys and values
}

func (h *handler) handleUsage(w http.ResponseWriter, r *request) error {
	var usage Usage
	var tenant [16]byte
	var queues []*state.QueueConfig
	err := h.store.view(func(tx *transaction) error {
		c, err := tx.cluster(r.ref)
		if err != nil {
			return err
		}
		tenant = h.store.brokerTenant(&c.Cluster)
		queues = tx.reader.Queues(tenant)
		usage = Usage{Cluster: c.Slug, Queues: len(queues)}
		return nil
	})
	if err != nil {
		return err
	}
	for _, q := range queues {
		if err := cmp.Or(r.Context().Err(), h.store.addUsage(&usage, q.ID)); err != nil {
			return err
		}
	}
	documents, err := h.store.opts.Broker.State().DocumentUsage(r.Context(), tenant)
	if err != nil {
		return err
	}
	usage.KVRows = documents.Documents
	usage.KVBytes = documents.Bytes
	return writeJSON(w, http.StatusOK, usage)
}

func (s *Store) addUsage(usage *Usage, queue record.QueueID) error {
	after := record.PartitionID(0)
	for more := true; more; {
		var page []state.Partition
		err := s.view(func(tx *transaction) error {
			if page, more = tx.reader.Partitions(queue, after, record.Beginning, usagePageSize); !more {
				usage.Bytes += tx.reader.Segments(queue).Size()
			}
			return nil
		})
		if err != nil {
			return err
		}
		for _, p := range page {
			usage.Partitions++
			usage.Messages += p.Next - p.Start
			usage.MessagesPushed += p.Next
			after = p.ID
		}
	}
	return nil
}
