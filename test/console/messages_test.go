package console

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"queen/stages/typed"
	"queen/test/harness"
)

func TestMessagesHaveTypedColumns(t *testing.T) {
	b := harness.StartBroker(t, t.TempDir(), nil)
	call(t, "POST", b.URL+"/api/v1/configure", "", `{"queue":"orders","options":{"columns":[
		{"name":"order","type":"long"},{"name":"total","type":"double"},{"name":"currency","type":"string"}]}}`, nil)
	pushOrders(t, b)
	const markup = `<img src=x onerror=attacked=1>`
	push(t, b, "orders", `{"order":9007199254740992}`, poison,
		`{"order":-2,"total":"12,50","currency":"`+markup+`\u202e"}`)

	p := openPage(t, b.URL+"/#/messages?queue=orders")
	p.expect("#messages thead", "^Time .UTC. Partition Offset Status order total currency Payload$")
	p.expect("#messages tbody", `^\S+ \S+ cust-1 17 Stored -2 Mismatch `+markup+`\\u\{202e\} .*`+
		` 16 Stored 9007199254740993 42 NULL .* 15 Stored 9007199254740992 NULL NULL .* 1044 44.5 EUR `)
	p.screenshot("typed-columns")
	p.do(chromedp.EmulateViewport(400, 800))
	p.screenshot("typed-columns-400")
	if p.eval(`window.attacked ?? document.querySelector("#messages img")`) != "null" {
		t.Error("a value has become an element")
	}

	// As doubles, the two largest orders would be equal, and would keep their places.
	p.activate("order")
	p.press(kb.Enter)
	p.expect("#messages tbody", `^\S+ \S+ cust-1 17 .* 15 Stored 9007199254740992 .* 16 Stored 9007199254740993 `)

	p.fill("search", `"order": 9007199254740993`+kb.Enter)
	p.expect("#messages footer", "^2 found in 48 messages. The search has reached the end.")
	p.fill("search", markup+kb.Enter)
	p.expect("#messages footer", "^1 found in 48 messages")
	p.waitFor(`window.attacked === undefined`)
}

func TestSearchFindsWhatThePageShows(t *testing.T) {
	const quote, path = `"she said \"hello\""`, `"C:\\temp\\file.txt"`
	b := harness.StartBroker(t, dataDir(t), nil)
	push(t, b, "orders", slices.Repeat([]string{"1"}, 5997)...)
	if _, _, err := b.Do("POST", "/api/v1/push", []byte(`{"items":[{"queue":"orders","payload":2}]}`)); err != nil {
		t.Fatal(err)
	}
	push(t, b, "orders", quote, path)

	p := openPage(t, b.URL+"/#/messages?queue=orders")
	p.activate("2")
	p.expect(".record", "Transaction ID")
	_, rest, _ := strings.Cut(p.text(".record"), "Transaction ID ")
	id := strings.Fields(rest)[0]

	for _, c := range [][2]string{{id, "2"}, {`said "hello"`, quote}, {`C:\temp\file.txt`, path}} {
		p.fill("search", c[0]+kb.Enter)
		p.expect("#messages :is(.payload, footer)", "^"+regexp.QuoteMeta(c[1])+" 1 found in 6,000 messages")
	}
}

func TestEveryTypedColumnIsReadable(t *testing.T) {
	b := harness.StartBroker(t, t.TempDir(), nil)
	p := openPage(t, "about:blank")
	kinds := []struct{ name, kind, value string }{
		{"order_id", "long", "9007199254740993"},
		{"customer_email", "string", `"a.customer.with.a.long.address@example.com"`},
		{"цена", "double", "1234.56"},
		{"placed_at", "timestamptz", `"2026-10-03T06:37:37.501942Z"`},
		{"paid", "boolean", "true"},
	}

	for _, count := range []int{7, typed.MaxColumns} {
		queue := fmt.Sprint("orders-", count)
		var names, columns, fields []string
		for i := range count {
			k := kinds[i%len(kinds)]
			name := fmt.Sprint(k.name, i)
			if i == 20 {
				name += strings.Repeat("w", typed.MaxPathBytes-len(name))
			}
			names = append(names, name)
			columns = append(columns, fmt.Sprintf(`{"name":%q,"type":%q}`, name, k.kind))
			fields = append(fields, fmt.Sprintf("%q:%s", name, k.value))
		}

		call(t, "POST", b.URL+"/api/v1/configure", "",
			fmt.Sprintf(`{"queue":%q,"options":{"columns":[%s]}}`, queue, strings.Join(columns, ",")), nil)
		push(t, b, queue, slices.Repeat([]string{"{" + strings.Join(fields, ",") + "}"}, 3)...)

		for _, width := range []int64{1280, 400} {
			p.do(chromedp.Navigate("about:blank"), chromedp.EmulateViewport(width, 800),
				chromedp.Navigate(b.URL+"/#/messages?queue="+queue))
			p.expect("#messages .payload", `^\{"order_id0"`)

			var seen []string
			for {
				p.screenshot(fmt.Sprintf("typed-%d-%d-from-%d", count, width, len(seen)))
				seen = append(seen, strings.Fields(p.text("th.typed"))...)
				if len(seen) >= count {
					break
				}
				p.activate("Next columns")
				p.expect(".typed-pager", fmt.Sprintf("^Typed columns %d–", len(seen)+1))
			}
			if !slices.Equal(seen, names) {
				t.Errorf("at %d px, the pages have the columns %q", width, seen)
			}
		}
	}
}

