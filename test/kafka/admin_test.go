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

func TestDeleteThatWouldLoseRecordsIsRefused(t *testing.T) {
	lake, env := startLake(t)
	addr, env := listener(t, env)
	dir := t.TempDir()
	harness.StartBroker(t, dir, env).Kill() // the sink stays registered
	b := harness.StartBroker(t, dir, env.With("QUEEN_S3_EMBEDDED", "false"))
	records := orders(10, 1)
	librdkafka.produce(t, addr, "orders", records)
	remove := []string{"--delete", "--topic", "orders"}
	kafkaTopics.mustFail(t, `queue "orders" was not deleted`, with(remove, "--bootstrap-server", addr)...)
	librdkafka.consume(t, addr, "orders", 1, records)

	b.Kill()
	harness.StartBroker(t, dir, env)
	waitForLake(t, lake, "orders", len(records))
	kafkaTopics.mustPrint(t, addr, 0, `Error.*`, remove...)
	kafkaTopics.mustPrint(t, addr, 0, `orders`, "--list")
}

// The option is accepted until a group's first commit. A member that commits by itself would not report
// that its commits fail.
func TestConsumersReportCompletedRetention(t *testing.T) {
	addr, env := listener(t, nil)
	b := harness.StartBroker(t, t.TempDir(), env)
	librdkafka.produce(t, addr, "orders", orders(1, 1))
	member := kcat.start(t, "-b", addr, "-G", "billing", "-u", "-X", "auto.offset.reset=earliest",
		"-X", "auto.commit.interval.ms=3600000", "orders")
	harness.Eventually(t, timeLimit, func() (bool, string) { return member.printed.Load() == 1, "kcat read nothing" })
	queen(t, "queue", "configure", "orders", "retentionEnabled=true", "completedRetentionSeconds=60", "--broker", b.URL)

	<-member.done
	if log := member.log.String(); !strings.Contains(log, "Policy violation") {
		t.Errorf("kcat has ended with %v:\n%s", member.cmd.ProcessState, log)
	}
	for _, c := range []struct {
		client
		want string
	}{{java, "TopicAuthorizationException"}, {librdkafka, "POLICY_VIOLATION"}} {
		c.mustFail(t, c.want, "consume", "orders", "1", "1", bootstrap(addr))
	}
}
