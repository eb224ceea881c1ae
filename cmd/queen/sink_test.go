package main

import (
	"strings"
	"testing"

	"queen/internal/testutil/freeport"
)

func TestAcknowledgeListsLossesAndPrintsTheCommandThatClearsThem(t *testing.T) {
	t.Parallel()
	_, env := startBucket(t)
	unreachable := "QUEEN_S3_ENDPOINT=http://" + freeport.Address(t)
	sh, broker := startBroker(t, append(env, unreachable)...)
	request(t, broker, "POST", "/api/v1/push", `{"items":[{"queue":"orders","payload":1},{"queue":"orders","payload":2}]}`)
	request(t, broker, "DELETE", "/api/v1/resources/queues/orders?wait=false", "")

	sh.expect(exitFailed, "sink acknowledge mistyped", "is not registered")
	listing, _ := sh.run(exitOK, "", "sink acknowledge default")
	_, command, _ := strings.Cut(listing, "run:\n  queen ")
	command = strings.TrimSpace(command)
	sh.expect(exitOK, "sink acknowledge default", "orders 2 lake")
	sh.expect(exitFailed, "status", "Sink: default Queues: orders", "`queen "+command+"`")
	sh.expect(exitFailed, "sink acknowledge default --through 2000-01-01T00:00:00.000000Z",
		"acknowledged 0 lost", "more records have been lost")
	sh.expect(exitOK, command, "acknowledged 2 lost", "no unacknowledged losses")
}

func TestThroughputIsNeverShownAsZero(t *testing.T) {
	for rate, want := range map[float64]string{0: "", 0.000012: "12 B/s", 0.04: "40.0 kB/s", 170: "170 MB/s"} {
		if got := formatThroughput(rate); got != want {
			t.Errorf("%v MB/s is shown as %q, want %q", rate, got, want)
		}
	}
}
