package state

import (
	"slices"

	"queen/broker/dedup"
	"queen/internal/record"
)

// queue returns a queue by name, or nil.
func (s *State) queue(tenant [16]byte, name string) *queue {
	if t := s.tenants[tenant]; t != nil {
		return t.byName[name]
	}
	return nil
}

// newQueueRow returns the row for a new queue, without options.
func (s *State) newQueueRow(tenant [16]byte, name string) *QueueRow {
	row := &QueueRow{
		ID: record.QueueID(s.meta.nextQueue), Tenant: tenant, Name: name, Created: s.meta.now,
		// never used by another queue: a push that was prepared for an earlier queue of this name
		// is stale
		Config: s.meta.nextQueue<<32 | 1,
	}
	row.Namespace, row.Task = nameParts(name)
	return row
}

// createQueue creates a queue from a row of newQueueRow.
func (tx *transaction) createQueue(row *QueueRow) (*queue, error) {
	tx.s.meta.nextQueue++
	q := tx.s.addQueue(row)
	if err := tx.set(queueNameKey(row.Tenant, row.Name), appendID(uint64(row.ID))); err != nil {
		return nil, err
	}
	return q, tx.set(queueKey(tableQueue, row.ID), row.append(nil))
}

// partition returns a partition of a queue by name, and creates it if there is none.
func (tx *transaction) partition(q *queue, name string) (*partition, error) {
	if p := q.byName[name]; p != nil {
		return p, nil
	}
	m := &tx.s.meta
	p := q.addPartition(Partition{ID: record.PartitionID(m.nextPartition), Name: name, Created: m.now})
	m.nextPartition++
	if err := tx.set(partitionNameKey(q.row.ID, name), appendID(uint64(p.ID))); err != nil {
		return nil, err
	}
	return p, tx.set(partitionKey(q.row.ID, p.ID), p.append(nil))
}

// addQueue adds a queue to RAM. Queues must be added in id order.
func (s *State) addQueue(row *QueueRow) *queue {
	q := &queue{row: row, byName: make(map[string]*partition), ids: dedup.NewIndex(row.ID, &s.ids)}
	t := s.tenants[row.Tenant]
	if t == nil {
		t = &tenant{byName: make(map[string]*queue)}
		s.tenants[row.Tenant] = t
	}
	t.byName[row.Name] = q
	t.queues = append(t.queues, q)
	s.queues[row.ID] = q
	return q
}

// addPartition adds a partition to RAM. Partitions of a queue must be added in id order.
func (q *queue) addPartition(row Partition) *partition {
	p := &partition{Partition: row}
	q.byName[row.Name] = p
	q.partitions = append(q.partitions, p)
	return p
}

// from returns the index of the first partition with this id or a higher one.
func (q *queue) from(id record.PartitionID) int {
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

// byID returns a partition by id, or nil.
func (q *queue) byID(id record.PartitionID) *partition {
	if i := q.from(id); i < len(q.partitions) && q.partitions[i].ID == id {
		return q.partitions[i]
	}
	return nil
}
