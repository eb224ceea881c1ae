package node

import (
	"strings"
	"testing"

	"queen/internal/testutil/rounds"
)

// noStart overrides the QUEEN_S3_START of healthFixture.sink.
const noStart = "QUEEN_S3_START="

func TestSinkMirrorsEarlierRecordsByDefault(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	f, _ := newHourFixture(t)
	f.restart()
	f.push()
	f.push()

	f.restart(f.sink(noStart, "QUEEN_S3_MAX_WINDOW_MS=600000")...)
	f.push()
	f.call(200, "DELETE", "/api/v1/resources/queues/orders", "") // waits for the sink
	f.expectWindows("orders", "parquet 3")
}

func TestUnsetStartLeavesSkippedRecordsOutOfTheLake(t *testing.T) {
	rounds.Slow(t)
	for name, secret := range map[string]string{
		"the sink has begun": "", "the sink never reached its bucket": "mistyped",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f, _ := newHourFixture(t)
			f.restart()
			f.push()

			settings := f.sink("QUEEN_S3_QUEUES=orders", "QUEEN_S3_START=latest")
			if secret != "" {
				f.restart(append([]string{"QUEEN_S3_SECRET_KEY=" + secret}, settings...)...)
			} else {
				f.restart(settings...)
				f.awaitComplete("orders")
			}
			f.push()

			for _, queues := range []string{"*", "*", "orders,c*"} {
				f.restart(f.sink(noStart, "QUEEN_S3_QUEUES="+queues)...)
				f.awaitComplete("orders")
				f.awaitComplete("clicks")
				f.expectWindows("orders", "parquet 1")
				f.expectWindows("clicks", "parquet 2")
			}
			f.await(pastAllowedLag, "")
		})
	}
}

func TestDefaultSubscriptionModeMovesNoGroup(t *testing.T) {
	t.Parallel()
	f := newHealthFixture(t)
	const pop = "/api/v1/pop/queue/orders?autoAck=true&consumerGroup="
	f.restart("DEFAULT_SUBSCRIPTION_MODE=new")
	f.push()
	f.call(204, "GET", pop+"billing", "")

	f.restart()
	f.push()
	for group, want := range map[string]int{"billing": 1, "audit": 2} {
		if got := strings.Count(f.call(200, "GET", pop+group, ""), `"transactionId"`); got != want {
			t.Errorf("%s got %d messages, want %d", group, got, want)
		}
	}
}
