package root_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"queen/internal/cli"
	"queen/internal/testutil/clitest"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

func TestColumnsAreSuggestedAddedAndListed(t *testing.T) {
	t.Parallel()
	sh, _ := clitest.StartBroker(t)
	sh.Run(cli.ExitOK, `{"id":1,"order":{"total":2.5},"tags":["a"],"17":1}`+"\n", "push orders")
	list, explanation := sh.Run(cli.ExitOK, "", "queue columns suggest orders")
	if !strings.Contains(list, `"tags"`) || !strings.Contains(explanation, "look like numbers") {
		t.Errorf("want a column for tags, and a notice for 17:\n%s%s", list, explanation)
	}

	sh.Run(cli.ExitOK, list, "queue columns add orders --file - --yes")
	sh.Expect(cli.ExitOK, "queue columns add orders id:long id2:string:id --yes", "added 1 column to queue orders: id2")
	sh.Expect(cli.ExitFailed, "queue columns add orders id:double", "has the column id:long:id", "Nothing was changed")
	sh.Expect(cli.ExitOK, "queue columns list orders", "order__total double order.total - no sink mirrors",
		"id2 string id")

	sh.Expect(cli.ExitUsage, "queue columns add orders at:timestamptz/sec:id", `the unit "sec" is not one of`)
	sh.Expect(cli.ExitUsage, "queue columns add orders at:timestamptz/:id", "the unit is empty")
	sh.Expect(cli.ExitOK, "queue columns add orders at:timestamptz/s:id --yes", "added 1 column")
	sh.Expect(cli.ExitFailed, "queue columns add orders at:timestamptz/ms:id", "has the column at:timestamptz/s:id")
	sh.Expect(cli.ExitOK, "queue columns add orders at2:timestamptz/ms:id --yes", "added 1 column")
	sh.Expect(cli.ExitOK, "queue columns list orders", "at timestamptz/s id", "at2 timestamptz/ms id")
	sh.Expect(cli.ExitOK, "queue columns add ordrs id:long --yes", "created queue ordrs")
}

func TestDecimalsAndDatesAreAddedButNeverSuggested(t *testing.T) {
	t.Parallel()
	sh, _ := clitest.StartBroker(t)
	sh.Run(cli.ExitOK, `{"total":17.50,"due":"2026-01-12"}`+"\n"+`{"total":"1000","due":"1965-03-01"}`, "push q")
	sh.Expect(cli.ExitOK, "queue columns suggest q", "total double total", "due string due")

	for _, wrong := range []string{"decimal", "decimal(19,2)", "decimal(2,3)", "decimal(0,0)", "numeric(18,2)"} {
		sh.Expect(cli.ExitUsage, "queue columns add q amount:"+wrong+":total", `"`+wrong+`"`, "decimal(18,2)")
	}
	sh.Expect(cli.ExitUsage, "queue columns add q amount:decimal(5,2):total", "1 of 2 values are not a decimal(5,2)")

	sh.Run(cli.ExitOK, `[{"name":"amount","type":"decimal(18, 2)","path":["total"]}]`,
		"queue columns add q --file - --yes")
	sh.Expect(cli.ExitOK, "queue columns add q amount:decimal(18,2):total due:date --yes", "added 1 column")
	sh.Expect(cli.ExitOK, "queue columns list q", "amount decimal(18,2) total", "due date due")
	sh.Expect(cli.ExitOK, "queue columns suggest q", "found 0 new columns")
}

func TestSuggestedColumnsHoldLaterValuesOfBothProtocols(t *testing.T) {
	t.Parallel()
	sh, _ := clitest.StartBroker(t)
	wide := ""
	for i := range 30 {
		wide += fmt.Sprintf(`"f%d":1,`, i)
	}
	sh.Run(cli.ExitOK, "{"+wide+`"total":42,"text":"a"}`+"\n{\"total\":17}\n{\"total\":5}", "push q")
	list, _ := sh.Run(cli.ExitOK, "", "queue columns suggest q")
	sh.Run(cli.ExitOK, `{"kafka":1,"timestamp":1,"value":{"total":19.99,"text":"b"}}`, "push q")

	sh.Expect(cli.ExitUsage, "queue columns add q text:string", "text string text 1 0", "add --from value")
	sh.Expect(cli.ExitOK, "queue columns add q text:string --from value --yes", "text (from value) 2 0")
	_, trial := sh.Run(cli.ExitOK, list, "queue columns add q --file - --yes")
	if !strings.Contains(strings.Join(strings.Fields(trial), " "), "total double total 4 0") {
		t.Error(trial)
	}
	sh.Expect(cli.ExitOK, "queue columns list q", "text string text (from value)", "f29 double")
}

