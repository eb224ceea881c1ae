package e2e

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"queen/test/answers"
	"queen/test/harness"
)

// noticeLake is a lake whose queues have only the columns that a test declares.
type noticeLake struct {
	*answers.Lake
	t *testing.T
}

func (l noticeLake) declare(queue, column string) {
	l.Run(fmt.Sprintf("queen queue columns add %s '%s' --yes", queue, column))
	l.Run("queen queue configure " + queue + " sinkAutoColumns=false")
}

// window writes one window, whose records have these values in the field v.
func (l noticeLake) window(queue, values string) {
	var payloads []string
	for value := range strings.FieldsSeq(values) {
		payloads = append(payloads, `{"v":`+value+`}`)
	}
	l.Push(queue, payloads...)
	l.Flush()
}

func (l noticeLake) restart(settings string) {
	l.Broker.Kill()
	l.Broker = l.StartDev(settings + " QUEEN_S3_MAX_WINDOW_MS=600000 QUEEN_S3_SAFE_GUARD_MS=20 " +
		"QUEEN_S3_DISCOVERY_INTERVAL_MS=20 queen dev")
}

// await returns the output of a command, once it contains each text. A run of white space counts as one space.
func (l noticeLake) await(command string, texts ...string) (out string) {
	l.t.Helper()
	harness.Eventually(l.t, time.Minute, func() (bool, string) {
		raw, _ := l.Command(command).CombinedOutput() // the status fails if it has a warning
		out = strings.Join(strings.Fields(string(raw)), " ")
		for _, text := range texts {
			if !strings.Contains(out, text) {
				return false, fmt.Sprintf("%s: no %q in\n%s", command, text, raw)
			}
		}
		return true, ""
	})
	return out
}

func (l noticeLake) query(queue, expression string) string {
	views := l.Run("queen lake ddl --for duckdb queen-dev/lake --broker 127.0.0.1:6632 --queue " + queue)
	return duckDB(l.t, l.Lake)(views + "SELECT " + expression + " FROM " + queue)
}

// follow runs the command of a notice, and returns the expression that the notice advises.
func (l noticeLake) follow(notice string) string {
	l.t.Helper()
	steps := regexp.MustCompile("run `(queen queue columns add .*?)`.*?(?:use|Query) `(.*?)`")
	match := steps.FindStringSubmatch(notice)
	if match == nil {
		l.t.Fatalf("no remedy in %s", notice)
	}
	l.Run(match[1] + " --yes")
	return match[2]
}

func TestMismatchRaisesANoticeWhoseRemedyGivesTheRightSum(t *testing.T) {
	t.Parallel()
	l := noticeLake{Lake: answers.Start(t), t: t}
	l.declare("bills", "total:decimal(10,2):v")
	l.Push("bills", `{"v":null}`, `{}`)
	l.window("bills", "12.40 -2.15")
	if out := l.Run("queen queue columns list bills"); strings.Contains(out, "The column") {
		t.Errorf("null or an absent field has raised a notice:\n%s", out)
	}

	l.window("bills", "250000000.00")
	l.window("bills", "0")
	const notice = "The column total (decimal(10,2)) is NULL for 1 value that it does not accept, " +
		"most recently in window 2 "
	l.await("queen status", notice)

	l.restart("")
	status := l.await("queen status", notice)
	l.await("queen queue columns list bills", "total decimal(10,2) v 1 20", notice)
	l.window("bills", `"n/a"`)
	l.await("queen queue columns list bills", "total decimal(10,2) v 2 20", "most recently in window 4 ")
	l.await("queen lake stats queen-dev/lake", "mismatches column queue 2 total ")
	l.await("queen lake stats queen-dev/lake --json | tr -d ' \n'", `"mismatches":{"total":2}`)

	sum := "sum(" + l.follow(status) + ")"
	if got := l.query("bills", sum); got != "250000010.25" {
		t.Errorf("%s is %s", sum, got)
	}

	l.window("bills", "300000000.01")
	l.await("queen queue columns list bills", "total decimal(10,2) v 2 20", "total_18_2 decimal(18,2) v 0 20")
	if got := l.query("bills", sum); got != "550000010.26" {
		t.Errorf("after another window, %s is %s", sum, got)
	}
	harness.MustBeClean(t, l.Lake.Lake(), l.URL)
}

func TestRemediesOfTwoNoticesAboutOneColumnCanBothBeFollowed(t *testing.T) {
	t.Parallel()
	l := noticeLake{Lake: answers.Start(t), t: t}
	l.declare("bills", "total:decimal(10,2):v")
	l.window("bills", "250000000.00 0.0042")
	mismatch, rounded, _ := strings.Cut(l.await("queen queue columns list bills", "has rounded"), "has rounded")
	l.follow(mismatch)
	sum := "sum(" + l.follow(rounded) + ")"
	if got := l.query("bills", sum); got != "250000000.0042" {
		t.Errorf("%s is %s", sum, got)
	}
}

