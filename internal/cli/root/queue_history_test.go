package root_test

import (
	"fmt"
	"strings"
	"testing"

	"queen/internal/cli"
	"queen/internal/testutil/clitest"
	"queen/internal/testutil/rounds"
)

const unprotected = "the history does not protect HTTP consumer groups"

// popOrders completes up to batch messages of the queue orders, and returns how many it got.
func popOrders(t *testing.T, l clitest.Lake, group string, batch int) int {
	path := fmt.Sprintf("/api/v1/pop/queue/orders?subscriptionMode=all&autoAck=true&batch=%d", batch)
	if group != "" {
		path += "&consumerGroup=" + group
	}
	return strings.Count(clitest.Request(t, l.Broker, "GET", path, ""), `"transactionId"`)
}

func TestConfigureNamesTheGroupsThatAHistoryDoesNotProtect(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	l := clitest.StartLake(t)
	expectNoWarning := func(options string) {
		t.Helper()
		if _, stderr := l.Run(cli.ExitOK, "", "queue configure orders "+options); stderr != "" {
			t.Errorf("%s: %s", options, stderr)
		}
	}

	l.Run(cli.ExitOK, "1\n2\n", "push orders")
	expectNoWarning("retentionEnabled=true retentionSeconds=604800 sinkHistoryDays=365")

	popOrders(t, l, "", 2)
	popOrders(t, l, "audit", 2)
	popOrders(t, l, "billing", 1)
	const names = `: "billing" (behind now), the consumers without a group name, "audit". Choose a retention`
	for _, option := range []string{"retentionSeconds=3600", "sinkHistoryDays=30", "retentionBytes=1000000"} {
		l.Expect(cli.ExitOK, "queue configure orders "+option, unprotected, names)
	}
	expectNoWarning("leaseTime=7")
	expectNoWarning("retentionSeconds= retentionBytes= completedRetentionSeconds=3600")
	expectNoWarning("retentionSeconds=7200 sinkHistoryDays=")

	for i := range 10 {
		popOrders(t, l, fmt.Sprint("g", i), 2)
	}
	l.Expect(cli.ExitOK, "queue configure orders sinkHistoryDays=1", `"billing" (behind now)`, `"g6" and 3 more.`)
}
