package console

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/golang-jwt/jwt/v5"

	"queen/test/harness"
)

// poison is the payload that the consumer rejects. Parsing and printing it as JSON would change its
// digits and its white space.
const poison = `{"order":9007199254740993, "total":42.00,"lines":[{"sku":"a,\"}b","tags":[]}],"currency":null}`

type message struct {
	PartitionID, TransactionID string
	Data                       json.RawMessage
}

// pop takes messages of the queue "orders" for the group "billing".
func pop(t *testing.T, b *harness.Broker, path string) []message {
	t.Helper()
	var response struct{ Messages []message }
	url := b.URL + "/api/v1/pop/queue/orders" + path + "&consumerGroup=billing&subscriptionMode=all"
	call(t, "GET", url, "", "", &response)
	return response.Messages
}

// pushOrders pushes 45 orders to 3 partitions. Offset 2 of cust-1 is the poison message.
func pushOrders(t *testing.T, b *harness.Broker) {
	t.Helper()
	var items []harness.Item
	for i := range 45 {
		items = append(items, harness.Item{Queue: "orders", Partition: fmt.Sprint("cust-", i%3),
			Payload: fmt.Sprintf(`{"order":%d,"total":%d.50,"currency":"EUR"}`, 1000+i, i)})
	}
	items[7].Payload = poison
	if err := b.Push(items...); err != nil {
		t.Fatal(err)
	}
}

// TestPoisonMessage goes from the overview to a message that its consumer rejected, reads the
// message, replays it, and sees the consumer lag fall. The console is on plain HTTP, as in a
// private network.
func TestPoisonMessage(t *testing.T) {
	for _, width := range []int64{1280, 400} {
		t.Run(fmt.Sprint(width), func(t *testing.T) {
			_, env := newLake(t, "orders")
			b := harness.StartBroker(t, t.TempDir(), env.With("QUEEN_ALLOWED_HOSTS", plainHost))
			pushOrders(t, b)
			pop(t, b, "/partition/cust-1?batch=2&autoAck=true")
			m := pop(t, b, "/partition/cust-1?batch=1")[0]
			call(t, "POST", b.URL+"/api/v1/ack", "", fmt.Sprintf(`{"consumerGroup":"billing","partitionId":%q,
				"transactionId":%q,"status":"dlq","error":"TypeError: currency must be a string, not null"}`,
				m.PartitionID, m.TransactionID), nil)

			p := openPage(t, strings.Replace(b.URL, "127.0.0.1", plainHost, 1))
			p.do(chromedp.EmulateViewport(width, 800))
			screenshot := func(name string) { p.screenshot(fmt.Sprintf("poison-%d-%s", width, name)) }
			p.waitFor("navigator.clipboard === undefined")
			p.expect("#queues tbody", `^orders .* 42 1 .*Mirroring`) // a consumer lag of 42, and 1 dead letter
			screenshot("1-overview")

			p.activate("1")
			p.expect("#dead-letters tbody", `billing cust-1 2 TypeError: currency must be a string, not null`)
			p.activate(poison)
			p.waitFor(`document.querySelector(".record pre")?.textContent == %q`, `{
  "order": 9007199254740993,
  "total": 42.00,
  "lines": [
    {
      "sku": "a,\"}b",
      "tags": []
    }
  ],
  "currency": null
}`)

			p.activate("Copy")
			p.expect(".record", "Copied")
			screenshot("2-dead-letter")
			if got := p.clipboard(); got != poison {
				t.Errorf("the clipboard has %s", got)
			}

			p.activate("Replay…")
			p.waitFor(`document.getElementsByName("allGroups").length == 1`)
			p.eval(`document.getElementsByName("allGroups")[0].focus()`)
			p.press(" ")
			p.expect("dialog", "Every HTTP group of the queue gets the new message")
			p.activate("Cancel")
			p.expect("dialog", "^$")

			p.activate("Replay…")
			p.expect("dialog", "Of the HTTP groups, only billing gets .* Kafka's consumers .* too, .* the lake")
			screenshot("3-confirm")
			p.activate("Replay")
			p.expect(".notice", "^Replayed as offset 15 of partition cust-1. Watch")
			p.expect("#dead-letters", "no dead letters")
			screenshot("4-replayed")

			p.activate("billing")
			p.expect(".tiles", "^Consumer lag 43 ")
			p.expect("#partitions tbody", `^cust-0 15 .* cust-2 15 .* cust-1 13 .* 0 3 16$`)
			screenshot("5-group")

			// The repaired consumer starts.
			if got := pop(t, b, "/partition/cust-1?autoAck=true"); string(got[len(got)-1].Data) != poison {
				t.Errorf("the consumer got %s", got[len(got)-1].Data)
			}
			p.expect(".tiles", "^Consumer lag 30 ")
			pop(t, b, "?partitions=3&autoAck=true")
			p.expect(".tiles", "^Consumer lag 0 ")

			p.activate("cust-1")
			p.expect("#messages tbody", `^\S+ \S+ cust-1 15 Passed \{"order":9007199254740993, "total":42.00,`)
			p.activate("Lake")
			p.expect("#windows tbody", "Window 1")
			screenshot("6-queue")

			p.activate("Window 1")
			p.expect("#records tbody", `"order":1000`)
			p.waitFor(`document.querySelector(".payload").getBoundingClientRect().bottom < innerHeight`)
			p.waitFor("document.documentElement.scrollHeight < 2000")
			screenshot("7-window")
		})
	}
}

