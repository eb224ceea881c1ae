package lake

import (
	"fmt"
	"slices"
	"strings"

	"queen/stages/record"
	"queen/stages/sinkapi"
)

// This file adds typed columns to the views of DDL and Attach.
//
// A typed column is only in the Parquet objects that were written after the column was added. A
// query on the stored column alone would silently miss all other records, so for those records a
// view computes the value from the payload (the fallback). But a CASE that chooses between the two
// would make the engine read the payloads of every object. So a view is a UNION ALL of periods.
// Each period reads only its own objects, and takes each column either from the objects or from the
// payload.

// typedColumns describes the typed columns of a view.
type typedColumns struct {
	columns []sinkapi.LakeColumn // Since is never for a column that no window has yet
	// first is the start of window 1, or record.Beginning if that is unknown. A later window would
	// not do, because an object may outlive its manifest.
	first record.Micros
}

// withQueueColumns adds the columns that the broker has for a queue, but that no window has yet.
// The sink writes a window only for new records, so an idle queue could lack them forever. The
// result is the list that the next window will have. A view computes the added columns from the
// payload.
func (t typedColumns) withQueueColumns(o Options, tenant, queue string) typedColumns {
	if o.QueueColumns != nil {
		t.columns = sinkapi.NextColumns(t.columns, o.QueueColumns(tenant, queue), never)
	}
	return t
}

// written returns the columns that the newest window has.
func (t typedColumns) written() []sinkapi.LakeColumn {
	return slices.DeleteFunc(slices.Clone(t.columns), func(c sinkapi.LakeColumn) bool { return c.Since == never })
}

// hasLostAColumn reports whether the lake once had a further column. A lake gives out its ids in
// order, so a column that was replaced leaves a gap.
func (t typedColumns) hasLostAColumn() bool {
	n := len(t.columns)
	return n > 0 && t.columns[n-1].ID >= sinkapi.FirstColumnID+n
}

// period is the windows that start in [from, to). The first period of a view has no lower bound,
// and the last period has no upper bound. A missing bound is record.Beginning.
type period struct {
	from, to record.Micros
	stored   []sinkapi.LakeColumn // the columns that all these windows have
}

// wholeLake is the only period of JSONL objects, which store no columns.
func wholeLake() period { return period{from: record.Beginning, to: record.Beginning} }

// maxPeriods limits the length of a view, which repeats every column in every period. The engine
// also lists the objects once for each period.
const maxPeriods = 6

// periods divides the Parquet objects of a lake at the times when columns were added. If that gives
// too many periods, the shortest periods join their predecessors, and so use more fallbacks.
func (t typedColumns) periods() []period {
	starts := []record.Micros{t.first}
	for _, c := range t.written() {
		starts = append(starts, max(c.Since, t.first))
	}
	slices.Sort(starts)
	starts = slices.Compact(starts)
	for len(starts) > maxPeriods {
		shortest := 1
		for i := 2; i < len(starts)-1; i++ {
			if starts[i+1]-starts[i] < starts[shortest+1]-starts[shortest] {
				shortest = i
			}
		}
		starts = slices.Delete(starts, shortest, shortest+1)
	}
	periods := slices.Repeat([]period{wholeLake()}, len(starts))
	for i, start := range starts {
		if i > 0 {
			periods[i-1].to = start
			periods[i].from = start
		}
		for _, c := range t.columns {
			if c.Since <= start {
				periods[i].stored = append(periods[i].stored, c)
			}
		}
	}
	return periods
}

// where returns the WHERE clause of a period, or "" if the period has no bounds. compare returns
// the condition for one bound; its argument operator is >= or <.
func (p period) where(compare func(operator string, bound record.Micros) string) string {
	var conditions []string
	if p.from != record.Beginning {
		conditions = append(conditions, compare(">=", p.from))
	}
	if p.to != record.Beginning {
		conditions = append(conditions, compare("<", p.to))
	}
	if len(conditions) == 0 {
		return ""
	}
	return "\n  WHERE " + strings.Join(conditions, "\n    AND ")
}

// eachStored joins the results of format for the stored columns.
func (p period) eachStored(format func(c sinkapi.LakeColumn) string) (text string) {
	for _, c := range p.stored {
		text += format(c)
	}
	return text
}

