package roster

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"

	"queen/broker/kafka/kafkastore"
	"queen/broker/state"
	"queen/stages/record"
)

// build returns the roster of this cluster, within the limits. stored is the one in the bucket.
func (k *Keeper) build(ctx context.Context, v view, stored *roster) (*roster, error) {
	isSelf := func(name string) bool { return name == v.self }
	r := &roster{
		Format:   format,
		Cluster:  v.self,
		Replaced: slices.DeleteFunc(append([]string{}, v.recovery.Lineage...), isSelf),
		Queues:   map[string]json.RawMessage{},
	}
	p := newPacker(r)

	for _, name := range slices.Sorted(maps.Keys(stored.Queues)) {
		progress, err := k.progressOf(name)
		if err == nil && (progress.loading != "" || progress.isShadowed) {
			err = carryOver(p, stored, name)
		}
		if err != nil {
			return nil, err
		}
	}

	for _, q := range v.queues {
		if r.Queues[q.Name] != nil {
			continue
		}
		e, lacksGroups, err := k.describe(ctx, q.Name)
		if err == nil && e != nil {
			err = p.add(q.Name, *e, lacksGroups)
		}
		if err != nil {
			return nil, err
		}
	}

	protected, err := k.listProtected()
	if err != nil {
		return nil, err
	}
	p.setProtected(protected)

	r.At = k.state.Now()
	r.Since = r.At
	if stored.Cluster == r.Cluster && stored.Since > 0 {
		r.Since = min(stored.Since, r.At)
	}
	return r, p.finish()
}

// carryOver adds the stored entry of a queue that is not loaded. The next attempt needs it, and so
// does the next cluster.
func carryOver(p *packer, stored *roster, queue string) error {
	e, err := stored.entry(queue)
	if err != nil {
		p.setText(queue, stored.Queues[queue])
		return nil
	}
	return p.add(queue, e, slices.Contains(stored.WithoutGroups, queue)) // this adds its times
}

// describe returns the entry of a queue, or nil if the queue has no history in this lake.
// lacksGroups means that the queue has more offsets than a whole roster may contain.
func (k *Keeper) describe(ctx context.Context, name string) (_ *entry, lacksGroups bool, _ error) {
	var e entry
	var q *state.QueueConfig
	var isCovered bool
	err := k.state.Read(func(rd *state.Reader) (err error) {
		q, _ = rd.Queue(record.DefaultTenant, name)
		if q == nil || !q.HasHistory() {
			return nil
		}

		e = entry{
			Created:     q.Created,
			Namespace:   q.Namespace,
			Task:        q.Task,
			Options:     encodeOptions(q.Options),
			Topic:       topic(q.Topic),
			ByNameOnly:  q.ByNameOnly,
			FirstOffset: q.FirstOffset,
			Groups:      map[string]map[int32]int64{},
		}
		e.History, e.K, isCovered, err = rd.HistoryIn(q, k.opts.Sink.Name)
		e.OptionsOnly = rd.PartitionCount(q.ID) > MaxPartitions
		for i := 0; i < rd.PartitionCount(q.ID) && !e.OptionsOnly; i++ {
			p := rd.PartitionAt(q.ID, i)
			e.Partitions = append(e.Partitions, partition{Name: p.Name, Created: p.Created, Next: p.Next, Gaps: p.Gaps})
			if i == 0 {
				e.FirstID = state.UUID(rd.ClusterID(), state.KindPartition, uint64(p.ID))
			}
		}
		return err
	})
	if err != nil || !isCovered {
		return nil, false, err
	}

	if !e.OptionsOnly {
		err = k.addGroups(ctx, q.ID, &e)
	}
	if errors.Is(err, errTooLarge) {
		e.Groups = nil
		return &e, true, nil
	}
	return &e, false, err
}

func (k *Keeper) addGroups(ctx context.Context, queue record.QueueID, e *entry) error {
	offsets := 0
	return k.offsets().Scan(ctx, kafkastore.QueuePrefix(queue), func(page []kafkastore.Offset) error {
		offsets += len(page)
		if offsets > maxValues {
			return errTooLarge
		}
		for _, o := range page {
			if e.Groups[o.Group] == nil {
				e.Groups[o.Group] = map[int32]int64{}
			}
			e.Groups[o.Group][o.Partition] = o.Offset
		}
		return nil
	})
}

func (k *Keeper) offsets() kafkastore.Reader {
	return kafkastore.Reader{State: k.state, Tenant: record.DefaultTenant, Turns: record.DefaultTenant}
}
