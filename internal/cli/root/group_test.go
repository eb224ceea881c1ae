package root_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/internal/cli"
	"queen/internal/testutil/clitest"
	"queen/internal/testutil/freeport"
	"queen/internal/testutil/rounds"
)

func TestRemovedTimeIsNoPlainSuccess(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	l := clitest.StartLake(t)
	l.Run(cli.ExitOK, "1\n2\n", "push q")
	l.Wait(2)
	clitest.Request(t, l.Broker, "GET", "/api/v1/pop/queue/q?consumerGroup=g&subscriptionMode=new", "")
	l.Expect(cli.ExitOK, "group seek g --to 30d --yes", "repeats 2") // older than the queue, but nothing is missing

	l.Expect(cli.ExitOK, "queue configure q retentionEnabled=true retentionSeconds=1")
	l.WaitFor("tail q", "no records")
	l.Expect(cli.ExitOK, "queue configure q retentionEnabled= retentionSeconds=")
	l.Run(cli.ExitOK, "3", "push q")
	oldest := l.LastTime("q")
	l.Expect(cli.ExitOK, "group seek g --to end --yes")

	for _, flag := range []string{"", "--yes", "--dry-run"} {
		l.Expect(cli.ExitFailed, "group seek g --to 30d "+flag, "the oldest record is from "+oldest, "was not moved")
	}
	l.Expect(cli.ExitFailed, "group seek g --to 30d --yes --json", `"updated": false`, `"oldest": "`+oldest)
	l.Expect(cli.ExitOK, "group seek g --to "+oldest+" --yes", "repeats 1") // so the group was still at the end
	l.Expect(cli.ExitOK, "group seek g --to start --yes")

	stdout, _ := l.Run(cli.ExitFailed, "", "group seek g --to 30d --broker "+l.Broker.URL)
	_, replay, _ := strings.Cut(stdout, "  queen ")
	withoutBroker := clitest.Shell{T: t, Env: l.Bucket}
	withoutBroker.Expect(cli.ExitOK, printedCommand(withoutBroker, replay, "sinkEnabled=false"))
	withoutBroker.Expect(cli.ExitOK, replay)
	l.ExpectPayloads("q-restored", "1\n2\n")

	for flags, want := range map[string]bool{
		"--from 30d": true, "--to 1d": true, "--from start": false, "--from " + oldest: false, "": false,
	} {
		_, stderr := l.Run(cli.ExitOK, "", "tail q "+flags)
		if strings.Contains(stderr, "retention has removed") != want {
			t.Errorf("tail %s: want a warning: %t, got %q", flags, want, stderr)
		}
	}
}

func TestGroupCommandsShowAKafkaGroupAndNameTheToolThatChangesIt(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	port := fmt.Sprint(freeport.Reserve(t))
	sh, broker := clitest.StartBroker(t, "QUEEN_KAFKA_PORT="+port)
	sh.Run(cli.ExitOK, "1\n2\n3\n", "push q -p 0")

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

	sh.Expect(cli.ExitOK, "group list", "g kafka q Stable - 2")
	sh.Expect(cli.ExitOK, "group describe g", "q 0 1 2", "this is a Kafka group")
	sh.Expect(cli.ExitFailed, "group seek g --to end --dry-run", "is a Kafka group", "--reset-offsets")
	sh.Expect(cli.ExitFailed, "group delete g --yes", "is a Kafka group", "kafka-consumer-groups.sh")

	clitest.Request(t, broker, "GET", "/api/v1/pop/queue/q?consumerGroup=g&subscriptionMode=all&batch=3&autoAck=true", "")
	sh.Expect(cli.ExitOK, "group list", "g kafka q Stable - 2", "g queen q Stable 0 0")
	sh.Expect(cli.ExitOK, "group describe g", "q 0 3 0", "add --protocol kafka")
	sh.Expect(cli.ExitOK, "group describe g --protocol kafka", "q 0 1 2")
	sh.Expect(cli.ExitOK, "group seek g --to start --yes", "a Kafka group has the same name, and was not changed")
	sh.Expect(cli.ExitOK, "group delete g --yes", "a Kafka group has the same name, and was not changed")

	sh.Run(cli.ExitOK, "1\n2\n3\n", "push q -p 1")
	sh.Expect(cli.ExitOK, "group list", "g kafka q Stable - 2 + unknown")
	sh.Expect(cli.ExitOK, "group describe g", "q 0 1 2", "q 1 - unknown - -", "has committed no offset")
}
