package state

import (
	"cmp"
	"encoding/json"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/google/uuid"

	"queen/broker/command"
	"queen/broker/kv"
	"queen/broker/retention"
	"queen/internal/record"
	"queen/internal/sinkapi"
)

// Lost ranges are stored under the name of a sink. A sink that is renamed continues the same lake,
// so it has to list what was lost under its old name. It inherits those ranges twice: when it is
// registered, and, for a queue that has windows already, when an operator resumes it.

// formerPosition returns how far a sink got under its former names, if that is beyond its window k,
// or else record.Beginning. The sink is then stopped until a resume moves its pointer there, so the
// records before that are in the lake, and not lost.
func (r sinkReader) formerPosition(sink, queue string, k uint64) (record.Micros, error) {
	position := record.Beginning
	if !r.usesRegistrations() {
		return position, nil
	}
	registered, err := r.readRegistrations()
	registration, _ := registered.sinks.Find(sink)
	_, prefix := registration.Location()
	for _, name := range registration.Formerly {
		value, err := r.get(sinkKeyPrefix(name, queue) + "committed")
		if err != nil {
			return 0, err
		}
		pointer, err := sinkapi.ParsePointer(value)
		sameLake := strings.HasPrefix(pointer.Manifest, prefix+"/_queen/") // the name may have had others
		if err == nil && pointer.K > k && sameLake {
			position = max(position, pointer.End)
		}
	}
	return position, err
}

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
	queues := slices.Collect(maps.Keys(lossy))
	if t := tx.s.tenants[r.sink.tenant]; t != nil {
		for _, q := range t.hidden {
			queues = append(queues, q.config.Name)
		}
	}
	slices.Sort(queues)
	for _, queue := range slices.Compact(queues) {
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
	reader := tx.sinkReader(sink.tenant)
	sinks, err := reader.sinksOf(queue)
	for _, old := range sinks {
		pointer, known, err := reader.readPointer(sinkKeyPrefix(old.Name, queue))
		switch {
		case err != nil:
			return err
		case old.Name == sink.name:
		case known && pointer == end:
			return tx.replaceLostRanges(sink, old.Name, queue, record.Beginning)
		case old.Open.To == end: // it was uploaded but not committed, and its manifest lists the earlier ranges
			return tx.replaceLostRanges(sink, old.Name, queue, end)
		}
	}
	return err
}

// replaceLostRanges gives a renamed sink the losses of its old name from a timestamp on, in place of
// its own. It must have no open window.
func (tx *transaction) replaceLostRanges(sink sinkID, oldName, queue string, from record.Micros) error {
	old := lossKey{sink: sinkID{tenant: sink.tenant, name: oldName}, queue: queue}
	if err := cmp.Or(tx.completeDeletions(sink.tenant, queue), tx.completeSweep(old, record.Beginning)); err != nil {
		return err
	}
	var inherited []lostRange
	_, err := scanLost(tx.documents(), lostPrefix(old.sink, queue), lostPosition{}, math.MaxInt, func(l lostRange) {
		if l.first >= from {
			inherited = append(inherited, l)
		}
	})
	abandoned, abandonedErr := tx.abandonedRanges(old.sink, queue, from)
	err = cmp.Or(err, abandonedErr, tx.deleteLostRanges(sink, queue, retention.Forever))
	prefix := lostPrefix(sink, queue)
	for _, l := range append(inherited, abandoned...) {
		err = cmp.Or(err, tx.documents().Set(l.key(prefix), l.append()))
		tx.s.losses.add(sink, queue, l.records(), l.first, l.first)
	}
	return err
}

// abandonedRanges returns the records from a timestamp on that deleted queues keep for the open
// window of a sink. Only that name can finish the window, so under another one they are lost.
func (tx *transaction) abandonedRanges(sink sinkID, queue string, from record.Micros) (ranges []lostRange, _ error) {
	t := tx.s.tenants[sink.tenant]
	progress, _, err := tx.sinkReader(sink.tenant).readSink(sink.name, queue)
	if t == nil || err != nil {
		return nil, err
	}
	for _, q := range t.hiddenByName[queue] {
		if !slices.Contains(q.holds, windowHold{sink: sink.name, window: progress.Open}) {
			continue
		}
		last := map[record.PartitionID]int{} // index in ranges
		for _, span := range q.removed.Live(max(from, progress.Open.From), progress.Open.To) {
			for h, err := range tx.s.segments.View(q.config.ID).Headers(span.From, span.To) {
				if err != nil {
					return nil, err
				}
				i, ok := last[h.Partition]
				if !ok || ranges[i].to+1 != h.Base {
					i = len(ranges)
					last[h.Partition] = i
					name, _ := (&Reader{s: tx.s}).PartitionName(q.config.ID, h.Partition)
					ranges = append(ranges, lostRange{id: h.Partition, first: h.TS, name: name, from: h.Base})
				}
				ranges[i].to = h.Base + int64(h.Count) - 1
			}
		}
	}
	return ranges, nil
}
