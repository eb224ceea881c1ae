package root_test

import (
	"strings"
	"testing"

	"queen/internal/cli"
	"queen/internal/testutil/clitest"
	"queen/internal/testutil/freeport"
)

func TestAcknowledgeListsLossesAndPrintsTheCommandThatClearsThem(t *testing.T) {
	t.Parallel()
	_, env := clitest.StartBucket(t)
	unreachable := "QUEEN_S3_ENDPOINT=http://" + freeport.Address(t)
	sh, broker := clitest.StartBroker(t, append(env, unreachable)...)
	clitest.Request(t, broker, "POST", "/api/v1/push", `{"items":[{"queue":"orders","payload":1},{"queue":"orders","payload":2}]}`)
	clitest.Request(t, broker, "DELETE", "/api/v1/resources/queues/orders?wait=false", "")

	sh.Expect(cli.ExitFailed, "sink acknowledge mistyped", "is not registered")
	listing, _ := sh.Run(cli.ExitOK, "", "sink acknowledge default")
	_, command, _ := strings.Cut(listing, "run:\n  queen ")
	command = strings.TrimSpace(command)
	sh.Expect(cli.ExitOK, "sink acknowledge default", "orders 2 lake")
	sh.Expect(cli.ExitFailed, "status", "Sink: default Queues: orders", "`queen "+command+"`")
	sh.Expect(cli.ExitFailed, "sink acknowledge default --through 2000-01-01T00:00:00.000000Z",
		"acknowledged 0 lost", "more records have been lost")
	sh.Expect(cli.ExitOK, command, "acknowledged 2 lost", "no unacknowledged losses")
}
