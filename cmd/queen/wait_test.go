package main

import (
	"context"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"queen/internal/config"
	"queen/internal/node"
	"queen/internal/testutil/fakes3"
)

func TestLakeWaitHasAnExitCodeForEachOutcome(t *testing.T) {
	t.Parallel()
	l := startLake(t)
	l.expect(exitUsage, "lake wait", "--through is required")
	l.expect(exitUsage, "lake wait --from 1h --through 2h", "--from must be before --through")
	l.expect(exitFailed, "lake wait --through 0s", "no sink mirrors any queue")
	l.expect(exitOK, "queue create orders")
	l.expect(exitOK, "lake wait --through 0s", "were not checked")
	l.expect(exitLoss, "lake wait --through 1h", "knows nothing about records from before")
	l.expect(exitLoss, "lake wait --from 1h --through 0s", "knows nothing about records from before")
	l.run(exitOK, numbers(0, 3), "push orders -")
	l.expect(exitOK, "lake wait --from 1h --through 0s", "1 queue complete through")
	l.expect(exitOK, "lake stats s3://lake", "3 records")
	l.expect(exitFailed, "lake wait --through 0s --queue orders --queue order", `queue "order" does not exist`)
	l.expect(exitTimeout, "lake wait --through 2999-01-01 --timeout 10ms", "complete only through")

	l.expect(exitOK, "queue configure orders sinkEnabled=false")
	l.expect(exitOK, "sink list", `queue "orders" has sinkEnabled=false since`)
	l.run(exitOK, numbers(3, 4), "push orders -")
	lost := l.lastTime("orders")
	l.expect(exitFailed, "lake wait --through 0s", "paused by sinkEnabled=false")
	l.expect(exitOK, "queue delete orders --yes")
	l.expect(exitLoss, "lake wait --through 0s --json", `"outcome": "loss"`, "records between "+lost)

	l.run(exitOK, numbers(4, 5), "push orders -")
	l.expect(exitOK, "lake wait --through "+lost)
	l.expect(exitOK, "lake wait --through 0s --from "+l.lastTime("orders"))
}

func TestLakeWaitWaitsForAQueueThatIsMirroredAgain(t *testing.T) {
	t.Parallel()
	l := startLake(t)
	l.run(exitOK, numbers(0, 3), "push orders -")
	l.expect(exitOK, "lake wait --through 0s")
	mirrored := l.lastTime("orders")
	l.expect(exitOK, "sink remirror orders --yes")
	l.expect(exitTimeout, "lake wait --timeout 0 --through "+mirrored, "waits to be mirrored again")
}

func TestWaitsIncludeTheTable(t *testing.T) {
	t.Parallel()
	l := startLake(t, "QUEEN_S3_FORMAT=parquet", "QUEEN_S3_ICEBERG=true")
	l.run(exitOK, numbers(0, 1), "push orders -")
	l.expect(exitOK, "lake verify s3://lake --wait 1m", "1 Iceberg table")
	l.store.Script(fakes3.Rule{Op: "put", Key: "*.avro", Status: 403, Code: "AccessDenied"})
	l.run(exitOK, numbers(1, 100), "push orders -")
	l.wait(100)
	l.expect(exitFailed, "lake verify s3://lake --wait 2s", "has records that its Iceberg table lacks")
	l.expect(exitTimeout, "lake wait --through 0s --timeout 0", "the Iceberg table lacks windows")
	l.store.ClearRules()
	l.expect(exitOK, "lake wait --through 0s")
}

