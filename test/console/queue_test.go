package console

import (
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"queen/test/harness"
)

// openOrders opens a page of a broker that has the queue of pushOrders.
func openOrders(t *testing.T, env harness.Env, address string) (*harness.Broker, *page) {
	b := harness.StartBroker(t, dataDir(t), env)
	pushOrders(t, b)
	return b, openPage(t, b.URL+"/#/"+address)
}

func TestQueueHasTabs(t *testing.T) {
	_, env := newLake(t, "orders")
	_, p := openOrders(t, env, "queue?queue=orders")
	p.do(chromedp.EmulateViewport(1280, 800))
	p.expect("#latest .payload", `^\{"order":1044\S+( \S+){4}$`)
	p.waitFor("document.documentElement.scrollHeight <= innerHeight")

	for _, tab := range [][2]string{
		{"Messages", "Stored messages"}, {"Consumers", "Consumer groups"}, {"Lake", "Sink"}, {"Settings", "Storage"},
	} {
		p.activate(tab[0])
		p.expect(".tabs [aria-current]:focus", tab[0])
		p.do(chromedp.Reload())
		p.expect("h2", "^"+tab[1])
	}
}

func TestSettingsHaveOnlyChangedOptions(t *testing.T) {
	b, p := openOrders(t, nil, "settings?queue=orders")
	harness.RunCommand(t, "queue", "configure", "orders", "leaseTime=7", "--broker", b.URL)
	p.expect("#options tbody", "^leaseTime 7 300$")
}

func TestSettingsAlwaysHaveRetentionHistoryAndMirroring(t *testing.T) {
	_, env := newLake(t, "orders")
	b, p := openOrders(t, env, "settings?queue=orders")
	p.expect("#storage", `Retention Off: .* History Off: .* Mirroring To s3://lake/\S+, as JSONL, .* up to 1 s\.$`)
	p.screenshot("settings")

	configure := func(options string) {
		call(t, "POST", b.URL+"/api/v1/configure", "", `{"queue":"orders","options":{`+options+`}}`, nil)
	}
	configure(`"retentionEnabled":true,"retentionSeconds":3600,"retentionBytes":5000000000,"sinkHistoryDays":365,` +
		`"sinkFormat":"parquet","sinkMaxWindowMs":60000`)
	p.expect("#storage", `older than 1 h, .* above 5.0 GB .* History .* 365 days .* as Parquet, .* up to 1 min\.$`)
	p.expect("#storage", `of log\. Keeps every record until it is in the lake\. History`)
	p.do(chromedp.EmulateViewport(390, 800))
	p.screenshot("settings-narrow")

	configure(`"sinkEnabled":false`)
	p.expect("#storage", `Keeps every record until it is in the lake\. .* Mirroring Paused\.$`)
	configure(`"sinkEnabled":true,"retentionSinkHoldMaxSeconds":7200`)
	p.expect("#storage", `Waits for the sink until a record is 2 h old\.`)

	configure(`"retentionEnabled":false,"sinkEnabled":false`)
	p.expect("#storage", `Retention Off: .* Mirroring Paused\.$`)
}

func TestPausedQueueSaysHowManyRecordsWait(t *testing.T) {
	_, env := newLake(t, "*")
	b, p := openOrders(t, env, "")
	push(t, b, "payments", "1")
	push(t, b, "refunds", "1")
	p.expect(".tiles", `Lake lag \S+ s at most$`)

	harness.RunCommand(t, "queue", "configure", "orders", "sinkEnabled=false", "--broker", b.URL)
	push(t, b, "orders", "1")
	p.expect(".tiles", `Lake lag \S+ s at most; includes 1 paused queue$`)
	p.expect("[data-cause=queue_paused]", `records? waits? .*orders sinkEnabled=true.* --queue orders --abandon`)
	p.screenshot("paused-queue")

	p = openPage(t, b.URL+"/#/lake?queue=orders")
	p.expect("#mirror", `State paused Waiting \d+ records? `)
	broker := " --broker " + regexp.QuoteMeta(b.URL)
	p.expect("[data-cause=queue_paused] code", `orders sinkEnabled=true`+broker+` .* --abandon`+broker+"$")
	p.screenshot("paused-queue-lake")
}

func TestNamesKeepJoinersButNotChangesOfDirection(t *testing.T) {
	const persian, emoji = "نامه\u200cها", "👩\u200d💻"
	b := harness.StartBroker(t, dataDir(t), nil)
	for _, name := range []string{"a" + persian, "b" + emoji, "c\u202e\u2067\u200f\u061c\u200b"} {
		push(t, b, name, "1")
	}
	openPage(t, b.URL).expect("#queues tbody a",
		regexp.QuoteMeta("a"+persian+" b"+emoji+` c\u{202e}\u{2067}\u{200f}\u{61c}\u{200b}`))
}