// columnDialect has an engine's SQL for typed columns.
type columnDialect struct {
	quote string // encloses a column's name, which has only letters, digits and underscores
	types map[sinkapi.ColumnType]string
	// fallback returns the expression that computes a column from the JSON in the column named
	// json. The path comes from a bucket, and may contain any printable character.
	fallback func(json string, c sinkapi.LakeColumn) string
	// The formats for a column with a unit: the quotient of two integers, the integer
	// nearest to a double (the even one in a tie), and the time of a number of microseconds.
	divide, round, fromMicros string
	// timestamp is the format of a literal, given a time such as 2026-01-12 10:00:00.000000 in UTC.
	timestamp string
	// parseTime converts text in RFC 3339 to a time. Only Trino and Athena have it.
	parseTime func(text string) string
	// tableTime is the format that converts a time of an Iceberg table for a view. Only Athena has it.
	tableTime string
	envelopes envelopeDialect
	// storedPayload is the column with the stored text of the payload, in the queries over objects.
	// It is "" if that column is payload itself.
	storedPayload string
}

// fixedColumns returns the list of the columns that every object has.
func (d columnDialect) fixedColumns() string {
	return fmt.Sprintf("%[1]spartition%[1]s, %[1]soffset%[1]s, transaction_id, ts, payload", d.quote)
}

func (d columnDialect) name(c sinkapi.LakeColumn) string { return d.quote + c.Name + d.quote }

// listed returns the name of a column as a further element of a list.
func (d columnDialect) listed(c sinkapi.LakeColumn) string { return ", " + d.name(c) }

// converted returns a function like listed, which converts a stored time with the given format.
func (d columnDialect) converted(format string) func(sinkapi.LakeColumn) string {
	return func(c sinkapi.LakeColumn) string {
		if c.Type != sinkapi.Timestamp {
			return d.listed(c)
		}
		return ",\n    " + fmt.Sprintf(format, d.name(c)) + " AS " + d.name(c)
	}
}

// declared is like listed, but adds the column's type.
func (d columnDialect) declared(c sinkapi.LakeColumn) string {
	return d.listed(c) + " " + d.types[c.Type]
}

// compareTS is a function for period.where that compares the timestamps of records.
func (d columnDialect) compareTS(operator string, bound record.Micros) string {
	return "ts " + operator + " " + fmt.Sprintf(d.timestamp, bound.Time().UTC().Format("2006-01-02 15:04:05.000000"))
}

// compareTSAndDay is like compareTS, but also lets the engine skip whole days without opening their
// objects. The day of a bound belongs to the periods on both sides.
func (d columnDialect) compareTSAndDay(operator string, bound record.Micros) string {
	return fmt.Sprintf("%s AND dt %s= DATE '%s'", d.compareTS(operator, bound), operator[:1], dayOf(bound, false))
}

// selectTyped returns the query for one period of a view. source is a query for the records of the
// period, with the period's stored columns and the column named json. further is "" or a list
// of further columns to select, which begins with a comma.
func (d columnDialect) selectTyped(t typedColumns, p period, source, json, further string) string {
	var b strings.Builder
	b.WriteString("SELECT " + d.fixedColumns() + further)
	for _, c := range t.columns {
		b.WriteString(",\n    ")
		if !slices.ContainsFunc(p.stored, func(stored sinkapi.LakeColumn) bool { return stored.ID == c.ID }) {
			b.WriteString(d.compute(json, c) + " AS ")
		}
		b.WriteString(d.name(c))
	}
	return b.String() + "\n  FROM (" + strings.ReplaceAll(source, "\n", "\n  ") + ")"
}

// compute returns the expression that computes a column from the JSON in the column named json. It
// adds the numbers that a column with a unit accepts to the engine's fallback, which reads text.
func (d columnDialect) compute(json string, c sinkapi.LakeColumn) string {
	s, hasUnit := c.Unit.Scale()
	if !hasUnit {
		return d.fallback(json, c)
	}
	as := func(t sinkapi.ColumnType) string {
		return d.fallback(json, sinkapi.LakeColumn{Column: sinkapi.Column{Type: t, Path: c.Path}})
	}
	long, double := as(sinkapi.Long), as(sinkapi.Double)
	exact, scaled := fmt.Sprintf("%s * %d", long, s.Multiplier), fmt.Sprintf("%s * %d", double, s.Multiplier)
	if s.Divisor > 1 {
		exact = fmt.Sprintf(d.divide, long, s.Divisor)
		scaled = fmt.Sprintf("%s / %d", double, s.Divisor)
	}
	micros := fmt.Sprintf(`CASE
      WHEN %[1]s BETWEEN %[3]d AND %[4]d
      THEN %[5]s
      WHEN %[2]s > %[3]d
      AND %[2]s < %[4]d
      THEN %[6]s END`, long, double, s.First, s.Last, exact, fmt.Sprintf(d.round, scaled))
	return "coalesce(" + d.fallback(json, c) + ",\n      " + fmt.Sprintf(d.fromMicros, micros) + ")"
}

