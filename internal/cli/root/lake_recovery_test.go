package root_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/internal/cli"
	"queen/internal/testutil/clitest"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/freeport"
	"queen/internal/testutil/rounds"
)

func TestReplayCreatesQueuesWithoutTheDefaultRetention(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	source := clitest.StartLake(t)
	pushWindow(source, "1", "q")
	target, _ := clitest.StartBroker(t, "QUEEN_DEFAULT_RETENTION_SECONDS=3600",
		"QUEEN_DEFAULT_RETENTION_BYTES=1000000000")
	target = target.With(source.Bucket...)

	target.Expect(cli.ExitOK, "lake replay s3://lake", "created 1 queue without a retention")
	target.Expect(cli.ExitOK, "queue describe q --json", `"retentionEnabled": false`, `"retentionSeconds": 0`)

	target.Expect(cli.ExitOK, "queue create own")
	if _, stderr := target.Run(cli.ExitOK, "", "lake replay s3://lake --queue q --into own"); stderr != "" {
		t.Errorf("a replay into an existing queue says: %s", stderr)
	}
	target.Expect(cli.ExitOK, "queue describe own", "retentionEnabled true", "retentionSeconds 3600")
}

func TestReplaySaysHowToKeepThePartitionsOfATopic(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	source := clitest.StartLake(t)
	for _, partition := range []string{"0", "1", "5"} {
		pushWindow(source, partition, "clicks -p "+partition)
	}

	port := fmt.Sprint(freeport.Reserve(t))
	target, _ := clitest.StartBroker(t, "QUEEN_KAFKA_PORT="+port, "QUEEN_DEFAULT_RETENTION_SECONDS=3600")
	target = target.With(source.Bucket...)
	kafka, err := kgo.NewClient(kgo.SeedBrokers("127.0.0.1:" + port))
	if err != nil {
		t.Fatal(err)
	}
	defer kafka.Close()

	target.Expect(cli.ExitOK, "lake replay s3://lake --dry-run", "--create --topic NAME --partitions N")
	create := kmsg.NewPtrCreateTopicsRequest()
	create.Topics = []kmsg.CreateTopicsRequestTopic{{
		Topic: "first", NumPartitions: 12, ReplicationFactor: -1,
		Configs: []kmsg.CreateTopicsRequestTopicConfig{{Name: "cleanup.policy", Value: new("compact")}},
	}}
	if resp, err := create.RequestWith(t.Context(), kafka); err != nil || resp.Topics[0].ErrorCode != 0 {
		t.Fatalf("create the topic: %+v, %v", resp, err)
	}
	target.Expect(cli.ExitOK, "lake replay s3://lake --queue clicks --into first", "clicks first 3 0")

	target.Expect(cli.ExitOK, "lake replay s3://lake", "partition count", "--alter --topic NAME --partitions N")
	alter := kmsg.NewPtrCreatePartitionsRequest()
	alter.Topics = []kmsg.CreatePartitionsRequestTopic{{Topic: "clicks", Count: 12}}
	if resp, err := alter.RequestWith(t.Context(), kafka); err != nil || resp.Topics[0].ErrorCode != 0 {
		t.Fatalf("add partitions: %+v, %v", resp, err)
	}

	metadata, err := kmsg.NewPtrMetadataRequest().RequestWith(t.Context(), kafka)
	if err != nil || len(metadata.Topics) != 2 {
		t.Fatalf("%+v, %v", metadata, err)
	}
	for _, topic := range metadata.Topics {
		if len(topic.Partitions) != 12 {
			t.Errorf("topic %s has %d partitions", *topic.Topic, len(topic.Partitions))
		}
		target.ExpectPayloads(*topic.Topic+" -p 5", "5\n")
	}
}

func TestReplayGoesOnAfterAnIncompleteQueue(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	source := clitest.StartLake(t)
	for _, payload := range []string{"1", "2", "3"} {
		pushWindow(source, payload, "a")
		pushWindow(source, payload, "b")
	}
	pushWindow(source, "1", "z")
	object := dataObjects(source, "a")[1]
	source.Store.Delete(object)
	for _, key := range source.Store.Keys() {
		if strings.HasSuffix(key, "/queue=b/windows/0000000002.json") {
			source.Store.Delete(key)
		}
	}

	target, _ := clitest.StartBroker(t)
	target = target.With(source.Bucket...)
	const replay = "lake replay s3://lake"
	target.Expect(cli.ExitFailed, replay+" --dry-run", "z 1 1", "windows 2 to 2 have no manifest")
	target.Expect(cli.ExitFailed, replay, "a a 1 0 NO b b 0 0 NO z z 1 0 yes", object,
		"windows 2 to 2 have no manifest")
	target.ExpectPayloads("z", "1\n")

	_, stderr := target.Run(cli.ExitFailed, "", replay)
	flags := strings.ReplaceAll(clitest.Between(stderr, "run it with", "\n"), `"`, "")
	target.Expect(cli.ExitOK, replay+flags, "a a 1 0 yes")
	target.ExpectPayloads("a", "1\n3\n")
}

