package sql

import (
	"fmt"
	"regexp"
	"slices"

	"queen/internal/hints"
)

// hintDialect returns the SQL of an engine for hints.
func hintDialect(engine string) hints.Dialect {
	d := hints.StandardSQL()
	switch engine {
	case "spark":
		d.Name = "`%s`"
		d.ToString = "cast(%s AS STRING)"
		d.GuardsTiny = false
	case "clickhouse":
		d.GuardsTiny = false
		d.FromLong = "toFloat64(%s)"
		d.FromString = "toFloat64OrNull(extract(%s, " + hints.NumberPattern + "))"
		d.ToString = "toString(%s)"
		// The parser turns February 30 into a day in March.
		d.ToDate = "if(toString(toDate32OrNull(%[1]s)) = %[1]s, toDate32OrNull(%[1]s), NULL)"
		d.ToDecimal = func(scale int) string { // the parser cuts off further places
			return fmt.Sprintf("toDecimal128(round(toDecimal128OrNull(%%s, %d), %d), %[2]d)", scale+1, scale)
		}
	}
	return d
}

// sqlIsElsewhere replaces the SQL of a broker's notice for the engines with another dialect.
const sqlIsElsewhere = "`queen queue columns list` shows a query for DuckDB, Trino and Athena."

// endsComment matches what could end a comment: a line break or another invisible character, a semicolon at
// which a client splits its input, and the brace of ${name}, which Spark replaces before it parses.
var endsComment = regexp.MustCompile(`[^\pL\pM\pN\pP\pS ]|[;{]`)

// comments returns a line for each split or hidden field of a queue, and for each other notice that the
// broker has. Each line begins with sign.
func (t typedColumns) comments(o Options, engine, sign, tenant, queue string) (lines string) {
	all := hints.For(t.written(), hintDialect(engine))
	if o.QueueNotices != nil {
		for _, n := range o.QueueNotices(tenant, queue) {
			if engine == "spark" || engine == "clickhouse" {
				n.Text = hints.ReplaceSQL(n.Text, sqlIsElsewhere)
			}

			isSame := func(h hints.Hint) bool { return h.Reason == n.Reason && slices.Equal(h.Path, n.Path) }
			if !slices.ContainsFunc(all, isSame) {
				all = append(all, n)
			}
		}
	}

	for _, h := range all {
		lines += sign + " " + endsComment.ReplaceAllStringFunc(h.Text, hints.EscapeUnicode) + "\n"
	}
	return lines
}