func TestMismatchOfEachTypeHasARemedy(t *testing.T) {
	t.Parallel()
	l := noticeLake{Lake: answers.Start(t), t: t}
	for queue, c := range map[string]struct{ column, values, aggregate, want string }{
		"longs":     {"long", "1 2.5", "sum", "3.5"},
		"doubles":   {"double", `1.5 "n/a" 2`, "sum", "3.5"},
		"fractions": {"decimal(18,18)", "0.5 3", "sum", "3.500000000000000000"},
		"huge":      {"decimal(18,2)", "0.5 20000000000000000001", "sum", "20000000000000000001.50"},
		"booleans":  {"boolean", `true "yes"`, "count", "2"},
		"dates":     {"date", `"2026-01-12" "03/04/2026"`, "count", "2"},
		"times":     {"timestamptz", `"2026-01-12T09:00:00Z" 1768208400000`, "count", "2"},
	} {
		l.declare(queue, "c:"+c.column+":v")
		l.window(queue, c.values)
		notice := l.await("queen queue columns list "+queue, "The column c ("+c.column+") is NULL for 1 value")
		// The rejected value is only in the advice for all values.
		notice = regexp.MustCompile("For (dates|booleans), use `.*?`|If they are times in UTC.*? for all times").
			ReplaceAllString(notice, "")
		expression := c.aggregate + "(" + l.follow(notice) + ")"
		if got := l.query(queue, expression); got != c.want {
			t.Errorf("%s: %s is %s, want %s", queue, expression, got, c.want)
		}
	}
}

// Without automatic columns, such a time is a mismatch. With them, it goes into a string column.
func TestAdviceForTimesWithoutAnOffsetGivesAllTimes(t *testing.T) {
	t.Parallel()
	const values = `"2024-09-17T15:00:00" "2024-09-17T18:00:00+02:00"`
	l := noticeLake{Lake: answers.Start(t), t: t}
	check := func(queue, column string) {
		t.Helper()
		l.window(queue, values)
		views := l.Run("queen lake ddl --for duckdb queen-dev/lake --broker 127.0.0.1:6632 --queue " + queue)
		query := fmt.Sprintf("SET TimeZone = 'Asia/Kolkata'; "+
			"SELECT count(%s), epoch(min(%[1]s))::BIGINT, epoch(max(%[1]s))::BIGINT FROM %s", column, queue)
		if got := duckDB(t, l.Lake)(views + query); got != "4|1726585200|1726588800" {
			t.Errorf("%s gives %s", query, got)
		}
	}

	l.declare("mismatch", "at:timestamptz:v")
	l.Run("queen queue columns add split at:timestamptz:v --yes")
	for _, queue := range []string{"mismatch", "split"} {
		l.window(queue, values)
		check(queue, l.follow(l.await("queen queue columns list "+queue, "The column at (timestamptz) is NULL")))
		if list := l.Run("queen queue columns list " + queue); strings.Contains(list, ":timestamptz/utc:") {
			t.Errorf("%s: the notice suggests a column that exists: %s", queue, list)
		}
	}

	// The user adds the column despite the trial's warning, and follows the warning afterwards.
	l.window("trial", values)
	warning := l.Run("queen queue columns add trial at:timestamptz:v at_utc:long:w --yes 2>&1")
	remedy := regexp.MustCompile("1 time without an offset.*`(.* (\\w+):timestamptz/utc:v)`")
	command := remedy.FindStringSubmatch(warning)
	if command == nil {
		t.Fatalf("no remedy in %s", warning)
	}
	l.Run(command[1] + " --yes")
	check("trial", command[2])
	harness.MustBeClean(t, l.Lake.Lake(), l.URL)
}

func TestMismatchRaisesANoticeBesideAutomaticColumns(t *testing.T) {
	t.Parallel()
	l := noticeLake{Lake: answers.Start(t), t: t}
	l.window("bills", "12.40")
	l.Run("queen queue columns add bills 'total:decimal(10,2):v' --yes")
	l.window("bills", "-2.15 250000000.00")
	sum := "sum(" + l.follow(l.await("queen status", "The column total (decimal(10,2)) is NULL for 1 value")) + ")"
	if got := l.query("bills", sum); got != "250000010.25" {
		t.Errorf("%s is %s", sum, got)
	}
}

