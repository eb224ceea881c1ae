package state

import (
	"encoding/json"
	"maps"
	"slices"

	"github.com/google/uuid"

	"queen/broker/command"
	"queen/broker/kv"
	"queen/internal/record"
	"queen/internal/sinkapi"
)

// Lost ranges are stored under the name of a sink. A sink that is renamed continues the same lake,
// so it has to list what was lost under its old name. It inherits those ranges twice: when it is
// registered, and, for a queue that has windows already, when an operator resumes it.

// rename is a registration that replaces another one of the same lake.
type rename struct {
	sink    sinkID
	oldName string
}

// findRenames returns the renames that a KV batch makes if it is applied.
func (tx *transaction) findRenames(batch command.KV) (renames []rename, err error) {
	if batch.Tenant != RegistrationTenant || tx.s.meta.clusterVersion < command.RegistrationVersion {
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

// inheritAtRename skips the queues for which the new name has a start entry: their losses have been
// recorded under that name all along.
func (tx *transaction) inheritAtRename(r rename) error {
	lossy := tx.s.losses.bySink[sinkID{tenant: r.sink.tenant, name: r.oldName}]
	for _, queue := range slices.Sorted(maps.Keys(lossy)) {
		start, err := tx.sinkReader(r.sink.tenant).get(sinkKeyPrefix(r.sink.name, queue) + "start")
		if start == nil && err == nil {
			err = tx.replaceLostRanges(r.sink, r.oldName, queue, record.Beginning)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// inheritAtResume runs when a resume has moved a sink's pointer to end. If another name wrote the
// window that ends there, it has the exact record of what was removed since.
func (tx *transaction) inheritAtResume(sink sinkID, queue string, end record.Micros) error {
	sinks, err := tx.sinkReader(sink.tenant).sinksOf(queue)
	for _, old := range sinks {
		switch {
		case old.Name == sink.name:
		case old.Position == end:
			return tx.replaceLostRanges(sink, old.Name, queue, record.Beginning)
		case old.Open.To == end: // it was uploaded but not committed, and its manifest lists the earlier ranges
			return tx.replaceLostRanges(sink, old.Name, queue, end)
		}
	}
	return err
}
