package broker

import (
	"queen/broker/state"
	"queen/internal/sinkapi"
)

// queues looks up queues of one tenant for one sink.
type queues struct {
	state  *state.State
	tenant [16]byte
	sink   string
	bad    error // set if the tenant's name is not a UUID: it has no queues
}

var _ sinkapi.Queues = (*queues)(nil)

// Find returns the queue with this name. If a queue of that name was deleted while a window of this
// sink was open, Find returns the deleted one until the window is committed: the sink has to finish
// it before it continues with the next queue of that name.
func (q *queues) Find(name string) (found sinkapi.QueueInfo, ok bool) {
	if q.bad != nil {
		return found, false
	}
	err := q.state.Read(func(r *state.Reader) error {
		row, is, err := r.Hidden(q.tenant, q.sink, name)
		if err != nil {
			return err
		}
		if !is {
			row, is = r.Queue(q.tenant, name)
		}
		if is {
			found = infoOf(r, row)
			ok = true
		}
		return nil
	})
	return found, ok && err == nil
}

func infoOf(r *state.Reader, row *state.QueueRow) sinkapi.QueueInfo {
	return sinkapi.QueueInfo{
		ID:         row.ID,
		Name:       row.Name,
		CreatedAt:  row.Created,
		Partitions: r.PartitionCount(row.ID),
		Key:        row.Key.String(),
	}
}

// List returns all queues in creation order, or nil if the state has failed. Deleted queues that
// Find still returns come last: a sink of all queues has to finish their windows, too.
func (q *queues) List() []sinkapi.QueueInfo {
	if q.bad != nil {
		return nil
	}
	var list []sinkapi.QueueInfo
	err := q.state.Read(func(r *state.Reader) error {
		rows := r.Queues(q.tenant)
		list = make([]sinkapi.QueueInfo, 0, len(rows))
		for _, row := range rows {
			list = append(list, infoOf(r, row))
		}
		kept, err := r.HiddenQueues(q.tenant, q.sink)
		for _, row := range kept {
			if _, again := r.Queue(q.tenant, row.Name); !again {
				list = append(list, infoOf(r, row))
			}
		}
		return err
	})
	if err != nil {
		return nil
	}
	return list
}
