package e2e

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"queen/test/answers"
	"queen/test/harness"
)

func TestAdviceForASplitFieldGivesAllItsValues(t *testing.T) {
	t.Parallel()
	// Each list of values is a window. want is the sum of the numbers, and the count of all values.
	cases := map[string]struct {
		field   string
		windows []string
		want    string
	}{
		"long_double":        {"wei", []string{"1000000000000000000", "20000000000000000000"}, "2.1e+19"},
		"double_long":        {"n", []string{"2", "9007199254740993 -9007199254740992"}, "2.0"},
		"string_double":      {"order", []string{`"NaN" 1.5 "-"`, strings.Repeat("2 ", 10)}, "21.5|13"},
		"double_string":      {"n", []string{"1.5", `"NaN" 2.25`}, "3.75|3"},
		"long_string":        {"n_id", []string{"1", `"inf" 2`, "0.5"}, "3.5|4"},
		"long_string_double": {"n", []string{"9007199254740994 -9007199254740992", `"n/a"`, "0.5"}, "2.5|4"},
	}

	l := answers.Start(t)
	for window := range 3 {
		for queue, c := range cases {
			if window < len(c.windows) {
				for value := range strings.FieldsSeq(c.windows[window]) {
					l.Push(queue, fmt.Sprintf("{%q:%s}", c.field, value))
				}
			}
		}
		l.Flush()
	}

	advice := regexp.MustCompile("For numbers, use `?(.*?[\")])`?\\.(?: For all values, use `?(.*?[\")])`?\\.)?")
	for queue, c := range cases {
		views, texts := hintTexts(t, l, queue)
		if queue != "double_long" { // the broker calls it rounded
			texts["notice"] = l.Run("queen queue columns list " + queue)
		}

		for source, text := range texts {
			match := advice.FindStringSubmatch(text)
			if match == nil {
				t.Fatalf("%s: the %s has no advice:\n%s", queue, source, text)
			}
			query := "SELECT fsum(" + match[1] + ")"
			if match[2] != "" {
				query += ", count(" + match[2] + ")"
			}
			got := duckDB(t, l)(views + query + " FROM " + queue + ";" + query + " FROM " + l.Files(queue))
			if got != c.want+"\n"+c.want {
				t.Errorf("%s: the %s advises %s, which gives %q, want %s", queue, source, query, got, c.want)
			}
		}
	}
	harness.MustBeClean(t, l.Lake(), l.URL)
}

// hintTexts returns the views of a queue, and the places that have hints about it.
func hintTexts(t *testing.T, l *answers.Lake, queue string) (views string, texts map[string]string) {
	views = l.Run("queen lake ddl --for duckdb queen-dev/lake --queue " + queue)
	metadata := fmt.Sprintf(`SELECT unnest(content->>'$.schemas[#-1].fields[*].doc') FROM (
		FROM read_text('%s/queen/_queen/iceberg/*/%s/metadata/v*.metadata.json') ORDER BY filename DESC LIMIT 1)`,
		l.Lake(), queue)
	return views, map[string]string{"ddl": views, "doc": duckDB(t, l)(metadata)}
}

