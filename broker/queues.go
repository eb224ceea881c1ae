package broker

import (
	"encoding/json"
	"slices"

	"queen/broker/state"
	"queen/broker/state/kv"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// tenantQueues looks up queues of one tenant for one sink.
type tenantQueues struct {
	state  *state.State
	tenant record.TenantID
	sink   string
}

var _ sinkstate.Queues = (*tenantQueues)(nil)

// Find implements sinkstate.Queues.
func (q *tenantQueues) Find(name string) (found sinkapi.QueueInfo, ok bool) {
	err := q.state.Read(func(r *state.Reader) (err error) {
		found, ok, err = findForSink(r, q.tenant, q.sink, name)
		return err
	})
	return found, ok && err == nil
}

// Created implements sinkstate.Queues. It returns false if the state has failed.
func (q *tenantQueues) Created(name string) (at record.Micros, exists bool) {
	_ = q.state.Read(func(r *state.Reader) error {
		var meta *state.QueueConfig
		if meta, exists = r.Queue(q.tenant, name); exists {
			at = meta.Created
		}
		return nil
	})
	return at, exists
}

// findForSink returns the queue that a sink has to write its next window from. It is the first of
// the following that exists:
//  1. a deleted queue that is kept for the sink's open window,
//  2. the queue that has the name now,
//  3. an empty placeholder queue, if the sink still has to list lost records of a deleted queue.
func findForSink(r *state.Reader, tenant record.TenantID, sink, name string) (sinkapi.QueueInfo, bool, error) {
	meta, exists, err := r.HiddenQueue(tenant, sink, name)
	if err != nil {
		return sinkapi.QueueInfo{}, false, err
	}
	if !exists {
		meta, exists = r.Queue(tenant, name)
	}
	if exists {
		return toQueueInfo(r, meta), true, nil
	}

	losses := r.Losses(tenant, sink, name)
	if losses.Records == 0 {
		return sinkapi.QueueInfo{}, false, nil
	}
	return sinkapi.QueueInfo{ID: losses.Placeholder, Name: name}, true, nil
}

func toQueueInfo(r *state.Reader, meta *state.QueueConfig) sinkapi.QueueInfo {
	return sinkapi.QueueInfo{
		ID:         meta.ID,
		Name:       meta.Name,
		CreatedAt:  meta.Created,
		Partitions: r.PartitionCount(meta.ID),
		Key:        meta.Key.String(),
		Columns:    meta.Columns,
		Dropped:    meta.Dropped,
	}
}

// List implements sinkstate.Queues. It returns nil if the state has failed.
func (q *tenantQueues) List() []sinkapi.QueueInfo {
	var list []sinkapi.QueueInfo
	err := q.state.Read(func(r *state.Reader) error {
		queues := r.Queues(q.tenant)
		list = make([]sinkapi.QueueInfo, 0, len(queues))
		for _, meta := range queues {
			list = append(list, toQueueInfo(r, meta))
		}

		var deleted []string
		for _, l := range r.DeletedWithLosses(q.tenant, q.sink) {
			deleted = append(deleted, l.Queue)
		}
		hidden, err := r.HiddenQueues(q.tenant, q.sink)
		for _, meta := range hidden {
			deleted = append(deleted, meta.Name)
		}

		slices.Sort(deleted)
		for _, name := range slices.Compact(deleted) {
			if _, recreated := r.Queue(q.tenant, name); recreated {
				continue
			}
			info, ok, err := findForSink(r, q.tenant, q.sink, name)
			if err != nil {
				return err
			}
			if ok {
				list = append(list, info)
			}
		}
		return err
	})
	if err != nil {
		return nil
	}
	return list
}

// CreatedAfter implements sinkstate.Queues. It returns nil if the state has failed.
func (q *tenantQueues) CreatedAfter(id record.QueueID) (created []sinkapi.QueueInfo) {
	_ = q.state.Read(func(r *state.Reader) error {
		for _, meta := range r.QueuesAfter(q.tenant, id) {
			created = append(created, toQueueInfo(r, meta))
		}
		return nil
	})
	return created
}

// Urgent implements sinkstate.Queues. It returns nil if the state has failed.
func (q *tenantQueues) Urgent() (urgent []sinkstate.UrgentQueue) {
	_ = q.state.Read(func(r *state.Reader) error {
		for _, l := range r.DeletedWithLosses(q.tenant, q.sink) {
			urgent = append(urgent, sinkstate.UrgentQueue{Name: l.Queue})
		}
		return nil
	})

	_ = q.state.ScanDocuments(q.tenant, sinkNamespace, flushPrefix, func(r *state.Reader, entry kv.Entry) error {
		var request flushRequest
		if json.Unmarshal(entry.Value, &request) != nil {
			return nil
		}

		var queues []*state.QueueConfig
		if request.Queue == "" {
			queues = r.Queues(q.tenant)
		} else if queue, exists := r.Queue(q.tenant, request.Queue); exists {
			queues = append(queues, queue)
		}

		for _, queue := range queues {
			// If the guard has already passed the queue's last record, the window can close at once.
			last, _ := r.LastTimestamp(queue.ID)
			urgent = append(urgent, sinkstate.UrgentQueue{Name: queue.Name, FlushThrough: min(last, request.Through)})
		}
		return nil
	})
	return urgent
}

// Start implements sinkstate.Queues. If the sink's registration does not cover the queue, the sink is
// about to be replaced. Until then the sink must not skip anything, so it starts at the queue's
// first record.
func (q *tenantQueues) Start(name string) (start record.Micros, err error) {
	start = record.Beginning
	err = q.state.Read(func(r *state.Reader) error {
		coverage, covered, err := r.Coverage(q.tenant, q.sink, name)
		queue, exists := r.Queue(q.tenant, name)
		if covered && exists && queue.Created < coverage.Start {
			start = coverage.Start
		}
		return err
	})
	return start, err
}

// UnreportedLosses implements sinkstate.Queues. It returns no losses if the state has failed.
func (q *tenantQueues) UnreportedLosses(name string) (losses sinkstate.Losses) {
	_ = q.state.Read(func(r *state.Reader) error {
		found := r.Losses(q.tenant, q.sink, name)
		losses.Records = found.Records
		losses.Since = found.First
		return nil
	})
	return losses
}

// Options implements sinkstate.Queues. It returns no options if the state has failed.
func (q *tenantQueues) Options(name string) (options sinkstate.QueueOptions) {
	_ = q.state.Read(func(r *state.Reader) (err error) {
		options, err = r.SinkOptions(q.tenant, name)
		return err
	})
	return options
}

// Paused implements sinkstate.Queues. It returns nil if the state has failed.
func (q *tenantQueues) Paused() (names []string) {
	_ = q.state.ScanSinkOptions(q.tenant, func(name string, _ sinkstate.QueueOptions) { names = append(names, name) })
	return slices.DeleteFunc(names, func(name string) bool {
		var relation sinkstate.Relation
		_ = q.state.Read(func(r *state.Reader) (err error) {
			relation, err = r.Relation(q.tenant, q.sink, name)
			return err
		})
		return relation != sinkstate.Paused
	})
}

// HasOpenIntent implements sinkstate.Queues. It returns false if the state has failed.
func (q *tenantQueues) HasOpenIntent(name string) (open bool) {
	_ = q.state.Read(func(r *state.Reader) error {
		window, err := r.OpenWindow(q.tenant, q.sink, name)
		open = !window.Empty()
		return err
	})
	return open
}

// Completeness implements sinkstate.Queues.
func (q *tenantQueues) Completeness(name string) (sinkstate.Completeness, error) {
	registered, err := q.state.Registrations(q.tenant)
	registration, found := registered.Find(q.sink)
	if !found {
		return sinkstate.Completeness{}, err
	}

	c, found, err := q.state.Completeness(q.tenant, registration, name)
	if !found || c.Excluded {
		return sinkstate.Completeness{}, err
	}
	return c, err
}
