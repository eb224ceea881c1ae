package sim

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"
)

// balance compares what was acknowledged in one partition with what the lake has of that partition.
//
// Offsets restart at 0 when a queue is deleted and created again, and a manifest does not say
// whether a lost offset belongs to the old queue or the new queue. So a record in the lake is
// identified by its offset and payload, and lost offsets are counted. For example, if two records
// were acknowledged at offset 5 and neither is in the lake, then offset 5 must be listed as lost
// twice.
//
// A record whose push had an unknown outcome may be in the lake at most once. If the record is not
// in the lake, it may account for one lost offset that no acknowledged record explains.
type balance struct {
	queue, partition    string
	acked, inLake, lost int
	unknown             int   // records of pushes with an unknown outcome
	skipped             int   // acknowledged records that are older than the start of the sink
	next                int64 // the offset of the log's next record; 0 if the queue does not exist

	missing       []int64 // acknowledged, but neither in the lake nor listed as lost
	surplusInLake []int64 // in the lake twice, or not acknowledged at this offset
	surplusLost   []int64 // wrongly listed as lost: also in the lake, listed twice, or never written
}

// storedRecord identifies a record of a partition.
type storedRecord struct {
	offset  int64
	payload string // empty in the queues of the consumers
}

// lakePartition holds the records and the lost offsets that the lake has for one partition.
type lakePartition struct {
	records []storedRecord
	lost    []int64
}

// balancesOf returns the balance of each partition of a queue, over all lakes that the sink has
// had. The clients must have stopped.
func (sim *simulation) balancesOf(queue string) (balances []balance) {
	windows := sim.lakes.windowsOf(queue)
	sim.history.update(queue, func(q *queueHistory) {
		mirrored := q.partitionsOf(windows)
		names := slices.Concat(slices.Collect(maps.Keys(mirrored)), slices.Collect(maps.Keys(q.partitions)))
		slices.Sort(names)
		for _, name := range slices.Compact(names) {
			b := newBalance(q.partition(name), mirrored[name])
			b.queue = queue
			b.partition = name
			balances = append(balances, b)
		}
	})
	return balances
}

func newBalance(pushed *partitionHistory, mirrored lakePartition) balance {
	b := balance{
		acked:   len(pushed.acked),
		inLake:  len(mirrored.records),
		lost:    len(mirrored.lost),
		unknown: len(pushed.unknown),
		skipped: pushed.skipped,
	}

	notInLake := map[storedRecord]bool{}
	for _, r := range pushed.acked[pushed.skipped:] {
		notInLake[r] = true
	}
	unknown := maps.Clone(pushed.unknown)
	for _, r := range mirrored.records {
		if !notInLake[r] && !unknown[r.payload] {
			b.surplusInLake = append(b.surplusInLake, r.offset)
		}
		delete(notInLake, r)
		delete(unknown, r.payload)
	}

	unlisted := map[int64]int{} // by offset: how many records must still be listed as lost
	for r := range notInLake {
		unlisted[r.offset]++
	}
	for _, offset := range mirrored.lost {
		if unlisted[offset] == 0 {
			b.surplusLost = append(b.surplusLost, offset)
			continue
		}
		unlisted[offset]--
	}
	if len(b.surplusLost) <= len(unknown) {
		b.surplusLost = nil
	}

	for offset, n := range unlisted {
		b.missing = append(b.missing, slices.Repeat([]int64{offset}, n)...)
	}
	return b
}

// checkBalances checks that each acknowledged record of a queue is either in the lake or listed as
// lost, once, and that the lake has nothing else. It returns how many records are of each kind.
func (sim *simulation) checkBalances(queue string) (records, lost int) {
	for _, b := range sim.balancesOf(queue) {
		b.next = sim.nextOffset(queue, b.partition)
		sim.balances = append(sim.balances, b)
		records += b.inLake
		lost += b.lost

		failIfAny := func(offsets []int64, what string) {
			if len(offsets) > 0 {
				sim.fail("the lake of %s: partition %s: %s: offsets %s",
					queue, b.partition, what, formatOffsets(offsets))
			}
		}
		failIfAny(b.missing, "acknowledged, but neither in the lake nor listed as lost")
		failIfAny(b.surplusInLake, "in the lake twice, or not expected there")
		failIfAny(b.surplusLost, "listed as lost too often, or without being lost")
	}
	return records, lost
}

// isMirrored reports whether each acknowledged record of a queue is in the lake or listed as lost.
func (sim *simulation) isMirrored(queue string) bool {
	sim.lakes.update()
	return !slices.ContainsFunc(sim.balancesOf(queue), func(b balance) bool { return len(b.missing) > 0 })
}

// partitionsOf returns the records and the lost offsets of the queue's windows, by partition.
func (q *queueHistory) partitionsOf(windows []countedWindow) map[string]lakePartition {
	partitions := map[string]lakePartition{}
	for _, w := range windows {
		for _, lost := range w.Lost {
			p := partitions[lost.Partition]
			for offset := lost.From; offset <= lost.To; offset++ {
				p.lost = append(p.lost, offset)
			}
			partitions[lost.Partition] = p
		}

		for _, row := range w.rows {
			p := partitions[row.Partition]
			p.records = append(p.records, q.identify(row))
			partitions[row.Partition] = p
		}
	}
	return partitions
}

func (q *queueHistory) identify(row lakeRow) storedRecord {
	if q.ofConsumers {
		return storedRecord{offset: row.Offset}
	}
	return storedRecord{offset: row.Offset, payload: string(row.Payload)}
}

// nextOffset returns the highest next offset that any node has for a partition.
func (sim *simulation) nextOffset(queue, partition string) (next int64) {
	for _, m := range sim.machines {
		proc := m.running()
		if proc == nil {
			continue
		}
		if page, err := proc.fetch(sim.t.Context(), queue, partition, 0, 1); err == nil {
			next = max(next, page.High)
		}
	}
	return next
}

func formatBalances(balances []balance) string {
	var out strings.Builder
	table := tabwriter.NewWriter(&out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "partition\tacknowledged\tskipped\tunknown\tin the lake\tlost\tnext offset\tmissing offsets")
	for _, b := range balances {
		fmt.Fprintf(table, "%s/%s\t%d\t%d\t%d\t%d\t%d\t%d\t%s\n",
			b.queue, b.partition, b.acked, b.skipped, b.unknown, b.inLake, b.lost, b.next, formatOffsets(b.missing))
	}
	table.Flush()
	return out.String()
}

// formatOffsets writes offsets as ranges, such as "0-4, 7".
func formatOffsets(offsets []int64) string {
	offsets = slices.Sorted(slices.Values(offsets))
	var ranges []string
	for len(offsets) > 0 {
		n := 1
		for n < len(offsets) && offsets[n] <= offsets[n-1]+1 {
			n++
		}

		text := fmt.Sprint(offsets[0])
		if last := offsets[n-1]; last != offsets[0] {
			text += fmt.Sprint("-", last)
		}
		ranges = append(ranges, text)
		offsets = offsets[n:]
	}
	return cmp.Or(strings.Join(ranges, ", "), "none")
}