func TestAdviceNamesAColumnThatWasDeclaredBesideAString(t *testing.T) {
	t.Parallel()
	// A window with the values comes before the column, and another after it.
	cases := map[string]struct{ column, values, inView, inFiles string }{
		"dates": {"date", `"2026-01-12" "2026-02-30" "2026-1-2" "0000-01-01" "2026-01-13 10:00"`,
			"DATE|2|2026-01-12", "DATE|2|2026-01-12"},
		"booleans": {"boolean", `"true" "yes" "1" "false"`, "BOOLEAN|4|true", "BOOLEAN|4|true"},
		"times": {"timestamptz", `"2026-01-12T10:00:00Z" "soon" "later"`,
			"TIMESTAMP WITH TIME ZONE|2|2026-01-12", "TIMESTAMP WITH TIME ZONE|1|2026-01-12"},
	}

	l := answers.Start(t)
	for window := range 3 {
		for queue, c := range cases {
			if window == 2 {
				l.Run("queen queue columns add " + queue + " typed:" + c.column + ":v --yes")
			}
			values := regexp.MustCompile(`"[^"]*"`).FindAllString(c.values, -1)
			if window == 0 {
				values = []string{`"n/a"`} // gives the field a string column
			}
			for _, value := range values {
				l.Push(queue, `{"v":`+value+"}")
			}
		}
		l.Flush()
	}

	for queue, c := range cases {
		views, texts := hintTexts(t, l, queue)
		advice := regexp.MustCompile("For " + queue + `, use (.*?[")])\. (Only a generated)?`)
		for source, text := range texts {
			match := advice.FindStringSubmatch(text)
			if match == nil || (match[2] == "") != (c.inView == c.inFiles) {
				t.Fatalf("%s: the %s has no advice, or does not say where it holds:\n%.1000s", queue, source, text)
			}

			query := fmt.Sprintf("SELECT typeof(max(%s)), count(%[1]s), left(max(%[1]s)::VARCHAR, 10) FROM ", match[1])
			got := duckDB(t, l)("SET TimeZone = UTC;" + views + query + queue + ";" + query + l.Files(queue))
			if got != c.inView+"\n"+c.inFiles {
				t.Errorf("%s: the %s advises %s, which gives %q", queue, source, match[1], got)
			}
		}
	}
	harness.MustBeClean(t, l.Lake(), l.URL)
}

func TestAdviceForANumberColumnOnAnObjectGivesValues(t *testing.T) {
	t.Parallel()
	const money = `{"price":{"units":3,"nanos":0}}`
	l := answers.Start(t)
	l.Run(`queen queue create declared; queen queue columns add declared 'price:decimal(18,2)' --yes
		queen queue create topic; queen queue columns add topic price:double --yes`)
	l.Push("mixed", `{"price":2}`)
	l.Flush()
	l.Push("declared", money)
	l.Produce("topic", money)
	l.Push("mixed", money)
	l.Flush()

	objects := regexp.MustCompile(`For objects, use the columns of their fields, such as (.*?)\. `)
	others := regexp.MustCompile("For (?:numbers|all values), use `?(.*?[\")])`?\\.")
	for _, queue := range []string{"declared", "topic", "mixed"} {
		views, texts := hintTexts(t, l, queue)
		texts["notice"] = l.Run("queen queue columns list " + queue)
		for source, text := range texts {
			match := objects.FindStringSubmatch(text)
			if match == nil || strings.Contains(text, "For numbers") != (queue == "mixed") {
				t.Fatalf("%s: the %s has the wrong advice:\n%.1000s", queue, source, text)
			}

			query := "SELECT " + strings.ReplaceAll(match[1], "`", "") + " FROM " + queue + " ORDER BY ts DESC LIMIT 1;"
			want := "3.0|0.0"
			for _, advice := range others.FindAllStringSubmatch(text, -1) {
				query += "SELECT count(" + advice[1] + ") > 0 FROM " + queue + ";"
				want += "\ntrue"
			}
			if got := duckDB(t, l)(views + query); got != want {
				t.Errorf("%s: the %s advises %s, which gives %q", queue, source, query, got)
			}
		}
	}
}

func TestAdviceNamesExactlyTheColumnsThatItsCommandRemoves(t *testing.T) {
	t.Parallel()
	l := answers.Start(t)
	l.Push("full", "{"+strings.Join(numbered(`"c%d":1`, 256), ",")+"}")
	for i := range 300 { // the keys of a map
		l.Push("tags", fmt.Sprintf(`{"Tags":{"env":"a","%c%c":"b"}}`, 'a'+i/26, 'a'+i%26))
	}
	l.Flush()
	push := func() {
		l.Push("full", `{"late":"x"}`)
		l.Push("tags", `{"Tags":{"ENV":"x"}}`)
		l.Flush()
	}
	push()

	advice := regexp.MustCompile("Run `(queen queue columns add .*?)`\\.(.*)")
	for queue, removes := range map[string]bool{"full": true, "tags": false} {
		list := l.Run("queen queue columns list " + queue)
		match := advice.FindStringSubmatch(list)
		if match == nil || strings.Contains(match[2], "removes") != removes {
			t.Fatalf("%s: the advice is %q in\n%s", queue, match, list)
		}

		columns := func() []string {
			views := l.Run("queen lake ddl --for duckdb queen-dev/lake --queue " + queue)
			return strings.Fields(duckDB(t, l)(views + "SELECT column_name FROM (DESCRIBE " + `"` + queue + `")`))
		}
		before := columns()
		l.Run(match[1] + " --yes")
		push()
		after := columns()
		for _, name := range before {
			if slices.Contains(after, name) == strings.Contains(match[2], "`"+name+"`") {
				t.Errorf("%s: the advice is wrong about %s: %s", queue, name, match[0])
			}
		}
	}
}

