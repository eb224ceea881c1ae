package state

import (
	"encoding/json"
	"slices"

	"queen/broker/state/kv"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// lossEmptied is the kind of the tally of windows that a bucket has lost after their commit. Only a
// sink can see such a loss, so the tally is an entry that the sink writes (sinkstate.Emptied).
const lossEmptied lossKind = "emptied"

// emptiedTallies returns a tally for each queue in the scope whose lost windows are unacknowledged.
func (s *State) emptiedTallies(scope lossScope) (tallies []LossTally, _ error) {
	tenants := []record.TenantID{scope.sink.tenant}
	prefix := sinkstate.EmptiedKey(scope.sink.name, scope.queue)
	if scope.sink.name == "" {
		prefix = sinkstate.EmptiedPrefix
		tenants = []record.TenantID{record.DefaultTenant}
		err := s.ScanRegisteredTenants(func(tenant record.TenantID) {
			if tenant != record.DefaultTenant {
				tenants = append(tenants, tenant)
			}
		})
		if err != nil {
			return nil, err
		}
	}

	for _, tenant := range tenants {
		add := func(r *Reader, entry kv.Entry) error {
			tally, err := r.tallyEmptied(tenant, entry)
			tallies = append(tallies, tally)
			return err
		}

		var err error
		if scope.queue == "" {
			err = s.ScanDocuments(tenant, SinkNamespace, prefix, add)
		} else {
			err = s.Read(func(r *Reader) error {
				entry, found, err := r.Document(tenant, SinkNamespace, prefix)
				if !found || err != nil {
					return err
				}
				return add(r, entry)
			})
		}
		if err != nil {
			return nil, err
		}
	}
	return slices.DeleteFunc(tallies, func(t LossTally) bool { return t.Windows == 0 }), nil
}

// tallyEmptied returns the tally of a sinkstate.Emptied entry. Its Windows are 0 if there is
// nothing to acknowledge.
func (r *Reader) tallyEmptied(tenant record.TenantID, entry kv.Entry) (LossTally, error) {
	var e sinkstate.Emptied
	_ = json.Unmarshal(entry.Value, &e) // an invalid entry has lost nothing
	e, err := r.sinkReader(tenant).readUnacknowledged(e.Sink, e.Queue)
	if e.Windows == 0 || err != nil {
		return LossTally{}, err
	}

	q, exists := r.Queue(tenant, e.Queue)
	tally := LossTally{
		Tenant:  tenant,
		Sink:    e.Sink,
		Queue:   e.Queue,
		Windows: e.Windows,
		Last:    entry.Updated,
		Emptied: true,
		Deleted: !exists || q.Created >= e.Span.To,
		key:     queueTallyPrefix(sinkID{tenant: tenant, name: e.Sink}, e.Queue) + string(lossEmptied),
		version: entry.Version,
	}
	e.Windows = 0
	tally.acknowledged, err = sinkapi.MarshalEntry(e)
	return tally, err
}

// readUnacknowledged returns what a bucket has lost of a queue. Windows is 0 if that is nothing, or if an
// operator has acknowledged the loss or has begun to mirror the queue again.
func (r sinkReader) readUnacknowledged(sink, queue string) (e sinkstate.Emptied, _ error) {
	if err := r.getJSON(sinkstate.EmptiedKey(sink, queue), &e); e.Windows <= 0 || err != nil {
		return sinkstate.Emptied{}, err
	}

	value, err := r.get(sinkKeyPrefix(sink, queue) + "committed")
	pointer, _ := sinkapi.ParsePointerWithoutColumns(value)
	if err != nil || e.IsReplaced(pointer) {
		return sinkstate.Emptied{}, err
	}
	return e, nil
}

// readEmptied returns what a bucket has lost of a queue, acknowledged or not. K is 0 if that is
// nothing.
func (r sinkReader) readEmptied(sink, queue string, pointer sinkapi.Pointer) (e sinkstate.Emptied, _ error) {
	if err := r.getJSON(sinkstate.EmptiedKey(sink, queue), &e); err != nil || e.IsReplaced(pointer) {
		return sinkstate.Emptied{}, err
	}
	return e, nil
}
