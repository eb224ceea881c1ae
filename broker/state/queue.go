package state

import (
	"errors"
	"slices"

	"queen/broker/command"
	"queen/broker/segment"
	"queen/broker/state/consume"
	"queen/broker/state/dedup"
	"queen/broker/state/retention"
	"queen/broker/state/timer"
	"queen/broker/state/watch"
	"queen/stages/record"
)

// tenant holds the queues of one tenant.
type tenant struct {
	byName map[string]*queue
	queues []*queue // in creation order
	hidden []*queue // deleted, but kept for open windows (delete.go)

	hiddenByName map[string][]*queue // the queues in hidden, by name

	producers int64 // the producer entries of all queues (producers.go)
}

// queue is the part of a queue that is held in memory.
type queue struct {
	config        *QueueConfig // replaced as a whole, never modified
	byName        map[string]*partition
	partitions    []*partition  // in creation order, which is the order of their IDs
	last          record.Micros // timestamp of the newest append
	pushed        int64         // records appended since this process loaded the queue
	tail          segment.Tail  // where the queue's segment files end
	openAppends   int           // appends in the open segment
	openSince     record.Micros // timestamp of the first of these appends
	liveBytes     int64         // size of the appends from the oldest live one on (segment.AppendSize)
	heads         headsMarker   // how much of the log the stored partition entries include
	dirty         []*partition  // partitions whose partition entry is out of date
	inDirtyList   bool          // the queue is in headTracker.dirty
	removed       retention.Removed
	dropped       segment.DroppedSet // segments that are removed or about to be
	sealedLengths map[uint32]int64   // by segment number; nil once the segments are attached
	hidden        bool               // deleted, but kept for open windows
	keptWindows   []keptWindow       // the open windows that a hidden queue is kept for
	deletion      *deletion          // nil unless the queue is hidden and losses remain to be recorded
	inReclaimList bool               // the queue is in State.reclaim
	times         dedupTimes

	counters  queueCounters
	producers producerCounts

	ids         *dedup.Index
	dedupMarker dedupMarker // how much of the log has its transaction IDs in pebble
	unstored    bool        // the queue is in State.unstored
	recentBytes int64       // size of the appends whose transaction IDs are only in memory

	// lastAppends has a copy of each partition's Last. A seek compares all these timestamps, and
	// reading them from a single array is ten times as fast.
	lastAppends []record.Micros
	// partitionIDs has a copy of each partition's ID, for a fast binary search.
	partitionIDs   []record.PartitionID
	timerCounts    []int64 // the number of timers of each partition (timer_counts.go)
	peakPartitions int     // the most partitions that the queue has had since the last shrink

	consumers *consume.Queue

	// oldestLetter is local to this node. Only PrepareCleanup uses it, without the lock.
	oldestLetter letterBound

	// firstTimer is a lower bound for the queue's earliest timer; Due is 0 if there are no timers.
	// The bound differs between nodes, so no command's effect may depend on it.
	firstTimer timer.Position
	timerTurn  uint64 // when the queue last had a turn to fire timers (fire.go); local to this node
}

// dedupTimes caches two durations of one queue configuration. window is how long a repeated
// transaction ID counts as a duplicate, and horizon is how long the ID is kept.
type dedupTimes struct {
	config          *QueueConfig
	window, horizon record.Micros
}

// dedupTimes returns the times for the queue's current configuration.
func (q *queue) dedupTimes() dedupTimes {
	if q.times.config != q.config {
		window := q.config.Int(command.OptDedupWindowSeconds)
		q.times = dedupTimes{
			config:  q.config,
			window:  dedup.Seconds(window),
			horizon: q.config.dedupHorizon(),
		}
	}
	return q.times
}

// partition is the part of a partition that is held in memory.
type partition struct {
	Partition
	dirty   bool // its partition entry is out of date
	removed bool // its partition entry is deleted, and a flush must not write the entry again
}

// addPartition adds a partition to memory. Partitions of a queue must be added in ID order.
func (s *State) addPartition(q *queue, info Partition) *partition {
	p := &partition{Partition: info}
	q.byName[info.Name] = p
	q.partitions = append(q.partitions, p)
	q.lastAppends = append(q.lastAppends, info.Last)
	q.partitionIDs = append(q.partitionIDs, info.ID)
	q.timerCounts = append(q.timerCounts, 0)
	q.peakPartitions = max(q.peakPartitions, len(q.partitions))
	s.owners.add(info.ID, q)
	return p
}

// searchPartition returns the index of the first partition with this ID or a higher one.
func (q *queue) searchPartition(id record.PartitionID) int {
	i, _ := slices.BinarySearch(q.partitionIDs, id)
	return i
}

// partitionByID returns a partition by ID, or nil.
func (q *queue) partitionByID(id record.PartitionID) *partition {
	if i := q.searchPartition(id); i < len(q.partitions) && q.partitions[i].ID == id {
		return q.partitions[i]
	}
	return nil
}

// findQueue returns a queue by name, or nil.
func (s *State) findQueue(tenant record.TenantID, name string) *queue {
	if t := s.tenants[tenant]; t != nil {
		return t.byName[name]
	}
	return nil
}

// newQueueConfig returns the configuration of a new queue, without options.
func (s *State) newQueueConfig(tenant record.TenantID, name string) *QueueConfig {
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
	if err := errors.Join(tx.storeSinkOptions(config, nil), tx.dropKeptProtections(config)); err != nil {
		return nil, err
	}
	tx.s.meta.nextQueue++
	q := tx.s.addQueue(config)
	tx.s.watches.NotifyAll(watch.Key{Tenant: config.Tenant})
	tx.s.watches.NotifyAll(watch.Key{Tenant: config.Tenant, Queue: config.Name})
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
	p := tx.s.addPartition(q, Partition{ID: record.PartitionID(m.nextPartition), Name: name, Created: m.now})
	p.skipTo(q.config.FirstOffset)
	m.nextPartition++
	if err := tx.set(partitionNameKey(q.config.ID, name), appendID(uint64(p.ID))); err != nil {
		return nil, err
	}
	return p, tx.set(partitionKey(q.config.ID, p.ID), p.append(nil))
}

// addQueue adds a queue to memory. Queues must be added in ID order.
func (s *State) addQueue(config *QueueConfig) *queue {
	q := &queue{config: config, byName: make(map[string]*partition), ids: dedup.NewIndex(config.ID, &s.ids)}
	source := consumerSource{queue: q, watches: &s.watches}
	q.consumers = s.coordinator.NewQueue(config.ID, config.Tenant, source)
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
