package console

import (
	"fmt"
	"testing"

	"github.com/chromedp/chromedp/kb"

	"queen/test/harness"
)

// failMessage pushes a payload to the queue "orders", where a consumer without a group rejects it.
func failMessage(t *testing.T, b *harness.Broker, payload string) {
	t.Helper()
	push(t, b, "orders", payload)
	var popped struct{ Messages []message }
	call(t, "GET", b.URL+"/api/v1/pop/queue/orders?batch=1", "", "", &popped)
	call(t, "POST", b.URL+"/api/v1/ack", "", fmt.Sprintf(`{"partitionId":%q,"transactionId":%q,"status":"dlq"}`,
		popped.Messages[0].PartitionID, popped.Messages[0].TransactionID), nil)
}

func TestListOfDeadLettersIsEmptyOnlyIfThereAreNone(t *testing.T) {
	b := harness.StartBroker(t, dataDir(t), nil)
	p := openPage(t, b.URL+"/#/dead-letters")
	p.expect("#dead-letters", "There are no dead letters here")
	failMessage(t, b, `"oldest"`)
	p.expect("#dead-letters tbody", `orders \(no group name\) .*"oldest"$`)

	for i := range 25 {
		failMessage(t, b, fmt.Sprint(i))
	}
	p.fill("queue", "ordrs"+kb.Enter)
	p.expect("#dead-letters .empty", `^There is no queue "ordrs"\.$`)
	p.fill("queue", "orders")
	p.fill("group", "nobody"+kb.Enter)
	p.expect("#dead-letters .empty", `^No dead letter matches the filters\.$`)
	p.fill("group", "(no group name)"+kb.Enter)
	p.expect("#dead-letters footer", "^1–25 of 26")

	p.activate("Next")
	p.activate(`"oldest"`)
	p.activate("Replay…")
	p.activate("Replay")
	p.expect(".notice", "^Replayed")
	p.expect("#dead-letters .payload", `^24( \d+){23} 0$`)
}

func TestPagesOfDeadLettersSkipNoRowDuringAReplay(t *testing.T) {
	b := harness.StartBroker(t, dataDir(t), nil)
	for i := range 55 {
		failMessage(t, b, fmt.Sprint(i))
	}
	var newest struct{ Messages []struct{ ID string } }
	call(t, "GET", b.URL+"/api/v1/dlq?limit=6", "", "", &newest)
	p := openPage(t, b.URL+"/#/dead-letters")
	p.expect("#dead-letters .payload", `^54 .* 30$`)

	for page, want := range []string{`^29 .* 5$`, `^4 3 2 1 0$`} {
		for _, letter := range newest.Messages[3*page:][:3] {
			call(t, "POST", b.URL+"/api/v1/dlq/"+letter.ID+"/replay", "", "{}", nil)
		}
		p.activate("Next")
		p.expect("#dead-letters .payload", want)
	}
	p.expect("#dead-letters footer", `^51–55\.`)
	p.activate("Previous")
	p.expect("#dead-letters .payload", `^29 .* 5$`)
}

func TestDeadLettersReloadAfterAReplayWithoutAResponse(t *testing.T) {
	b := harness.StartBroker(t, dataDir(t), nil)
	failMessage(t, b, `"stays"`)
	failMessage(t, b, `"goes"`)
	p := openPage(t, b.URL+"/#/dead-letters")
	p.eval(`(window.realFetch = fetch, window.fetch = async (url, options) => {
		const response = await realFetch(url, options);
		if (url.endsWith("/replay")) throw new TypeError("the response is lost");
		return response;
	})`)

	p.activate(`"goes"`)
	p.activate("Replay…")
	p.activate("Replay")
	p.expect("dialog", "The action may have been carried out")
	p.expect("#dead-letters .payload", `^"stays"$`)
}
