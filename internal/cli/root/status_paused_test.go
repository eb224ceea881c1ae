package root_test

import (
	"strings"
	"testing"

	"queen/internal/cli"
	"queen/internal/health"
	"queen/internal/testutil/clitest"
	"queen/internal/testutil/rounds"
)

func TestTenantFollowsTheAdviceForItsPausedQueues(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	store, bucket := clitest.StartBucket(t)
	endpoint := clitest.Between(strings.Join(bucket, " "), "QUEEN_S3_ENDPOINT=", " ")
	sh, _ := startProxyAndBroker(t, "QUEEN_S3_SAFE_GUARD_MS=0", "QUEEN_S3_DISCOVERY_INTERVAL_MS=10")
	key, _ := sh.Run(cli.ExitOK, "", "tenant provision acme")
	tenant := clitest.Lake{Shell: sh.With("QUEEN_TOKEN=" + key)}
	sh.Run(cli.ExitOK, "hunter2", "tenant sink set acme --secret-key-file - endpoint="+endpoint+
		" region=us-east-1 pathStyle=true bucket=lake queues=* accessKey=key")
	for _, queue := range []string{"users", "orders"} {
		tenant.Run(cli.ExitOK, "1", "push "+queue)
		tenant.Expect(cli.ExitOK, "sink flush "+queue)
		tenant.Expect(cli.ExitOK, "queue configure "+queue+" sinkEnabled=false")
		tenant.Run(cli.ExitOK, "2", "push "+queue)
	}

	advice := awaitProblems(tenant, "queue_paused users orders")[health.CauseQueuePaused]
	tenant.Expect(cli.ExitOK, advisedCommand(advice, "sink list"), `"orders" has`, `"users" has`, "(paused)")
	tenant.Expect(cli.ExitOK, advisedCommand(advice, "sink unregister"))
	advice = awaitProblems(tenant, "queue_paused orders")[health.CauseQueuePaused]
	tenant.Expect(cli.ExitOK, advisedCommand(advice, "queue configure"))
	tenant.Expect(cli.ExitOK, "sink flush")
	awaitProblems(tenant)
	if records := countMirrored(store); records != 3 {
		t.Errorf("%d records are in the bucket, want 3", records)
	}
}
