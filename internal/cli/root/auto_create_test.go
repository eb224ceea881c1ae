package root_test

import (
	"testing"

	"queen/internal/cli"
	"queen/internal/testutil/clitest"
	"queen/internal/testutil/rounds"
)

func TestOnlyCreateAndReplayMakeQueuesIfAutoCreateIsOff(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	const off = "QUEEN_AUTO_CREATE_QUEUES=false"
	source := clitest.StartLake(t, off)
	_, stderr := source.Run(cli.ExitFailed, "1", "push orders")
	source.Expect(cli.ExitOK, clitest.Between(stderr, "run `queen ", "`"), "created queue orders")
	source.Run(cli.ExitOK, "2", "push orders")
	source.Wait(1)

	target, _ := clitest.StartBroker(t, off)
	target = target.With(source.Bucket...)
	target.Expect(cli.ExitOK, "lake replay s3://lake")
	target.ExpectPayloads("orders", "2\n")
}
