package e2e

import (
	"fmt"
	"regexp"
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
		views := l.Run("queen lake ddl --for duckdb queen-dev/lake --queue " + queue)
		metadata := fmt.Sprintf(`SELECT DISTINCT unnest(content->>'$.schemas[#-1].fields[*].doc')
			FROM read_text('%s/queen/_queen/iceberg/*/%s/metadata/v*.metadata.json')`, l.Lake(), queue)
		texts := map[string]string{"ddl": views, "doc": duckDB(t, l)(metadata)}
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