// view returns the statement for a view over a queue's objects. source returns the query for the
// objects of one shape and period.
func (t *table) view(name string, d columnDialect, source func(s shape, p period) string) string {
	const pathColumns = ", dt, hour"
	text, further := "payload", pathColumns
	if d.storedPayload != "" {
		text = d.storedPayload
		further += ", " + text
	}
	return d.view(name, t.typed, pathColumns, text, t.eachShape(func(s shape) string {
		if len(t.typed.columns) == 0 {
			return source(s, wholeLake())
		}
		periods := []period{wholeLake()}
		if s.format == "parquet" {
			periods = t.typed.periods()
		}
		var selects []string
		for _, p := range periods {
			selects = append(selects, d.selectTyped(t.typed, p, source(s, p), "payload", further))
		}
		return strings.Join(selects, unionAll)
	}))
}

// tableView returns the statement for a view over an Iceberg table. json is the expression that
// prepares the payload for the fallback.
func (d columnDialect) tableView(name string, t typedColumns, table, json string) string {
	var selects []string
	for _, p := range t.periods() {
		source := "SELECT *"
		if d.tableTime != "" {
			source = fmt.Sprintf(`SELECT "partition", "offset", transaction_id, `+d.tableTime+" AS ts, payload%s,\n"+
				"    %s AS _json", "ts", p.eachStored(d.converted(d.tableTime)), json)
		} else if len(p.stored) < len(t.columns) {
			// The stored columns are listed because ClickHouse confuses a column with an alias of
			// that name.
			source = fmt.Sprintf("SELECT %s%s,\n    %s AS _json", d.fixedColumns(), p.eachStored(d.listed), json)
		}
		selects = append(selects, d.selectTyped(t, p, source+"\n  FROM "+table+p.where(d.compareTS), "_json", ""))
	}
	return d.view(name, t, "", "payload", selects)
}

// startInKey is a regular expression that captures the start of the window in an object's key.
const startInKey = `'/w-[0-9]+-([0-9]+)-[^/]*$'`

// compareKey returns a function for period.where that compares the start of an object's window. The
// expression start must extract that start from the key. The engine then skips the objects of other
// periods without opening them.
func compareKey(start string) func(string, record.Micros) string {
	return func(operator string, bound record.Micros) string {
		return fmt.Sprintf("%s %s '%016d'", start, operator, bound)
	}
}

// dateTimePattern selects the strings that a fallback passes to the engine's parser, which accepts
// much more than RFC 3339. It excludes the year 0000, which ClickHouse reads as the current year.
const dateTimePattern = `^(?:000[1-9]|00[1-9][0-9]|0[1-9][0-9]{2}|[1-9][0-9]{3})` + afterYearPattern

// toRFC3339 returns the expression text, with lenientRewrites applied if the column is lenient. In the
// engine's SQL, replace is the function that replaces a match, groupSign precedes the number of a
// group, and literal quotes a string.
func toRFC3339(c sinkapi.LakeColumn, text, replace, groupSign string, literal func(string) string) string {
	if !c.Lenient {
		return text
	}
	for _, r := range lenientRewrites {
		to := strings.NewReplacer("${", groupSign, "}", "").Replace(r.to)
		text = fmt.Sprintf("%s(%s,\n        %s, %s)", replace, text, literal(r.from.String()), literal(to))
	}
	return text
}

// escapeWith returns text as an SQL string for an engine whose strings have backslash escapes.
// format is the escape of one ASCII character. Besides quotes and backslashes, it is applied to
// what a client may interpret before the engine sees it, such as ${name} in Spark, or a semicolon.
func escapeWith(format, text string) string {
	var b strings.Builder
	for _, r := range text {
		if strings.ContainsRune(`'"\$;`, r) {
			fmt.Fprintf(&b, format, r)
		} else {
			b.WriteRune(r)
		}
	}
	return "'" + b.String() + "'"
}

