package state

import (
	"errors"

	"queen/broker/state/retention"
	"queen/internal/sinkstate"
)

// A lost range has the name of its partition, which may be personal data. If a queue's own options keep it
// from the sink when it is deleted, such names must not reach the bucket: not now, and not when an
// administrator lets the sink mirror the name again. So the delete counts the loss as usual, but then drops
// the lost ranges. No manifest needs them, because the partitions have ended with the queue.
//
// The listing of an open window must not change. So if the sink had a window open at the delete, the ranges
// are dropped when that window is committed. No later window can be listed before that.

// stopListing makes sure that no window lists a sink's lost ranges of a queue that is being deleted, except
// the window that is open now. What retention has removed during a pause below cluster version 11 counts as
// lost from now on.
func (tx *transaction) stopListing(name queueName, s retention.Sink) error {
	sink := sinkID{tenant: name.tenant, name: s.Name}
	if s.Relation == sinkstate.Paused {
		if err := tx.moveTally(sink, name.name, lossUnregistered, lossRemoved); err != nil {
			return err
		}
	}

	gaps, err := tx.sinkReader(name.tenant).readGaps(s.Name, name.name)
	if err != nil {
		return err
	}
	gaps.Unlisted = sinkstate.Span{From: max(s.Open.To, 0), To: tx.now() + 1}
	return errors.Join(tx.putJSON(name.tenant, gapsKey(s.Name, name.name), gaps), tx.dropUnlisted(sink, name.name))
}

// dropUnlisted deletes the lost ranges that stopListing has covered, unless the window is still open.
func (tx *transaction) dropUnlisted(sink sinkID, queue string) error {
	if tx.s.losses.bySink[sink][queue] == nil {
		return nil
	}
	reader := tx.sinkReader(sink.tenant)
	gaps, err := reader.readGaps(sink.name, queue)
	if gaps.Unlisted.To == 0 || err != nil {
		return err
	}

	s, _, err := reader.readSink(sink.name, queue)
	if (!s.Open.Empty() && s.Open.To <= gaps.Unlisted.From) || err != nil {
		return err
	}
	return tx.deleteLostRanges(sink, queue, gaps.Unlisted.To)
}
