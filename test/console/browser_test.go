package console

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"queen/test/harness"
)

// patience is how long a test waits for a condition to become true.
const patience = 90 * time.Second

// plainHost is a name for 127.0.0.1 that the browser does not treat as a secure origin.
const plainHost = "queen.test"

// page is a tab in a browser of its own. An exception or a violation of the content security policy
// fails the test.
type page struct {
	t   *testing.T
	ctx context.Context
}

func openPage(t *testing.T, url string) *page {
	t.Helper()
	path, err := exec.LookPath("chromium")
	if err != nil {
		t.Fatalf("install Chromium: %v", err)
	}

	options := append(chromedp.DefaultExecAllocatorOptions[:], chromedp.ExecPath(path), chromedp.DisableGPU,
		chromedp.StartTimeout(patience), chromedp.Flag("disable-component-update", true),
		// No name but plainHost resolves, so the console must work without the internet.
		chromedp.Flag("host-resolver-rules",
			"MAP "+plainHost+" 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"))
	if os.Geteuid() == 0 {
		options = append(options, chromedp.NoSandbox)
	}

	ctx, closeBrowser := chromedp.NewExecAllocator(context.Background(), options...)
	ctx, closeTab := chromedp.NewContext(ctx)
	messages := chromedp.Console(ctx)
	var reading sync.WaitGroup
	reading.Go(func() {
		for m, err := range messages {
			// Ignore errors of API requests, because some tests make requests fail on purpose.
			if err == nil && (m.IsException() || (m.Type == "error" && !strings.Contains(m.URL, "/api/v1/"))) {
				t.Errorf("the browser logged: %v (%s:%d)", m, m.URL, m.Line+1)
			}
		}
	})

	t.Cleanup(func() {
		closeTab()
		closeBrowser()
		reading.Wait()
	})

	p := &page{t: t, ctx: ctx}
	p.do(chromedp.EmulateViewport(1280, 720), chromedp.Navigate(url))
	return p
}

func (p *page) do(steps ...chromedp.Action[chromedp.Void]) {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(p.ctx, patience)
	defer cancel()
	if err := chromedp.Do(ctx, steps...); err != nil {
		p.t.Fatal(err)
	}
}

// eval returns the value of a JavaScript expression as text.
func (p *page) eval(format string, args ...any) string {
	p.t.Helper()
	value, err := chromedp.Run(p.ctx, chromedp.Evaluate[string]("String("+fmt.Sprintf(format, args...)+")"))
	if err != nil {
		p.t.Fatal(err)
	}
	return value
}

// text returns the visible text of all elements that match a selector, with single spaces.
func (p *page) text(selector string) string {
	p.t.Helper()
	text := p.eval(`[...document.querySelectorAll(%q)].map((e) => e.innerText).join(" ")`, selector)
	return strings.Join(strings.Fields(text), " ")
}

// expect waits until the text of a selector matches a regular expression.
func (p *page) expect(selector, pattern string) {
	p.t.Helper()
	re := regexp.MustCompile(pattern)
	harness.Eventually(p.t, patience, func() (bool, string) {
		if re.MatchString(p.text(selector)) {
			return true, ""
		}
		return false, fmt.Sprintf("%s does not match %q on this page: %.3000s", selector, pattern, p.text("body"))
	})
}

// waitFor waits until a JavaScript expression is true.
func (p *page) waitFor(format string, args ...any) {
	p.t.Helper()
	harness.Eventually(p.t, patience, func() (bool, string) {
		return p.eval(format, args...) == "true", fmt.Sprintf(format, args...)
	})
}

// expectLine waits until a chart has drawn a line. It looks for coloured pixels, because the grid
// and the labels are grey.
func (p *page) expectLine(card string) {
	p.t.Helper()
	p.waitFor(`[...document.querySelectorAll("%s canvas")].some((c) => c.width > 0 && c.getContext("2d")
		.getImageData(0, 0, c.width, c.height).data
		.some((v, i, d) => i %% 4 == 3 && v > 200 && Math.abs(d[i - 3] - d[i - 1]) > 80))`, card)
}