func duckDBColumns() columnDialect {
	return columnDialect{
		quote: `"`,
		types: map[sinkapi.ColumnType]string{
			sinkapi.String: "VARCHAR", sinkapi.Long: "BIGINT", sinkapi.Double: "DOUBLE",
			sinkapi.Boolean: "BOOLEAN", sinkapi.Timestamp: "TIMESTAMPTZ",
		},
		fallback:   duckDBFallback,
		divide:     "%s // %d",
		round:      "try_cast(%s AS BIGINT)",
		fromMicros: "make_timestamptz(%s)",
		timestamp:  "TIMESTAMPTZ '%s+00'",
		envelopes:  duckDBEnvelopes(),

		storedPayload: "_text", // see duckDBPayload
	}
}

// duckDBFallback uses a JSON pointer (RFC 6901), because JSONPath cannot express every name.
func duckDBFallback(json string, c sinkapi.LakeColumn) string {
	pointer := ""
	guards := ""
	for _, name := range c.Path {
		if name != "" && strings.Trim(name, "0123456789") == "" { // a pointer would also accept an array here
			guards += fmt.Sprintf(" AND json_type(%s, %s) = 'OBJECT'", json, quoted(pointer))
		}
		pointer += "/" + strings.NewReplacer("~", "~0", "/", "~1").Replace(name)
	}
	text := fmt.Sprintf("json_extract_string(%s, %s)", json, quoted(pointer))
	accepted := "= 'VARCHAR'"
	value := text
	switch c.Type {
	case sinkapi.String:
	case sinkapi.Long:
		accepted = "IN ('BIGINT', 'UBIGINT')"
		value = "try_cast(" + text + " AS BIGINT)"
	case sinkapi.Double:
		accepted = "IN ('BIGINT', 'UBIGINT', 'DOUBLE')"
		value = "nullif(nullif(try_cast(" + text + " AS DOUBLE), 'inf'), '-inf')"
	case sinkapi.Boolean:
		accepted = "= 'BOOLEAN'"
		value = text + " = 'true'"
	case sinkapi.Timestamp:
		text = toRFC3339(c, text, "regexp_replace", `\`, quoted)
		value = "try_cast(regexp_extract(upper(" + text + "),\n        " + quoted(dateTimePattern) + ") AS TIMESTAMPTZ)"
	}
	return fmt.Sprintf("CASE WHEN json_type(%s, %s) %s%s\n      THEN %s END",
		json, quoted(pointer), accepted, guards, value)
}

// duckDBStored returns the query for the Parquet objects of a period, among those that glob matches. The
// objects must have field ids, as do all new objects and all objects with typed columns.
//
// The query selects the columns by field id. Otherwise DuckDB would take the schema of the oldest
// object. union_by_name is no alternative: it opens every object, and merges two columns that had
// the same name at different times. DuckDB 1.5 cannot combine field ids with Hive partitioning, so
// dt and hour are cut out of the key. A filter on them still skips objects.
//
// DuckDB 1.5 skips objects by their key only if the key's column is named filename. A typed column
// may have that name too, so the typed columns are read under their ids and then renamed.
func duckDBStored(p period, glob string) string {
	field := func(id int, name string, t sinkapi.ColumnType) string {
		return fmt.Sprintf("\n        %d: {name: '%s', type: '%s', default_value: NULL}",
			id, name, duckDBColumns().types[t])
	}
	fields := []string{
		field(1, "partition", sinkapi.String), field(2, "offset", sinkapi.Long),
		field(3, "transaction_id", sinkapi.String), field(4, "ts", sinkapi.Timestamp),
		field(5, "payload", sinkapi.String),
	}
	for _, c := range p.stored {
		fields = append(fields, field(c.ID, fmt.Sprintf("_%d", c.ID), c.Type))
	}
	renamed := p.eachStored(func(c sinkapi.LakeColumn) string { return fmt.Sprintf(`, _%d AS "%s"`, c.ID, c.Name) })
	where := p.where(compareKey("regexp_extract(filename, " + startInKey + ", 1)"))
	where = "\n  WHERE ends_with(filename, '.parquet')" + strings.Replace(where, "WHERE", "  AND", 1)
	return fmt.Sprintf(`SELECT partition, "offset", transaction_id, ts%s,
    payload AS _text, %s AS payload,
    regexp_extract(filename, '/dt=([0-9-]+)/(hour=[0-9]+/)?[^/]*$', 1)::DATE AS dt,
    nullif(regexp_extract(filename, '/hour=([0-9]+)/[^/]*$', 1), '') AS hour
  FROM read_parquet(%s,
      hive_partitioning = false, filename = true, schema = MAP {%s})%s`,
		renamed, duckDBPayload, quoted(glob), strings.Join(fields, ","), where)
}

func clickHouseColumns() columnDialect {
	return columnDialect{
		quote: `"`,
		types: map[sinkapi.ColumnType]string{
			sinkapi.String: "Nullable(String)", sinkapi.Long: "Nullable(Int64)", sinkapi.Double: "Nullable(Float64)",
			sinkapi.Boolean: "Nullable(Bool)", sinkapi.Timestamp: "Nullable(DateTime64(6, ''UTC''))", // within a string
		},
		fallback:   clickHouseFallback,
		divide:     "intDiv(%s, %d)",
		round:      "accurateCastOrNull(round(%s), 'Int64')",
		fromMicros: "fromUnixTimestamp64Micro(%s, 'UTC')",
		timestamp:  "toDateTime64('%s', 6, 'UTC')",
		envelopes:  clickHouseEnvelopes(),
	}
}

func clickHouseFallback(json string, c sinkapi.LakeColumn) string {
	const escape = `\x%02x`
	member := json
	for _, name := range c.Path {
		member += ", " + escapeWith(escape, name)
	}
	accepted := "= 'String'"
	value := "JSONExtractString(" + member + ")"
	switch c.Type {
	case sinkapi.String:
	case sinkapi.Long:
		accepted = "= 'Int64'" // a larger number is a UInt64
		value = "JSONExtractInt(" + member + ")"
	case sinkapi.Double:
		accepted = "IN ('Int64', 'UInt64', 'Double')"
		value = "JSONExtractFloat(" + member + ")"
	case sinkapi.Boolean:
		accepted = "= 'Bool'"
		value = "toBool(JSONExtractBool(" + member + "))"
	case sinkapi.Timestamp: // the parser rejects a long fraction
		value = toRFC3339(c, value, "replaceRegexpOne", `\`, func(s string) string { return escapeWith(escape, s) })
		value = "parseDateTime64BestEffortOrNull(replaceRegexpOne(extract(upper(" + value + "),\n        " +
			escapeWith(escape, dateTimePattern) + `), '([.][0-9]{6})[0-9]+', '\\1'), 6, 'UTC')`
	}
	return fmt.Sprintf("if(JSONType(%s) %s,\n      %s, NULL)", member, accepted, value)
}

func sparkColumns() columnDialect {
	return columnDialect{
		quote: "`",
		types: map[sinkapi.ColumnType]string{
			sinkapi.String: "STRING", sinkapi.Long: "BIGINT", sinkapi.Double: "DOUBLE",
			sinkapi.Boolean: "BOOLEAN", sinkapi.Timestamp: "TIMESTAMP",
		},
		fallback:   sparkFallback,
		divide:     "%s div %d",
		round:      "try_cast(rint(%s) AS BIGINT)",
		fromMicros: "timestamp_micros(%s)",
		timestamp:  "TIMESTAMP '%sZ'",
		envelopes:  sparkEnvelopes(),
	}
}

