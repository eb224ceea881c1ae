package broker

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sort"

	"queen/broker/state"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// logTrim describes the records that an erasure would remove from the log of a queue: all records before a cutoff.
// It reads the headers of those records once, and holds no lock meanwhile.
type logTrim struct {
	state      *state.State
	queue      state.ErasableQueue
	cutoff     record.Micros
	partitions map[record.PartitionID]*trimmedPartition // those that would lose records
}

// trimmedPartition describes the records that one partition would lose.
type trimmedPartition struct {
	end int64 // the offset at which the partition's log would start
	// unserved is the offset below which the queue's history would not serve the records. It is at most end.
	unserved int64
	named    []namedRange // in offset order
}

// namedRange is a range of named records in a partition.
type namedRange struct {
	from, end int64 // offsets; end is exclusive
	earlier   int64 // the number of named records in the partition's earlier ranges
}

// namedBelow counts the named records below an offset.
func (p *trimmedPartition) namedBelow(offset int64) int64 {
	i := sort.Search(len(p.named), func(i int) bool { return p.named[i].from >= offset })
	if i == 0 {
		return 0
	}
	r := p.named[i-1]
	return r.earlier + min(offset, r.end) - r.from
}

// others counts the records with from <= offset < end that are not named.
func (p *trimmedPartition) others(from, end int64) int64 {
	if from >= end {
		return 0
	}
	return end - from - (p.namedBelow(end) - p.namedBelow(from))
}

// add adds the next append of the partition, and returns how many of its records are among the named records of
// the partition.
func (p *trimmedPartition) add(h record.Header, named record.Runs) (count int64) {
	p.end = h.Base + int64(h.Count)
	for _, run := range named.Between(h.TS, h.TS+1) {
		r := namedRange{from: max(run.From, h.Base), end: min(run.To+1, p.end)}
		if r.from < r.end {
			r.earlier = p.namedBelow(r.from)
			p.named = append(p.named, r)
			count += r.end - r.from
		}
	}
	return count
}

// measure finds the records that would leave the log. The result lacks RetainedUntil.
func (t *logTrim) measure(
	ctx context.Context, named record.Runs, lakeFrom record.Micros,
) (impact sinkstate.LogImpact, _ error) {
	live := t.queue.Removed.Live(t.queue.Created, t.cutoff)
	if len(live) == 0 {
		return impact, nil
	}
	byPartition, err := t.findPartitions(ctx, named.Between(live[0].From, t.cutoff))
	if err != nil || len(byPartition) == 0 {
		return impact, err
	}

	servedFrom := max(t.queue.HistoryFrom, lakeFrom)
	t.partitions = map[record.PartitionID]*trimmedPartition{}
	for _, span := range live {
		for h, err := range t.queue.Log.Headers(span.From, span.To) {
			if err := cmp.Or(err, ctx.Err()); err != nil {
				return impact, err
			}

			p := t.partitions[h.Partition]
			if p == nil {
				p = &trimmedPartition{}
				t.partitions[h.Partition] = p
			}
			impact.Named += p.add(h, byPartition[h.Partition])
			impact.Leaving += int64(h.Count)
			if h.TS < lakeFrom {
				impact.NotInLake += int64(h.Count)
			}
			if h.TS < servedFrom {
				p.unserved = p.end
			}
		}
	}
	return impact, nil
}

// findPartitions returns the named records by the ID of their partition, if the queue has that partition.
func (t *logTrim) findPartitions(ctx context.Context, named record.Runs) (map[record.PartitionID]record.Runs, error) {
	const pageSize = 4096
	byName := named.ByPartition()
	byID := map[record.PartitionID]record.Runs{}
	for page := range slices.Chunk(slices.Collect(maps.Keys(byName)), pageSize) {
		err := t.state.ReadInTurn(ctx, record.DefaultTenant, func(r *state.Reader) error {
			for _, name := range page {
				if p, exists := r.Partition(t.queue.ID, name); exists {
					byID[p.ID] = byName[name]
				}
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	return byID, nil
}
