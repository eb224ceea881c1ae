package sim

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"

	"queen/internal/lake"
	"queen/stages/record"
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

// balancesOf returns the balance of each partition of a queue. The clients must have stopped.
func (sim *simulation) balancesOf(queue string) ([]balance, error) {
	mirrored, err := sim.readLake(queue)
	q := sim.history.queues[queue]
	names := slices.Concat(slices.Collect(maps.Keys(mirrored)), slices.Collect(maps.Keys(q.partitions)))
	slices.Sort(names)
	var balances []balance
	for _, name := range slices.Compact(names) {
		b := newBalance(q.partition(name), mirrored[name])
		b.queue = queue
		b.partition = name
		b.next = sim.nextOffset(queue, name)
		balances = append(balances, b)
	}
	return balances, err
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
// lost, once, and that the lake has nothing else.
func (sim *simulation) checkBalances(queue string) {
	balances, err := sim.balancesOf(queue)
	if err != nil {
		sim.fail("cannot read the lake of queue %s: %v", queue, err)
	}
	sim.balances = append(sim.balances, balances...)
	for _, b := range balances {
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
}

// isMirrored reports whether each acknowledged record of a queue is in the lake or listed as lost.
func (sim *simulation) isMirrored(queue string) bool {
	balances, err := sim.balancesOf(queue)
	return err == nil && !slices.ContainsFunc(balances, func(b balance) bool { return len(b.missing) > 0 })
}

// readLake reads the records and the lost offsets of a queue, by partition. After an error it
// returns what it could read.
func (sim *simulation) readLake(queue string) (map[string]lakePartition, error) {
	partitions := map[string]lakePartition{}
	manifests, err := sim.readManifests(queue)
	for _, m := range manifests {
		for _, lost := range m.Lost {
			p := partitions[lost.Partition]
			for offset := lost.From; offset <= lost.To; offset++ {
				p.lost = append(p.lost, offset)
			}
			partitions[lost.Partition] = p
		}
	}
	if err != nil {
		return partitions, err
	}
	store := bucketLake{sim: sim}
	var lines bytes.Buffer
	_, catErr := lake.Cat(sim.t.Context(), store, lake.Options{Prefix: "queen", Queue: queue}, lake.Filter{}, &lines)
	for line := range bytes.Lines(lines.Bytes()) {
		var row struct {
			Partition string
			Offset    int64
			Payload   json.RawMessage
		}
		if err := json.Unmarshal(line, &row); err != nil {
			return partitions, cmp.Or(catErr, err)
		}
		if sim.history.queues[queue].ofConsumers {
			row.Payload = nil
		}
		p := partitions[row.Partition]
		p.records = append(p.records, storedRecord{offset: row.Offset, payload: string(row.Payload)})
		partitions[row.Partition] = p
	}
	return partitions, catErr
}

// readManifests reads the manifests of a queue, in order. After an error it returns what it could
// read.
func (sim *simulation) readManifests(queue string) (manifests []lake.Manifest, err error) {
	prefix := fmt.Sprintf("queen/_queen/tenant=%s/queue=%s/windows/", record.DefaultTenant, queue)
	for _, key := range sim.s3.Keys() {
		if !strings.HasPrefix(key, prefix) {
			continue
		}
		var m lake.Manifest
		text, _ := sim.s3.Object(key)
		if err := json.Unmarshal(text, &m); err != nil {
			return manifests, fmt.Errorf("%s: %w", key, err)
		}
		manifests = append(manifests, m)
	}
	return manifests, nil
}

// nextOffset returns the highest next offset that any node has for a partition.
func (sim *simulation) nextOffset(queue, partition string) (next int64) {
	for _, m := range sim.machines {
		proc := m.running()
		if proc == nil {
			continue
		}
		if _, _, high, err := proc.log().Fetch(sim.t.Context(), queue, partition, 0, 1); err == nil {
			next = max(next, high)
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
