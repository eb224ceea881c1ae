package console

import (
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