func TestBrowseAndSeek(t *testing.T) {
	b := harness.StartBroker(t, t.TempDir(), nil)
	pushOrders(t, b)
	pop(t, b, "/partition/cust-1?batch=4&autoAck=true")
	p := openPage(t, b.URL+"/#/queue?queue=orders")
	p.do(chromedp.EmulateViewport(400, 800))

	p.activate("Messages")
	p.expect("#messages footer", `^25 messages\. Show older`)
	p.expect("#messages tbody", `^\S+ \S+ cust-2 14 .* cust-1 5 Pending \S+$`)

	// The first page ends in the middle of a push, whose messages all have the same timestamp.
	p.activate("Show older")
	p.expect("#messages footer", "^45 messages. This is the end")
	p.expect("#messages tbody", ` cust-1 5 Pending \S+ \S+ \S+ cust-1 4 .* cust-0 0 Pending \S+$`)

	p.activate("Show oldest first")
	p.expect("#messages tbody", `^\S+ \S+ cust-0 0 `)
	p.activate("Show newest first")
	p.expect("#messages tbody", `^\S+ \S+ cust-2 14 `)

	// A group that waits at offset 0 links to that offset, and not to the newest message.
	p.do(chromedp.Navigate(b.URL + "/#/group?queue=orders&group=billing"))
	p.activate("cust-2")
	p.expect("#messages tbody", `^\S+ \S+ cust-2 0 `)
	p.fill("partition", "cust-1")
	p.fill("offset", "3"+kb.Enter)
	p.expect("#messages tbody", `^\S+ \S+ cust-1 3 Passed \S+ \S+ \S+ cust-1 4 Pending`)

	p.activate("Offset")
	p.expect("#messages tbody", `^\S+ \S+ cust-1 14 `)
	p.activate(`{"order":1043,"total":43.50,"currency":"EUR"}`)
	p.expect(".record", "Waiting for billing")
	p.screenshot("messages-400")
	p.do(chromedp.EmulateViewport(1280, 720))
	p.screenshot("messages")

	p.fill("from", "2999-01-01 06:00"+kb.Enter)
	p.expect("#messages", "no such message")
	p.fill("from", "yesterday"+kb.Enter)
	p.expect("#messages", `"yesterday", but must be a time`)

	p.activate("Consumers")
	p.activate("billing")
	p.fill("to", "2999-01-01"+kb.Enter)
	p.expect("[role=alert]", "in the future")

	p.fill("to", "end"+kb.Enter)
	p.expect("dialog", "Partition All To The end Skipped up to 41 messages Repeated 0 messages")
	p.screenshot("seek")
	p.activate("Cancel")

	p.fill("partition", ".."+kb.Enter) // in a path, ".." would select the whole queue
	p.expect("[role=alert]", "cannot send the name")
	p.fill("partition", "cust-1")
	p.fill("to", "1h"+kb.Enter)
	p.expect("dialog", "Partition cust-1 .* Skipped 0 messages Repeated up to 4 messages")
	p.activate("Move the group")
	p.expect(".notice", "gets up to 4 messages again")
	// All 45 messages are waiting, which shows that the cancelled seek has skipped nothing.
	p.expect(".tiles", "^Consumer lag 45 ")
}

