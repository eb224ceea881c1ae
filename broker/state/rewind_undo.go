package state

import (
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

// rewoundKeys returns the keys of the entries that a rewind replaces.
func rewoundKeys(sink, queue string) (pointer, intent, table string) {
	base := sinkKeyPrefix(sink, queue)
	return base + "committed", base + "intent", sinkstate.TableKey(sink, queue)
}

// saveOps returns the operations that save the entries of a queue that is about to be rewound.
func (r sinkReader) saveOps(sink, queue string) (ops []kv.Op, _ error) {
	if r.s.meta.clusterVersion < command.Version11 {
		return nil, nil
	}

	pointer, intent, table := rewoundKeys(sink, queue)
	for _, key := range []string{pointer, intent, table} {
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
		pointer, intent, table := rewoundKeys(s.Name, name.name)
		saved, err := tx.sinkReader(name.tenant).get(savedPrefix + pointer)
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
		for _, key := range []string{pointer, intent, table} {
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
	pointerKey, intentKey, tableKey := rewoundKeys(sink, queue)
	pointer, pointerErr := r.get(savedPrefix + pointerKey)
	intent, intentErr := r.get(savedPrefix + intentKey)
	if err := errors.Join(pointerErr, intentErr); err != nil {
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
		putSinkEntry(pointerKey, pointer),
		putOrDelete(intentKey, intent),
		putSinkEntry(sinkstate.CancelledKey(sink, queue), pointer),
	}

	// If the table's entry has changed during the wait, it stays, and the sink builds the table again.
	find := func(key string) (kv.Entry, bool, error) {
		return kv.Find(r.tx, r.tenant, r.s.meta.now, r.s.meta.ttlNow, SinkNamespace, key)
	}
	saved, isSaved, savedErr := find(savedPrefix + tableKey)
	current, _, currentErr := find(tableKey)
	if isSaved && saved.Updated == current.Updated {
		ops = append(ops, putSinkEntry(tableKey, saved.Value))
	}
	return ops, errors.Join(savedErr, currentErr)
}
