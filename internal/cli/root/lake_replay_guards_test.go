package root_test

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/golang-jwt/jwt/v5"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/internal/cli"
	"queen/internal/testutil/clitest"
	"queen/internal/testutil/freeport"
	"queen/internal/testutil/rounds"
)

const copyOrders = "lake replay s3://lake --queue orders --into "

// printedCommand runs a command line that must fail, and returns the command with text that it prints.
func printedCommand(sh clitest.Shell, line, text string) string {
	sh.T.Helper()
	_, stderr := sh.Run(cli.ExitFailed, "", line)
	for printed := range strings.Lines(stderr) {
		command, isCommand := strings.CutPrefix(printed, "  queen ")
		if isCommand && strings.Contains(command, text) {
			return command
		}
	}
	sh.T.Fatalf("queen %s prints no command with %q:\n%s", line, text, stderr)
	return ""
}

func copyBucket(l clitest.Lake) string {
	return l.Copy(func(_ string, data []byte) []byte { return data })
}

func TestCopyOfAnEncryptedQueueIsEncrypted(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	const payload = `"4111-1111-1111-1111"` + "\n"
	l := clitest.StartLake(t, "QUEEN_S3_QUEUES=orders,selected*", "QUEEN_ENCRYPTION_KEY="+strings.Repeat("ab", 32))
	l.Expect(cli.ExitOK, "queue create orders encryptionEnabled=true")
	pushWindow(l, payload, "orders")

	// An old broker ignores the parameter that asks for the protections.
	old := l.Intercept(l.Broker, func(w http.ResponseWriter, r *http.Request, forward http.HandlerFunc) {
		r.URL.RawQuery = strings.ReplaceAll(r.URL.RawQuery, "protectionsOf", "ignored")
		forward(w, r)
	})
	old.Expect(cli.ExitFailed, copyOrders+"refused", "the broker is too old", "upgrade it")
	l.Expect(cli.ExitFailed, "queue describe refused", "does not exist")

	for _, suffix := range []string{"-live", "-deleted"} {
		if suffix == "-deleted" {
			l.Expect(cli.ExitOK, "queue delete orders --yes")
		}
		l.Expect(cli.ExitOK, copyOrders+"new"+suffix)

		l.Expect(cli.ExitOK, printedCommand(l.Shell, copyOrders+"selected"+suffix, "sinkEnabled=false"))
		l.Expect(cli.ExitOK, copyOrders+"selected"+suffix)

		l.Expect(cli.ExitOK, "queue create plain"+suffix)
		l.Expect(cli.ExitOK, printedCommand(l.Shell, copyOrders+"plain"+suffix+" --append", "encryptionEnabled=true"))
		l.Expect(cli.ExitOK, copyOrders+"plain"+suffix)

		for _, target := range []string{"new", "selected", "plain"} {
			l.Expect(cli.ExitOK, "queue describe "+target+suffix, "encryptionEnabled true", "Depth: 1")
		}
	}
	l.ExpectPayloads("new-deleted", payload)
	if clitest.FilesContain(t, clitest.DataDir(l.Broker), "4111-1111") {
		t.Error("a replay stored plain text")
	}

	restartLake(&l, "QUEEN_S3_QUEUES=orders,selected*")
	l.Expect(cli.ExitFailed, copyOrders+"keyless", "must be encrypted too", "QUEEN_ENCRYPTION_KEY")
	l.Expect(cli.ExitFailed, "queue describe keyless", "does not exist")
}

func TestReplayLetsTheUserChooseWhetherACopyIsMirrored(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	l := clitest.StartLake(t, "QUEEN_DEFAULT_RETENTION_SECONDS=3600")
	pushWindow(l, "1\n2\n3", "orders")

	for _, flag := range []string{"", " --append"} {
		l.Expect(cli.ExitFailed, copyOrders+"read"+flag, "whose sinkEnabled is not set", "under both names")
	}
	l.Expect(cli.ExitOK, printedCommand(l.Shell, copyOrders+"read", "sinkEnabled=false"), "created queue")
	l.Expect(cli.ExitOK, copyOrders+"read", "orders read 3 0")
	l.Expect(cli.ExitOK, "queue describe read", "sinkEnabled false", "retentionEnabled false", "retentionSeconds 0",
		"leaseTime 60", "encryptionEnabled false")
	l.Expect(cli.ExitOK, "lake verify s3://lake --wait 1m", " 3 records")

	// A consumer may have created the queue, and its name may look like a flag.
	l.Expect(cli.ExitOK, "queue create -- -written")
	l.Expect(cli.ExitOK, printedCommand(l.Shell, copyOrders+"-written --broker "+l.Broker.URL, "sinkEnabled=true"))
	l.Expect(cli.ExitOK, copyOrders+"-written", "orders -written 3 0")
	pushWindow(l, "4", "-- -written")
	l.Expect(cli.ExitOK, copyOrders+"-written", "orders -written 0 3")
	l.Expect(cli.ExitOK, "lake verify s3://lake --wait 1m", " 7 records")

	// The name keeps sinkEnabled=true, and the lake keeps the first copy.
	l.Expect(cli.ExitOK, "queue delete --yes -- -written")
	l.Expect(cli.ExitFailed, copyOrders+"-written", "could get the records twice")
	l.Expect(cli.ExitOK, "queue create -- -written sinkEnabled=false") // which may change later
	l.Expect(cli.ExitFailed, copyOrders+"-written", "could get the records twice")

	l.Expect(cli.ExitOK, "queue configure orders sinkEnabled=false")
	l.Expect(cli.ExitFailed, "lake replay s3://lake --queue orders --append", "would get every record again")
}

