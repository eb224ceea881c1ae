package compat

import (
	"strings"
	"testing"

	"queen/test/answers"
	"queen/test/harness"
)

func TestStatementsForTheTablesOfQueenDevRunUnchanged(t *testing.T) {
	l := answers.Start(t)
	bins, _ := harness.Build() // the lake has built them
	l.Push("orders", `{"total":1.5}`)
	l.Flush()

	const catalog = " --broker 127.0.0.1:6632"
	for flags, query := range map[string]string{
		"duckdb":               "SELECT total FROM orders",
		"duckdb" + catalog:     "SELECT total FROM lake.queen.orders",
		"clickhouse":           "SELECT total FROM orders",
		"clickhouse" + catalog: `SELECT total FROM lake."queen.orders"`,
		"pyiceberg":            `tables["orders"].scan(selected_fields=["total"])`,
		"pyiceberg" + catalog:  `lake.load_table("queen.orders").scan(selected_fields=["total"])`,
	} {
		t.Run(flags, func(t *testing.T) {
			s := startSession(t, bins, strings.Fields(flags)[0])
			s.must(t, "execute", l.Run("queen lake ddl queen-dev/lake --iceberg --for "+flags))
			s.check(t, wantCells(query, [][]string{{"1.5"}}))
		})
	}
}
