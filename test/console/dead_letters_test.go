package console

import (
	"fmt"
	"strings"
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

// failForBilling makes the group "billing" reject its next message of the queue "orders".
func failForBilling(t *testing.T, b *harness.Broker) {
	t.Helper()
	m := pop(t, b, "?batch=1")[0]
	call(t, "POST", b.URL+"/api/v1/ack", "", fmt.Sprintf(
		`{"consumerGroup":"billing","partitionId":%q,"transactionId":%q,"status":"dlq"}`,
		m.PartitionID, m.TransactionID), nil)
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

func TestNextPageOfDeadLettersFollowsTheCursor(t *testing.T) {
	b := harness.StartBroker(t, dataDir(t), nil)
	for i := range 30 {
		failMessage(t, b, fmt.Sprint(i))
	}
	p := openPage(t, b.URL)
	// The broker leaves out a dead letter that is replayed while the response is written.
	p.eval(`(window.realFetch = fetch, window.fetch = async (url, options) => {
		const response = await realFetch(url, options);
		if (!url.includes("/dlq?")) return response;
		const list = await response.json();
		return Response.json({ ...list, messages: list.messages.filter((m) => m.payload != 20) });
	})`)

	p.activate("Dead letters")
	p.expect("#dead-letters .payload", `^29 .* 21 19 .* 5$`)
	p.activate("Next")
	p.expect("#dead-letters .payload", `^4 3 2 1 0$`)
	p.expect("#dead-letters [aria-disabled=true]", "^Next$")
}

func TestLastPageOfLargeDeadLettersHasNoNextPage(t *testing.T) {
	b := harness.StartBroker(t, dataDir(t), nil)
	for i := range 4 { // a response has each payload twice, so these end where the console stops reading
		failMessage(t, b, fmt.Sprintf(`"%d%s"`, i, strings.Repeat("x", 1_000_000)))
	}
	p := openPage(t, b.URL)
	// One chunk makes the point at which the console stops independent of the network.
	p.eval(`(window.realFetch = fetch, window.fetch = async (url, options) => {
		const response = await realFetch(url, options);
		return new Response(await response.arrayBuffer(), response);
	})`)

	p.activate("Dead letters")
	p.expect("#dead-letters .payload", `^"3x+ "2x+ "1x+$`)
	p.activate("Next")
	p.expect("#dead-letters .payload", `^"0x+$`)
	p.expect("#dead-letters [aria-disabled=true]", "^Next$")
}

func TestErrorsNameTheFieldsOfTheirForm(t *testing.T) {
	const forms = `a time such as 2026-10-03 06:00, or an age such as 90s, 15m, 2h or 7d\.$`
	b, p := openOrders(t, nil, "")
	failForBilling(t, b)

	p.eval(`location.hash = "/group?queue=orders&group=billing"`)
	for _, text := range []string{"start", "2 h"} {
		p.fill("to", text+kb.Enter)
		p.expect("[role=alert]", `^"To" is "`+text+`", but must be "end", `+forms)
	}
	p.eval(`location.hash = "/messages?queue=orders&from=start"`)
	p.expect("#messages .empty", `^"From" is "start", but must be `+forms)
	p.eval(`location.hash = "/dead-letters?to=2+h"`)
	p.expect("#dead-letters .empty", `^"Before" is "2 h", but must be `+forms)

	p.eval(`location.hash = "/dead-letters"`)
	p.expect("#dead-letters .payload", "order")
	p.activate(p.text("#dead-letters .payload"))
	p.activate("Replay…")
	call(t, "DELETE", b.URL+"/api/v1/consumer-groups/billing", "", "", nil)
	p.activate("Replay")
	p.expect("dialog [role=alert]", `no longer has this group\..* or select "Deliver to all HTTP groups"\.$`)
	p.eval(`document.getElementsByName("allGroups")[0].click()`)
	p.activate("Replay")
	p.expect(".notice", "^Replayed")
	p.activate("the queue's groups") // and not the deleted group
	p.waitFor(`location.hash.startsWith("#/consumers?queue=")`)
}

func TestMessageLeadsToItsDeadLetter(t *testing.T) {
	b := harness.StartBroker(t, dataDir(t), nil)
	failMessage(t, b, `"first"`)
	failMessage(t, b, `"second"`)
	pop(t, b, "?batch=2&autoAck=true")

	p := openPage(t, b.URL+"/#/messages?queue=orders&order=oldest")
	p.expect(`[data-label="Status"]`, "^Dead letter Dead letter$")
	p.activate(`"first"`)
	p.expect(".record", `Dead letter of \(no group name\) Passed by billing$`)
	p.screenshot("message-dead-letter")
	p.activate("(no group name)")
	p.expect("#dead-letters .payload", `^"first"$`)
	p.screenshot("one-dead-letter")
}

func TestBackButtonReturnsToThePageOfDeadLetters(t *testing.T) {
	b := harness.StartBroker(t, dataDir(t), nil)
	for i := range 55 {
		failMessage(t, b, fmt.Sprint(i))
	}
	p := openPage(t, b.URL+"/#/dead-letters")
	for _, rows := range []string{"^26–50", "^51–55"} {
		p.activate("Next")
		p.expect("#dead-letters footer", rows)
	}

	p.activate("4")
	p.expect("#messages tbody", "cust-1 4 Dead letter")
	p.eval("history.back()")
	p.expect("#dead-letters footer", "^51–55")
	p.activate("Previous")
	p.expect("#dead-letters footer", "^26–50")
	p.activate("Show")
	p.expect("#dead-letters footer", "^1–25")
}

func TestDeletedGroupOfADeadLetterIsNoLink(t *testing.T) {
	b, p := openOrders(t, nil, "")
	failForBilling(t, b)
	p.activate("Dead letters")
	p.expect(`[data-label="Group"] a`, "^billing$")

	call(t, "DELETE", b.URL+"/api/v1/consumer-groups/billing", "", "", nil)
	p.activate("Show")
	p.expect(`[data-label="Group"]`, `^billing \(deleted\)$`)
	p.expect(`[data-label="Group"] a`, "^$")
}

func TestSeekDoesNotPromiseTheReplaysOfAnotherGroup(t *testing.T) {
	b, p := openOrders(t, nil, "")
	failForBilling(t, b)
	var letters struct{ Messages []struct{ ID string } }
	call(t, "GET", b.URL+"/api/v1/dlq", "", "", &letters)
	call(t, "POST", b.URL+"/api/v1/dlq/"+letters.Messages[0].ID+"/replay", "", `{"groupOnly":true}`, nil)
	call(t, "GET", b.URL+"/api/v1/pop/queue/orders?consumerGroup=shipping&subscriptionMode=all&autoAck=true"+
		"&batch=100&partitions=3", "", "", nil)

	p.eval(`location.hash = "/group?queue=orders&group=shipping"`)
	p.fill("to", "1h"+kb.Enter)
	p.expect("dialog", "Skipped 0 messages Repeated up to 4[56] messages")
	p.activate("Move the group")
	p.expect(".notice", "gets up to 4[56] messages again")
}
