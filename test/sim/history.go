package sim

import (
	"maps"
	"slices"
	"sync"
)

// history is what was acknowledged to clients. The checks read it after the clients have stopped,
// and need no lock.
type history struct {
	sim    *simulation
	mu     sync.Mutex
	queues map[string]*queueHistory

	aheadPushes int // see pushAheadWindow
}

// queueHistory is the history of all queues that have had one name.
type queueHistory struct {
	partitions  map[string]*partitionHistory
	total       int  // acknowledged records
	ofConsumers bool // consumetest checks the log of this queue, and only offsets are known here
}

type partitionHistory struct {
	acked []storedRecord // in the order of their pushes
}

func newHistory(sim *simulation) *history {
	return &history{sim: sim, queues: map[string]*queueHistory{}}
}

// update changes the history of a queue.
func (h *history) update(queue string, change func(q *queueHistory)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.queues[queue] == nil {
		h.queues[queue] = &queueHistory{partitions: map[string]*partitionHistory{}}
	}
	change(h.queues[queue])
}

// mirroredQueues returns the names of all queues, in order.
func (h *history) mirroredQueues() []string { return slices.Sorted(maps.Keys(h.queues)) }

// partition returns the history of a partition, and adds it if it is new.
func (q *queueHistory) partition(name string) *partitionHistory {
	if q.partitions[name] == nil {
		q.partitions[name] = &partitionHistory{}
	}
	return q.partitions[name]
}

func (q *queueHistory) acknowledge(partition string, r storedRecord) {
	p := q.partition(partition)
	p.acked = append(p.acked, r)
	q.total++
}
