package console

import (
	"fmt"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"queen/internal/testutil/freeport"
	"queen/test/harness"
)

func TestKafkaGroupShowsItsLag(t *testing.T) {
	_, env := newLake(t, "orders")
	port := fmt.Sprint(freeport.Reserve(t))
	b := harness.StartBroker(t, t.TempDir(), env.With("QUEEN_KAFKA_PORT", port))
	for range 38 {
		if err := b.Push(harness.Item{Queue: "orders", Partition: "0", Payload: "1"}); err != nil {
			t.Fatal(err)
		}
	}
	pop(t, b, "?batch=38&autoAck=true") // a Queen group with the same name, and without lag
	member, err := kgo.NewClient(kgo.SeedBrokers("127.0.0.1:"+port),
		kgo.ConsumerGroup("billing"), kgo.ConsumeTopics("orders"), kgo.DisableAutoCommit())
	if err != nil {
		t.Fatal(err)
	}
	defer member.Close()
	if err := member.CommitRecords(t.Context(), member.PollRecords(t.Context(), 1).Records()...); err != nil {
		t.Fatal(err)
	}

	p := openPage(t, b.URL)
	p.expect("#queues tbody", `^orders .* 37 `)
	p.activate("orders")
	p.expect("#groups tbody", `billing 0 .*billing Kafka 37 `)
	p.screenshot("kafka-queue")
	p.activate("37")
	p.expect("#partitions tbody", `^0 37 .* 1 38`)
	p.waitFor(`document.querySelector("#seek") === null`) // it would move the Queen group
	p.screenshot("kafka-group")
}