func TestCopyOfAReplayIsNotMirrored(t *testing.T) {
	t.Parallel()
	l := startLake(t)
	l.run(exitOK, numbers(0, 3), "push orders -")
	l.expect(exitOK, "lake wait --through 0s")
	l.expect(exitOK, "lake replay s3://lake --queue orders --into copy")
	l.expect(exitOK, "queue describe copy", "sinkEnabled false", "sinkFormat as the sink's settings")
	l.expect(exitOK, "lake verify s3://lake --wait 1m", "3 records")
	l.expect(exitFailed, "lake wait --through 0s --queue copy", "no sink mirrors it")

	l.expect(exitOK, "queue configure copy sinkEnabled=true")
	l.expect(exitOK, "lake verify s3://lake --wait 1m", "6 records")
	l.expect(exitOK, "queue configure orders sinkEnabled=false")
	l.expect(exitFailed, "lake replay s3://lake --queue orders --append", "would get every record again")
}

// Only an administrator may set sinkEnabled=false, so other users need a name that no sink mirrors.
func TestReplayWithoutAdminRoleRefusesAMirroredName(t *testing.T) {
	t.Parallel()
	const secret = "hunter2-hunter2-hunter2-hunter2-jwt"
	l := startLake(t, "QUEEN_S3_QUEUES=orders,selected", "JWT_ENABLED=true", "JWT_SECRET="+secret)
	withRole := func(role string) shell {
		claims := jwt.MapClaims{"role": role, "sub": "me"}
		token, err := jwt.NewWithClaims(jwt.SigningMethodHS256, claims).SignedString([]byte(secret))
		if err != nil {
			t.Fatal(err)
		}
		return l.with("QUEEN_TOKEN=" + token)
	}
	admin, user := withRole("admin"), withRole("read-write")
	admin.run(exitOK, numbers(0, 3), "push orders -")
	admin.expect(exitOK, "lake wait --through 0s")
	admin.expect(exitOK, "queue create inherits sinkEnabled=true")
	admin.expect(exitOK, "queue delete inherits --yes")

	const into = "lake replay s3://lake --queue orders --into "
	for _, name := range []string{"selected", "inherits"} {
		user.expect(exitFailed, into+name, "would mirror the copy")
		user.expect(exitFailed, "queue describe "+name, "does not exist")
	}
	user.expect(exitOK, into+"copy", "orders copy 3 0")
}

// startBrokerWithClock starts a broker in this process, whose clock is ahead of this machine's. Its windows
// close only at a flush.
func startBrokerWithClock(t *testing.T, ahead time.Duration) shell {
	_, bucket := startBucket(t)
	c, err := config.FromEnv(append([]string{
		"PORT=0", "QUEEN_BIND_ADDR=127.0.0.1", "QUEEN_RAFT_DIR=" + t.TempDir(),
		"QUEEN_S3_MAX_WINDOW_MS=3600000", "QUEEN_S3_ALIGN=none",
	}, bucket...))
	if err != nil {
		t.Fatal(err)
	}

	n, err := node.New(node.Options{
		Config:  c,
		Now:     func() time.Time { return time.Now().Add(ahead) },
		Fatal:   func(err error) { t.Error("fatal:", err) },
		Restart: func() { t.Error("unexpected restart") },
	})
	if err == nil {
		err = n.Open(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		if err := n.Close(context.Background()); err != nil {
			t.Error(err)
		}
	})
	return shell{t: t, env: []string{"QUEEN_BROKER=" + n.URL()}}
}

func TestLakeWaitTakesNowFromTheLogClock(t *testing.T) {
	t.Parallel()
	for _, ahead := range []time.Duration{240 * time.Hour, -240 * time.Hour} {
		sh := startBrokerWithClock(t, ahead)
		sh.run(exitOK, numbers(0, 1), "push orders -")
		sh.expect(exitOK, "sink flush --from 1h")
		sh.expect(exitOK, "lake wait --from 1h --through 0s --timeout 0")

		sh.run(exitOK, numbers(1, 2), "push orders -")
		sh.expect(exitTimeout, "lake wait --through 0s --timeout 0")
		sh.expect(exitTimeout, "lake wait --timeout 0 --through "+time.Now().UTC().Format(time.RFC3339Nano))
	}
}
