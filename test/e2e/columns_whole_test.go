package e2e

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"queen/internal/health"
	"queen/test/harness"
)

func (l *fillLake) pushAndFlush(b *harness.Broker, payloads ...string) {
	l.t.Helper()
	for _, payload := range payloads {
		if err := b.Push(harness.Item{Queue: "orders", Partition: "p", Payload: payload}); err != nil {
			l.t.Fatal(err)
		}
	}
	l.expect(0, "sink flush orders")
}

// awaitProblems waits until the status has exactly these causes, and returns the text of its problems.
func (l *fillLake) awaitProblems(want ...health.Cause) (text string) {
	l.t.Helper()
	harness.Eventually(l.t, time.Minute, func() (bool, string) {
		var status struct{ Problems []health.Problem }
		_, out := harness.RunCommand(l.t, "status", "--json", "--broker", l.brokers)
		err := json.NewDecoder(strings.NewReader(out)).Decode(&status)

		var got []health.Cause
		text = ""
		for _, p := range status.Problems {
			got = append(got, p.Cause)
			text += p.Detail + " " + p.Advice
		}
		return err == nil && fmt.Sprint(got) == fmt.Sprint(want), fmt.Sprintf("want %v in %s", want, out)
	})
	return text
}

func (l *fillLake) expectUnfilled(columns string) {
	l.t.Helper()
	text := l.awaitProblems(health.CauseColumnUnfilled)
	if !strings.Contains(text, "earlier records: "+columns+".") || !strings.Contains(text, "`queen "+fillOrders+"`") {
		l.t.Fatalf("the problem does not name %s and the command: %s", columns, text)
	}
}

func TestAddFillsTheTableByItself(t *testing.T) {
	t.Parallel()
	l := newFillLake(t)
	b := l.start("QUEEN_S3_AUTO_COLUMNS", "true")

	const overAutomatic = "queue columns add orders total:decimal(18,2)"
	l.expect(64, overAutomatic, "will read 3 files", "and fill its table")
	l.expect(0, overAutomatic+" --yes", "will read 3 files", "begins in 1 minute", "queen "+fillOrders)
	l.pushAndFlush(b, `{"total":1.00}`)
	l.awaitProblems()

	harness.Eventually(t, 3*time.Minute, func() (bool, string) {
		out := l.expect(0, "queue columns list orders")
		return !strings.Contains(out, "filling"), out
	})
	l.expectAnswer("count(*), sum(total)", "4 8.50")
	l.awaitProblems()
	harness.MustBeClean(t, l.dir, b.URL)
}

func TestOtherRoutesToAColumnRaiseAProblem(t *testing.T) {
	t.Parallel()
	l := newFillLake(t)
	b := l.start()

	const request = `{"queue":"orders","options":{"columns":[{"name":"amount","type":"decimal(18,2)","path":["total"]}]}}`
	if status, text, err := b.Do(http.MethodPost, "/api/v1/configure", []byte(request)); status != http.StatusOK {
		t.Fatalf("%d %s %v", status, text, err)
	}
	l.expectUnfilled("amount")
	l.expect(0, fillOrders+" --acknowledge", "NULL for earlier records in: amount")
	l.awaitProblems()

	l.expect(0, "queue columns add orders place:string:city --yes")
	l.expect(0, fillOrders+" --cancel")
	l.expectUnfilled("place")
	l.expect(0, "queue columns list orders", "last fill was cancelled", "queen "+fillOrders)
	l.expect(0, fillOrders+" --yes", "filled 3 files")
	l.awaitProblems()

	l.expect(0, "queue columns add orders note:string --yes --no-fill")
	l.pushAndFlush(b, `{"total":1,"note":"a"}`)
	l.awaitProblems()
	l.expect(0, "queue columns list orders", "NULL in 1 file") // which the fill has made of three
}

func TestAutomaticColumnsThatAreTurnedOnLaterRaiseAProblem(t *testing.T) {
	t.Parallel()
	l := newFillLake(t)
	b := l.start()
	l.expect(0, "queue configure orders sinkAutoColumns=true")
	harness.Eventually(t, time.Minute, func() (bool, string) { // the owner applies the option within seconds
		l.pushAndFlush(b, `{"total":0}`)
		out := l.expect(0, "queue columns list orders")
		return strings.Contains(out, "automatic"), out
	})

	l.expectUnfilled("total")
	l.expect(0, fillOrders+" --yes")
	l.expectAnswer("sum(total)", "7.5")
	l.awaitProblems()

	// The first windows have this field too.
	l.pushAndFlush(b, `{"city":"Cusco"}`)
	l.expectUnfilled("city")
	l.expect(0, fillOrders+" --acknowledge")
	l.pushAndFlush(b, `{"coupon":"a"}`)
	l.awaitProblems()
}

func TestOrdinaryAutomaticColumnRaisesNothing(t *testing.T) {
	t.Parallel()
	l := newFillLake(t)
	b := l.start("QUEEN_S3_AUTO_COLUMNS", "true")
	l.pushAndFlush(b, `{"coupon":"a"}`)
	if out := l.expect(0, "queue columns list orders", "NULL in 3 files"); strings.Contains(out, fillOrders) {
		t.Errorf("the list advises a fill:\n%s", out)
	}
	l.awaitProblems()
}

func TestStatusReportsWhatAFillRejects(t *testing.T) {
	t.Parallel()
	l := newFillLake(t)
	b := l.start()
	l.pushAndFlush(b, `{"total":250000000.00}`)
	l.expect(0, "queue columns add orders amount:decimal(10,2):total --yes")
	l.expect(0, fillOrders)
	if text := l.awaitProblems(health.CauseColumnNotice); !strings.Contains(text, "NULL for 1 value") {
		t.Error(text)
	}

	l.expect(0, "queue columns drop orders amount --yes")
	l.awaitProblems()
}
