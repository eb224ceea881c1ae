package state

import (
	"bytes"
	"slices"

	"queen/broker/command"
	"queen/broker/state/retention"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// If no node can read an append, an operator may give it up. The append then stays in the log, and
// in retention.Removed.GivenUp until retention removes it. Every reader of bodies passes over it.
//
// No lost range is stored for the append. Instead, each listing of a window with the append's
// timestamp has the append as lost. That also covers a sink that is registered later, and a queue
// that is mirrored again. If retention or a delete comes first, it stores a lost range as for any
// unread append, but does not tally the records again.
//
// A give-up is the only command that changes the listing of an open window. An earlier attempt may
// have read the append before the damage, and may still be sending those bytes. So the command takes
// the sink lease away until all such requests have ended, and the window cannot be listed meanwhile
// (Reader.AwaitsLateRequests). The next owner then either finds the earlier attempt's manifest,
// which has the records, or overwrites the window's objects.
//
// Startup reads a queue's newest appends, for their transaction IDs and for the index of the open segment.
// A give-up ends that need. So a node that finds such damage at once proposes a give-up of no appends,
// and can then restart before the operator has decided.

// giveUpHolder is the holder of a sink lease that a give-up has taken away.
const giveUpHolder = "give-up"

// GiveUpResult is the result of a give-up command that was not refused.
type GiveUpResult struct {
	Records int64 // leaves out the records that were already given up or removed
}

type giveUpEffect struct{ command.GiveUp }

// apply returns a GiveUpResult or a sinkstate.Refusal.
func (c giveUpEffect) apply(tx *transaction) (any, error) {
	q := tx.s.queues[c.Queue]
	if q == nil {
		return GiveUpResult{}, nil
	}

	added := slices.DeleteFunc(slices.Clone(c.Appends), func(a retention.Append) bool {
		return !q.removed.IsLive(a.TS) || q.removed.GivenUp.Count(a.Partition, a.Base, a.End) > 0
	})
	if err := q.checkGiveUp(len(added)); err != nil {
		return refusalAsResult(err)
	}

	sinks, err := tx.sinkReader(q.config.Tenant).sinksOf(q.config.Name)
	for i := 0; i < len(sinks) && err == nil; i++ {
		err = tx.giveUpForSink(q, sinks[i], added)
	}
	if err != nil {
		return nil, err
	}

	q.removed.GivenUp = q.removed.GivenUp.With(added)
	tx.touched = append(tx.touched, q)
	tx.gaveUp = append(tx.gaveUp, q)
	return GiveUpResult{Records: added.Records()}, tx.set(queueKey(tableRemoved, c.Queue), appendRemoved(q.removed))
}

// checkGiveUp returns a sinkstate.Refusal if the queue cannot give up this many more appends.
func (q *queue) checkGiveUp(appends int) error {
	if q.deletion != nil {
		return sinkstate.Refusef("queue %q is being deleted: try again in a moment", q.config.Name)
	}
	if total := len(q.removed.GivenUp) + appends; total > retention.MaxGivenUp {
		return sinkstate.Refusef("queue %q would have %d given-up appends, and the limit is %d: restore a backup, "+
			"or let retention or a delete remove the records", q.config.Name, total, retention.MaxGivenUp)
	}
	return nil
}

// CheckGiveUp returns the sinkstate.Refusal that a give-up of this many more appends would get, or nil.
func (r *Reader) CheckGiveUp(id record.QueueID, appends int) error {
	if q := r.s.queues[id]; q != nil {
		return q.checkGiveUp(appends)
	}
	return nil
}

// giveUpForSink tallies the appends that a sink has not committed, and takes the sink lease away if
// one of the appends is in the open window.
func (tx *transaction) giveUpForSink(q *queue, s retention.Sink, appends retention.GivenUp) error {
	unread := retention.Span{From: s.Position, To: retention.Forever}
	if q.hidden { // the delete has counted everything else
		if !slices.Contains(q.keptWindows, keptWindow{sink: s.Name, window: s.Open}) {
			return nil
		}
		unread = s.Open
	}

	records := appends.Within(unread).Records()
	if records == 0 {
		return nil
	}

	tenant := q.config.Tenant
	err := tx.tallyLoss(sinkID{tenant: tenant, name: s.Name}, q.config.Name, tx.s.lossKindOf(s), records)
	if err != nil || len(appends.Within(s.Open)) == 0 {
		return err
	}

	reader := tx.sinkReader(tenant)
	if waits, err := reader.awaitsLateRequests(s.Name, q.config.Name); waits || err != nil {
		return err // no attempt has begun since the last give-up
	}
	block, err := reader.blockLease(sinkKeyPrefix(s.Name, q.config.Name)+"lease", giveUpHolder)
	if err != nil {
		return err
	}
	return tx.writeEntries(tenant, block)
}

// AwaitsLateRequests reports whether a give-up has changed the sink's open window so recently that
// requests with the window's earlier bytes may still reach the bucket.
func (r *Reader) AwaitsLateRequests(tenant record.TenantID, sink, queue string) (bool, error) {
	return r.sinkReader(tenant).awaitsLateRequests(sink, queue)
}

func (r sinkReader) awaitsLateRequests(sink, queue string) (bool, error) {
	lease, err := r.get(sinkKeyPrefix(sink, queue) + "lease")
	return bytes.Equal(lease, blockedLease(giveUpHolder)), err
}

// QueuesNamed returns the deleted queues with this name that are still kept, oldest first, and then
// the current queue with this name.
func (r *Reader) QueuesNamed(tenant record.TenantID, name string) (ids []record.QueueID) {
	for _, q := range r.s.hiddenQueues(queueName{tenant: tenant, name: name}) {
		ids = append(ids, q.config.ID)
	}
	if q := r.s.findQueue(tenant, name); q != nil {
		ids = append(ids, q.config.ID)
	}
	return ids
}

// AddGivenUp adds the given-up appends of a window to its lost ranges. Call it once, after the last
// page and with that page's Reader.
func (p *LostListing) AddGivenUp(r *Reader, id record.QueueID, window retention.Span) {
	for _, run := range r.Removed(id).GivenUp.Within(window).Merged() {
		name, _ := r.PartitionName(id, run.Partition) // a partition stays while it has an append
		l := lostRange{id: run.Partition, first: run.TS, name: name, from: run.Base, to: run.End - 1}
		p.ranges = append(p.ranges, l)
	}
}
