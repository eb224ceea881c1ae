package console

import (
	"fmt"
	"strings"
	"testing"

	"queen/test/harness"
)

// lakeSettings returns a line that lets the following commands of a shell read the bucket.
func lakeSettings(gateway *harness.Gateway) string {
	return fmt.Sprintf("export QUEEN_S3_ENDPOINT=%s QUEEN_S3_REGION=us-east-1 QUEEN_S3_PATH_STYLE=true "+
		"QUEEN_S3_ACCESS_KEY=%s QUEEN_S3_SECRET_KEY=%s\n", gateway.URL, harness.AccessKey, harness.SecretKey)
}

func TestQueryStepsHaveAColumnThatNoWindowHasYet(t *testing.T) {
	gateway, env := newLake(t, "orders")
	b := harness.StartBroker(t, dataDir(t), env.With("QUEEN_S3_FORMAT", "parquet"))
	push(t, b, "orders", `{"total":7}`)
	b.WaitWindows(t, "orders", 1, patience)
	call(t, "POST", b.URL+"/api/v1/configure", "", `{"queue":"orders","columns":[{"name":"total","type":"long"}]}`, nil)

	p := openPage(t, b.URL+"/#/lake?queue=orders")
	p.expect("#typed-columns tbody", "^total long total The next window")
	if _, rows := followQuerySteps(p, gateway); len(rows) != 1 || rows[0]["total"] != 7.0 {
		t.Errorf("the view has the rows %v", rows)
	}
}

func TestLakeOfAStoppedQueueStaysVisible(t *testing.T) {
	gateway, env := newLake(t, "*")
	b := harness.StartBroker(t, dataDir(t), env)
	push(t, b, "orders", "1", "2")
	push(t, b, "payments", "3")
	b.WaitWindows(t, "orders", 1, patience)
	b.WaitWindows(t, "payments", 1, patience)
	harness.RunCommand(t, "queue", "configure", "orders", "sinkEnabled=false", "--broker", b.URL)
	push(t, b, "orders", "4")

	p := openPage(t, b.URL+"/#/lake?queue=orders")
	const stop = "[data-cause=queue_paused] code:last-of-type"
	p.expect(stop, "^queen sink unregister .* --abandon --broker ")
	runShell(t, t.TempDir(), p.text(stop), "")

	p.expect("#mirror", `No sink mirrors this queue\. Still in the lake: 2 records, \d+ B$`)
	p.expect("#windows tbody", `^Window 1 [\d: -]+ 2 `)
	expectQuery(p, gateway, "1", "2")
	p.screenshot("stopped-queue")

	p.activate("Queen")
	p.expect(`#queues :is(td.wide a, [data-label="Lake records"])`, "^orders 2 payments 1$")
	p.expect(".tiles", "In the lake 3 ")
}

func TestWindowHasTheCommandForALongRecord(t *testing.T) {
	gateway, env := newLake(t, "orders")
	b := harness.StartBroker(t, dataDir(t), env)
	long := `"` + strings.Repeat("x", 20_000) + `"`
	push(t, b, "orders", "1", long, "3")
	b.WaitWindows(t, "orders", 1, patience)

	p := openPage(t, b.URL+"/#/window?queue=orders&k=1")
	p.activate(long[:500])
	p.expect(".record", "Only the first 8 KiB .* prints the whole record")
	p.screenshot("long-record")

	out := string(runShell(t, t.TempDir(), lakeSettings(gateway)+p.copied(".record")[1], ""))
	if strings.Count(out, "\n") != 1 || !strings.Contains(out, long) {
		t.Errorf("the command prints %d bytes: %.200s", len(out), out)
	}
}

// A real erasure waits for two minutes after an unanswered request, so this test replaces the response.
func TestErasureSaysWhatItWaitsFor(t *testing.T) {
	_, p := openOrders(t, nil, "queue?queue=orders")
	p.eval(`(window.realFetch = fetch, window.fetch = async (url, options) => url.includes("sinks/erase")
		? Response.json({ erasure: { state: "running", step: "table", named: 5, doneWindows: 1, found: { windows: 2 },
			waiting: "for <b>the table" } })
		: realFetch(url, options))`)
	p.activate("Lake")
	p.expect("#erasure", "^Erasure Running .* Step 3 of 4, the table: 1 of 2 windows Waiting for <b>the table ")
}

func TestOnlyCommandsForABrokerNameOne(t *testing.T) {
	b := harness.StartBroker(t, dataDir(t), nil)
	p := openPage(t, b.URL)
	p.eval(`import("./console/commands.js").then((module) => (window.commands = module))`)
	p.waitFor("Boolean(window.commands)")

	for _, c := range []struct{ command, rest, want string }{
		{command: `queen tail 'a -- b'\'' > c'`, want: `queen tail 'a -- b'\'' > c' --broker ` + b.URL},
		{command: "A=1 \\\nqueen lake ddl x > v", want: "A=1 \\\nqueen lake ddl x --broker " + b.URL + " > v"},
		{command: "queen lake ddl --broker", want: "queen lake ddl --broker " + b.URL},
		{command: "queen lake cat 'x\nqueen status'", want: "queen lake cat 'x\nqueen status'"},
		{command: "queen check", want: "queen check"},
		{command: "queen status", rest: " against node 2", want: "queen status --broker MEMBER_ADDRESS"},
		{command: "queen queue list", rest: " with an API key", want: "queen queue list --broker PROXY_ADDRESS"},
	} {
		got := p.eval(`commands.withBroker(%[1]q, commands.otherBroker(%[1]q, %q, true))`, c.command, c.rest)
		if got != c.want {
			t.Errorf("%q becomes %q, want %q", c.command, got, c.want)
		}
	}
}
