package queue

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"queen/broker/client"
	"queen/encode/infer"
	"queen/internal/adminclient"
	"queen/internal/console"
	"queen/stages/typed"
)

// The limits of a sample.
const (
	sampleRecords    = 2000
	samplePartitions = 200
	sampleBytes      = 16 << 20
)

// samplePayloads returns recent payloads from the partitions of a queue that were written last. It
// reads by offset, so it does not affect consumers.
func samplePayloads(ctx context.Context, broker *adminclient.Client, queue string) (payloads [][]byte, _ error) {
	size := func(p adminclient.Partition) int64 { return p.LastOffset + 1 - p.LogStart }
	var partitions []adminclient.Partition
	for page, err := range broker.Partitions(ctx, queue, "") {
		if err != nil {
			return nil, err
		}

		partitions = append(partitions, page.Partitions...)
		partitions = slices.DeleteFunc(partitions, func(p adminclient.Partition) bool { return size(p) <= 0 })
		slices.SortStableFunc(partitions, func(a, b adminclient.Partition) int {
			return cmp.Compare(b.LastWriteAt, a.LastWriteAt)
		})
		partitions = partitions[:min(len(partitions), samplePartitions)]
	}
	if len(partitions) == 0 {
		return nil, nil
	}

	// Small partitions come first, so that the others can use what is left of their shares.
	slices.SortStableFunc(partitions, func(a, b adminclient.Partition) int { return cmp.Compare(size(a), size(b)) })
	request := client.FetchRequest{MaxBytes: sampleBytes}
	counts := make([]int64, len(partitions))
	remaining := int64(sampleRecords)
	for i, p := range partitions {
		counts[i] = min(size(p), remaining/int64(len(partitions)-i))
		remaining -= counts[i]
		request.Entries = append(request.Entries, client.FetchEntry{
			Queue:     queue,
			Partition: p.Name,
			Offset:    p.LastOffset + 1 - counts[i],
			MaxBytes:  sampleBytes / int64(len(partitions)),
		})
	}

	results, err := broker.Fetch(ctx, request)

	for i, result := range results {
		// Retention may have removed the records or their partition in the meantime.
		if result.Err != nil && !errors.Is(result.Err, client.ErrOffsetOutOfRange) &&
			!errors.Is(result.Err, client.ErrNoQueue) {
			return nil, fmt.Errorf("fetch partition %q of queue %q: %w", partitions[i].Name, queue, result.Err)
		}
		for _, row := range result.Records[:min(len(result.Records), int(counts[i]))] {
			payloads = append(payloads, row.Payload)
		}
	}
	return payloads, err
}

// inferColumns proposes the columns that the sink would add to a queue for a sample of payloads.
// The notices are those that apply once all these columns are added.
func inferColumns(payloads [][]byte, queue console.QueueDetail) ([]columnTrial, []console.Notice) {
	existing, declared := existingColumns(queue)
	schema := infer.FromSample(typed.Schema{Columns: existing, Dropped: queue.Dropped}, payloads)

	var added []typed.Column
	for _, c := range schema.Columns[len(existing):] {
		added = append(added, c.Column)
	}
	notices := console.DescribeNotices(queue.Queue.Name, schema, slices.Concat(declared, added))
	return tryColumns(payloads, added, nil), notices
}

// existingColumns returns the columns with which the next window of a queue begins, and the queue
// option `columns`.
func existingColumns(queue console.QueueDetail) (next []typed.LakeColumn, declared []typed.Column) {
	var written []typed.LakeColumn
	for _, c := range queue.Columns {
		if c.ID != 0 {
			written = append(written,
				typed.LakeColumn{ID: c.ID, Column: c.Column, Version: c.Rules, Automatic: c.Automatic})
		}
		if !c.Automatic && c.State != console.ColumnKept {
			declared = append(declared, c.Column)
		}
	}

	slices.SortFunc(written, func(a, b typed.LakeColumn) int { return a.ID - b.ID })
	return typed.NextColumns(written, declared, 0), declared
}