// press types keys into the element that has the focus.
func (p *page) press(keys string) {
	p.t.Helper()
	p.do(chromedp.KeyEvent(keys))
}

// activate presses Tab until the link or button with this text has the focus, and then presses
// Enter. The tests never use a mouse.
func (p *page) activate(text string) {
	p.t.Helper()
	p.expect("a, button", regexp.QuoteMeta(text))
	for range 200 {
		p.press(kb.Tab)
		if p.eval("document.activeElement.innerText") == text {
			p.press(kb.Enter)
			return
		}
	}
	p.t.Fatalf("the tab key does not reach %q", text)
}

// fill replaces the text of the field with this name.
func (p *page) fill(name, keys string) {
	p.t.Helper()
	p.waitFor(`document.getElementsByName(%q).length == 1`, name)
	p.eval(`((field) => { field.focus(); field.select(); })(document.getElementsByName(%q)[0])`, name)
	p.press(keys)
}

// clipboard returns the text that pasting would insert.
func (p *page) clipboard() string {
	p.t.Helper()
	p.eval(`window.pasted = null,
		document.addEventListener("paste", (e) => (window.pasted = e.clipboardData.getData("text")), { once: true })`)
	p.do(chromedp.KeyEvent("v", chromedp.KeyModifiers(chromedp.ModifierCtrl)))
	p.waitFor("pasted !== null")
	return p.eval("pasted")
}

// copied returns what the Copy buttons within a selector copy. A page shows invisible characters as escapes.
func (p *page) copied(selector string) (texts []string) {
	p.t.Helper()
	list := p.eval(`(() => {
		const texts = [];
		navigator.clipboard.writeText = async (text) => texts.push(text);
		document.querySelectorAll(%q).forEach((button) => button.click());
		return JSON.stringify(texts);
	})()`, selector+" .code button")
	if err := json.Unmarshal([]byte(list), &texts); err != nil {
		p.t.Fatalf("the buttons copy %s: %v", list, err)
	}
	return texts
}

// layoutFaults is a JavaScript expression that lists what is wrong with the layout: something that
// scrolls sideways or spills out of its box, a title or a row's name that is cut off, or a table that
// has collapsed on a desktop screen.
const layoutFaults = `[
	...[document.documentElement, ...document.querySelectorAll(
		".table, .card, .tiles > div, .problem, dialog, td, :is(h1, dialog, td.wide) .name")]
		.filter((e) => !e.closest(".doc table") && e.scrollWidth > e.clientWidth)
		.map((e) => "overflows: " + e.innerText.slice(0, 200)),
	...[...document.querySelectorAll(".table td")]
		.filter((e) => innerWidth >= 1280 && getComputedStyle(e).display != "table-cell")
		.map((e) => "is not in a column: " + e.innerText.slice(0, 200)),
].slice(0, 3).join("; ")`

// screenshot checks the layout. It saves a picture if SCREENSHOTS is set.
func (p *page) screenshot(name string) {
	p.t.Helper()
	harness.Eventually(p.t, patience, func() (bool, string) {
		faults := p.eval("%s", layoutFaults)
		return faults == "", name + ": " + faults
	})
	if bad := regexp.MustCompile(`NaN|undefined|\[object|Infinity`).FindString(p.text("body")); bad != "" {
		p.t.Errorf("%s: the page shows %s", name, bad)
	}

	dir := os.Getenv("SCREENSHOTS")
	if dir == "" {
		return
	}
	png, err := chromedp.Run(p.ctx, chromedp.FullScreenshot(100))
	if err == nil {
		err = os.WriteFile(filepath.Join(dir, name+".png"), png, 0o644)
	}
	if err != nil {
		p.t.Fatal(err)
	}
}
