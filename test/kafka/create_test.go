package kafka

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/test/harness"
)

// Clients create compacted topics without a pause while leaders are killed, and never repeat a request
// that has failed. A topic that was created in part would have one partition, or be mirrored.
func TestKilledLeaderLeavesNoPartOfATopic(t *testing.T) {
	const kills, perKill, creators, partitions = 3, 40, 4, 5
	c := startCluster(t, nil)
	client, err := kgo.NewClient(kgo.SeedBrokers(c.nodes...), kgo.RequestRetries(0),
		kgo.MetadataMinAge(50*time.Millisecond))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	compacted := []kmsg.CreateTopicsRequestTopicConfig{{Name: "cleanup.policy", Value: new("compact")}}
	var names, created atomic.Int64
	var acknowledged sync.Map
	var workers sync.WaitGroup
	ctx, stop := context.WithCancel(t.Context())
	defer workers.Wait()
	defer stop()

	for i := range creators {
		workers.Go(func() {
			for ctx.Err() == nil {
				topic := kmsg.CreateTopicsRequestTopic{
					Topic:         fmt.Sprint("topic-", names.Add(1)),
					NumPartitions: partitions,
					Configs:       compacted,
				}
				req := kmsg.NewPtrCreateTopicsRequest()
				req.Topics = append(req.Topics, topic)
				resp, err := req.RequestWith(ctx, client.SeedBrokers()[i%len(c.nodes)])
				if err != nil || resp.Topics[0].ErrorCode != 0 {
					time.Sleep(20 * time.Millisecond)
					continue
				}
				acknowledged.Store(topic.Topic, true)
				created.Add(1)
			}
		})
	}

	awaitMore := func() {
		want := created.Load() + perKill
		harness.Eventually(t, time.Minute, func() (bool, string) { return created.Load() >= want, "no new topics" })
	}
	for range kills {
		leader := c.leader(t)
		awaitMore()
		c.Nodes[leader].Kill()
		awaitMore()
		c.Launch(leader, c.settings[leader]...).WaitHealthy(t)
	}

	stop()
	workers.Wait()

	metadata, err := kmsg.NewPtrMetadataRequest().RequestWith(t.Context(), client.SeedBrokers()[c.leader(t)-1])
	if err != nil {
		t.Fatal(err)
	}
	_, sinks := harness.RunCommand(t, "sink", "list", "--broker", c.Nodes[c.leader(t)].URL)
	for _, topic := range metadata.Topics {
		acknowledged.Delete(*topic.Topic)
		leftOut := strings.Contains(sinks, fmt.Sprintf("%q was created as a compacted", *topic.Topic))
		if len(topic.Partitions) != partitions || !leftOut {
			t.Errorf("%s has %d partitions; left out of the lake: %t", *topic.Topic, len(topic.Partitions), leftOut)
		}
	}
	for name := range acknowledged.Range {
		t.Errorf("%s was acknowledged, but does not exist", name)
	}
}
