package sql

import (
	"fmt"
	"slices"

	"queen/stages/typed"
)

// CheckQuery returns a DuckDB query, in one line, on the view that DDL prints for a queue. It lists the records with a
// value that a decimal or date column rejects or rounds.
func CheckQuery(queue string, c typed.LakeColumn) string {
	read := func(path []string) string {
		if path == nil {
			return "NULL"
		}
		return duckDBField("payload", path).text
	}
	value := read(c.PathIn(true))
	if !slices.Equal(c.PathIn(true), c.PathIn(false)) {
		value = fmt.Sprintf(`if(starts_with(payload, '{"kafka":1,'), %s, %s)`, value, read(c.PathIn(false)))
	}

	name := duckDBColumns().name(c)
	differs := name + " IS NULL"
	if c.Type.IsDecimal() {
		differs = fmt.Sprintf(`(%s OR %s <> try_cast("in payload" AS DOUBLE))`, differs, name)
	}
	return fmt.Sprintf(`SELECT partition, "offset", %s, %s AS "in payload" FROM "%s" `+
		`WHERE "in payload" IS NOT NULL AND %s;`, name, value, identifier(queue), differs)
}