// sparkFallback uses from_json, which gives NULL for a value of another type. There are two
// exceptions: DOUBLE accepts strings such as "NaN", and STRING accepts every value.
func sparkFallback(json string, c sinkapi.LakeColumn) string {
	const escape = `\u%04x`
	parse := func(sqlType string) string {
		schema := sqlType
		for _, name := range slices.Backward(c.Path) {
			schema = "STRUCT<`" + strings.ReplaceAll(name, "`", "``") + "`: " + schema + ">"
		}
		value := "from_json(" + json + ", " + escapeWith(escape, schema) + ")"
		for _, name := range c.Path {
			value += "[" + escapeWith(escape, name) + "]"
		}
		return value
	}
	switch c.Type {
	case sinkapi.String:
		return "CASE WHEN schema_of_variant(" + parse("VARIANT") + ") = 'STRING'\n      THEN " +
			parse("STRING") + " END"
	case sinkapi.Double: // Spark sorts NaN above infinity
		return "CASE WHEN abs(" + parse("DOUBLE") + ") < double('inf')\n      THEN " + parse("DOUBLE") + " END"
	case sinkapi.Timestamp:
		literal := func(s string) string { return escapeWith(escape, s) }
		text := toRFC3339(c, parse("STRING"), "regexp_replace", "$", literal)
		return "try_cast(regexp_extract(upper(" + text + "),\n        " +
			escapeWith(escape, dateTimePattern) + ", 0) AS TIMESTAMP)"
	default:
		return parse(sparkColumns().types[c.Type])
	}
}
