package state

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"queen/broker/command"
	"queen/broker/state/kv"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// FenceKey returns the key of the entry in SinkNamespace that each rebind of a sink rewrites. Every
// KV batch of a sink checks the version of that entry, so a node that still runs with the previous
// binding can change nothing.
func FenceKey(sink string) string { return "binding:" + sink }

// renameHolder is the holder of a sink lease that the rename of its sink has blocked.
const renameHolder = "rename"

// rebindEffect changes the name or the lake of a sink. It rewrites no commit pointer and no intent:
// those name their lake, and the next owner of each queue notices the difference.
type rebindEffect struct{ command.Rebind }

// apply returns a sinkstate.Refusal, or nil.
func (c rebindEffect) apply(tx *transaction) (any, error) { return refusalAsResult(c.run(tx)) }

func refusalAsResult(err error) (any, error) {
	if refusal, ok := errors.AsType[sinkstate.Refusal](err); ok {
		return refusal, nil
	}
	return nil, err
}

func (c rebindEffect) run(tx *transaction) error {
	reader := tx.sinkReader(c.Tenant)
	current, err := reader.readRegistrations()
	if err != nil {
		return err
	}
	r, _ := current.sinks.Find(c.From.Name)
	if c.From != (command.SinkBinding{Name: r.Name, Endpoint: r.Endpoint, Lake: r.Lake}) {
		return sinkstate.Refusef("sink %q has just been changed: try again", c.From.Name)
	}

	next, err := current.sinks.Rebind(r.Name, c.To.Name, sinkapi.Location{Endpoint: c.To.Endpoint, Lake: c.To.Lake})
	if err != nil {
		return err
	}
	register, err := reader.registrationOps(func(sinkstate.Registrations) sinkstate.Registrations { return next })
	if errors.Is(err, ErrTooManyNames) {
		return sinkstate.Refusal(err.Error())
	} else if err != nil {
		return err
	}

	switch {
	case c.To.Name != c.From.Name:
		err = tx.renameSink(sinkID{tenant: c.Tenant, name: c.From.Name}, c.To.Name)
	case !c.Move:
		err = reader.scanEntries(sinkEntryPrefix(r.Name), func(e kv.Entry) error { return refuseCommitted(r.Name, e) })
	default:
		err = reader.checkNoneErasing(r.Name)
	}
	if err != nil {
		return err
	}

	if err := tx.writeEntries(record.ProxyTenant, register...); err != nil {
		return err
	}
	return tx.writeEntries(c.Tenant, putSinkEntry(FenceKey(c.From.Name), []byte("{}")))
}

func refuseCommitted(sink string, e kv.Entry) error {
	if _, _, isPointer := parsePointerKey(e.Key); isPointer {
		return sinkstate.Refusef("sink %q has just committed its first window", sink)
	}
	return nil
}

// renameSink moves everything that is stored under the name of a sink that has committed nothing.
// That is normally very little, so renameSink refuses what does not fit into one command.
func (tx *transaction) renameSink(old sinkID, name string) error {
	renamed := sinkID{tenant: old.tenant, name: name}
	reader := tx.sinkReader(old.tenant)
	used := sinkstate.Refusef("an earlier sink had the name %q: to continue that sink, run `queen sink unregister %s` "+
		"(a tenant deletes its sink instead); otherwise use another name", name, old.name)
	if len(tx.s.losses.bySink[renamed]) > 0 {
		return used
	}
	if err := reader.scanEntries(sinkEntryPrefix(name), func(kv.Entry) error { return used }); err != nil {
		return err
	}

	hidden := tx.s.hiddenOf(old.tenant)
	if slices.ContainsFunc(hidden, func(q *queue) bool { return q.deletion != nil }) {
		return sinkstate.Refusal("the new name takes effect when a queue's delete has finished")
	}
	tooLarge := sinkstate.Refusef("sink %q has too many queues or losses to be renamed: keep that name", old.name)

	var entries []kv.Entry
	collect := func(e kv.Entry) error {
		if entries = append(entries, e); len(entries) > maxSweep {
			return tooLarge
		}
		return refuseCommitted(old.name, e)
	}
	err := cmp.Or(
		reader.scanEntries(sinkEntryPrefix(old.name), collect),
		reader.scanEntries(gapsPrefix(old.name), collect))
	if err != nil {
		return err
	}

	queues := slices.Sorted(maps.Keys(tx.s.losses.bySink[old]))
	lost := make([][]lostRange, len(queues))
	budget := maxSweep
	for i, queue := range queues {
		next, err := scanLost(tx.documents(), lostPrefix(old, queue), lostPosition{}, budget, func(l lostRange) {
			lost[i] = append(lost[i], l)
			budget--
		})
		if err != nil || next != (lostPosition{}) {
			return cmp.Or(err, error(tooLarge))
		}
	}

	// Nothing is refused from here on.
	for i, queue := range queues {
		for _, l := range lost[i] {
			if err := tx.documents().Set(l.key(lostPrefix(renamed, queue)), l.append()); err != nil {
				return err
			}
			tx.s.losses.add(renamed, queue, l.records(), l.first, l.first)
		}
		if err := tx.deleteLostRanges(old, queue, tx.now()+1); err != nil {
			return err
		}
	}

	for _, q := range hidden {
		if i := slices.IndexFunc(q.keptWindows, func(w keptWindow) bool { return w.sink == old.name }); i >= 0 {
			q.keptWindows[i].sink = name
			if err := tx.set(queueKey(tableHidden, q.config.ID), appendHidden(q.keptWindows)); err != nil {
				return err
			}
		}
	}
	return tx.moveEntries(old, name, entries)
}

