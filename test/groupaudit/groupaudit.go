// Package groupaudit checks that a Kafka consumer group skips no record, and that its committed
// offsets never move back.
//
// A client may commit a lower offset, so the members must give the broker no such excuse: they commit
// after each poll and before the next rebalance, and continue from the committed offsets after it.
package groupaudit

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Audit follows one group that reads one topic. It is safe for concurrent use.
type Audit struct {
	group, topic string

	mu         sync.Mutex
	deliveries []map[int64]int    // by partition and offset
	committed  []int64            // by partition, the highest offset that was acknowledged or read
	latest     map[string][]int64 // by node, the offsets that it returned last
	reads      int
	movedBack  []string
}

// Start reads the group's offsets from each node, again and again, until the test ends.
func Start(t testing.TB, nodes []string, group, topic string, partitions int) *Audit {
	a := &Audit{
		group:     group,
		topic:     topic,
		committed: slices.Repeat([]int64{-1}, partitions),
		latest:    map[string][]int64{},
	}
	for range partitions {
		a.deliveries = append(a.deliveries, map[int64]int{})
	}
	for _, node := range nodes {
		a.latest[node] = nil
	}

	var readers sync.WaitGroup
	t.Cleanup(readers.Wait)
	for _, node := range nodes {
		client, err := kgo.NewClient(kgo.SeedBrokers(node))
		if err != nil {
			t.Fatal(err)
		}
		readers.Go(func() {
			defer client.Close()
			for t.Context().Err() == nil {
				a.readOffsets(t.Context(), node, client.SeedBrokers()[0])
				<-time.After(50 * time.Millisecond)
			}
		})
	}
	return a
}

// readOffsets checks that a node returns at least the offsets that were known before the request.
// A node may fail instead, but not forever: see Reached.
func (a *Audit) readOffsets(ctx context.Context, node string, broker *kgo.Broker) {
	known := a.Offsets()
	topic := kmsg.OffsetFetchRequestTopic{Topic: a.topic}
	for p := range known {
		topic.Partitions = append(topic.Partitions, int32(p))
	}

	req := kmsg.OffsetFetchRequest{Group: a.group, Topics: []kmsg.OffsetFetchRequestTopic{topic}}
	resp, err := req.RequestWith(ctx, broker)
	if err != nil || resp.ErrorCode != 0 {
		return
	}

	a.mu.Lock()
	defer a.mu.Unlock()
	a.reads++
	a.latest[node] = nil
	for _, p := range resp.Topics[0].Partitions {
		if p.Offset < known[p.Partition] {
			a.movedBack = append(a.movedBack, fmt.Sprintf("partition %d from %d to %d, on %s at %s",
				p.Partition, known[p.Partition], p.Offset, node, time.Now().UTC().Format(time.StampMilli)))
		}
		a.committed[p.Partition] = max(a.committed[p.Partition], p.Offset)
		a.latest[node] = append(a.latest[node], p.Offset)
	}
}

// Delivered notes that a member has got a record.
func (a *Audit) Delivered(partition int32, offset int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.deliveries[partition][offset]++
}

// Committed notes that the broker has acknowledged a member's commit.
func (a *Audit) Committed(partition int32, offset int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.committed[partition] = max(a.committed[partition], offset)
}

// Offsets returns the highest committed offset of each partition so far, or -1.
func (a *Audit) Offsets() []int64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Clone(a.committed)
}

// Reached reports whether every node has returned exactly these offsets, and describes what they
// have returned.
func (a *Audit) Reached(offsets []int64) (bool, string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	reached := true
	for _, latest := range a.latest {
		reached = reached && slices.Equal(latest, offsets)
	}
	return reached, fmt.Sprintf("the group's offsets are %v, want %v", a.latest, offsets)
}

// Report fails the test if an offset has moved back, or is past a record that no member has got.
// The members must have stopped.
func (a *Audit) Report(t testing.TB) {
	t.Helper()
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.movedBack) > 0 {
		t.Errorf("a committed offset moved back %d times, first in %s", len(a.movedBack), a.movedBack[0])
	}

	var records, repeats int
	for p, deliveries := range a.deliveries {
		for offset := range a.committed[p] {
			if deliveries[offset] == 0 {
				t.Errorf("the group skipped offset %d of partition %d", offset, p)
				break
			}
			records++
			repeats += deliveries[offset] - 1
		}
	}
	t.Logf("the Kafka group got %d records and %d repeats; its offsets were read %d times", records, repeats, a.reads)
}
