package console

import (
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"queen/test/harness"
)

func TestMessagesOfAHistoryAreInTheLake(t *testing.T) {
	_, env := newLake(t, "orders")
	b := harness.StartBroker(t, t.TempDir(), env)
	pushOrders(t, b)

	harness.RunCommand(t, "queue", "configure", "orders", "retentionEnabled=true", "retentionSeconds=1",
		"sinkHistoryDays=1", "--broker", b.URL)
	harness.Eventually(t, patience, func() (bool, string) {
		_, out := harness.RunCommand(t, "queue", "describe", "orders", "--broker", b.URL)
		return strings.Contains(strings.Join(strings.Fields(out), " "), "Depth: 0 "), out
	})

	p := openPage(t, b.URL+"/#/messages?queue=orders")
	p.expect("#messages footer", `The messages before 20.* UTC are in the lake`)
	p.do(chromedp.Navigate(b.URL + "/#/messages?queue=orders&partition=cust-1&offset=0"))
	p.expect("#removed:not(.attention)", `^The messages before .* below 15 of this partition, are in the lake\.$`)
	p.screenshot("messages-history")

	p.activate("in the lake")
	p.expect(".tabs [aria-current]", "^Lake$")
}