func TestRemovedTime(t *testing.T) {
	_, env := newLake(t, "orders")
	b := harness.StartBroker(t, t.TempDir(), env)
	pushOrders(t, b)
	pop(t, b, "?batch=1&autoAck=true")

	harness.RunCommand(t, "queue", "configure", "orders", "retentionEnabled=true", "retentionSeconds=1",
		"--broker", b.URL)
	harness.Eventually(t, patience, func() (bool, string) {
		_, body, err := b.Do("POST", "/api/v1/partitions/changed", []byte(`{"entries":[{"queue":"orders"}]}`))
		return strings.Contains(string(body), "removedBefore"), fmt.Sprint(string(body), err)
	})

	p := openPage(t, b.URL+"/#/messages?queue=orders&from=30d")
	p.expect("#removed", "^Retention has removed the messages before 20")
	push(t, b, "orders", "1")
	p.do(chromedp.Navigate(b.URL + "/#/messages?queue=orders&partition=cust-1&offset=0"))
	p.expect("#removed", "and with them the offsets below 1[56] of this partition") // 16 once the new one has expired
	p.screenshot("messages-removed")

	p.do(chromedp.Navigate(b.URL + "/#/messages?queue=orders&search=EUR"))
	p.expect("#removed, #messages footer", "^Retention has removed .* UTC. No match in")

	p.activate("Consumers")
	p.activate("billing")
	p.fill("to", "30d"+kb.Enter)
	const warning = "Retention has removed the records before 20.* queen lake replay s3://.* " +
		"--into orders-restored --broker"
	p.expect("dialog", warning)
	p.screenshot("seek-removed")
	p.activate("Move the group")
	p.expect(".notice + .card", warning)
}

func TestActionsNeedTheRoleOfTheirRoute(t *testing.T) {
	const secret = "a-secret-of-at-least-thirty-two-bytes"
	dir := t.TempDir()
	b := harness.StartBroker(t, dir, nil)
	pushOrders(t, b)
	pop(t, b, "?batch=1")
	b.Kill()
	b = harness.StartBroker(t, dir, harness.Env{"JWT_ENABLED": "true", "JWT_SECRET": secret})
	claims := jwt.MapClaims{"role": "read-only"}
	token, _ := jwt.NewWithClaims(jwt.SigningMethodHS256, claims).SignedString([]byte(secret))

	p := openPage(t, b.URL+"/#/group?queue=orders&group=billing")
	p.waitFor(`document.activeElement.id == "token"`)
	p.press(token + kb.Enter)
	p.fill("to", "end"+kb.Enter)
	p.expect("[role=alert]", "^Nothing was changed: this action needs read-write access")
	p.screenshot("forbidden")
	p.activate("docs/security.md#roles")
	p.expect(":target", "^Roles$")
}

func TestHangingBucketLinksToWhatToDo(t *testing.T) {
	gateway, env := newLake(t, "orders")
	proxy := harness.StartProxy(t, gateway.URL)
	proxy.SetFault(func(_ http.ResponseWriter, r *http.Request, _ http.Handler) { <-r.Context().Done() })
	b := harness.StartBroker(t, t.TempDir(), env.With("QUEEN_S3_ENDPOINT", proxy.URL))
	push(t, b, "orders", "1")
	p := openPage(t, b.URL)
	expectProblem(p, b, "The bucket is unreachable", "Make sure that the store is running")
	p.screenshot("bucket-hangs")
	p.activate("docs/reference/status.md#bucket-unreachable")
	p.expect(":target, :target ~ table", "^Bucket unreachable .*it accepts connections, but hangs")
	p.screenshot("troubleshoot")
	p.do(chromedp.EmulateViewport(400, 800))
	p.screenshot("troubleshoot-400")
}

