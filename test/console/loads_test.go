package console

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/golang-jwt/jwt/v5"

	"queen/test/harness"
)

// denyReads makes a store refuse to return the objects whose keys contain a text, with a message like
// that of AWS.
func denyReads(proxy *harness.Proxy, keyPart string) {
	deny := harness.Reject(403, "AccessDenied", "User: arn:aws:iam::123456789012:user/queen is not authorized", nil)
	proxy.SetFault(harness.OnlyKeysWith(keyPart, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if r.Method != http.MethodGet {
			next.ServeHTTP(w, r)
			return
		}
		deny(w, r, next)
	}))
}

func TestEveryFailedLoadShowsItsErrorAndRecovers(t *testing.T) {
	b, p := openOrders(t, nil, "")
	pop(t, b, "?batch=1")
	p.eval(`(window.realFetch = fetch, window.fetch = async (url, options) =>
		url.split("?")[0].endsWith("/" + window.failing)
			? Response.json({ error: "injected failure" }, { status: 503 })
			: realFetch(url, options))`)

	for _, c := range []struct {
		address, route, loaded string
		polls                  bool
	}{
		{address: "queues", route: "queues", loaded: "#queues tbody", polls: true},
		{address: "consumers?queue=orders", route: "queue", loaded: "#groups tbody", polls: true},
		{address: "group?queue=orders&group=billing", route: "group", loaded: "#partitions tbody", polls: true},
		{address: "queue?queue=orders", route: "history", loaded: "#rates .uplot", polls: true},
		{address: "messages?queue=orders", route: "messages", loaded: "#messages tbody"},
	} {
		if c.polls { // fail while the page has data
			p.eval(`location.hash = "/%s"`, c.address)
			p.expect(c.loaded, ".")
		}
		p.eval(`window.failing = %q, location.hash = "/%s"`, c.route, c.address)
		p.expect("main", "Injected failure")
		p.eval(`window.failing = ""`)
		p.waitFor(`!document.body.innerText.includes("Injected failure")`)
		p.expect(c.loaded, ".")
	}
}

func TestPagesOfWindowsSurviveAnOutageAndTheBackButton(t *testing.T) {
	gateway, env := newLake(t, "orders")
	proxy := harness.StartProxy(t, gateway.URL)
	b := harness.StartBroker(t, dataDir(t), env.With("QUEEN_S3_ENDPOINT", proxy.URL))
	for i := range 12 {
		push(t, b, "orders", fmt.Sprint(i))
		b.WaitWindows(t, "orders", int64(i+1), patience)
	}
	p := openPage(t, b.URL+"/#/lake?queue=orders")
	p.expect("#windows footer", "^3–12 of 12")

	proxy.SetFault(func(_ http.ResponseWriter, r *http.Request, _ http.Handler) { <-r.Context().Done() })
	p.activate("Older")
	p.expect("#windows [role=alert]", "the bucket did not respond")
	proxy.SetFault(nil)
	p.expect("#windows :is([role=alert], footer)", "^1–2 of 12")

	p.activate("Window 2")
	p.expect("#records .payload", "^1$")
	p.eval("history.back()")
	p.expect("#windows footer", "^1–2 of 12")
	p.activate("Window 1")
	p.expect("#records .payload", "^0$")
	p.activate("orders")
	p.expect("#windows footer", "^1–2 of 12")
	p.activate("Newer")
	p.expect("#windows footer", "^3–12 of 12")
}

func TestWindowHasACommandForAllItsRecords(t *testing.T) {
	const queue = "-it's $HOME"
	gateway, env := newLake(t, "*")
	b := harness.StartBroker(t, dataDir(t), env)
	for i, count := range []int{137, 21, 1} {
		push(t, b, queue, slices.Repeat([]string{fmt.Sprint(i)}, count)...)
		b.WaitWindows(t, queue, int64(i+1), patience)
	}

	bins, _ := harness.Build()
	p := openPage(t, b.URL)
	p.activate(queue)
	p.activate("Lake")
	p.activate("Window 1")
	for i, count := range []int{137, 21} {
		p.expect("#all-records", fmt.Sprintf("^The console shows 20 of %d records", count))
		p.screenshot("window-command")
		cat := exec.Command("sh", "-c", p.eval(`document.querySelector("#all-records pre").textContent`))
		cat.Env = []string{"PATH=" + filepath.Dir(bins.Queen) + ":" + os.Getenv("PATH")}
		for name, value := range harness.SinkEnv(gateway.URL, "another-bucket") {
			cat.Env = append(cat.Env, name+"="+value)
		}
		out, err := cat.Output()
		lines, own := strings.Count(string(out), "\n"), strings.Count(string(out), fmt.Sprintf(`"payload":%d}`, i))
		if err != nil || lines != count || own != count {
			t.Errorf("%v: %v: got %d lines, want %d: %.1000s", cat.Args, err, lines, count, out)
		}
		p.activate("Newer")
	}
	p.expect("#records .payload, #all-records", "^2$")
}

