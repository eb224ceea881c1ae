package main

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/freeport"
)

// pushWindow pushes a record, and waits until it is in the lake. So the record has a window of its own.
func (l testLake) pushWindow(payload, target string) {
	l.t.Helper()
	l.run(exitOK, payload, "push "+target)
	l.expect(exitOK, "sink flush")
}

// dataObjects returns the keys of a queue's data objects, oldest first.
func (l testLake) dataObjects(queue string) []string {
	return slices.DeleteFunc(l.store.Keys(), func(key string) bool {
		return strings.Contains(key, "/_queen/") || !strings.Contains(key, "/queue="+queue+"/")
	})
}

func TestReplayCreatesQueuesWithoutTheDefaultRetention(t *testing.T) {
	t.Parallel()
	source := startLake(t)
	source.pushWindow("1", "q")
	target, _ := startBroker(t, "QUEEN_DEFAULT_RETENTION_SECONDS=3600", "QUEEN_DEFAULT_RETENTION_BYTES=1000000000")
	target = target.with(source.bucket...)

	target.expect(exitOK, "lake replay s3://lake", "created 1 queue without a retention")
	target.expect(exitOK, "queue describe q --json", `"retentionEnabled": false`, `"retentionSeconds": 0`)

	target.expect(exitOK, "queue create own")
	if _, stderr := target.run(exitOK, "", "lake replay s3://lake --queue q --into own"); stderr != "" {
		t.Errorf("a replay into an existing queue says: %s", stderr)
	}
	target.expect(exitOK, "queue describe own", "retentionEnabled true", "retentionSeconds 3600")
}

func TestReplaySaysHowToKeepThePartitionsOfATopic(t *testing.T) {
	t.Parallel()
	source := startLake(t)
	for _, partition := range []string{"0", "1", "5"} {
		source.pushWindow(partition, "clicks -p "+partition)
	}

	port := fmt.Sprint(freeport.Reserve(t))
	target, _ := startBroker(t, "QUEEN_KAFKA_PORT="+port, "QUEEN_DEFAULT_RETENTION_SECONDS=3600")
	target = target.with(source.bucket...)
	kafka, err := kgo.NewClient(kgo.SeedBrokers("127.0.0.1:" + port))
	if err != nil {
		t.Fatal(err)
	}
	defer kafka.Close()

	target.expect(exitOK, "lake replay s3://lake --dry-run", "--create --topic NAME --partitions N")
	create := kmsg.NewPtrCreateTopicsRequest()
	create.Topics = []kmsg.CreateTopicsRequestTopic{{
		Topic: "first", NumPartitions: 12, ReplicationFactor: -1,
		Configs: []kmsg.CreateTopicsRequestTopicConfig{{Name: "cleanup.policy", Value: new("compact")}},
	}}
	if resp, err := create.RequestWith(t.Context(), kafka); err != nil || resp.Topics[0].ErrorCode != 0 {
		t.Fatalf("create the topic: %+v, %v", resp, err)
	}
	target.expect(exitOK, "lake replay s3://lake --queue clicks --into first", "clicks first 3 0")

	target.expect(exitOK, "lake replay s3://lake", "partition count", "--alter --topic NAME --partitions N")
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
		target.expectPayloads(*topic.Topic+" -p 5", "5\n")
	}
}

func TestReplayGoesOnAfterAnIncompleteQueue(t *testing.T) {
	t.Parallel()
	source := startLake(t)
	for _, payload := range []string{"1", "2", "3"} {
		source.pushWindow(payload, "a")
		source.pushWindow(payload, "b")
	}
	source.pushWindow("1", "z")
	object := source.dataObjects("a")[1]
	source.store.Delete(object)
	for _, key := range source.store.Keys() {
		if strings.HasSuffix(key, "/queue=b/windows/0000000002.json") {
			source.store.Delete(key)
		}
	}

	target, _ := startBroker(t)
	target = target.with(source.bucket...)
	const replay = "lake replay s3://lake"
	target.expect(exitFailed, replay+" --dry-run", "z 1 1", "windows 2 to 2 have no manifest")
	target.expect(exitFailed, replay, "a a 1 0 NO b b 0 0 NO z z 1 0 yes", object, "windows 2 to 2 have no manifest")
	target.expectPayloads("z", "1\n")

	_, stderr := target.run(exitFailed, "", replay)
	flags := strings.ReplaceAll(between(stderr, "run it with", "\n"), `"`, "")
	target.expect(exitOK, replay+flags, "a a 1 0 yes")
	target.expectPayloads("a", "1\n3\n")
}

// The test follows "Repair a table" in docs/reference/lake.md.
func TestRepairedTableLeavesOutADeletedObject(t *testing.T) {
	t.Parallel()
	for _, layout := range []string{"merged", "per-partition"} {
		t.Run(layout, func(t *testing.T) {
			t.Parallel()
			l := startLake(t, "QUEEN_S3_FORMAT=parquet", "QUEEN_S3_ICEBERG=true", "QUEEN_S3_LAYOUT="+layout)
			for _, payload := range []string{"1", "2", "3"} {
				l.pushWindow(payload, "orders")
			}
			afterGap := l.lastTime("orders")
			object := l.dataObjects("orders")[1]
			l.store.Delete(object)
			l.expect(exitFailed, "lake verify s3://lake", "so queries fail", "queen docs lake repair-a-table")
			l.expect(exitOK, "docs lake repair-a-table", "v*.metadata.json")

			// At first, the store does not say that there is no such key.
			l.store.Script(fakes3.Rule{Op: "get", Key: object, Status: 404, Code: "NoSuchBucket"})
			for _, key := range l.store.Keys() {
				if strings.HasSuffix(key, ".metadata.json") {
					l.store.Delete(key)
				}
			}
			l.run(exitOK, "4", "push orders")
			l.waitFor("status --json", "NoSuchBucket")
			l.expect(exitTimeout, "lake wait --through 0s --timeout 0", "the Iceberg table lacks windows")
			l.store.ClearRules()

			l.expect(exitOK, "lake wait --through 0s --from "+afterGap)
			l.expect(exitLoss, "lake wait --through 0s", "left out of the Iceberg table")
			l.waitFor("status --json", "table_incomplete")
			stdout, stderr := l.run(exitFailed, "", "lake verify s3://lake")
			out := stdout + stderr
			if !strings.Contains(out, object+": is named by") || !strings.Contains(out, "leaves out 1 record") ||
				strings.Contains(out, ".avro") || strings.Contains(out, ".metadata.json") {
				t.Errorf("verify must report the object, and no damage to the table:\n%s", out)
			}
		})
	}
}

func TestResumeNamesTheQueuesThatOnlyTheLakeHas(t *testing.T) {
	t.Parallel()
	l := startLake(t)
	for _, queue := range []string{"a", "b"} {
		l.pushWindow("1", queue)
	}
	l.expect(exitOK, "queue delete b --yes")
	l.expect(exitOK, "lake resume", "nothing to resume")

	empty, _ := startBroker(t, l.bucket...)
	empty.expect(exitOK, "lake resume", `queue "a": is in the lake, but not`, `queue "b": is in the lake, but not`,
		"queen docs operations start-again-without-the-data-directory")
	empty.expect(exitOK, "docs operations start-again-without-the-data-directory", "replay")

	empty.expect(exitOK, "queue create a")
	empty.expect(exitOK, "lake resume --json", `"queue": "a"`, `"absent": [ "b" ]`)
	empty.expect(exitOK, "lake resume --queue b", "resumed after")
	empty.expect(exitOK, "lake resume", "nothing to resume")
}
