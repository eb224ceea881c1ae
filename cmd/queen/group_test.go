package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/internal/testutil/freeport"
)

func TestRemovedTimeIsNoPlainSuccess(t *testing.T) {
	t.Parallel()
	l := startLake(t)
	l.run(exitOK, "1\n2\n", "push q")
	l.wait(2)
	request(t, l.broker, "GET", "/api/v1/pop/queue/q?consumerGroup=g", "")
	l.expect(exitOK, "group seek g --to 30d --yes", "repeats 2") // older than the queue, but nothing is missing

	l.expect(exitOK, "queue configure q retentionEnabled=true retentionSeconds=1")
	l.waitFor("tail q", "no records")
	l.expect(exitOK, "queue configure q retentionEnabled= retentionSeconds=")
	l.run(exitOK, "3", "push q")
	oldest := l.lastTime("q")
	l.expect(exitOK, "group seek g --to end --yes")

	for _, flag := range []string{"", "--yes", "--dry-run"} {
		l.expect(exitFailed, "group seek g --to 30d "+flag, "the oldest record is from "+oldest, "was not moved")
	}
	l.expect(exitFailed, "group seek g --to 30d --yes --json", `"updated": false`, `"oldest": "`+oldest)
	l.expect(exitOK, "group seek g --to "+oldest+" --yes", "repeats 1") // so the group was still at the end
	l.expect(exitOK, "group seek g --to start --yes")

	stdout, _ := l.run(exitFailed, "", "group seek g --to 30d --broker "+l.broker.url)
	_, replay, _ := strings.Cut(stdout, "  queen ")
	shell{t: t, env: l.bucket}.expect(exitOK, replay)
	l.expectPayloads("q-restored", "1\n2\n")

	for flags, want := range map[string]bool{
		"--from 30d": true, "--to 1d": true, "--from start": false, "--from " + oldest: false, "": false,
	} {
		if _, stderr := l.run(exitOK, "", "tail q "+flags); strings.Contains(stderr, "retention has removed") != want {
			t.Errorf("tail %s: want a warning: %t, got %q", flags, want, stderr)
		}
	}
}

func TestGroupCommandsShowAKafkaGroupAndNameTheToolThatChangesIt(t *testing.T) {
	t.Parallel()
	port := fmt.Sprint(freeport.Reserve(t))
	sh, broker := startBroker(t, "QUEEN_KAFKA_PORT="+port)
	sh.run(exitOK, "1\n2\n3\n", "push q -p 0")

	kafka, err := kgo.NewClient(kgo.SeedBrokers("127.0.0.1:" + port))
	if err != nil {
		t.Fatal(err)
	}
	defer kafka.Close()

	// Like MirrorMaker, commit an offset for a group that has no members.
	commit := kmsg.OffsetCommitRequest{Group: "g", Generation: -1, Topics: []kmsg.OffsetCommitRequestTopic{
		{Topic: "q", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: 1}}},
	}}
	if _, err := commit.RequestWith(t.Context(), kafka); err != nil {
		t.Fatal(err)
	}

	sh.expect(exitOK, "group list", "g kafka q Stable - 2")
	sh.expect(exitOK, "group describe g", "q 0 1 2", "this is a Kafka group")
	sh.expect(exitFailed, "group seek g --to end --dry-run", "is a Kafka group", "--reset-offsets")
	sh.expect(exitFailed, "group delete g --yes", "is a Kafka group", "kafka-consumer-groups.sh")

	request(t, broker, "GET", "/api/v1/pop/queue/q?consumerGroup=g&subscriptionMode=all&batch=3&autoAck=true", "")
	sh.expect(exitOK, "group list", "g kafka q Stable - 2", "g queen q Stable 0 0")
	sh.expect(exitOK, "group describe g", "q 0 3 0", "add --protocol kafka")
	sh.expect(exitOK, "group describe g --protocol kafka", "q 0 1 2")
	sh.expect(exitOK, "group seek g --to start --yes", "a Kafka group has the same name, and was not changed")
	sh.expect(exitOK, "group delete g --yes", "a Kafka group has the same name, and was not changed")

	sh.run(exitOK, "1\n2\n3\n", "push q -p 1")
	sh.expect(exitOK, "group list", "g kafka q Stable - 2 + unknown")
	sh.expect(exitOK, "group describe g", "q 0 1 2", "q 1 - unknown - -", "has committed no offset")
}
