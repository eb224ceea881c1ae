package state

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"github.com/google/uuid"

	"queen/broker/command"
	"queen/broker/kv"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// A lost range is a range of offsets in one partition that was removed before a sink had read it.
// Lost ranges are stored under the sink's name. A sink that is renamed continues the same lake, so
// it has to list what was lost under its old name. The sink inherits the old name's ranges at two
// points: when the sink is registered, and when an operator resumes a queue that already has
// windows. This file decides which ranges are inherited, and inheritance.go copies them.

// formerPosition returns how far a sink got under its former names. k is the sink's last committed
// window under its current name. If no former name has committed a later window, the result is
// record.Beginning.
//
// A sink that is behind its former name is stopped until a resume moves its commit pointer to the
// returned position. The records before the position are already in the lake, so they do not count
// as lost.
func (r sinkReader) formerPosition(sink, queue string, k uint64) (record.Micros, error) {
	position := record.Beginning
	registered, err := r.readRegistrations()
	registration, _ := registered.sinks.Find(sink)
	_, prefix := registration.Location().Split()
	for _, name := range registration.Formerly {
		value, err := r.get(sinkKeyPrefix(name, queue) + "committed")
		if err != nil {
			return 0, err
		}
		pointer, err := sinkapi.ParsePointerWithoutColumns(value)
		// The former name may also have been used for another lake.
		sameLake := strings.HasPrefix(pointer.Manifest, prefix+"/_queen/")
		if err == nil && pointer.K > k && sameLake {
			position = max(position, pointer.End)
		}
	}
	return position, err
}

// rename is a registration that replaces another registration for the same lake.
type rename struct {
	sink    sinkID
	oldName string
}

// findRenames returns the renames that a KV batch makes if it is applied.
func (tx *transaction) findRenames(batch command.KV) (renames []rename, err error) {
	if batch.Tenant != RegistrationTenant {
		return nil, nil
	}
	for i := range batch.Ops {
		op := &batch.Ops[i]
		if op.NS != registrationNamespace || op.Kind != kv.Put {
			continue
		}
		var after sinkapi.Registrations
		tenant, err := uuid.Parse(op.Key)
		if err != nil || json.Unmarshal(op.Value, &after) != nil {
			continue
		}
		before, err := tx.sinkReader(tenant).readRegistrations()
		if err != nil {
			return nil, err
		}
		for _, old := range before.sinks {
			_, kept := after.Find(old.Name)
			sameLake := func(r sinkapi.Registration) bool { return r.WritesTo(old.Endpoint, old.Lake) }
			i := slices.IndexFunc(after, sameLake)
			if !kept && i >= 0 {
				renames = append(renames, rename{sink: sinkID{tenant: tenant, name: after[i].Name}, oldName: old.Name})
			}
		}
	}
	return renames, nil
}

// inheritAtRename passes the old name's losses to the new name. It skips each queue that the new
// name has already begun to mirror, as its start entry shows. The losses of such a queue have been
// recorded under the new name all along.
func (tx *transaction) inheritAtRename(r rename) error {
	old := sinkID{tenant: r.sink.tenant, name: r.oldName}
	queues := slices.Collect(maps.Keys(tx.s.losses.bySink[old]))
	if t := tx.s.tenants[r.sink.tenant]; t != nil {
		for _, q := range t.hidden {
			queues = append(queues, q.config.Name)
		}
	}
	// The old name may itself be inheriting, and have no losses yet.
	for name, line := range tx.s.inheritances {
		if slices.ContainsFunc(line, func(h *inheritance) bool { return h.sink == old }) {
			queues = append(queues, name.name)
		}
	}
	slices.Sort(queues)
	for _, queue := range slices.Compact(queues) {
		start, err := tx.sinkReader(r.sink.tenant).get(sinkKeyPrefix(r.sink.name, queue) + "start")
		if start == nil && err == nil {
			err = tx.inherit(r.sink, r.oldName, queue, record.Beginning)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// inheritAtResume runs after a resume has moved a sink's commit pointer to the timestamp end. The
// window that ends there may have been written under another sink name. If so, that name has the
// exact list of the records lost since then, and the sink inherits the list.
func (tx *transaction) inheritAtResume(sink sinkID, queue string, end record.Micros) error {
	reader := tx.sinkReader(sink.tenant)
	sinks, err := reader.sinksOf(queue)
	for _, old := range sinks {
		pointer, known, err := reader.readPointer(sinkKeyPrefix(old.Name, queue))
		switch {
		case err != nil:
			return err
		case old.Name == sink.name:
		case known && pointer == end:
			return tx.inherit(sink, old.Name, queue, record.Beginning)
		// The old name uploaded this window but did not commit it. The window's manifest already
		// lists the ranges before end.
		case old.Open.To == end:
			return tx.inherit(sink, old.Name, queue, end)
		}
	}
	return err
}
