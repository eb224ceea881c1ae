package root_test

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/klauspost/compress/zstd"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/internal/cli"
	"queen/internal/testutil/clitest"
	"queen/internal/testutil/freeport"
	"queen/internal/testutil/rounds"
)

const rosterKey = "queen/_queen/roster/default.json.zst"

// waitForRoster waits until the JSON text of the roster contains a text.
func waitForRoster(l clitest.Lake, want string) {
	l.T.Helper()
	decoder, _ := zstd.NewReader(nil)
	defer decoder.Close()
	poll := time.NewTicker(50 * time.Millisecond)
	defer poll.Stop()
	for deadline := time.Now().Add(time.Minute); ; <-poll.C {
		object, _ := l.Store.Object(rosterKey)
		text, _ := decoder.DecodeAll(object, nil)
		if strings.Contains(string(text), want) {
			return
		}
		if time.Now().After(deadline) {
			l.T.Fatalf("no %s in the roster %s", want, text)
		}
	}
}

// setRosterAge changes the time of the roster, because a test cannot move the clock of another process.
func setRosterAge(l clitest.Lake, age time.Duration) {
	object, _ := l.Store.Object(rosterKey)
	text, _ := zstd.DecodeTo(nil, object)
	at := fmt.Appendf(nil, `"at":%d`, time.Now().Add(-age).UnixMicro())
	l.Store.Put(rosterKey, zstd.EncodeTo(nil, regexp.MustCompile(`"at":\d+`).ReplaceAll(text, at)))
}

// expectQuietly checks the standard output of a command, which must not warn. White space counts as one space.
func expectQuietly(l clitest.Lake, line, pattern string) {
	l.T.Helper()
	stdout, stderr := l.Run(cli.ExitOK, "", line)
	if !regexp.MustCompile(pattern).MatchString(strings.Join(strings.Fields(stdout), " ")) || stderr != "" {
		l.T.Errorf("queen %s: want %s and no warning:\n%s%s", line, pattern, stdout, stderr)
	}
}

func TestCommandsReadALakeThatWasContinuedTwice(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	env := []string{"QUEEN_S3_FORMAT=parquet", "QUEEN_S3_ICEBERG=true", "QUEEN_S3_LAYOUT=per-partition"}
	l := clitest.StartLake(t, env...)
	l.Expect(cli.ExitOK, "queue create orders sinkHistoryDays=30")
	pushWindow(l, "1", "orders -p old")
	pushWindow(l, "2", "orders -p a")
	second := l.LastTime("orders")
	pushWindow(l, "3", "orders -p a")
	l.Expect(cli.ExitOK, "queue create idle sinkHistoryDays=30")
	waitForRoster(l, `"idle"`)
	l.With("QUEEN_RAFT_DIR="+t.TempDir()).Expect(cli.ExitOK, "check", "continues 2 queues", "queen cluster confirm")

	const verify = "lake verify s3://lake"
	l = replaceBroker(l, env...)
	expectQuietly(l, "tail orders --raw -n 1", "^3$")
	expectQuietly(l, "tail orders --raw --from "+second, "^2 3$")
	l.Run(cli.ExitOK, "4", "push orders -p a")
	l.Run(cli.ExitOK, "5", "push orders -p late")
	l.Run(cli.ExitOK, "1", "push idle")
	l.Expect(cli.ExitOK, verify+" --broker "+l.Broker.URL, "; 3 records not mirrored yet")
	l.Expect(cli.ExitOK, confirmStopped, "the lake continues, with 2 queues")
	expectQuietly(l, verify+" --wait 1m --broker "+l.Broker.URL, " 6 records.* 3 compared.*; 0 records not mirrored")
	waitForRoster(l, `"late"`)

	l = replaceBroker(l, env...)
	l.Expect(cli.ExitOK, confirmStopped, "the lake continues, with 2 queues")
	expectQuietly(l, verify+" --wait 1m --broker "+l.Broker.URL, " 6 records")
	pushWindow(l, "6", "orders -p a")
	expectQuietly(l, verify+" --wait 1m --broker "+l.Broker.URL, " 7 records.* 0 lost.* 1 compared")
	for line, pattern := range map[string]string{
		"tail orders --raw --from start -p a":                 "^2 3 4 6$",
		"tail orders --raw":                                   "^1 2 3 4 5 6$",
		"tail orders --raw -p late --from " + second:          "^5$",
		"tail orders --raw -n 2":                              "^5 6$",
		"tail orders --raw -n 3 -p a":                         "^3 4 6$",
		"tail orders --raw -n 3 --to " + l.LastTime("orders"): "^3 4 5$",
		verify:                 " 7 records",
		"lake stats s3://lake": " 7 records",
		"lake ls s3://lake":    "offsets may repeat or jump",
	} {
		expectQuietly(l, line, pattern)
	}

	l.Expect(cli.ExitLoss, "lake wait --through 0s", "may be lost")
	l.Expect(cli.ExitOK, "lake wait --through 0s --queue orders --from "+l.LastTime("orders"))
	l.Expect(cli.ExitOK, "lake gc s3://lake")
	l.Expect(cli.ExitOK, "lake cat s3://lake", `"payload":2}`, `"payload":6}`, " 7 records")
	l.Expect(cli.ExitOK, "queue create again sinkEnabled=false")
	l.Expect(cli.ExitOK, "lake replay s3://lake --queue orders --into again")
	l.ExpectPayloads("again -p a", "2\n3\n4\n6\n")
}

