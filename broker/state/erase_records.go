package state

import (
	"cmp"

	"queen/broker/command"
	"queen/broker/state/kv"
	"queen/broker/state/retention"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// This file has the state's part of `queen queue erase`. The queue's owner keeps its progress in a KV entry
// (sinkstate.Erasure), and apply reads that entry in three places:
//
//   - Retention removes the records before the entry's cutoff, whatever the queue's options say.
//   - A consumer group has not missed those records, because the erasure was allowed only if the groups needed
//     none but the erased ones.
//   - A rewind and a move are refused while the erasure changes the lake.

// readErasure returns the latest erasure of a queue, or the zero value.
func (r sinkReader) readErasure(queue string) (e sinkstate.Erasure, err error) {
	if r.mayHaveErasures() {
		err = r.getJSON(sinkstate.ErasureKey(queue), &e)
	}
	return e, err
}

func (r sinkReader) mayHaveErasures() bool {
	return r.tenant == record.DefaultTenant && r.s.meta.clusterVersion >= command.Version12
}

// erasedBefore returns the cutoff of a queue's latest erasure. It is 0 if there is none, or if the erasure
// concerns an earlier queue with the same name.
func (r sinkReader) erasedBefore(q *queue) (record.Micros, error) {
	e, err := r.readErasure(q.config.Name)
	if e.Cutoff <= q.config.Created {
		return 0, err
	}
	return e.Cutoff, err
}

// mirroredBefore returns the timestamp before which no sink owes a record of a queue.
func (r sinkReader) mirroredBefore(q *queue, sinks []retention.Sink) (record.Micros, error) {
	before := retention.Forever
	for _, s := range sinks {
		d, err := r.debtOf(q, s)
		if err != nil {
			return 0, err
		}
		if s.Relation.Owes() {
			before = min(before, s.Position, d.emptied)
		}
	}
	return before, nil
}

// StartsAtErasure implements consume.Tx.
func (t consumerTx) StartsAtErasure(id record.QueueID) (bool, error) {
	q := t.s.queues[id]
	cutoff, err := t.sinkReader(q.config.Tenant).erasedBefore(q)
	return cutoff != 0 && q.removed.Below <= cutoff, err
}

// Unerased returns the queues of the default tenant with this name, including deleted ones, that may still have
// records before the cutoff of the name's latest erasure. The IDs are in no particular order.
func (r *Reader) Unerased(name string) (ids []record.QueueID, _ error) {
	queues := r.s.hiddenQueues(queueName{tenant: record.DefaultTenant, name: name})
	if q := r.s.findQueue(record.DefaultTenant, name); q != nil {
		queues = append([]*queue{q}, queues...)
	}

	for _, q := range queues {
		cutoff, err := r.sinkReader(record.DefaultTenant).erasedBefore(q)
		if err != nil {
			return nil, err
		}
		if len(q.removed.Live(q.config.Created, cutoff)) > 0 {
			ids = append(ids, q.config.ID)
		}
	}
	return ids, nil
}

// checkNotErasing returns a sinkstate.Refusal if the lake of a sink's queue must stay as it is for an erasure.
func (r sinkReader) checkNotErasing(sink, queue string) error {
	e, err := r.readErasure(queue)
	return cmp.Or(err, refuseDuring(e, sink))
}

// checkNoneErasing is checkNotErasing for all queues of a sink.
func (r sinkReader) checkNoneErasing(sink string) error {
	if !r.mayHaveErasures() {
		return nil
	}
	return r.scanEntries(sinkstate.ErasurePrefix, func(entry kv.Entry) error { return refuseDuringEntry(entry, sink) })
}

// CheckMovable returns a sinkstate.Refusal if an erasure keeps a sink of the default tenant from moving.
func (s *State) CheckMovable(sink string) error {
	refuse := func(_ *Reader, entry kv.Entry) error { return refuseDuringEntry(entry, sink) }
	return s.ScanDocuments(record.DefaultTenant, SinkNamespace, sinkstate.ErasurePrefix, refuse)
}

func refuseDuringEntry(entry kv.Entry, sink string) error {
	e, _ := sinkstate.ParseErasure(entry.Value) // an invalid entry holds nothing
	return refuseDuring(e, sink)
}

func refuseDuring(e sinkstate.Erasure, sink string) error {
	if e.Sink != sink || !e.HoldsLake() {
		return nil
	}
	return sinkstate.Refusef("records of queue %q are being erased: wait until `queen status` no longer shows that "+
		"erasure, which advances only while the nodes have the settings for %s", e.Queue, e.Lake)
}
