package console

import (
	"fmt"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"queen/test/harness"
)

func TestSearchTheDocumentationWithoutAToken(t *testing.T) {
	b := harness.StartBroker(t, dataDir(t), harness.Env{"JWT_ENABLED": "true", "JWT_SECRET": strings.Repeat("s", 32)})
	p := openPage(t, b.URL+"/console/README.html")
	// An expression fails if its page is replaced meanwhile, so wait for the next page.
	enter := func() {
		t.Helper()
		if _, err := chromedp.RunResponse(p.ctx, chromedp.KeyEvent(kb.Enter)); err != nil {
			t.Fatal(err)
		}
	}

	for _, c := range []struct{ query, want string }{
		{query: `"></title><img src=zzz>&amp;`, want: "No section has any"},
		{query: "my retention zzz", want: "No section has all the words.* Operate: Set a retention"},
		{query: strings.Repeat("what is my retention ", 20) + "for", want: "Operate: Set a retention"},
		{query: "subscriptionFrom", want: "subscriptionFrom=<time>"},
		{query: "dead letter", want: `The best 30 of \d+ sections`},
	} {
		p.fill("q", c.query)
		enter()
		p.expect("article", c.want)
		p.waitFor(`document.forms[0].q.value == %q && document.images.length == 1`, c.query)
	}
	p.expect("mark", "^dead letter")
	p.screenshot("docs-search")
	p.do(chromedp.EmulateViewport(390, 800))
	p.screenshot("docs-search-narrow")

	p.eval(`document.querySelector("article a").focus()`)
	enter()
	p.expect(":target", "^Dead letters$")
}

func TestTablesOfTheDocumentationFitTheScreen(t *testing.T) {
	b := harness.StartBroker(t, dataDir(t), nil)
	p := openPage(t, "about:blank")
	for _, name := range []string{
		"reference-settings", "reference-metrics", "reference-queue-options", "reference-status", "kafka", "tenants",
	} {
		p.do(chromedp.Navigate(b.URL + "/console/" + name + ".html"))
		p.expect("td", ".")
		for _, width := range []int64{1280, 941, 390} {
			p.do(chromedp.EmulateViewport(width, 800))
			wide := p.eval(`[...document.querySelectorAll("html, table")].filter((e) => e.scrollWidth > e.clientWidth)
				.map((e) => e.scrollWidth + " px: " + e.innerText.slice(0, 100))`)
			if wide != "" {
				t.Errorf("%s scrolls sideways at %d px: %s", name, width, wide)
			}
			if name == "reference-settings" {
				p.screenshot(fmt.Sprint("docs-settings-", width))
			}
		}
		p.waitFor(`getComputedStyle(document.querySelector("td + td"), "::before").content
			.includes(document.querySelector("th + th").textContent)`)
		p.waitFor(`[...document.querySelectorAll("td")].every((cell) =>
			cell.dataset.label == cell.closest("table").rows[0].cells[cell.cellIndex].textContent)`)
	}
}
