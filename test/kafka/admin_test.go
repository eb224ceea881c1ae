package kafka

import (
	"strings"
	"testing"

	"queen/test/harness"
)

func TestKafkaToolsManageATopic(t *testing.T) {
	addr, env := listener(t, nil)
	b := harness.StartBroker(t, t.TempDir(), env)
	topics := func(want int, pattern string, args ...string) {
		t.Helper()
		kafkaTopics.mustPrint(t, addr, want, pattern, with(args, "--topic", "orders")...)
	}
	configs := func(want int, pattern string, args ...string) {
		t.Helper()
		kafkaConfigs.mustPrint(t, addr, want, pattern, with(args, "--topic", "orders")...)
	}
	queueHas := func(want string) {
		t.Helper()
		_, out := harness.RunCommand(t, "queue", "describe", "orders", "--json", "--broker", b.URL)
		if !strings.Contains(strings.Join(strings.Fields(out), ""), want) {
			t.Errorf("the queue lacks %s:\n%s", want, out)
		}
	}

	topics(1, `Created topic orders.`, "--create", "--partitions", "2",
		"--config", "retention.ms=3600000", "--config", "segment.bytes=1048576")
	topics(1, `Topic: orders .*PartitionCount: 2 ReplicationFactor: 1 Configs: .*retention.ms=3600000.*`, "--describe")
	queueHas(`"retentionSeconds":3600`)

	configs(1, `Completed updating config for topic orders.`, "--alter",
		"--add-config", "retention.ms=7200000,retention.bytes=1073741824", "--delete-config", "segment.bytes")
	kafkaConfigs.mustFail(t, "InvalidConfigurationException", "--bootstrap-server", addr, "--topic", "orders",
		"--alter", "--add-config", "retention.ms=1000,no.such.config=1")
	configs(2, ` (retention.ms=7200000|retention.bytes=1073741824|segment.bytes=\d+) sensitive=false .*`, "--describe")
	queueHas(`"retentionSeconds":7200`)
	queueHas(`"retentionBytes":2147483648`) // for both partitions

	topics(0, `Error.*`, "--alter", "--partitions", "5")
	topics(5, ` Topic: orders Partition: \d Leader: \d+ Replicas: \d+ Isr: \d+ .*`, "--describe")
	librdkafka.produce(t, addr, "orders", orders(10, 5))

	topics(0, `Error.*`, "--delete")
	kafkaTopics.mustPrint(t, addr, 0, `orders`, "--list")
	librdkafka.produce(t, addr, "orders", orders(1, 1)) // a new topic starts at offset 0
}