// moveEntries moves the entries of a sink to its new name, except for leases and presence entries.
func (tx *transaction) moveEntries(old sinkID, name string, entries []kv.Entry) error {
	var ops []kv.Op
	for _, e := range entries {
		ops = append(ops, kv.Op{Kind: kv.Delete, NS: SinkNamespace, Key: e.Key})
		if e.Expires != kv.Never {
			continue
		}
		key := strings.Replace(e.Key, ":"+old.name+":", ":"+name+":", 1)
		ops = append(ops, putSinkEntry(key, e.Value))

		// A manifest has the name of its sink, so the window's manifest must not be written again
		// while an attempt under the old name may be on its way.
		if base, ok := strings.CutSuffix(key, ":intent"); ok {
			lease := strings.TrimSuffix(e.Key, "intent") + "lease"
			block, err := tx.sinkReader(old.tenant).blockLease(lease, renameHolder)
			if err != nil {
				return err
			}
			block.Key = base + ":lease"
			ops = append(ops, block)
		}
	}
	return tx.writeEntries(old.tenant, ops...)
}

// blockLease returns the operation that replaces a queue's sink lease by one that no node holds. The
// owner can then commit nothing, and no node can claim the queue until the owner's last request to
// the bucket has ended. The owner starts no request after its own lease would have expired.
func (r sinkReader) blockLease(key, reason string) (kv.Op, error) {
	now := r.s.meta.now
	lease, held, err := kv.Find(r.tx, r.tenant, now, r.s.meta.ttlNow, SinkNamespace, key)
	ttl := record.Micros(sinkapi.RequestDeadline.Microseconds())
	if held && lease.Expires != kv.Never {
		ttl += lease.Expires - now
	}
	return kv.Op{Kind: kv.Put, NS: SinkNamespace, Key: key, Value: blockedLease(reason), TTL: ttl}, err
}

func blockedLease(reason string) []byte { return fmt.Appendf(nil, `{"instance":%q}`, reason) }

// scanEntries calls fn for each entry of SinkNamespace whose key has the prefix, until fn fails.
func (r sinkReader) scanEntries(prefix string, fn func(kv.Entry) error) error {
	return r.scanNamespace(SinkNamespace, prefix, fn)
}

func (r sinkReader) scanNamespace(namespace, prefix string, fn func(kv.Entry) error) error {
	after := ""
	for more := true; more; {
		op := kv.Op{NS: namespace, Key: prefix, After: &after, Limit: scanPageSize}
		page, err := kv.Page(r.tx, r.tenant, r.s.meta.now, r.s.meta.ttlNow, op)
		if err != nil {
			return err
		}
		for _, e := range page.Entries {
			if err := fn(e); err != nil {
				return err
			}
		}
		after, more = page.NextAfter()
	}
	return nil
}

func putSinkEntry(key string, value []byte) kv.Op {
	return kv.Op{Kind: kv.Put, NS: SinkNamespace, Key: key, Value: value, Forever: true}
}

// writeEntries applies KV operations whose conditions are known to hold.
func (tx *transaction) writeEntries(tenant record.TenantID, ops ...kv.Op) error {
	_, err := kvEffect{KV: command.KV{Tenant: tenant, Ops: ops}}.run(tx)
	return err
}

// hiddenOf returns the deleted queues of a tenant that are still kept.
func (s *State) hiddenOf(tenant record.TenantID) []*queue {
	if t := s.tenants[tenant]; t != nil {
		return t.hidden
	}
	return nil
}