func TestValueThatOnlyAnAutomaticColumnAcceptsRaisesANotice(t *testing.T) {
	t.Parallel()
	l := noticeLake{Lake: answers.Start(t), t: t}
	l.window("stock", "1")
	l.Run("queen queue columns add stock items:long:v --yes")
	l.window("stock", "2 null")
	if out := l.Run("queen queue columns list stock"); strings.Contains(out, "The column") {
		t.Errorf("values that fit have raised a notice:\n%s", out)
	}

	l.window("stock", "0.5")
	status := l.await("queen status", "The column items (long) is NULL for values that only", "in window 3 ")
	sum := "sum(" + regexp.MustCompile("For numbers, use `(.*?)`").FindStringSubmatch(status)[1] + ")"
	if got := l.query("stock", sum); got != "3.5" {
		t.Errorf("%s is %s", sum, got)
	}
	harness.MustBeClean(t, l.Lake.Lake(), l.URL)
}

// The next owner finds the window in the bucket, and takes the mismatches from its manifest.
func TestMismatchOfAWindowThatACrashInterruptsIsCountedOnce(t *testing.T) {
	t.Parallel()
	l := noticeLake{Lake: answers.Start(t), t: t}
	l.declare("bills", "total:long:v")
	l.restart("QUEEN_S3_CRASH_AT=before_commit")
	l.Push("bills", `{"v":"n/a"}`)
	_ = l.Command("queen sink flush --timeout 1s").Run() // the broker ends before it answers
	if _, err := l.Broker.Wait(time.Minute); err != nil {
		t.Fatal(err)
	}

	l.restart("")
	l.await("queen status", "The column total (long) is NULL for 1 value", "window 1 ")
}

func TestTrialSuggestsAScaleThatGivesTheRightSum(t *testing.T) {
	t.Parallel()
	l := noticeLake{Lake: answers.Start(t), t: t}
	l.window("fees", `0.0042 "0.001" 59.970000000000006 2`)
	trial := l.await("queen queue columns add fees 'fee:decimal(18,2):v'",
		"column fee: 2 of 4 values would be rounded, such as 0.0042 to 0.00")

	suggested := regexp.MustCompile(`use (decimal\S+)`).FindStringSubmatch(trial)[1]
	out := l.Run("queen queue columns add fees 'fee:" + suggested + ":v' --yes 2>&1")
	if strings.Contains(out, "warning") {
		t.Errorf("the suggested type has a warning:\n%s", out)
	}
	if got := l.query("fees", "sum(fee)"); got != "61.9752" {
		t.Errorf("the sum is %s", got)
	}
}

func TestRoundingRaisesANoticeWhoseRemedyGivesTheRightSum(t *testing.T) {
	t.Parallel()
	l := noticeLake{Lake: answers.Start(t), t: t}
	l.declare("fees", "fee:decimal(18,2):v")
	l.window("fees", "59.970000000000006 0.7999999999999999 1.2300")
	if out := l.Run("queen queue columns list fees"); strings.Contains(out, "The column") {
		t.Errorf("the error of a double has raised a notice:\n%s", out)
	}

	l.window("fees", "0.0042")
	l.window("fees", "0.001")
	l.restart("")
	const notice = "The column fee (decimal(18,2)) has rounded values, most recently in window 3 "
	sum := "sum(" + l.follow(l.await("queen status", notice)) + ")"

	l.window("fees", `0.0001 "1000000000000000.01"`) // only the first column has room for the second value
	l.await("queen queue columns list fees", notice)
	if got := l.query("fees", sum); got != "1000000000000062.0153" {
		t.Errorf("%s is %s", sum, got)
	}

	l.window("fees", "0.333333333333333")
	list := l.await("queen queue columns list fees", "The column fee_18_4 (decimal(18,4)) has rounded values")
	digits := l.follow(list)
	l.window("fees", "0.666666666666666")
	l.await("queen queue columns list fees", "(decimal(18,4)) has rounded values, most recently in window 5 ")
	if got := l.query("fees", "count(*) FILTER ("+digits+" = '0.333333333333333')"); got != "1" {
		t.Errorf("%s has the digits of %s records", digits, got)
	}
	harness.MustBeClean(t, l.Lake.Lake(), l.URL)
}

func TestStringThatWasAddedForAMismatchDoesNotHideRounding(t *testing.T) {
	t.Parallel()
	l := noticeLake{Lake: answers.Start(t), t: t}
	l.declare("fees", "fee:decimal(18,2):v")
	l.window("fees", `"n/a"`)
	l.follow(l.await("queen queue columns list fees", "fee_string:string"))

	l.window("fees", "0.0042 0.0042")
	l.await("queen status", "The column fee (decimal(18,2)) has rounded values")
	_, rounded, _ := strings.Cut(l.await("queen queue columns list fees", "has rounded"), "has rounded")
	sum := "sum(" + l.follow(rounded) + ")"
	if got := l.query("fees", sum); got != "0.0084" {
		t.Errorf("%s is %s", sum, got)
	}
}