func TestOnlyTheSortedColumnHasAnArrow(t *testing.T) {
	const arrows = `[...document.querySelectorAll("th button")]
		.filter((e) => getComputedStyle(e, "::after").content != "none").map((e) => e.innerText).join() == %q`
	_, p := openOrders(t, nil, "messages?queue=orders")
	p.expect("th:not(:has(button))", "^Payload$")
	p.activate("Offset")
	p.waitFor(arrows, "Offset")

	p.activate("Queues")
	p.expect("#queues tbody", "^orders")
	p.expect("th button", "^$") // one row has no order
}

func TestFollow(t *testing.T) {
	b, p := openOrders(t, nil, "messages?queue=orders")
	p.activate("Follow live")
	p.expect("#live", "^Pause Live$")
	push(t, b, "orders", slices.Repeat([]string{"1"}, 60)...) // three pages with one timestamp
	p.expect(".payload", `^(1 ){60}\{"order":1044`)
	push(t, b, "orders", slices.Repeat([]string{"2"}, 60)...)
	p.expect("#live, .payload", `^Pause Live( 2){60}( 1){40}$`)

	// Opening a message pauses. The overview is polled more slowly, so it serves as a clock.
	p.activate("2")
	p.expect("#live", "^Resume Paused$")
	push(t, b, "orders", `"skipped"`)
	push(t, b, "orders", slices.Repeat([]string{"3"}, 100)...)
	p.eval("performance.clearResourceTimings()")
	p.waitFor(`performance.getEntriesByType("resource").filter((e) => e.name.includes("overview")).length > 1`)
	p.expect(".payload", "^2 ")

	p.eval(`document.querySelector("main").focus()`)
	p.activate("Resume")
	p.expect("#live, .payload", `has skipped messages. Show that period( 3){100}$`)
	p.screenshot("follow")
	p.activate("Show that period")
	p.expect(".payload", `^"skipped" 3 `)

	p.fill("search", "needle"+kb.Enter)
	p.activate("Follow live")
	p.expect("#messages", "Waiting for a match")
	for i, want := range []string{`"needle0"`, `"needle1" "needle0"`} {
		push(t, b, "orders", append(slices.Repeat([]string{"4"}, 200), fmt.Sprintf(`"needle%d"`, i))...)
		p.expect("#live, .payload", "^Pause Live "+want+"$")
	}

	call(t, "DELETE", b.URL+"/api/v1/resources/queues/orders?wait=false", "", "", nil)
	push(t, b, "orders", `"needle2"`)
	p.expect(".payload", `^"needle2"$`)

	p.activate("Consumers")
	p.expect("#groups", "No group")
}

func TestLongListOfGroupsSaysThatItIsCut(t *testing.T) {
	b, p := openOrders(t, nil, "queues")
	pop(t, b, "?batch=1")
	p.eval(`(window.realFetch = fetch, window.fetch = async (url, options) => {
		const response = await realFetch(url, options);
		if (!url.endsWith("consumer-groups")) return response;
		const [group] = await response.json();
		return Response.json(Array.from({ length: 20000 }, (_, i) => ({ ...group, name: ',{"name":' + i })));
	})`)

	p.activate("Groups")
	p.expect("#groups", `Only the first \d,\d+ groups .* 1–25 of \d,`)
}

func TestQueueShowsTheLargestLag(t *testing.T) {
	b := harness.StartBroker(t, dataDir(t), nil)
	if err := b.Push(harness.Item{Queue: "orders", Partition: "old", Payload: "0"}); err != nil {
		t.Fatal(err)
	}
	push(t, b, "orders", slices.Repeat([]string{"1"}, 300)...)
	pop(t, b, "/partition/old?autoAck=true")
	call(t, "GET", b.URL+"/api/v1/pop/queue/orders/partition/cust-1?consumerGroup=audit&subscriptionMode=all"+
		"&batch=300&autoAck=true", "", "", nil)

	p := openPage(t, b.URL+"/#/queue?queue=orders")
	p.expect(".tiles", "Consumer lag 300 ")
	p.activate("300")
	p.expect("h1", "^Group billing$")
	p.activate("Queues")
	p.expect("#queues tbody", "^orders .* 301 .* 300 0 ")

	expectStatus(t, b, 0, `orders .* 301 .* 300 +0 `)
	_, list := harness.RunCommand(t, "queue", "list", "--broker", b.URL)
	if !regexp.MustCompile(`orders +2 +301 +300 `).MatchString(list) {
		t.Errorf("queen queue list:\n%s", list)
	}
}

func TestExcludedQueueIsNeitherPausedNorInALake(t *testing.T) {
	_, env := newLake(t, "*")
	b := harness.StartBroker(t, dataDir(t), env)
	push(t, b, "orders", "1")
	b.WaitWindows(t, "orders", 1, patience)
	call(t, "POST", b.URL+"/api/v1/configure", "", `{"queue":"private","options":{"sinkEnabled":false}}`, nil)
	push(t, b, "private", "1")
	call(t, "POST", b.URL+"/api/v1/configure", "", `{"queue":"orders","options":{"sinkEnabled":false}}`, nil)

	p := openPage(t, b.URL)
	p.expect("#queues tbody", `^orders .* Paused .*private .* Not mirrored –$`)
	p.expect(".tiles", "includes 1 paused queue$")
	p.screenshot("excluded-queue")
	expectStatus(t, b, 0, `private .* not mirrored`)

	p.activate("private")
	p.activate("Lake")
	p.expect("main .card", `^Sink No sink mirrors this queue\.$`)
	p.activate("Settings")
	p.expect("#storage", "Mirroring Off: no sink mirrors this queue")
}