func TestQueuePageShowsNotices(t *testing.T) {
	_, env := newLake(t, "orders")
	b := harness.StartBroker(t, t.TempDir(), env.With("QUEEN_S3_FORMAT", "parquet", "QUEEN_S3_AUTO_COLUMNS", "true"))
	payload := `{"hour":5,"<img src=x>":20000000000000000001`
	for i := range typed.MaxColumns {
		payload += fmt.Sprintf(`,"цена%d":1`, i)
	}
	push(t, b, "orders", payload+`,"`+strings.Repeat("w", typed.MaxPathBytes)+`":1}`)

	p := openPage(t, b.URL+"/#/lake?queue=orders")
	p.expect("#column-notices", `Query payload_hour .*<img src=x>"\] is rounded .* цена255 has no room`)
	p.expect("#typed-columns", "1–16 of 256")
	p.screenshot("column-notices")
	p.do(chromedp.EmulateViewport(400, 800))
	p.screenshot("column-notices-400")
}

// A busy browser can get a key at any time after a field has appeared. This test types at the earliest.
func TestFieldKeepsTheFirstKeysAndTheFocus(t *testing.T) {
	b := harness.StartBroker(t, t.TempDir(), nil)
	push(t, b, "orders", "1", "2")
	p := openPage(t, b.URL+"/#/")
	p.expect("#health", ".")

	for _, page := range []struct{ address, loaded string }{
		{address: "#/messages?queue=orders", loaded: "2 messages"},
		{address: "#/queues", loaded: "orders"},
	} {
		p.eval(`((previous) => new MutationObserver((_, observer) => {
			const field = document.getElementById("search");
			if (!field || field === previous) return;
			observer.disconnect();
			field.focus();
			document.execCommand("insertText", false, "ord");
			window.typedAt = %q;
		}).observe(document.body, { childList: true, subtree: true }))(document.getElementById("search"))`, page.address)
		p.eval(`location.assign(%q)`, page.address)
		p.waitFor(`window.typedAt == %q`, page.address)
		p.expect("main", page.loaded)

		p.press("ers")
		if got := p.eval(`document.getElementById("search").value`); got != "orders" {
			t.Errorf("%s: the field has %q, want %q", page.address, got, "orders")
		}
	}
}

func TestSearchFieldFollowsTheAddress(t *testing.T) {
	b := harness.StartBroker(t, t.TempDir(), nil)
	push(t, b, "orders", "1")
	p := openPage(t, b.URL+"/#/queues")
	p.expect("main", "orders")
	p.eval(`document.getElementById("search").focus()`)
	p.press("ord")
	p.waitFor(`location.hash == "#/queues?search=ord"`)

	p.activate("Queues")
	p.waitFor(`document.getElementById("search").value == ""`)
	p.eval(`history.back()`)
	p.waitFor(`document.getElementById("search").value == "ord"`)
}