func TestDeniedWindowRecoversAndQuotesTheStoreOnlyToAdmins(t *testing.T) {
	const secret = "a-secret-of-at-least-thirty-two-bytes"
	sign := func(role string) string {
		token, _ := jwt.NewWithClaims(jwt.SigningMethodHS256, jwt.MapClaims{"role": role}).SignedString([]byte(secret))
		return token
	}

	for _, format := range []string{"jsonl", "parquet"} {
		t.Run(format, func(t *testing.T) {
			gateway, env := newLake(t, "orders")
			proxy := harness.StartProxy(t, gateway.URL)
			b := harness.StartBroker(t, dataDir(t), env.With("QUEEN_S3_ENDPOINT", proxy.URL,
				"QUEEN_S3_FORMAT", format, "JWT_ENABLED", "true", "JWT_SECRET", secret))
			call(t, "POST", b.URL+"/api/v1/push", "Authorization: Bearer "+sign("admin"),
				`{"items":[{"queue":"orders","payload":7}]}`, nil)

			p := openPage(t, b.URL+"/#/window?queue=orders&k=1")
			errorByRole := map[string]string{"admin": "123456789012:user/queen", "read-write": "403 AccessDenied"}
			for role, want := range errorByRole {
				denyReads(proxy, "/windows/")
				p.waitFor(`document.activeElement.id == "token"`)
				p.press(sign(role) + kb.Enter)
				expectError := func(selector string) {
					t.Helper()
					p.expect(selector, want)
					if text := p.text("main"); role != "admin" && strings.Contains(text, "arn:") {
						t.Errorf("%s sees the store's message: %s", role, text)
					}
				}

				expectError("main")
				denyReads(proxy, "/dt=")
				expectError("#records")
				proxy.SetFault(nil)
				p.expect("#records :is(.payload, .empty)", "^7$")
				p.activate("Sign out")
			}
		})
	}
}

func TestErrorOfAPagerIsBesideItsButton(t *testing.T) {
	_, env := newLake(t, "orders")
	b := harness.StartBroker(t, dataDir(t), env)
	for i := range 11 {
		push(t, b, "orders", "1")
		b.WaitWindows(t, "orders", int64(i+1), patience)
	}
	pop(t, b, "?batch=1")
	call(t, "GET", b.URL+"/api/v1/pop/queue/orders?batch=11&autoAck=true", "", "", nil)
	for i := range 26 {
		failMessage(t, b, "1")
		push(t, b, fmt.Sprint("queue-", i), "1")
	}
	for i := range 26 {
		if err := b.Push(harness.Item{Queue: "orders", Partition: fmt.Sprint("p", i), Payload: "1"}); err != nil {
			t.Fatal(err)
		}
	}

	p := openPage(t, "about:blank")
	for _, c := range []struct{ address, route, loaded, button string }{
		{address: "lake?queue=orders", route: "console/windows", loaded: "Window 1", button: "Older"},
		{address: "queues", route: "console/queues", loaded: "1–25", button: "Next"},
		{address: "group?queue=orders&group=billing", route: "console/group", loaded: "1–25", button: "Next"},
		{address: "dead-letters", route: "dlq", loaded: "1–25", button: "Next"},
		{address: "messages?queue=orders", route: "console/messages", loaded: "25 messages", button: "Show older"},
	} {
		p.do(chromedp.Navigate("about:blank"), chromedp.EmulateViewport(390, 800),
			chromedp.Navigate(b.URL+"/#/"+c.address))
		p.expect("main", c.loaded)
		p.eval(`(window.realFetch = fetch, window.fetch = async (url, options) =>
			url.includes(%q) && window.clicked ? Response.json({ error: "injected" }, { status: 503 })
				: realFetch(url, options))`, c.route+"?")
		p.eval(`window.clicked = [...document.querySelectorAll("a, button")].find((e) => e.innerText == %q),
			clicked.scrollIntoView({ block: "nearest" }), clicked.click()`, c.button)

		p.expect("[role=alert]", "^Injected")
		p.waitFor(`((error, button) => error.top >= 0 && error.bottom <= innerHeight && clicked.isConnected &&
			Math.abs(error.top - button.top) < 100 /* %s */)(
			document.querySelector("[role=alert]").getBoundingClientRect(), clicked.getBoundingClientRect())`, c.route)
		p.screenshot("error-390-" + path.Base(c.route))
	}
}

func TestWindowRecoversSoonAfterItsBucketHasHung(t *testing.T) {
	gateway, env := newLake(t, "orders")
	proxy := harness.StartProxy(t, gateway.URL)
	b := harness.StartBroker(t, dataDir(t), env.With("QUEEN_S3_ENDPOINT", proxy.URL))
	push(t, b, "orders", "7")
	b.WaitWindows(t, "orders", 1, patience)
	hang := func(keyPart string) {
		proxy.SetFault(harness.OnlyKeysWith(keyPart, func(_ http.ResponseWriter, r *http.Request, _ http.Handler) {
			<-r.Context().Done()
		}))
	}

	p := openPage(t, b.URL)
	// A retry that waits for more than 5 s never runs.
	p.eval(`(window.realTimeout = setTimeout,
		window.setTimeout = (f, ms, ...args) => ms > 5000 ? 0 : realTimeout(f, ms, ...args))`)
	hang("/windows/")
	p.eval(`location.hash = "/window?queue=orders&k=1"`)
	p.expect("main", "did not respond")
	hang("/dt=")
	p.expect("#records", "The records cannot be shown")
	proxy.SetFault(nil)
	p.expect("#records :is(.payload, .empty, [role=alert])", "^7$")
}
