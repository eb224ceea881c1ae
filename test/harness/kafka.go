package harness

import (
	"os/exec"
	"slices"
	"testing"
	"time"

	"queen/internal/testutil/freeport"
)

// kafkaProperties configures a single node. The last two lines are in the file that Kafka ships.
const kafkaProperties = `process.roles=broker,controller
node.id=1
listeners=PLAINTEXT://%[1]s,CONTROLLER://%[2]s
controller.listener.names=CONTROLLER
controller.quorum.voters=1@%[2]s
log.dirs=%[3]s
log.cleaner.dedupe.buffer.size=2097152
group.initial.rebalance.delay.ms=0
offsets.topic.num.partitions=1
offsets.topic.replication.factor=1
transaction.state.log.num.partitions=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
log.retention.hours=168
log.segment.bytes=1073741824`

// StartKafka starts Apache Kafka, and returns it with its address. jvmOptions name the class path.
func StartKafka(t testing.TB, jvmOptions []string) (*Process, string) {
	t.Helper()
	java := func(args ...string) *exec.Cmd { return exec.Command("java", slices.Concat(jvmOptions, args)...) }

	addr := freeport.Address(t)
	file := writeConfig(t, kafkaProperties, addr, freeport.Address(t), t.TempDir())
	out, err := java("kafka.tools.StorageTool", "format", "--config", file, "--cluster-id", "source").CombinedOutput()
	if err != nil {
		t.Fatalf("format Kafka's directory: %v: %s", err, out)
	}

	server := Start(t, java("-Dorg.slf4j.simpleLogger.log.kafka.server.KafkaRaftServer=info", "kafka.Kafka", file))
	if _, err := server.WaitLine("Kafka Server started", 5*time.Minute); err != nil {
		t.Fatal(err)
	}
	return server, addr
}
