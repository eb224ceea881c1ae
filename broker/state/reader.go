package state

import (
	"slices"

	"queen/broker/kv"
	"queen/broker/segment"
	"queen/internal/record"
)

// Reader is a consistent view of the state: exactly what was applied up to SafeTime. It is valid
// only inside the Read callback, but the values it returns remain valid. An unknown queue has no
// partitions and empty segments.
type Reader struct{ s *State }

// SafeTime returns the log clock of the view.
func (r *Reader) SafeTime() record.Micros { return r.s.meta.now }

// ClusterID returns the cluster ID.
func (r *Reader) ClusterID() [16]byte { return r.s.meta.clusterID }

// TTLClock returns the TTL clock of the view.
func (r *Reader) TTLClock() record.Micros { return r.s.meta.ttlNow }

// Queue returns a queue by name.
func (r *Reader) Queue(tenant [16]byte, name string) (*QueueConfig, bool) {
	if q := r.s.findQueue(tenant, name); q != nil {
		return q.config, true
	}
	return nil, false
}

// QueueByID returns a queue by ID.
func (r *Reader) QueueByID(id record.QueueID) (*QueueConfig, bool) {
	if q := r.s.queues[id]; q != nil {
		return q.config, true
	}
	return nil, false
}

// Queues returns the queues of a tenant in creation order.
func (r *Reader) Queues(tenant [16]byte) []*QueueConfig {
	t := r.s.tenants[tenant]
	if t == nil {
		return nil
	}
	configs := make([]*QueueConfig, len(t.queues))
	for i, q := range t.queues {
		configs[i] = q.config
	}
	return configs
}

// ChangedQueues returns the queues of a tenant that have an append with a timestamp at or after
// since, in creation order.
func (r *Reader) ChangedQueues(tenant [16]byte, since record.Micros) []record.QueueID {
	t := r.s.tenants[tenant]
	if t == nil {
		return nil
	}
	var moved []record.QueueID
	for _, q := range t.queues {
		if q.last != 0 && q.last >= since {
			moved = append(moved, q.config.ID)
		}
	}
	return moved
}

// LastTimestamp returns the timestamp of the newest append of a queue; ok is false if nothing was
// ever pushed to it.
func (r *Reader) LastTimestamp(id record.QueueID) (ts record.Micros, ok bool) {
	if q := r.s.queues[id]; q != nil {
		return q.last, q.last != 0
	}
	return 0, false
}

// Partition returns a partition of a queue by name.
func (r *Reader) Partition(id record.QueueID, name string) (Partition, bool) {
	if q := r.s.queues[id]; q != nil {
		if p := q.byName[name]; p != nil {
			return p.Partition, true
		}
	}
	return Partition{}, false
}

// PartitionByID returns a partition of a queue by ID.
func (r *Reader) PartitionByID(id record.QueueID, p record.PartitionID) (Partition, bool) {
	if q := r.s.queues[id]; q != nil {
		if p := q.partitionByID(p); p != nil {
			return p.Partition, true
		}
	}
	return Partition{}, false
}

// PartitionName returns the name of a partition of a queue.
func (r *Reader) PartitionName(id record.QueueID, p record.PartitionID) (string, bool) {
	found, ok := r.PartitionByID(id, p)
	return found.Name, ok
}

// PartitionCount returns the number of partitions of a queue.
func (r *Reader) PartitionCount(id record.QueueID) int {
	if q := r.s.queues[id]; q != nil {
		return len(q.partitions)
	}
	return 0
}

// Partitions returns up to limit partitions of a queue in creation order: those with an ID above
// after and an append with a timestamp at or after since. record.Beginning also includes partitions
// that were never written. more reports whether the result was truncated.
func (r *Reader) Partitions(
	id record.QueueID, after record.PartitionID, since record.Micros, limit int,
) (page []Partition, more bool) {
	q := r.s.queues[id]
	if q == nil {
		return nil, false
	}
	for _, p := range q.partitions[q.searchPartition(after+1):] {
		if since != record.Beginning && (p.Last == 0 || p.Last < since) {
			continue
		}
		if len(page) == limit {
			return page, true
		}
		page = append(page, p.Partition)
	}
	return page, false
}

// Document returns a document that has not expired.
func (r *Reader) Document(tenant [16]byte, ns, key string) (kv.Entry, bool, error) {
	return kv.Find(dbReader{s: r.s}, tenant, r.s.meta.now, r.s.meta.ttlNow, ns, key)
}

// Documents returns up to limit (at most kv.MaxLimit) live documents whose keys have this prefix,
// in byte order of the keys. more reports whether the result was truncated.
func (r *Reader) Documents(tenant [16]byte, ns, prefix string, limit int) (entries []kv.Entry, more bool, err error) {
	entries, more, err = kv.List(dbReader{s: r.s}, tenant, r.s.meta.now, r.s.meta.ttlNow, ns, prefix, limit)
	return entries, more, err
}

// Segments returns the log of a queue as of this view. It may be used after the Reader has become
// invalid.
func (r *Reader) Segments(id record.QueueID) segment.View { return r.s.segments.View(id) }

// QueueIDs returns the IDs of all queues of all tenants, in creation order.
func (r *Reader) QueueIDs() []record.QueueID {
	ids := make([]record.QueueID, 0, len(r.s.queues))
	for id := range r.s.queues {
		ids = append(ids, id)
	}
	slices.Sort(ids)
	return ids
}

// dbReader reads committed entries.
type dbReader struct{ s *State }

func (r dbReader) Get(key []byte) ([]byte, error) { return get(r.s.db, key) }

func (r dbReader) Scan(lower, upper []byte, fn func(key, value []byte) bool) error {
	return scan(r.s.db, lower, upper, fn)
}
