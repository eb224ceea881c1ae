package root_test

import (
	"context"
	"testing"
	"time"

	"queen/internal/cli"
	"queen/internal/config"
	"queen/internal/node"
	"queen/internal/testutil/clitest"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
)

func TestLakeWaitHasAnExitCodeForEachOutcome(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	l := clitest.StartLake(t)
	l.Expect(cli.ExitUsage, "lake wait", "--through is required")
	l.Expect(cli.ExitUsage, "lake wait --from 1h --through 2h", "--from must be before --through")
	l.Expect(cli.ExitFailed, "lake wait --through 0s", "no sink mirrors any queue")
	l.Expect(cli.ExitOK, "queue create orders")
	l.Expect(cli.ExitOK, "lake wait --through 0s", "were not checked")
	l.Expect(cli.ExitLoss, "lake wait --through 1h", "knows nothing about records from before")
	l.Expect(cli.ExitLoss, "lake wait --from 1h --through 0s", "knows nothing about records from before")
	l.Run(cli.ExitOK, clitest.Numbers(0, 3), "push orders -")
	l.Expect(cli.ExitOK, "lake wait --from 1h --through 0s", "1 queue complete through")
	l.Expect(cli.ExitOK, "lake stats s3://lake", "3 records")
	l.Expect(cli.ExitFailed, "lake wait --through 0s --queue orders --queue order", `queue "order" does not exist`)
	l.Expect(cli.ExitTimeout, "lake wait --through 2999-01-01 --timeout 10ms", "complete only through")

	l.Expect(cli.ExitOK, "queue configure orders sinkEnabled=false")
	l.Expect(cli.ExitOK, "sink list", `queue "orders" has sinkEnabled=false since`)
	l.Run(cli.ExitOK, clitest.Numbers(3, 4), "push orders -")
	lost := l.LastTime("orders")
	l.Expect(cli.ExitFailed, "lake wait --through 0s", "is paused")
	l.Expect(cli.ExitOK, "queue delete orders --yes --no-wait")
	l.Expect(cli.ExitLoss, "lake wait --through 0s --json", `"outcome": "loss"`, "records between "+lost)

	l.Run(cli.ExitOK, clitest.Numbers(4, 5), "push orders -")
	l.Expect(cli.ExitOK, "lake wait --through "+lost)
	l.Expect(cli.ExitOK, "lake wait --through 0s --from "+l.LastTime("orders"))
}

func TestLakeWaitWaitsForAQueueThatIsMirroredAgain(t *testing.T) {
	t.Parallel()
	l := clitest.StartLake(t)
	l.Run(cli.ExitOK, clitest.Numbers(0, 3), "push orders -")
	l.Expect(cli.ExitOK, "lake wait --through 0s")
	mirrored := l.LastTime("orders")
	l.Expect(cli.ExitOK, "sink remirror orders --yes")
	l.Expect(cli.ExitTimeout, "lake wait --timeout 0 --through "+mirrored, "waits to be mirrored again")
}

func TestWaitsIncludeTheTable(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	l := clitest.StartLake(t, "QUEEN_S3_FORMAT=parquet", "QUEEN_S3_ICEBERG=true")
	l.Run(cli.ExitOK, clitest.Numbers(0, 1), "push orders -")
	l.Expect(cli.ExitOK, "lake verify s3://lake --wait 1m", "1 Iceberg table")
	l.Store.Script(fakes3.Rule{Op: "put", Key: "*.avro", Status: 403, Code: "AccessDenied"})
	l.Run(cli.ExitOK, clitest.Numbers(1, 100), "push orders -")
	l.Wait(100)
	l.Expect(cli.ExitFailed, "lake verify s3://lake --wait 2s", "has records that its Iceberg table lacks")
	l.Expect(cli.ExitTimeout, "lake wait --through 0s --timeout 0", "the Iceberg table lacks windows")
	l.Store.ClearRules()
	l.Expect(cli.ExitOK, "lake wait --through 0s")
}

// startBrokerWithClock starts a broker in this process, whose clock is ahead of this machine's. Its windows
// close only at a flush.
func startBrokerWithClock(t *testing.T, ahead func() time.Duration) clitest.Shell {
	_, bucket := clitest.StartBucket(t)
	c, err := config.FromEnv(append([]string{
		"PORT=0", "QUEEN_BIND_ADDR=127.0.0.1", "QUEEN_RAFT_DIR=" + t.TempDir(),
		"QUEEN_S3_MAX_WINDOW_MS=3600000", "QUEEN_S3_ALIGN=none",
	}, bucket...))
	if err != nil {
		t.Fatal(err)
	}

	n, err := node.New(node.Options{
		Config:  c,
		Now:     func() time.Time { return time.Now().Add(ahead()) },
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
	return clitest.Shell{T: t, Env: append(bucket, "QUEEN_BROKER="+n.URL())}
}

func TestLakeWaitTakesNowFromTheLogClock(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	for _, ahead := range []time.Duration{240 * time.Hour, -240 * time.Hour} {
		sh := startBrokerWithClock(t, func() time.Duration { return ahead })
		sh.Run(cli.ExitOK, clitest.Numbers(0, 1), "push orders -")
		sh.Expect(cli.ExitOK, "sink flush --from 1h")
		sh.Expect(cli.ExitOK, "lake wait --from 1h --through 0s --timeout 0")

		sh.Run(cli.ExitOK, clitest.Numbers(1, 2), "push orders -")
		sh.Expect(cli.ExitTimeout, "lake wait --through 0s --timeout 0")
		sh.Expect(cli.ExitTimeout, "lake wait --timeout 0 --through "+time.Now().UTC().Format(time.RFC3339Nano))
	}
}
