package state

import (
	"slices"

	"queen/broker/dedup"
	"queen/internal/record"
)

// findQueue returns a queue by name, or nil.
func (s *State) findQueue(tenant [16]byte, name string) *queue {
	if t := s.tenants[tenant]; t != nil {
		return t.byName[name]
	}
	return nil
}

// newQueueConfig returns the configuration of a new queue, without options.
func (s *State) newQueueConfig(tenant [16]byte, name string) *QueueConfig {
	config := &QueueConfig{
		ID:      record.QueueID(s.meta.nextQueue),
		Tenant:  tenant,
		Name:    name,
		Created: s.meta.now,
		// Versions are unique across queues, so a push prepared for an earlier queue of the same
		// name is detected as stale.
		Version: s.meta.nextQueue<<32 | 1,
	}
	config.Namespace, config.Task = nameParts(name)
	return config
}

// createQueue creates a queue from a configuration returned by newQueueConfig.
func (tx *transaction) createQueue(config *QueueConfig) (*queue, error) {
	tx.s.meta.nextQueue++
	q := tx.s.addQueue(config)
	if err := tx.set(queueNameKey(config.Tenant, config.Name), appendID(uint64(config.ID))); err != nil {
		return nil, err
	}
	return q, tx.set(queueKey(tableQueue, config.ID), config.append(nil))
}

// ensurePartition returns a partition of a queue by name, and creates it if there is none.
func (tx *transaction) ensurePartition(q *queue, name string) (*partition, error) {
	if p := q.byName[name]; p != nil {
		return p, nil
	}
	m := &tx.s.meta
	p := q.addPartition(Partition{ID: record.PartitionID(m.nextPartition), Name: name, Created: m.now})
	m.nextPartition++
	if err := tx.set(partitionNameKey(q.config.ID, name), appendID(uint64(p.ID))); err != nil {
		return nil, err
	}
	return p, tx.set(partitionKey(q.config.ID, p.ID), p.append(nil))
}

// addQueue adds a queue to memory. Queues must be added in ID order.
func (s *State) addQueue(config *QueueConfig) *queue {
	q := &queue{config: config, byName: make(map[string]*partition), ids: dedup.NewIndex(config.ID, &s.ids)}
	t := s.tenants[config.Tenant]
	if t == nil {
		t = &tenant{byName: make(map[string]*queue)}
		s.tenants[config.Tenant] = t
	}
	t.byName[config.Name] = q
	t.queues = append(t.queues, q)
	s.queues[config.ID] = q
	return q
}

// addPartition adds a partition to memory. Partitions of a queue must be added in ID order.
func (q *queue) addPartition(info Partition) *partition {
	p := &partition{Partition: info}
	q.byName[info.Name] = p
	q.partitions = append(q.partitions, p)
	return p
}

// searchPartition returns the index of the first partition with this ID or a higher one.
func (q *queue) searchPartition(id record.PartitionID) int {
	i, _ := slices.BinarySearchFunc(q.partitions, id, func(p *partition, id record.PartitionID) int {
		switch {
		case p.ID < id:
			return -1
		case p.ID > id:
			return 1
		}
		return 0
	})
	return i
}

// partitionByID returns a partition by ID, or nil.
func (q *queue) partitionByID(id record.PartitionID) *partition {
	if i := q.searchPartition(id); i < len(q.partitions) && q.partitions[i].ID == id {
		return q.partitions[i]
	}
	return nil
}