func TestLakeTabLeadsToTheRecordsOfBothFormats(t *testing.T) {
	const queue = "-it's $HOME"
	gateway, env := newLake(t, "*")
	b := harness.StartBroker(t, dataDir(t), env)
	p := openPage(t, b.URL+"/#/lake?queue="+url.QueryEscape(queue))

	total := 0
	for i, c := range []struct {
		format string
		pushed int
	}{{"jsonl", 63}, {"parquet", 5}, {"jsonl", 2}} {
		call(t, "POST", b.URL+"/api/v1/configure", "",
			fmt.Sprintf(`{"queue":%q,"options":{"sinkFormat":%q}}`, queue, c.format), nil)
		push(t, b, queue, slices.Repeat([]string{`{"n":1}`}, c.pushed)...)
		b.WaitWindows(t, queue, int64(i+1), patience)

		total += c.pushed
		if count, rows := followQuerySteps(p, gateway); count != total || len(rows) != 10 {
			t.Errorf("after a window in %s: the count is %d of %d, with %d rows", c.format, count, total, len(rows))
		}
	}

	p.screenshot("sql")
	p.do(chromedp.EmulateViewport(390, 800))
	p.screenshot("sql-390")
}

func TestTypedColumnsExplainTheirCountsOfMismatches(t *testing.T) {
	_, env := newLake(t, "*")
	b := harness.StartBroker(t, dataDir(t), env.With("QUEEN_S3_FORMAT", "parquet"))
	call(t, "POST", b.URL+"/api/v1/configure", "", `{"queue":"orders","options":{"columns":[
		{"name":"n","type":"long"}, {"name":"s","type":"string","path":["n"]},
		{"name":"narrow","type":"decimal(2,0)","path":["n"]}, {"name":"wide","type":"decimal(4,0)","path":["n"]}]}}`,
		nil)
	push(t, b, "orders", `{"n":1}`, `{"n":100}`, `{"n":10000}`, `{"n":"n/a"}`) // the string accepts all four

	const rule = "decimal or date column counts (it|such a value) unless another decimal or date column accepts it. " +
		"Other columns count it only if no column accepts it"
	p := openPage(t, b.URL+"/#/lake?queue=orders")
	p.expect("#typed-columns", `n long n .* 0 s string n .* 0 narrow .* 2 wide .* 2 A mismatch .*`+rule)

	_, help := harness.RunCommand(t, "queue", "columns", "list", "--help")
	if !regexp.MustCompile(rule).MatchString(strings.Join(strings.Fields(help), " ")) {
		t.Errorf("the help has another rule:\n%s", help)
	}
}

func TestWindowOfAFillReportsNoLoss(t *testing.T) {
	_, env := newLake(t, "*")
	b := harness.StartBroker(t, dataDir(t),
		env.With("QUEEN_S3_FORMAT", "parquet", "QUEEN_S3_ICEBERG", "true", "QUEEN_S3_MEMORY_MB", "256"))
	push(t, b, "orders", `{"n":1}`)
	b.WaitWindows(t, "orders", 1, patience)
	call(t, "POST", b.URL+"/api/v1/configure", "",
		`{"queue":"orders","options":{"columns":[{"name":"n","type":"long"}]}}`, nil)
	harness.Eventually(t, patience, func() (bool, string) { // the table follows the window
		status, body, err := b.Do("POST", "/api/v1/sinks/fill", []byte(`{"queue":"orders"}`))
		return status == 200, fmt.Sprint(string(body), err)
	})
	b.WaitWindows(t, "orders", 2, patience)

	p := openPage(t, b.URL+"/#/window?queue=orders&k=2")
	p.expect("#records .empty", `^This window has no records\.$`)
}

func TestSearchOfGroupsBeginsAtTheFirstPage(t *testing.T) {
	b, p := openOrders(t, nil, "")
	for i := range 60 {
		call(t, "GET", fmt.Sprintf("%s/api/v1/pop/queue/orders?subscriptionMode=new&consumerGroup=%c-%02d",
			b.URL, "xy"[i%2], i), "", "", nil)
	}
	p.activate("Groups")
	p.activate("Next")
	p.expect("#groups footer", "^26–50 of 60")

	p.activate("y-01")
	p.expect("h1", "^Group y-01")
	p.eval("history.back()")
	p.expect("#groups footer", "^26–50 of 60")

	p.eval(`document.getElementById("search").focus()`)
	p.press("x")
	p.expect("#groups footer", "^1–25 of 30")
}
