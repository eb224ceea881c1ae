package clients

import (
	"strings"
	"testing"
	"time"

	"queen/test/harness"
)

// earlyConsumer uses a queue before it exists. Its first consume() ends after several empty pops.
const earlyConsumer = `
import asyncio, os
from queen import Queen

async def show(message):
    print("consumed", message["data"]["order"])

async def main():
    async with Queen(os.environ["QUEEN_URL"]) as client:
        def orders():
            return client.queue("orders").group("billing").limit(1).each()

        await orders().timeout_millis(100).idle_millis(500).consume(show)
        try:
            await client.queue("orders").push([{"data": {"order": 1}}])
        except Exception as error:
            print("refused:", error)

        async def consume():
            await orders().timeout_millis(60_000).consume(show)  # longer than the test may take

        consumer = asyncio.create_task(consume())
        await client.queue("orders").create()
        await client.queue("orders").push([{"data": {"order": 2}}])
        await consumer

asyncio.run(main())
`

func TestPythonConsumerSurvivesUntilItsQueueIsCreated(t *testing.T) {
	t.Parallel()
	broker := startFollower(t, harness.Env{"QUEEN_AUTO_CREATE_QUEUES": "false"})
	out := python(t, 45*time.Second, harness.Env{"QUEEN_URL": broker.URL}, "-c", earlyConsumer)
	if !strings.Contains(out, "queen queue create orders") || !strings.Contains(out, "consumed 2") {
		t.Errorf("want the advice, and then the second order:\n%s", out)
	}
}
