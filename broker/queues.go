package broker

import (
	"queen/broker/state"
	"queen/internal/sinkapi"
)

// tenantQueues looks up queues of one tenant for one sink.
type tenantQueues struct {
	state     *state.State
	tenant    [16]byte
	sink      string
	tenantErr error // set if the tenant name is not a UUID
}

var _ sinkapi.Queues = (*tenantQueues)(nil)

// Find returns the queue with this name. If a queue of that name was deleted while a window of this
// sink was open, Find returns the deleted one until the window is committed: the sink has to finish
// it before it continues with the next queue of that name.
func (q *tenantQueues) Find(name string) (found sinkapi.QueueInfo, ok bool) {
	if q.tenantErr != nil {
		return found, false
	}
	err := q.state.Read(func(r *state.Reader) error {
		meta, exists, err := r.HiddenQueue(q.tenant, q.sink, name)
		if err != nil {
			return err
		}
		if !exists {
			meta, exists = r.Queue(q.tenant, name)
		}
		if exists {
			found = toQueueInfo(r, meta)
			ok = true
		}
		return nil
	})
	return found, ok && err == nil
}

func toQueueInfo(r *state.Reader, meta *state.QueueConfig) sinkapi.QueueInfo {
	return sinkapi.QueueInfo{
		ID:         meta.ID,
		Name:       meta.Name,
		CreatedAt:  meta.Created,
		Partitions: r.PartitionCount(meta.ID),
		Key:        meta.Key.String(),
	}
}

// List returns all queues in creation order, or nil if the state has failed. Deleted queues that
// Find still returns come last: a sink of all queues has to finish their windows, too.
func (q *tenantQueues) List() []sinkapi.QueueInfo {
	if q.tenantErr != nil {
		return nil
	}
	var list []sinkapi.QueueInfo
	err := q.state.Read(func(r *state.Reader) error {
		queues := r.Queues(q.tenant)
		list = make([]sinkapi.QueueInfo, 0, len(queues))
		for _, meta := range queues {
			list = append(list, toQueueInfo(r, meta))
		}
		deleted, err := r.HiddenQueues(q.tenant, q.sink)
		for _, meta := range deleted {
			if _, recreated := r.Queue(q.tenant, meta.Name); !recreated {
				list = append(list, toQueueInfo(r, meta))
			}
		}
		return err
	})
	if err != nil {
		return nil
	}
	return list
}

// UnreportedLosses implements sinkapi.Queues. It returns 0 if the state has failed.
func (q *tenantQueues) UnreportedLosses(name string) (records int64) {
	_ = q.state.Read(func(r *state.Reader) (err error) {
		records, err = r.LostRecords(q.tenant, q.sink, name)
		return err
	})
	return records
}
