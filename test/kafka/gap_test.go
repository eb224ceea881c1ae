package kafka

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"queen/test/harness"
)

// readFromZero prints the watermarks of partition 1, and then reads five records from offset 0 without a reset.
const readFromZero = `import sys
from confluent_kafka import Consumer, TopicPartition
c = Consumer({"bootstrap.servers": sys.argv[1], "group.id": "none", "auto.offset.reset": "error",
              "enable.auto.commit": False})
print(*c.get_watermark_offsets(TopicPartition("orders", 1), timeout=60))
c.assign([TopicPartition("orders", 1, 0)])
for _ in range(5):
    m = c.poll(60)
    print(m.error() or m.offset())`

func TestClientsSeeNoGapInAPartitionThatIsAddedAfterTheDisksAreLost(t *testing.T) {
	getOffsets := client{name: "kafka-get-offsets", command: with(jvm, "org.apache.kafka.tools.GetOffsetShell")}
	console := client{name: "console", command: with(jvm, "org.apache.kafka.tools.consumer.ConsoleConsumer")}
	reader := client{name: "librdkafka", command: []string{python[0], "-c", readFromZero}}

	c := startCluster(t, nil, "QUEEN_S3_MAX_WINDOW_MS", "500")
	run := func(args ...string) { queen(t, with(args, "--broker", c.Nodes[1].URL)...) }
	librdkafka.run(t, nil, "create", "orders", "1", bootstrap(c.addr))
	run("queue", "configure", "orders", "retentionEnabled=true", "retentionSeconds=3600", "sinkHistoryDays=1")
	run("push", "orders", "--partition", "0", order(0))
	run("sink", "flush")
	harness.Eventually(t, time.Minute, func() (bool, string) {
		rosters, _ := filepath.Glob(filepath.Join(c.lake, "queen/_queen/roster/*.json.zst"))
		return len(rosters) > 0, "no roster"
	})
	c.loseDisks(t, 2*time.Hour) // so that the gap is larger than 2^32
	run("cluster", "confirm", "--original-stopped")

	kafkaTopics.run(t, nil, "--bootstrap-server", c.addr, "--alter", "--topic", "orders", "--partitions", "2")
	var first int64
	end := getOffsets.run(t, nil, "--bootstrap-server", c.addr, "--topic-partitions", "orders:1")
	if _, err := fmt.Sscanf(end[0], "orders:1:%d", &first); err != nil || first < 1<<32 {
		t.Fatalf("the new partition ends at %v", end)
	}
	var offsets []string
	for n := range int64(5) {
		run("push", "orders", "--partition", "1", fmt.Sprintf(`{"n":%d}`, n))
		offsets = append(offsets, fmt.Sprint(first+n))
	}

	checkClients := func() {
		t.Helper()
		getOffsets.mustPrint(t, c.addr, 2, fmt.Sprintf("orders:(0:0|1:%d)", first), "--topic", "orders", "--time", "-2")
		consumerGroups.mustPrint(t, c.addr, 1, fmt.Sprint("billing orders 1 ", first),
			"--group", "billing", "--topic", "orders:1", "--reset-offsets", "--to-earliest", "--execute")
		console.mustPrint(t, c.addr, 5, `\{"n":[0-4]\}`, "--topic", "orders", "--partition", "1", "--offset", "0",
			"--max-messages", "5", "--timeout-ms", "60000", "--command-property", "auto.offset.reset=none")
		mustMatch(t, "librdkafka", reader.run(t, nil, c.addr), with([]string{fmt.Sprint(first, first+5)}, offsets...))
		mustMatch(t, "franz-go", readFromZeroWithFranz(t, c.addr), offsets)
	}
	checkClients()

	run("queue", "configure", "orders", "retentionSeconds=1")
	harness.Eventually(t, time.Minute, func() (bool, string) {
		_, queue := harness.RunCommand(t, "queue", "describe", "orders", "--broker", c.Nodes[1].URL)
		return strings.Contains(strings.Join(strings.Fields(queue), " "), "Depth: 0"), queue
	})
	checkClients()
}

// readFromZeroWithFranz returns the offsets of the first five records of partition 1.
func readFromZeroWithFranz(t *testing.T, addr string) (offsets []string) {
	consumer, err := kgo.NewClient(kgo.SeedBrokers(strings.Split(addr, ",")...),
		kgo.ConsumeResetOffset(kgo.NoResetOffset()),
		kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{"orders": {1: kgo.NewOffset().At(0)}}))
	check(t, err)
	defer consumer.Close()

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for len(offsets) < 5 {
		fetches := consumer.PollFetches(ctx)
		check(t, fetches.Err())
		fetches.EachRecord(func(r *kgo.Record) { offsets = append(offsets, fmt.Sprint(r.Offset)) })
	}
	return offsets
}
