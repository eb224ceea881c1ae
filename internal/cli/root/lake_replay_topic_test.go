package root_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/internal/cli"
	"queen/internal/testutil/clitest"
	"queen/internal/testutil/freeport"
)

// startTopicTarget starts a broker that can read the lake, and has the topic q with three partitions.
func startTopicTarget(t *testing.T, source clitest.Lake, env ...string) (clitest.Shell, *kgo.Client) {
	port := fmt.Sprint(freeport.Reserve(t))
	target, _ := clitest.StartBroker(t, append(env, "QUEEN_KAFKA_PORT="+port)...)
	kafka, err := kgo.NewClient(kgo.SeedBrokers("127.0.0.1:" + port))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(kafka.Close)

	create := kmsg.NewPtrCreateTopicsRequest()
	create.Topics = []kmsg.CreateTopicsRequestTopic{{Topic: "q", NumPartitions: 3, ReplicationFactor: -1}}
	if resp, err := create.RequestWith(t.Context(), kafka); err != nil || resp.Topics[0].ErrorCode != 0 {
		t.Fatalf("create the topic: %+v, %v", resp, err)
	}
	return target.With(source.Bucket...), kafka
}

func TestReplayLosesNoRecordWhenDefaultBecomesPartitionZero(t *testing.T) {
	t.Parallel()
	source := clitest.StartLake(t)
	// One push, so that the two records with the ID "a" are in one window.
	clitest.Request(t, source.Broker, "POST", "/api/v1/push", `{"items":[
		{"queue":"q","partition":"0","transactionId":"a","payload":0},
		{"queue":"q","partition":"0","transactionId":"b","payload":1},
		{"queue":"q","transactionId":"c","payload":2},
		{"queue":"q","transactionId":"a","payload":3},
		{"queue":"q","transactionId":"b","payload":4}]}`)
	source.Wait(5)

	target, _ := startTopicTarget(t, source)
	target.Expect(cli.ExitOK, "lake replay s3://lake --json", `"pushed": 5`, `"newIds": 2`)
	target.Expect(cli.ExitOK, "lake replay s3://lake", "q q 0 5 yes")
	target.Run(cli.ExitOK, "5", "push q")
	target.ExpectPayloads("q -p 0", clitest.Numbers(0, 6))
}

func growTopic(t *testing.T, kafka *kgo.Client, topic string, count int32) {
	t.Helper()
	grow := kmsg.NewPtrCreatePartitionsRequest()
	grow.Topics = []kmsg.CreatePartitionsRequestTopic{{Topic: topic, Count: count}}
	if resp, err := grow.RequestWith(t.Context(), kafka); err != nil || resp.Topics[0].ErrorCode != 0 {
		t.Fatalf("add partitions: %+v, %v", resp, err)
	}
}

// startLakeWithPartition returns a lake with a window for partition 0 of q, and then one for another
// partition.
func startLakeWithPartition(t *testing.T, partition string) clitest.Lake {
	source := clitest.StartLake(t)
	source.Run(cli.ExitOK, "0", "push q -p 0")
	source.Wait(1)
	source.Run(cli.ExitOK, "1", "push q -p "+partition)
	source.Wait(2)
	return source
}

func TestReplayOfANamedPartitionIntoATopicSaysWhatWorks(t *testing.T) {
	t.Parallel()
	source := startLakeWithPartition(t, "cust-1")
	sink := slices.Concat(source.Bucket, []string{"QUEEN_S3_PREFIX=other", "QUEEN_S3_QUEUES=q-*"})
	target, kafka := startTopicTarget(t, source, sink...)

	const flags = "--queue q --into q-restored"
	target.Expect(cli.ExitFailed, "lake replay s3://lake/queen", `"cust-1"`, "This request stored nothing",
		`Topic "q" keeps any records`, "q q 1 0 NO", flags, "add partitions afterwards", "read the others over HTTP")

	const replay = "lake replay s3://lake/queen " + flags
	target.Expect(cli.ExitFailed, replay, "named partitions, such as cust-1, use one of these commands")
	target.Expect(cli.ExitOK, printedCommand(target, replay, "sinkEnabled=false"))
	target.Expect(cli.ExitOK, replay, "q q-restored 2 0 yes")

	growTopic(t, kafka, "q-restored", 3)
	target.ExpectPayloads("q-restored -p cust-1", clitest.Numbers(1, 2))
	target.Run(cli.ExitOK, "2", "push q-restored -p cust-2") // as the next window of a replay may
}

func TestReplayIntoATopicWithTooFewPartitionsSaysHowToContinue(t *testing.T) {
	t.Parallel()
	source := startLakeWithPartition(t, "4")
	target, kafka := startTopicTarget(t, source)
	target.Expect(cli.ExitFailed, "lake replay s3://lake",
		"--partitions 5", `Topic "q" keeps any records`, "run the command again")
	growTopic(t, kafka, "q", 5)
	target.Expect(cli.ExitOK, "lake replay s3://lake", "q q 1 1 yes")
}