func TestReplaySaysThatNoSinkMirrorsItsCopy(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	l := clitest.StartLake(t, "QUEEN_S3_QUEUES=orders")
	pushWindow(l, "1", "orders")

	_, stderr := l.Run(cli.ExitOK, "", copyOrders+"copy")
	l.Expect(cli.ExitOK, "queue describe copy", "sinkEnabled as the sink's settings")
	l.Expect(cli.ExitOK, clitest.Between(stderr, "If producers will write to it, run `queen ", "`"))
	pushWindow(l, "2", "copy")
	l.Expect(cli.ExitOK, "lake verify s3://lake --wait 1m --queue copy", " 2 records")
}

func TestPatternDoesNotMirrorTheCopyOfAnExcludedQueue(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	port := fmt.Sprint(freeport.Reserve(t))
	l := clitest.StartLake(t, "QUEEN_S3_QUEUES=paused,compacted,selected*", "QUEEN_KAFKA_PORT="+port)
	kafka, err := kgo.NewClient(kgo.SeedBrokers("127.0.0.1:" + port))
	if err != nil {
		t.Fatal(err)
	}
	defer kafka.Close()

	create := kmsg.NewPtrCreateTopicsRequest()
	create.Topics = []kmsg.CreateTopicsRequestTopic{{
		Topic: "compacted", NumPartitions: 1, ReplicationFactor: -1,
		Configs: []kmsg.CreateTopicsRequestTopicConfig{{Name: "cleanup.policy", Value: new("compact")}},
	}}
	if resp, err := create.RequestWith(t.Context(), kafka); err != nil || resp.Topics[0].ErrorCode != 0 {
		t.Fatalf("create the topic: %+v, %v", resp, err)
	}
	pushWindow(l, "1", "compacted -p 0")
	pushWindow(l, "1", "paused")
	l.Expect(cli.ExitOK, "queue configure paused sinkEnabled=false")

	for source, reason := range map[string]string{"paused": "has sinkEnabled=false", "compacted": "compacted Kafka"} {
		l.Expect(cli.ExitOK, "queue delete --yes "+source)
		into := "lake replay s3://lake --queue " + source + " --into "
		l.Expect(cli.ExitFailed, into+"selected", "would mirror", reason)
		l.Expect(cli.ExitOK, into+"new-"+source, "no sink mirrors")

		l.Expect(cli.ExitOK, "queue create own-"+source)
		l.Expect(cli.ExitOK, printedCommand(l.Shell, into+"own-"+source, "sinkEnabled=false"))
		l.Expect(cli.ExitOK, into+"own-"+source)
	}

	restartLake(&l) // with the pattern *
	pushWindow(l, "1", "other")
	l.Expect(cli.ExitOK, "lake stats s3://lake", " 3 records")
}

// Only an administrator may set sinkEnabled.
func TestReplayWithoutAdminRoleNeedsTheAdministratorsChoice(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	const secret = "hunter2-hunter2-hunter2-hunter2-jwt"
	l := clitest.StartLake(t, "QUEEN_S3_QUEUES=orders,selected", "JWT_ENABLED=true", "JWT_SECRET="+secret)
	withRole := func(role string) clitest.Shell {
		claims := jwt.MapClaims{"role": role, "sub": "me"}
		token, err := jwt.NewWithClaims(jwt.SigningMethodHS256, claims).SignedString([]byte(secret))
		if err != nil {
			t.Fatal(err)
		}
		return l.With("QUEEN_TOKEN=" + token)
	}
	admin := withRole("admin")
	user := withRole("read-write")
	admin.Run(cli.ExitOK, clitest.Numbers(0, 3), "push orders -")
	admin.Expect(cli.ExitOK, "lake wait --through 0s")
	admin.Expect(cli.ExitOK, "queue create inherits sinkEnabled=true")
	admin.Expect(cli.ExitOK, "queue delete inherits --yes")
	user.Expect(cli.ExitOK, copyOrders+"copy", "orders copy 3 0")

	admin.Expect(cli.ExitOK, "queue configure orders sinkEnabled=false")
	for _, name := range []string{"selected", "inherits", "of-paused"} {
		admin.Expect(cli.ExitOK, printedCommand(user, copyOrders+name, "sinkEnabled=false"), "created queue")
		user.Expect(cli.ExitOK, copyOrders+name, "orders "+name+" 3 0")
	}
}