func TestAdviceForObjectsAndArraysDoesNotEscalate(t *testing.T) {
	t.Parallel()
	const values = `{"units":3,"nanos":0} [1]`
	l := noticeLake{Lake: answers.Start(t), t: t}
	for queue, column := range map[string]string{"small": "decimal(10,2)", "fine": "decimal(18,9)", "longs": "long"} {
		list := "queen queue columns list " + queue
		l.declare(queue, "price:"+column+":v")
		l.window(queue, values)
		l.follow(l.await(list, "If they are objects", "If they are arrays")) // the wrong guess

		l.window(queue, values)
		notices := l.await(list, "is NULL for 4 values")
		if strings.Contains(notices, "run `") || strings.Contains(notices, "coalesce") {
			t.Errorf("%s: after a wider column has failed: %s", queue, notices)
		}

		command := regexp.MustCompile("inner field: `(.*?)`").FindAllStringSubmatch(notices, -1)[1][1]
		l.Run(strings.NewReplacer("NAME", "units", "FIELD", "units").Replace(command) + " --yes")
		l.window(queue, values)
		notices = l.await(list, "is NULL for 6 values", "such as `\"units\"`")
		if strings.Contains(notices, "columns add") {
			t.Errorf("%s: after the inner field has a column: %s", queue, notices)
		}
		if got := l.query(queue, "sum(units)::DOUBLE"); got != "9.0" {
			t.Errorf("%s: the sum is %s", queue, got)
		}
	}
}

func TestTextBesideUnixTimesNeedsNoFurtherColumn(t *testing.T) {
	t.Parallel()
	l := noticeLake{Lake: answers.Start(t), t: t}
	l.Run("queen queue columns add events v:timestamptz/s --yes")
	l.window("events", `"x" 1768208400`)
	list := l.await("queen queue columns list events", "The field v ")

	match := regexp.MustCompile("Query `(.*?)` for times, and `(.*?)` for other").FindStringSubmatch(list)
	if match == nil || strings.Contains(list, "no room") || strings.Contains(list, "columns add") {
		t.Fatalf("the advice is wrong: %s", list)
	}
	query := fmt.Sprintf("epoch(max(%s))::BIGINT, max(%s) FILTER (%[1]s IS NULL)", match[1], match[2])
	if got := l.query("events", query); got != "1768208400|x" {
		t.Errorf("%s gives %s", query, got)
	}
}

func TestGuideFindsMismatchesInEarlierJSONLWindows(t *testing.T) {
	t.Parallel()
	const warning = "the sink writes JSONL"
	l := noticeLake{Lake: answers.Start(t), t: t}
	l.Broker.Kill()
	l.Run("rm -r queen-dev") // its sink has Iceberg tables, which need Parquet
	l.restart("QUEEN_S3_FORMAT=jsonl")
	l.Run("queen queue create bills sinkFormat=parquet")
	l.window("orders", `12.40 "n/a" 0.0042 19.99`)
	l.window("bills", "1")
	for queue, warns := range map[string]bool{"orders": true, "bills": false} {
		out := l.Run("queen queue columns add " + queue + " 'total:decimal(10,2):v' --yes 2>&1")
		if strings.Contains(out, warning) != warns {
			t.Errorf("%s: %s", queue, out)
		}
	}

	guide, err := os.ReadFile("../../docs/columns.md")
	filter := regexp.MustCompile("For rounding, filter by `(.*?)`").FindSubmatch(guide)
	if filter == nil {
		t.Fatalf("the guide has no filter: %v", err)
	}
	mismatches := strings.ReplaceAll(harness.CodeBlock(t, "docs/columns.md", "total IS NULL"), ".total", ".v")
	rounded, _, _ := strings.Cut(mismatches, "WHERE")
	views := l.Run("queen lake ddl --for duckdb queen-dev/lake --broker 127.0.0.1:6632 --queue orders")
	got := duckDB(t, l.Lake)(views + mismatches + rounded + "WHERE " + string(filter[1]))
	if got != "0|1|n/a\n0|2|0.0042" {
		t.Errorf("the queries give %s", got)
	}

	printed := regexp.MustCompile(`SELECT partition.*`).FindString(l.Run("queen queue columns list orders"))
	if got := duckDB(t, l.Lake)(views + printed); got != "0|1|NULL|n/a\n0|2|0.00|0.0042" {
		t.Errorf("%s gives %s", printed, got)
	}
}
