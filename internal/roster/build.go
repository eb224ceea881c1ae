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

	size := 0
	for _, q := range v.queues {
		var text []byte
		var err error
		if q.Loading != "" {
			text = carryOver(stored, q.Name)
		} else if text, err = k.describe(ctx, q); err != nil {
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
	return r, nil
}

// carryOver returns the stored entry of a queue that is not loaded yet, or nil. The next attempt needs it.
func carryOver(stored *roster, queue string) []byte {
	e, err := stored.entry(queue)
	if err != nil {
		return stored.Queues[queue]
	}
	text, _ := json.Marshal(e) // it was just decoded; this adds the field At
	return text
}

// describe returns the entry of a queue, or nil if the sink does not mirror it.
func (k *Keeper) describe(ctx context.Context, q *state.QueueConfig) ([]byte, error) {
	e := entry{
		Created:     q.Created,
		Namespace:   q.Namespace,
		Task:        q.Task,
		Options:     encodeOptions(q.Options),
		Topic:       topic(q.Topic),
		ByNameOnly:  q.ByNameOnly,
		FirstOffset: q.FirstOffset,
		Groups:      map[string]map[int32]int64{},
	}

	var isCovered bool
	err := k.state.Read(func(rd *state.Reader) (err error) {
		e.History, e.K, isCovered, err = rd.HistoryIn(q, k.opts.Sink.Name)
		e.OptionsOnly = rd.PartitionCount(q.ID) > maxPartitions
		for i := 0; i < rd.PartitionCount(q.ID) && !e.OptionsOnly; i++ {
			p := rd.PartitionAt(q.ID, i)
			e.Partitions = append(e.Partitions, partition{Name: p.Name, Created: p.Created, Next: p.Next, Gaps: p.Gaps})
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