func TestLargeQueue(t *testing.T) {
	b := harness.StartBroker(t, t.TempDir(), nil)
	var items []harness.Item
	for i := range 100_000 {
		items = append(items, harness.Item{Queue: "orders", Partition: fmt.Sprintf("order-%06d", i), Payload: "1"})
	}
	if err := b.Push(items...); err != nil {
		t.Fatal(err)
	}
	large := "[" + strings.Repeat("1.10,", 200_000) + "0]" // 1 MB
	for range 10 {
		push(t, b, "orders", large)
	}
	pop(t, b, "?batch=1")

	p := openPage(t, b.URL+"/#/group?queue=orders&group=billing")
	p.expect("#partitions footer", "^1–25 of 100,001")
	p.expect("#partitions tbody", "^cust-1 10 ")
	p.activate("Partition")
	p.expect("[aria-sort=ascending]", "Partition")
	p.press(kb.Enter)
	p.expect("#partitions tbody a", "^order-099999 ")
	p.activate("Next")
	p.expect("#partitions tbody a", "^order-099974 ")
	p.screenshot("many-partitions")

	p.do(chromedp.Navigate(b.URL + "/#/messages?queue=orders"))
	p.expect("#messages tbody a", `^(cust-1 ){10}order-099999 `)
	p.activate(large[:500])
	p.expect(".record .actions", "50,000 of 1,000,003 characters")
	p.screenshot("large-payload")
	p.activate("Copy")
	p.expect(".record button", "Copied")
	if got := p.clipboard(); got != large {
		t.Errorf("the clipboard has %d bytes: %.50s", len(got), got)
	}

	// The console stops reading a page after a few large dead letters, and continues on the next page.
	for range 10 {
		m := pop(t, b, "/partition/cust-1?batch=1")[0]
		call(t, "POST", b.URL+"/api/v1/ack", "", fmt.Sprintf(
			`{"consumerGroup":"billing","partitionId":%q,"transactionId":%q,"status":"dlq"}`,
			m.PartitionID, m.TransactionID), nil)
	}
	p.activate("Dead letters")
	p.expect("#dead-letters footer", `^1–[3-5]\.`)
	next := p.eval(`document.querySelectorAll(".payload").length + 1`)
	p.activate("Next")
	p.expect("#dead-letters footer", "^"+next+"–")
}

func TestTimeAxisHasSeveralLabels(t *testing.T) {
	b := harness.StartBroker(t, t.TempDir(), nil)
	push(t, b, "orders", "1")
	p := openPage(t, b.URL)
	p.expect("#queues tbody", "orders")

	// Replace the history with a fake history that is window.minutes long, and record the labels
	// that the chart draws.
	p.eval(`(() => {
		const { fetch } = window, canvas = CanvasRenderingContext2D.prototype, { fillText } = canvas;
		canvas.fillText = function (text, ...rest) { window.labels?.add(text); fillText.call(this, text, ...rest); };
		window.fetch = async (url, options) => {
			if (!url.includes("history")) return fetch(url, options);
			const series = { times: [minutes * 3600 + 1, minutes * 3660 + 1], values: [1, 2] };
			return Response.json({ pushed: series, consumed: series, fetchConcurrency: series, lag: [] });
		};
		window.minutes = 1;
	})()`)

	for _, width := range []int64{1280, 400} {
		p.do(chromedp.EmulateViewport(width, 800))
		// A history of 6 minutes begins at 06:00, and so on. That tells its labels from the labels
		// of the other histories.
		for _, minutes := range []int{1, 6, 10} {
			p.eval("window.minutes = %d, window.labels = new Set()", minutes)
			p.waitFor(`[...labels].filter((label) => label.startsWith("%02d:")).length >= 3`, minutes)
		}
	}
	p.screenshot("time-axis")
}
