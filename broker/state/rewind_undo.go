package state

import (
	"bytes"
	"errors"

	"queen/broker/command"
	"queen/broker/state/kv"
	"queen/broker/state/retention"
	"queen/internal/sinkstate"
	"queen/stages/sinkapi"
)

// A rewound queue waits until an operator has emptied its part of the lake. If the queue is deleted
// meanwhile, nothing is left to mirror again, and the lake may have the only copy of its records. So from
// cluster version 11, a rewind saves the entries that it replaces, and the delete puts them back. The delete
// then loses only what it would have lost before the rewind. If the operator has emptied the lake already, the
// sink finds that out, and reports the loss (sinkstate.CancelledKey).

// savedPrefix begins the key of a saved entry. The entry's own key follows.
const savedPrefix = "rewound:"

// rewoundKeys has the keys of the entries that a rewind replaces.
type rewoundKeys struct{ pointer, intent, lease, table string }

func rewoundKeysOf(sink, queue string) rewoundKeys {
	base := sinkKeyPrefix(sink, queue)
	return rewoundKeys{
		pointer: base + "committed",
		intent:  base + "intent",
		lease:   base + "lease",
		table:   sinkstate.TableKey(sink, queue),
	}
}

func (k rewoundKeys) all() []string { return []string{k.pointer, k.intent, k.lease, k.table} }

// saveOps returns the operations that save the entries of a queue that is about to be rewound.
func (r sinkReader) saveOps(sink, queue string) (ops []kv.Op, _ error) {
	if r.s.meta.clusterVersion < command.Version11 {
		return nil, nil
	}

	for _, key := range rewoundKeysOf(sink, queue).all() {
		value, err := r.get(key)
		if err != nil {
			return nil, err
		}
		ops = append(ops, putOrDelete(savedPrefix+key, value))
	}
	return ops, nil
}

func putOrDelete(key string, value []byte) kv.Op {
	if value == nil {
		return kv.Op{Kind: kv.Delete, NS: SinkNamespace, Key: key}
	}
	return putSinkEntry(key, value)
}

// undoRewinds ends the waits of a queue that is about to be deleted, and removes its saved entries. It reports
// whether the progress of a sink has changed.
func (tx *transaction) undoRewinds(name queueName, sinks []retention.Sink) (changed bool, _ error) {
	for _, s := range sinks {
		keys := rewoundKeysOf(s.Name, name.name)
		saved, err := tx.sinkReader(name.tenant).get(savedPrefix + keys.pointer)
		if err != nil {
			return false, err
		}
		if saved == nil {
			continue
		}

		var ops []kv.Op
		if s.Rewound {
			ops, err = tx.sinkReader(name.tenant).restoreOps(s.Name, name.name)
			changed = changed || len(ops) > 0
		}
		for _, key := range keys.all() {
			ops = append(ops, putOrDelete(savedPrefix+key, nil))
		}
		if err != nil {
			return false, err
		}

		// These writes commit no window and exclude nothing from a table, so they bypass writeEntries.
		if _, err := kv.Apply(tx.documents(), name.tenant, tx.s.meta.now, tx.s.meta.ttlNow, ops); err != nil {
			return false, err
		}
	}
	return changed, nil
}

// restoreOps returns the operations that undo a rewind, or none if it is too late for that.
func (r sinkReader) restoreOps(sink, queue string) ([]kv.Op, error) {
	keys := rewoundKeysOf(sink, queue)
	pointer, pointerErr := r.get(savedPrefix + keys.pointer)
	intent, intentErr := r.get(savedPrefix + keys.intent)
	savedLease, savedLeaseErr := r.get(savedPrefix + keys.lease)
	lease, leaseErr := r.get(keys.lease)
	if err := errors.Join(pointerErr, intentErr, savedLeaseErr, leaseErr); err != nil {
		return nil, err
	}

	// A limit may have removed records of the saved windows during the wait. An open window would then not get
	// the same bytes again (design invariant 2).
	p, _ := sinkapi.ParsePointerWithoutColumns(pointer)
	in, _ := sinkapi.ParseIntentWithoutColumns(intent)
	if lost := (&Reader{s: r.s}).Losses(r.tenant, sink, queue); lost.Records > 0 && lost.First < max(p.End, in.End) {
		return nil, nil
	}
	ops := []kv.Op{
		putSinkEntry(keys.pointer, pointer),
		putOrDelete(keys.intent, intent),
		putSinkEntry(sinkstate.CancelledKey(sink, queue), pointer),
	}

	// The rewind has blocked the lease, so that no late upload lands in the emptied lake. Now such an upload
	// repeats a window again, which does no harm. Any other reason for a block still holds.
	isBlocked := func(lease []byte, holder string) bool { return bytes.Equal(lease, blockedLease(holder)) }
	wasBlocked := isBlocked(savedLease, giveUpHolder) || isBlocked(savedLease, renameHolder)
	if isBlocked(lease, remirrorHolder) && !wasBlocked {
		ops = append(ops, putOrDelete(keys.lease, nil))
	}

	// If the table's entry has changed during the wait, it stays, and the sink builds the table again.
	find := func(key string) (kv.Entry, bool, error) {
		return kv.Find(r.tx, r.tenant, r.s.meta.now, r.s.meta.ttlNow, SinkNamespace, key)
	}
	saved, isSaved, savedErr := find(savedPrefix + keys.table)
	current, _, currentErr := find(keys.table)
	if isSaved && saved.Updated == current.Updated {
		ops = append(ops, putSinkEntry(keys.table, saved.Value))
	}
	return ops, errors.Join(savedErr, currentErr)
}
