package roster

import (
	"context"
	"encoding/json"
	"slices"

	"queen/broker/kafka/kafkastore"
	"queen/broker/state"
	"queen/stages/record"
)

// build returns the roster of this cluster. stored is the one in the bucket.
func (k *Keeper) build(ctx context.Context, v view, stored *roster) (*roster, error) {
	isSelf := func(name string) bool { return name == v.self }
	r := &roster{
		Format:   format,
		Cluster:  v.self,
		Replaced: slices.DeleteFunc(append([]string{}, v.recovery.Lineage...), isSelf),
		Queues:   map[string]json.RawMessage{},
	}

	for name := range stored.Queues {
		p, err := k.progressOf(name)
		if err != nil {
			return nil, err
		}
		if p.loading != "" || p.isShadowed {
			r.Queues[name] = carryOver(stored, name)
		}
	}

	size := 0
	for _, q := range v.queues {
		if r.Queues[q.Name] != nil {
			continue
		}
		text, err := k.describe(ctx, q.Name)
		if err != nil {
			return nil, err
		}
		if text != nil {
			r.Queues[q.Name] = text
		}

		size += len(text)
		if size > maxBytes {
			return nil, errTooLarge
		}
	}

	r.At = k.state.Now()
	r.Since = r.At
	if stored.Cluster == r.Cluster && stored.Since > 0 {
		r.Since = min(stored.Since, r.At)
	}
	return r, nil
}

// carryOver returns the stored entry of a queue that is not loaded. The next attempt needs it, and so does the
// next cluster.
func carryOver(stored *roster, queue string) []byte {
	e, err := stored.entry(queue)
	if err != nil {
		return stored.Queues[queue]
	}
	text, _ := json.Marshal(e) // it was just decoded; this adds its times
	return text
}

// describe returns the entry of a queue, or nil if the queue has no history in this lake.
func (k *Keeper) describe(ctx context.Context, name string) ([]byte, error) {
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
		return nil, err
	}

	if !e.OptionsOnly {
		if err := k.addGroups(ctx, q.ID, &e); err != nil {
			return nil, err
		}
	}
	return json.Marshal(e)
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