func TestGapDoesNotCountAsRecords(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	port := fmt.Sprint(freeport.Reserve(t))
	l := clitest.StartLake(t, "QUEEN_KAFKA_PORT="+port)
	kafka, err := kgo.NewClient(kgo.SeedBrokers("127.0.0.1:" + port))
	if err != nil {
		t.Fatal(err)
	}
	defer kafka.Close()

	create := kmsg.NewPtrCreateTopicsRequest()
	for _, name := range []string{"orders", "empty"} {
		create.Topics = []kmsg.CreateTopicsRequestTopic{{Topic: name, NumPartitions: 2, ReplicationFactor: -1}}
		if resp, err := create.RequestWith(t.Context(), kafka); err != nil || resp.Topics[0].ErrorCode != 0 {
			t.Fatalf("create the topic: %+v, %v", resp, err)
		}
		l.Expect(cli.ExitOK, "queue configure "+name+" sinkHistoryDays=30")
	}
	pushWindow(l, "1\n2\n3", "orders -p 0")
	commit := kmsg.NewPtrOffsetCommitRequest()
	commit.Group = "billing"
	commit.Topics = []kmsg.OffsetCommitRequestTopic{{
		Topic: "orders", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: 1}, {Partition: 1}},
	}}
	if resp, err := commit.RequestWith(t.Context(), kafka); err != nil || resp.Topics[0].Partitions[0].ErrorCode != 0 {
		t.Fatalf("commit: %+v, %v", resp, err)
	}
	waitForRoster(l, `"billing"`)

	l = replaceBroker(l, "QUEEN_KAFKA_PORT="+port)
	popOrders(t, l, "audit", 1)
	l.Expect(cli.ExitOK, confirmStopped, "the lake continues")
	pushWindow(l, "4", "orders -p 0")
	// The audit must not wait for a window of the empty topic.
	expectQuietly(l, "lake verify s3://lake --wait 1h --broker "+l.Broker.URL, " 4 records.*; 0 records not mirrored")
	l.Expect(cli.ExitOK, "group describe billing --json", `"offsetLag": 3`)
	l.Expect(cli.ExitOK, "group describe audit --json", `"offsetLag": 1`)

	outputs := map[string]string{}
	for _, line := range []string{"status", "queue list", "queue describe orders", "group list"} {
		outputs[line], _ = l.Run(cli.ExitOK, "", line+" --json")
	}
	for _, path := range []string{
		"/metrics/prometheus", "/api/v1/resources/overview", "/api/v1/console/queue?queue=orders",
		"/api/v1/console/group?queue=orders&group=audit",
		"/api/v1/console/group?queue=orders&group=billing&kafka=true",
	} {
		outputs[path] = clitest.Request(t, l.Broker, "GET", path, "")
		if !strings.HasPrefix(outputs[path], "200") {
			t.Errorf("%s: %s", path, outputs[path])
		}
	}

	// The gap has between 1.0 and 1.3 billion offsets. Only an offset or a size may be as large.
	large := regexp.MustCompile(`(\w+)(?:\{.*\}|":) ?(?:1[0-2]\d{8}\b|2[0-5]\d{8}\b|1\.[0-2]\d*e\+09)`)
	for source, output := range outputs {
		for _, m := range large.FindAllStringSubmatch(output, -1) {
			if !slices.Contains([]string{"next", "end"}, m[1]) && !strings.Contains(strings.ToLower(m[1]), "bytes") {
				t.Errorf("%s counts the gap: %s", source, m[0])
			}
		}
	}
	l.Expect(cli.ExitOK, "queue configure empty sinkEnabled=true")
	l.Expect(cli.ExitOK, "lake replay s3://lake --queue orders --into empty", "orders empty 4 0")
}
