package broker

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"queen/broker/kafka/kafkastore"
	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/broker/state/kv"
	"queen/internal/base/human"
	"queen/internal/base/shell"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// maxSkipsShown limits the partitions in the command that a refusal suggests for a Kafka group.
const maxSkipsShown = 100

// checkGroups returns a sinkstate.Refusal if a consumer group needs what the trim would remove.
func (t *logTrim) checkGroups(ctx context.Context) error {
	var first string
	var groups int
	report := func(reason string) {
		first = cmp.Or(first, reason)
		groups++
	}
	if err := t.checkQueenGroups(ctx, report); err != nil {
		return err
	}
	if err := t.checkKafkaGroups(ctx, report); err != nil || groups == 0 {
		return err
	}

	if groups > 1 {
		first += fmt.Sprintf(". The erasure is also held up by %s", human.Count(groups-1, "more group"))
	}
	return sinkstate.Refusal(first)
}

// checkQueenGroups reports each of Queen's own groups that would miss a record that is not named. A leased or
// delayed record counts until it is completed, because it could not be delivered again.
func (t *logTrim) checkQueenGroups(ctx context.Context, report func(reason string)) error {
	var behind []consume.Subscription
	err := t.state.Read(func(r *state.Reader) error {
		if _, exists := r.QueueByID(t.queue.ID); !exists {
			return nil
		}
		for _, g := range r.Consumers(t.queue.ID).Groups() {
			if oldest, ok := g.OldestBacklog(); ok && oldest.Since < t.cutoff {
				behind = append(behind, g.Subscription)
			}
		}
		return nil
	})
	if err != nil || len(behind) == 0 {
		return err
	}

	addressed, err := t.findAddressed(ctx)
	if err != nil {
		return err
	}
	for _, g := range behind {
		var missed int64
		count := func(p state.Partition, progress consume.Progress) error {
			if trimmed := t.partitions[p.ID]; trimmed != nil && progress.Next < trimmed.end {
				missed += trimmed.missedBy(g, progress.Next, p.Next, addressed[p.ID])
			}
			return nil
		}
		if err := t.state.ScanProgress(ctx, record.DefaultTenant, t.queue.ID, g.Name, count); err != nil {
			return err
		}

		if missed > 0 {
			report(fmt.Sprintf("group %q would miss %s of queue %q besides the named ones: let the group complete "+
				"what it has not, or skip that with `queen group seek %s --queue %s --to %s`",
				g.Name, human.Count(missed, "record"), t.queue.Name,
				shell.Quote(g.Name), shell.Quote(t.queue.Name), t.cutoff.ISO()))
		}
	}
	return nil
}

// findAddressed returns the records of the queue that are for only one group, by partition and in offset order.
func (t *logTrim) findAddressed(ctx context.Context) (map[record.PartitionID][]consume.Addressed, error) {
	const pageSize = 1024
	addressed := map[record.PartitionID][]consume.Addressed{}
	for from := record.Micros(0); ; {
		var page []consume.Addressed
		err := t.state.ReadEntries(ctx, record.DefaultTenant, func(entries kv.Reader) (err error) {
			page, err = consume.ListAddressed(entries, t.queue.ID, from, pageSize)
			return err
		})
		for _, a := range page {
			addressed[a.Partition] = append(addressed[a.Partition], a)
			from = a.TS + 1
		}
		if err != nil || len(page) < pageSize {
			return addressed, err
		}
	}
}

// missedBy counts the records that are not named, and that a group would no longer get. from is the group's
// position, and next is the end of the partition.
func (p *trimmedPartition) missedBy(g consume.Subscription, from, next int64, addressed []consume.Addressed) int64 {
	if g.Conflation { // such a group gets only the newest of its records
		newest := next - 1
		for _, a := range slices.Backward(addressed) {
			if a.Offset == newest && a.Group != g.Name {
				newest--
			}
		}
		return p.others(max(from, newest), min(newest+1, p.end))
	}

	missed := p.others(from, p.end)
	for _, a := range addressed {
		if a.Group != g.Name {
			missed -= p.others(max(from, a.Offset), min(a.Offset+1, p.end))
		}
	}
	return missed
}

// checkKafkaGroups reports each Kafka group that needs a record that neither the log nor the history would serve.
// That includes a named record: the group would get OFFSET_OUT_OF_RANGE there, and auto.offset.reset=latest would
// then skip all later records.
func (t *logTrim) checkKafkaGroups(ctx context.Context, report func(reason string)) error {
	partitions := map[int32]state.Partition{}
	err := t.state.Read(func(r *state.Reader) error {
		kafkastore.EachPartition(r, t.queue.ID, func(number int32, p state.Partition) {
			if trimmed := t.partitions[p.ID]; trimmed != nil && trimmed.unserved > 0 {
				partitions[number] = p
			}
		})
		return nil
	})
	if err != nil || len(partitions) == 0 {
		return err
	}

	reader := kafkastore.Reader{State: t.state, Tenant: record.DefaultTenant, Turns: record.DefaultTenant}
	return reader.EachGroup(ctx, t.queue.ID, func(group string) error {
		offsets := map[int32]int64{}
		prefix := kafkastore.Subscription{Queue: t.queue.ID, Group: group}.Prefix()
		err := reader.Scan(ctx, prefix, func(page []kafkastore.Offset) error {
			for _, o := range page {
				if o.IsSet() {
					offsets[o.Partition] = o.Offset
				}
			}
			return nil
		})
		if reason := t.judgeKafkaGroup(group, offsets, partitions); reason != "" && err == nil {
			report(reason)
		}
		return err
	})
}

// judgeKafkaGroup returns why a group with these committed offsets holds the trim up, or "". In a partition
// without an offset, the group may have yet to read everything.
func (t *logTrim) judgeKafkaGroup(group string, offsets map[int32]int64, partitions map[int32]state.Partition) string {
	var missed, uncommitted int64
	var skips []string
	for _, number := range slices.Sorted(maps.Keys(partitions)) {
		p := partitions[number]
		trimmed := t.partitions[p.ID]
		offset, isSet := offsets[number]
		others := trimmed.others(max(offset, p.Start), trimmed.unserved)
		if offset >= trimmed.unserved || (!isSet && others == 0) {
			continue
		}

		missed += others
		if !isSet {
			uncommitted++
		}
		skips = append(skips, fmt.Sprintf("%d,%d", number, trimmed.unserved))
	}
	if len(skips) == 0 {
		return ""
	}

	reason := fmt.Sprintf("would miss %s of topic %q besides the named ones",
		human.Count(missed, "record"), t.queue.Name)
	switch {
	case missed == 0:
		reason = fmt.Sprintf("has yet to read named records of topic %q, so its offsets would be out of range, and "+
			"it might then skip later records", t.queue.Name)
	case uncommitted > 0:
		reason += fmt.Sprintf(", counting all in %s where it has no offset", human.Count(uncommitted, "partition"))
	}
	return fmt.Sprintf("Kafka group %q %s: let the group catch up, or stop its consumers and skip those records with "+
		"`printf %s %s >skip.csv && kafka-consumer-groups.sh --bootstrap-server BROKER --group %s --reset-offsets "+
		"--from-file skip.csv --execute`", group, reason, shell.Quote(t.queue.Name+`,%s\n`),
		strings.Join(skips[:min(len(skips), maxSkipsShown)], " "), shell.Quote(group))
}
