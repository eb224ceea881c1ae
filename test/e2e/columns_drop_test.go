package e2e

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"queen/test/harness"
)

func TestDropAndAddCorrectAColumn(t *testing.T) {
	t.Parallel()
	l := newFillLake(t)
	b := l.start()
	l.expect(0, "queue columns add orders amount:decimal(18,0):total --yes")
	l.expect(0, fillOrders)
	l.expectAnswer("sum(amount)", "8")

	l.expect(1, addAmount, "queen queue columns drop")
	l.expect(1, "queue columns drop orders amount amuont --yes", `no column "amuont"`, "Nothing was changed")
	l.expect(1, "queue columns drop orders payload --yes", "cannot be dropped")
	l.expect(64, "queue columns drop orders amount", "will fail", "stay in the payloads", "add --yes")
	l.expect(0, "queue columns drop orders amount --yes", "dropped 1 column")
	l.expect(0, "queue columns drop orders amount", "nothing was changed")
	l.expect(0, "queue columns list orders", "no typed columns")

	// The queue is idle.
	b.WaitWindows(t, "orders", 5, time.Minute)
	if got := manifestColumns(t, l.dir, 5); got != "[]" {
		t.Errorf("the window after the drop has the columns %s", got)
	}

	l.expect(0, addAmount)
	l.expect(0, fillOrders)
	l.expectAnswer("sum(amount)", "7.50")
	if got := manifestColumns(t, l.dir, 6); got != "[{8 amount decimal(18,2) 0}]" {
		t.Errorf("the window after the add has the columns %s", got)
	}
	l.awaitProblems()
	tableOfOrders(t, l.dir)
	harness.MustBeClean(t, l.dir, b.URL)
}

func TestDroppedFieldStaysWithoutAColumn(t *testing.T) {
	t.Parallel()
	l := newLakeFixture(t)
	env := l.env.With("QUEEN_S3_FORMAT", "parquet", "QUEEN_S3_AUTO_COLUMNS", "true")
	b := harness.StartBroker(t, t.TempDir(), env)

	queue := func(command string) {
		t.Helper()
		args := strings.Fields("queue " + command + " --yes --broker " + b.URL)
		if code, out := harness.RunCommand(t, args...); code != 0 {
			t.Fatalf("queen queue %s: exit code %d:\n%s", command, code, out)
		}
	}
	push := func(field string) {
		t.Helper()
		payload := fmt.Sprintf(`{"payment":{"card":"4111"},%q:"x"}`, field)
		if err := b.Push(harness.Item{Queue: "orders", Partition: "p", Payload: payload}); err != nil {
			t.Fatal(err)
		}
	}
	expectWindow := func(k int64, want string) {
		t.Helper()
		b.WaitWindows(t, "orders", k, time.Minute)
		if got := manifestColumns(t, l.dir, k); got != want {
			t.Fatalf("window %d has the columns %s, want %s", k, got, want)
		}
	}

	push("a")
	expectWindow(1, "[{6 payment__card string 0} {7 a string 0}]")
	queue("columns drop orders payment__card a")
	expectWindow(2, "[]")

	queue("delete orders")
	push("b")
	expectWindow(3, "[{9 b string 0}]")

	// Only the lake survives.
	b.Kill()
	before := harness.Keys(t, l.dir)
	b = harness.StartBroker(t, t.TempDir(), env)
	push("a")
	l.takeOver(b, before)
	expectWindow(4, "[{9 b string 0}]")
}