func TestSearchSaysHowFarItHasLooked(t *testing.T) {
	b := harness.StartBroker(t, t.TempDir(), nil)
	push(t, b, "orders", `{"note":"the oldest needle"}`)
	// Five requests examine only five of these pushes.
	for range 6 {
		push(t, b, "orders", slices.Repeat([]string{"0"}, 100_000)...)
	}
	push(t, b, "orders", `{"note":"the newest needle"}`)

	p := openPage(t, b.URL+"/#/messages?queue=orders")
	const stopped = ` in [\d,]+ messages, back to 20\S+ \S+ UTC. Older messages have not been searched. Search further$`
	p.fill("search", "oldest"+kb.Enter)
	p.expect("#messages footer", "^No match"+stopped)
	p.screenshot("search-no-match-yet")
	p.fill("search", "Needle"+kb.Enter)
	p.expect("#messages footer", "^1 found"+stopped)
	p.do(chromedp.EmulateViewport(400, 800))
	p.screenshot("search-400")

	// A request that fails loses nothing, and can be repeated.
	p.eval(`(window.realFetch = fetch, window.fetch = (url, options) =>
		url.includes("cursor") ? Promise.reject() : realFetch(url, options))`)
	p.activate("Search further")
	p.expect("[role=alert], #messages footer", "^This node does not respond. 1 found"+stopped)
	p.eval(`window.fetch = realFetch`)
	p.press(kb.Enter)
	p.expect("#messages footer", "^2 found in 600,002 messages. The search has reached the end.")
	p.expect("#messages tbody", `cust-1 600001 .*newest needle.* cust-1 0 .*oldest needle`)
}

func TestSearchFindsWhatWasCopiedFromTheIndentedPayload(t *testing.T) {
	payload := `{"lines":[` + strings.Repeat(`{"sku":"a b","tags":[1]},`, 9) + `{}]}`
	b := harness.StartBroker(t, dataDir(t), nil)
	push(t, b, "orders", payload, `{"lines":[]}`)

	p := openPage(t, b.URL+"/#/messages?queue=orders")
	p.activate(payload)
	p.expect(".record pre", "lines")
	p.eval(`getSelection().selectAllChildren(document.querySelector(".record pre"))`)
	p.do(chromedp.KeyEvent("c", chromedp.KeyModifiers(chromedp.ModifierCtrl)))
	p.fill("search", "")
	p.do(chromedp.KeyEvent("v", chromedp.KeyModifiers(chromedp.ModifierCtrl)))
	p.press(kb.Enter)
	p.expect("#messages footer", "^1 found in 2 messages")
}

func TestLongPayloadWithEmojiStaysUsable(t *testing.T) {
	payload := `"` + strings.Repeat("ok 😀👍🏽 é", 60_000) + `"`
	b := harness.StartBroker(t, dataDir(t), nil)
	push(t, b, "orders", payload)

	p := openPage(t, b.URL+"/#/messages?queue=orders")
	p.do(chromedp.EmulateViewport(390, 800))
	p.expect(".payload", "^.ok")
	p.eval(`document.querySelector(".opener").click()`)
	for _, shown := range []string{"50,000", "200,000"} {
		p.expect(".record .actions", shown+" of ")
		p.waitFor(`document.querySelector(".record pre").textContent.isWellFormed()`)
		p.activate("Show more")
	}
	p.waitFor(`document.querySelector(".record pre").textContent == '"' + "ok 😀👍🏽 é".repeat(60000) + '"'`)

	// The time for a layout depends on the machine and its fonts, so the test limits the size of a block.
	p.waitFor(`[...document.querySelector(".record pre").childNodes].every((node) =>
		node.textContent.length < 5000 && getComputedStyle(node).contentVisibility == "auto")`)
	p.screenshot("emoji-390")

	p.eval(`getSelection().selectAllChildren(document.querySelector(".record pre"))`)
	p.do(chromedp.KeyEvent("c", chromedp.KeyModifiers(chromedp.ModifierCtrl)))
	if got := p.clipboard(); got != payload {
		t.Errorf("a copy of the selected text has %d of %d bytes", len(got), len(payload))
	}
}

func TestEscapedTextCanBeRead(t *testing.T) {
	const payload = `{"city": "K\u00f6ln \ud83d\ude00", "stays": "\\u00f6 \u0022 \u202e \ud83d"}`
	b := harness.StartBroker(t, dataDir(t), nil)
	push(t, b, "orders", payload)

	p := openPage(t, b.URL+"/#/messages?queue=orders")
	p.activate(payload)
	p.activate("Show readable text")
	p.expect(".record pre", regexp.QuoteMeta(`{ "city": "Köln 😀", "stays": "\\u00f6 \u0022 \u202e \ud83d" }`))
	if got := p.copied(".record"); !slices.Equal(got, []string{payload}) {
		t.Errorf("the button copies %q", got)
	}
}