func TestQueryOfTheGuideFindsTheMismatchesOfBothProtocols(t *testing.T) {
	t.Parallel()
	l := answers.Start(t)
	l.Run("queen queue create orders; queen queue columns add orders 'total:decimal(10,2)' --yes")
	for _, send := range []func(string, ...string){l.Produce, l.Push} {
		send("orders", `{"total":12.40}`, `{"total":"n/a"}`, `{"total":250000000}`, `{"total":[1]}`,
			`{"total":null}`, `{"value":{"total":"of another field"}}`)
	}
	l.Flush()

	views := l.Run("queen lake ddl --for duckdb queen-dev/lake")
	rows := strings.Fields(duckDB(t, l)(views + harness.CodeBlock(t, "docs/columns.md", "total IS NULL")))
	slices.Sort(rows)
	if got := strings.Join(rows, " "); got != "0|1|n/a 0|2|250000000 0|3|[1] 0|7|n/a 0|8|250000000 0|9|[1]" {
		t.Errorf("the query gives %s", got)
	}

	guide, err := os.ReadFile("../../docs/read-the-lake.md")
	fields := regexp.MustCompile("`(payload->>'[^']*status')`").FindAllSubmatch(guide, -1)
	if err != nil || len(fields) != 2 {
		t.Fatalf("the guide reads a field with %q: %v", fields, err)
	}
	l.Push("orders", `{"status":"pushed"}`)
	l.Produce("orders", `{"status":"produced"}`)
	l.Flush()
	query := fmt.Sprintf("SELECT max(%s), max(%s) FROM orders", fields[0][1], fields[1][1])
	if got := duckDB(t, l)(views + query); got != "pushed|produced" {
		t.Errorf("%s gives %s", query, got)
	}
}

func TestAddingTheAdvisedColumnEndsTheWarning(t *testing.T) {
	t.Parallel()
	payloads := map[string]string{
		"rounded": `{"wei":20000000000000000001}`,
		"names":   `{"a":1,"user_471100":1}`,
	}
	l := answers.Start(t)
	push := func() {
		for queue, payload := range payloads {
			l.Push(queue, payload)
		}
		l.Flush()
	}
	warns := func(queue string) bool {
		_, body, err := l.Broker.Do("GET", "/api/v1/kv/queen-s3/s3:default:"+queue+":committed", nil)
		if err != nil {
			t.Fatal(err)
		}
		return strings.Contains(string(body), `"warnedAt"`)
	}

	l.Run("queen queue columns add names a:long --yes") // an earlier column is no answer to a notice
	push()
	if !warns("rounded") || !warns("names") {
		t.Fatal("a warning is missing")
	}

	const ddl = "queen lake ddl --for duckdb queen-dev/lake"
	sql := l.Run(ddl + " --broker 127.0.0.1:6632")
	advice := regexp.MustCompile("\n-- The field wei is rounded .*`(queen queue columns add .*?)`")
	command := advice.FindStringSubmatch(sql)
	if command == nil || !strings.Contains(sql, "-- Some fields have no room") {
		t.Fatalf("the notices are missing:\n%s", sql)
	}

	l.Run(command[1] + " --yes; queen queue columns add names user_471100:long --yes")
	push()
	if warns("rounded") || warns("names") {
		t.Errorf("a warning remains:\n%s", l.Run(ddl+" --broker 127.0.0.1:6632"))
	}
}
