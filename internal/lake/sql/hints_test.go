package sql

import (
	"strings"
	"testing"

	"queen/internal/hints"
	"queen/stages/typed"
)

func TestNoticeKeepsItsSQLOnlyForTheEnginesThatRunIt(t *testing.T) {
	store := newLake(t, nil, testWindow{option: `{"name":"a","type":"long"}`})
	const command, query = "Run `queen`. ", "For all values, use `cast(\"a\" AS VARCHAR)`."
	o := Options{Options: allQueues, QueueNotices: func(_, _ string) []hints.Hint {
		return []hints.Hint{{Reason: typed.NoticeMismatch, Text: command + query}}
	}}

	for engine, want := range map[string]string{
		"duckdb": query, "trino": query, "athena": query, "spark": sqlIsElsewhere, "clickhouse": sqlIsElsewhere,
	} {
		var sql strings.Builder
		_, err := DDL(t.Context(), store, o, engine, Location{Bucket: "lake"}, &sql)
		if err != nil || !strings.Contains(sql.String(), command+want+"\n") {
			t.Errorf("%s: %v; want %s in\n%s", engine, err, want, &sql)
		}
	}
}

func TestNamesAndNoticesStayInsideTheirComments(t *testing.T) {
	const path = `"path":["\u2028${system:line.separator};DROP'*/\\"]`
	const first = `{"name":"a","type":"long",` + path + `}`
	store := newLake(t, nil,
		testWindow{option: first},
		testWindow{option: first + `,{"name":"b","type":"double",` + path + `}`})
	o := Options{Options: allQueues, QueueNotices: func(_, _ string) []hints.Hint {
		return []hints.Hint{{Reason: typed.NoticeKeys, Text: "One.\r\nDROP TABLE orders;"}}
	}}

	for engine, numbers := range map[string]string{
		"duckdb": `coalesce("b", "a")`, "trino": `coalesce("b", "a")`, "athena": `coalesce("b", "a")`,
		"spark": "coalesce(`b`, `a`)", "clickhouse": `coalesce("b", toFloat64("a"))`,
	} {
		var sql strings.Builder
		_, err := DDL(t.Context(), store, o, engine, Location{Bucket: "lake"}, &sql)
		want := "\n" + `-- The field ["\u2028$\u007bsystem:line.separator}\u003bDROP\u0027*/\\"] is split over the ` +
			"columns a, b. For numbers, use " + numbers + ".\n" + `-- One.\u000d\u000aDROP TABLE orders\u003b` + "\n"
		if err != nil || !strings.Contains(sql.String(), want) {
			t.Errorf("%s: %v; want %s in\n%s", engine, err, want, &sql)
		}
	}
}