func TestOlderCopyOfTheBucketIsNotReplayedUnderTheOriginalName(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	l := clitest.StartLake(t)
	pushWindow(l, "1", "orders")
	replay := "lake replay " + copyBucket(l)
	pushWindow(l, "2", "orders")
	l.Expect(cli.ExitOK, "queue delete orders --yes")

	const refusal = "could get the records twice"
	l.Expect(cli.ExitFailed, replay, refusal)
	l.Expect(cli.ExitFailed, replay, refusal)
	l.Expect(cli.ExitOK, "queue create orders sinkEnabled=false")
	l.Expect(cli.ExitFailed, replay, refusal)
	l.Expect(cli.ExitOK, "queue configure orders sinkEnabled=true")
	_, stderr := l.Run(cli.ExitFailed, "", replay)

	renamed := replay + clitest.Between(stderr, "under another name, with", ". If")
	l.Expect(cli.ExitOK, printedCommand(l.Shell, renamed, "sinkEnabled=false"))
	l.Expect(cli.ExitOK, renamed, "orders orders-restored 1 0")
	l.Expect(cli.ExitOK, "lake verify s3://lake --wait 1m", " 2 records")

	l.Expect(cli.ExitOK, replay+" --append", "orders orders 1 0")
}

func TestCopyOfTheBucketIsNotReplayedWhileTheBrokerDoesNotKnowItsLake(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	l := clitest.StartLake(t)
	pushWindow(l, "1", "orders")
	replay := "lake replay " + copyBucket(l)
	pushWindow(l, "2", "orders")
	l.Expect(cli.ExitOK, "queue delete orders --yes")
	const refusal = "could get the records twice"
	l.Expect(cli.ExitFailed, replay+" --queue orders --into orders", refusal)
	_ = l.Broker.Process.Signal(syscall.SIGTERM)
	l.Broker.Wait(t)

	withoutSink, _ := clitest.StartBroker(t, "QUEEN_RAFT_DIR="+clitest.DataDir(l.Broker))
	withoutSink.Expect(cli.ExitOK, "sink unregister default")
	withoutSink.Expect(cli.ExitFailed, replay, refusal)

	withNewDisks, _ := clitest.StartBroker(t, l.Bucket...)
	withNewDisks.WaitFor("status", "A new sink has found data in its lake")
	withNewDisks.WaitFor("lake resume --dry-run", "is in the lake, but not in this broker")
	withNewDisks.Expect(cli.ExitFailed, replay, refusal)
}

func TestInterruptedReplayContinuesAfterItsRecordsWereMirrored(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	source := clitest.StartLake(t)
	pushWindows(&source, "1", "2")
	replay := "lake replay " + copyBucket(source)

	l := clitest.StartLake(t)
	var transactions atomic.Int64
	l.Intercept(l.Broker, func(w http.ResponseWriter, r *http.Request, forward http.HandlerFunc) {
		if r.URL.Path == "/api/v1/transaction" && transactions.Add(1) > 1 {
			http.Error(w, "interrupted", http.StatusBadRequest)
			return
		}
		forward(w, r)
	}).Expect(cli.ExitFailed, replay, "orders orders 1 0 NO")
	l.Expect(cli.ExitOK, "lake verify s3://lake --wait 1m", " 1 record")
	l.Expect(cli.ExitOK, replay, "orders orders 1 1 yes")

	// After a delete, the replay would start over.
	l.Expect(cli.ExitOK, "queue delete orders --yes")
	l.Expect(cli.ExitFailed, replay, "could get the records twice")
	l.Expect(cli.ExitOK, "lake stats s3://lake", " 2 records")
}

func TestReplayWithATenantsKeyHasTheSameGuards(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	store, bucket := clitest.StartBucket(t)
	endpoint := clitest.Between(strings.Join(bucket, " "), "QUEEN_S3_ENDPOINT=", " ")
	sh, _ := startProxyAndBroker(t, "QUEEN_S3_SAFE_GUARD_MS=0", "QUEEN_S3_DISCOVERY_INTERVAL_MS=10")
	key, _ := sh.Run(cli.ExitOK, "", "tenant provision acme")
	sh.Run(cli.ExitOK, "hunter2", "tenant sink set acme --secret-key-file - endpoint="+endpoint+
		" region=us-east-1 pathStyle=true bucket=lake queues=* accessKey=key")
	l := clitest.Lake{Shell: sh.With("QUEEN_TOKEN=" + key).With(bucket...), Store: store}

	l.Expect(cli.ExitOK, "queue create orders encryptionEnabled=true")
	pushWindow(l, "1", "orders")
	older := copyBucket(l)
	pushWindow(l, "2", "orders")
	l.Expect(cli.ExitOK, "queue delete orders --yes")

	l.Expect(cli.ExitFailed, "lake replay "+older, "could get the records twice")
	l.Expect(cli.ExitOK, printedCommand(l.Shell, copyOrders+"copy", "sinkEnabled=true"))
	l.Expect(cli.ExitOK, copyOrders+"copy", "orders copy 2 0")
	l.Expect(cli.ExitOK, "queue describe copy", "encryptionEnabled true", "sinkEnabled true")
}