// The test follows "Repair a table" in docs/reference/lake.md.
func TestRepairedTableLeavesOutADeletedObject(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	for _, layout := range []string{"merged", "per-partition"} {
		t.Run(layout, func(t *testing.T) {
			t.Parallel()
			l := clitest.StartLake(t, "QUEEN_S3_FORMAT=parquet", "QUEEN_S3_ICEBERG=true", "QUEEN_S3_LAYOUT="+layout)
			for _, payload := range []string{"1", "2", "3"} {
				pushWindow(l, payload, "orders")
			}
			afterGap := l.LastTime("orders")
			object := dataObjects(l, "orders")[1]
			l.Store.Delete(object)
			l.Expect(cli.ExitFailed, "lake verify s3://lake", "so queries fail", "queen docs lake repair-a-table")
			l.Expect(cli.ExitOK, "docs lake repair-a-table", "v*.metadata.json")

			// At first, the store does not say that there is no such key.
			l.Store.Script(fakes3.Rule{Op: "get", Key: object, Status: 404, Code: "NoSuchBucket"})
			for _, key := range l.Store.Keys() {
				if strings.HasSuffix(key, ".metadata.json") {
					l.Store.Delete(key)
				}
			}
			l.Run(cli.ExitOK, "4", "push orders")
			l.WaitFor("status --json", "NoSuchBucket")
			l.Expect(cli.ExitTimeout, "lake wait --through 0s --timeout 0", "the Iceberg table lacks windows")
			l.Store.ClearRules()

			l.Expect(cli.ExitOK, "lake wait --through 0s --from "+afterGap)
			l.Expect(cli.ExitLoss, "lake wait --through 0s", "left out of the Iceberg table")
			l.WaitFor("status --json", "table_incomplete")
			stdout, stderr := l.Run(cli.ExitFailed, "", "lake verify s3://lake")
			out := stdout + stderr
			if !strings.Contains(out, object+": is named by") || !strings.Contains(out, "leaves out 1 record") ||
				strings.Contains(out, ".avro") || strings.Contains(out, ".metadata.json") {
				t.Errorf("verify must report the object, and no damage to the table:\n%s", out)
			}
		})
	}
}

func TestResumeNamesTheQueuesThatOnlyTheLakeHas(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	l := clitest.StartLake(t)
	for _, queue := range []string{"a", "b"} {
		pushWindow(l, "1", queue)
	}
	l.Expect(cli.ExitOK, "queue delete b --yes")
	l.Expect(cli.ExitOK, "lake resume", "nothing to resume")

	empty, _ := clitest.StartBroker(t, l.Bucket...)
	empty.Expect(cli.ExitFailed, "lake resume", "the sink is unconfirmed", confirmStopped)
	empty.Expect(cli.ExitOK, confirmStopped, `queue "a": NOT resumed`)
	empty.Expect(cli.ExitOK, "lake resume", `queue "a": is in the lake, but not`, `queue "b": is in the lake, but not`,
		"queen docs operations start-again-without-the-data-directory")
	empty.Expect(cli.ExitOK, "docs operations start-again-without-the-data-directory", "replay")

	empty.Expect(cli.ExitOK, "queue create a")
	empty.Expect(cli.ExitOK, "lake resume --json", `"queue": "a"`, `"absent": [ "b" ]`)
	empty.Expect(cli.ExitOK, "lake resume --queue b", "resumed after")
	empty.Expect(cli.ExitOK, "lake resume", "nothing to resume")
}

// pushWindow pushes a record, and waits until it is in the lake. So the record has a window of its own.
func pushWindow(l clitest.Lake, payload, target string) {
	l.T.Helper()
	l.Run(cli.ExitOK, payload, "push "+target)
	l.Expect(cli.ExitOK, "sink flush")
}

// dataObjects returns the keys of a queue's data objects, oldest first.
func dataObjects(l clitest.Lake, queue string) []string {
	return slices.DeleteFunc(l.Store.Keys(), func(key string) bool {
		return strings.Contains(key, "/_queen/") || !strings.Contains(key, "/queue="+queue+"/")
	})
}