func TestColumnsAreTriedAndConfirmedBeforeTheyAreAdded(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	sh, _ := clitest.StartBroker(t)
	sh.Run(cli.ExitOK, `{"id":1,"resources":[{"ARN":"a"}]}`+"\n"+`{"id":"02"}`, "push q")
	const arrays = "cannot select an element of an array"
	sh.Expect(cli.ExitUsage, "queue columns add q arn:string:resources[0].ARN --yes", arrays)
	sh.Expect(cli.ExitUsage, "queue columns add q arn:string:resources.0.ARN", "value at resources.0.ARN; a path",
		arrays)
	_, stderr := sh.Run(cli.ExitUsage, `[{"name":"arn","type":"string","path":["resources[0]","ARN"]}]`,
		"queue columns add q --file -")
	if !strings.Contains(stderr, arrays) {
		t.Errorf("no word about arrays in\n%s", stderr)
	}
	sh.Expect(cli.ExitUsage, "queue columns add q id:long typo:long", "id long id 1 1 typo long typo 0 0",
		"column id: 1 of 2 values are not a long", "column typo: no sampled record has a value at typo queen:",
		"add --yes to add 2 columns")
	sh.Expect(cli.ExitUsage, "queue columns add q share:decimal(2,2):id whole:decimal(9,0):id",
		"column share: 2 of 2 values are not a decimal(2,2)")
	sh.Expect(cli.ExitUsage, `queue configure q columns=[{"name":"typo","type":"long"}]`, "queen queue columns add")
	sh.Expect(cli.ExitOK, "queue columns list q", "no typed columns")

	sh.Expect(cli.ExitUsage, "queue columns add other id:long", "cannot be checked", "which does not exist yet")
	sh.Expect(cli.ExitFailed, "queue describe other", "does not exist")

	sh.Expect(cli.ExitOK, "queue columns add q typo:long --yes", "warning: column typo", "added 1 column")
	sh.Expect(cli.ExitOK, "queue columns add q typo:long", "nothing was changed")
}

func TestDDLTakesNewColumnsFromTheBroker(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	l := clitest.StartLake(t)
	l.Run(cli.ExitOK, "{}", "push q")
	l.Wait(1)
	l.Expect(cli.ExitOK, "queue columns add q total:double --yes")
	dir := l.Copy(func(_ string, data []byte) []byte { return data })
	check := func(s clitest.Shell, flags string, wantColumn bool, wantNote string) {
		t.Helper()
		sql, notes := s.Run(cli.ExitOK, "", "lake ddl --for duckdb "+dir+flags)
		if strings.Contains(sql, `"total"`) != wantColumn || !strings.Contains(notes, wantNote) {
			t.Errorf("want the column: %t, and the note %q:\n%s%s", wantColumn, wantNote, sql, notes)
		}
	}
	check(l.Shell, "", true, "")
	check(clitest.Shell{T: t}, "", false, "")
	check(l.Shell, " --broker 127.0.0.1:1", false, "warning: the views may lack typed columns")

	// Each fake broker serves one tenant, whose queues all have one column.
	fake := func(tenant, column string) string {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set(record.TenantHeader, tenant)
			fmt.Fprintf(w, `{"id":"1","createdAt":"1","options":{"columns":[{"name":%q,"type":"long","path":["a"]}]}}`,
				column)
		}))
		t.Cleanup(server.Close)
		return " --broker " + server.URL
	}
	check(l.Shell, fake(record.DefaultTenant.String(), "total"), true, "")
	check(l.Shell, fake("00000000-0000-0000-0000-000000000002", "total"), false, "")
	check(l.Shell, fake(record.DefaultTenant.String(), `total"; DROP TABLE t; --`), false,
		"the name must have only letters")
}

func TestColumnThatReusesANameAsksForNewViews(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	l := clitest.StartLake(t, "QUEEN_S3_FORMAT=parquet", "QUEEN_S3_AUTO_COLUMNS=true")
	const advice = `Generate your views again with "queen lake ddl", because an old view may fail`
	write := func() {
		l.Run(cli.ExitOK, `{"total":1}`, "push q")
		l.Expect(cli.ExitOK, "lake wait --through 0s")
	}

	write()
	l.Expect(cli.ExitOK, "queue columns add q total:long --yes", "automatic column total (double)", advice)
	write()
	if _, stderr := l.Run(cli.ExitOK, "", "queue columns add q other:long --yes"); strings.Contains(stderr, advice) {
		t.Errorf("a new name gets the advice: %s", stderr)
	}

	l.Expect(cli.ExitOK, "queue delete q --yes")
	l.Expect(cli.ExitOK, "queue columns add q total:string --yes", "earlier queue's column total (long)", advice)
	l.Expect(cli.ExitOK, "lake ddl s3://lake --for duckdb", `json_extract_string(`)
}

func TestTrialOfADecimalFindsAnAmountBeforeTheSample(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	l := clitest.StartLake(t)
	l.Run(cli.ExitOK, `{"total":250000000.00}`+"\n"+strings.Repeat(`{"total":1.25}`+"\n", 2500), "push q --partition p")
	l.Expect(cli.ExitOK, "sink flush q")

	const add = "queue columns add q amount:decimal(10,2):total"
	l.Expect(cli.ExitUsage, add, "decimals and dates on 2501", "1 of 2501 values are not", `such as "250000000.00"`)

	// Now only the lake has the amount.
	l.Expect(cli.ExitOK, "queue delete q --yes")
	l.Run(cli.ExitOK, `{"total":1.25}`, "push q")
	const query = `FROM "q" WHERE "in payload" IS NOT NULL`
	l.Expect(cli.ExitOK, add+" --yes", "only the lake still has are unchecked", query)
	l.Expect(cli.ExitOK, "queue columns list q", "has not checked the column amount", query)
}
