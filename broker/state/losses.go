package state

import (
	"encoding/binary"
	"errors"
	"net/url"

	"queen/stages/record"
)

// Losses sums up the lost ranges of one sink and one queue name (lost.go). A lost range is a range
// of offsets in one partition that was removed before a sink had read it.
type Losses struct {
	Queue   string
	Records int64
	First   record.Micros // timestamp of the oldest lost record
	// Placeholder is the queue ID that the sink uses while no queue has the name. The ID is local
	// to this process, and valid until the last lost range is deleted.
	Placeholder record.QueueID

	newest record.Micros // timestamp at which the newest range begins
}

// firstPlaceholder is above the ID of every real queue.
const firstPlaceholder = record.QueueID(1 << 62)

// IsPlaceholder reports whether id is or was the Placeholder of some Losses.
func IsPlaceholder(id record.QueueID) bool { return id >= firstPlaceholder }

// sinkID names a sink among those of all tenants.
type sinkID struct {
	tenant record.TenantID
	name   string
}

// lossIndex keeps all Losses in memory, because sinks poll them and there can be a million ranges.
type lossIndex struct {
	bySink        map[sinkID]map[string]*Losses
	byPlaceholder map[record.QueueID]*Losses
	placeholders  record.QueueID // number of placeholder IDs given out so far
	sweeps        map[lossKey]*lostSweep
}

// add counts lost records. first is the timestamp of the oldest record. newest is the timestamp at
// which the newest new range begins, or 0 if the records only extend existing ranges.
func (x *lossIndex) add(sink sinkID, queue string, records int64, first, newest record.Micros) {
	if x.bySink == nil {
		x.bySink = map[sinkID]map[string]*Losses{}
		x.byPlaceholder = map[record.QueueID]*Losses{}
	}
	if x.bySink[sink] == nil {
		x.bySink[sink] = map[string]*Losses{}
	}

	l := x.bySink[sink][queue]
	if l == nil {
		l = &Losses{Queue: queue, First: first, Placeholder: firstPlaceholder + x.placeholders}
		x.placeholders++
		x.bySink[sink][queue] = l
		x.byPlaceholder[l.Placeholder] = l
	}

	l.Records += records
	l.First = min(l.First, first)
	l.newest = max(l.newest, newest)
	if sweep := x.sweeps[lossKey{sink: sink, queue: queue}]; sweep != nil && first >= sweep.below {
		sweep.oldestKept = min(sweep.oldestKept, first)
	}
}

// subtract takes away lost records. first is the timestamp of the oldest lost record that remains.
func (x *lossIndex) subtract(sink sinkID, queue string, records int64, first record.Micros) {
	l := x.bySink[sink][queue]
	l.Records -= records
	l.First = first
	if l.Records > 0 {
		return
	}
	delete(x.byPlaceholder, l.Placeholder)
	delete(x.bySink[sink], queue)
	if len(x.bySink[sink]) == 0 {
		delete(x.bySink, sink)
	}
}

// loadLost adds an entry of tableLost to the index. See lostPrefix for the parts of its key.
func (s *State) loadLost(key, value []byte) error {
	const sinkAt = 1 + 16 + 1
	if len(key) < sinkAt {
		return errors.New("bad key")
	}
	queueAt := sinkAt + int(key[sinkAt-1]) + 2
	if len(key) < queueAt {
		return errors.New("bad key")
	}
	prefixLen := queueAt + int(binary.BigEndian.Uint16(key[queueAt-2:]))
	if len(key) < prefixLen {
		return errors.New("bad key")
	}

	sink := sinkID{tenant: record.TenantID(key[1:]), name: string(key[sinkAt : queueAt-2])}
	queue, err := url.PathUnescape(string(key[queueAt:prefixLen]))
	if err != nil {
		return err
	}

	if len(key) == prefixLen {
		return s.losses.loadSweep(lossKey{sink: sink, queue: queue}, value)
	}
	l, err := decodeLost(key[:prefixLen], key, value)
	if err == nil {
		s.losses.add(sink, queue, l.records(), l.first, l.first)
	}
	return err
}

// Losses returns a sink's losses from the queues with this name. Losses that a committed window has
// listed no longer count. Records is 0 if there are no losses.
func (r *Reader) Losses(tenant record.TenantID, sink, queue string) Losses {
	if l := r.s.losses.bySink[sinkID{tenant: tenant, name: sink}][queue]; l != nil {
		return *l
	}
	return Losses{}
}

// PlaceholderName returns the queue name that a placeholder of this sink stands for.
func (r *Reader) PlaceholderName(tenant record.TenantID, sink string, id record.QueueID) (name string, ok bool) {
	l := r.s.losses.byPlaceholder[id]
	if l == nil || r.Losses(tenant, sink, l.Queue).Placeholder != id {
		return "", false
	}
	return l.Queue, true
}

// DeletedWithLosses returns each Losses of a sink that includes records of a deleted queue, in any
// order. A new queue may have taken the deleted queue's name.
func (r *Reader) DeletedWithLosses(tenant record.TenantID, sink string) (deleted []Losses) {
	for name, l := range r.s.losses.bySink[sinkID{tenant: tenant, name: sink}] {
		if q := r.s.findQueue(tenant, name); q == nil || l.First < q.config.Created {
			deleted = append(deleted, *l)
		}
	}
	return deleted
}
