package compat

import (
	"regexp"
	"testing"

	"queen/test/answers"
)

func TestEachEngineAcceptsTheAdviceForADateOrABooleanBesideAString(t *testing.T) {
	l := answers.Start(t)
	l.Push("orders", `{"due":"2026-01-12","paid":"true"}`, `{"due":"2026-02-30","paid":"yes"}`,
		`{"due":"2026-1-2","paid":"1"}`, `{"due":"n/a","paid":"n/a"}`)
	l.Flush()
	l.Run("queen queue columns add orders due_on:date:due is_paid:boolean:paid --yes")
	l.Push("orders", `{"due":"2026-01-13","paid":false}`)
	l.Flush()

	advice := regexp.MustCompile(`For (?:dates|booleans), use (.*?)\. For all values`)
	for _, engine := range []string{"duckdb", "clickhouse", "spark"} {
		views := l.Run("queen lake ddl queen-dev/lake --for " + engine)
		matches := advice.FindAllStringSubmatch(views, -1)
		if len(matches) != 2 {
			t.Fatalf("no advice in\n%s", views)
		}

		s := followGuide(t, l, engine)
		s.must(t, "execute", views)
		for _, match := range matches {
			query := "SELECT transaction_id FROM orders WHERE " + match[1] + " IS NOT NULL"
			s.check(t, check{query: query, count: 2})
		}
	}
}
