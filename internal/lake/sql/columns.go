package sql

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"queen/internal/lake"
	"queen/stages/record"
	"queen/stages/typed"
)

// This file adds typed columns to the views of DDL and Attach.
//
// A typed column is only in the Parquet objects that were written after the column was added. A
// query on the stored column alone would silently miss all other records, so for those records a
// view computes the value from the payload (the fallback). But a CASE that chooses between the two
// would make the engine read the payloads of every object. So a view is a UNION ALL of periods.
// Each period reads only its own objects, and takes each column either from the objects or from the
// payload.
//
// Users save a view, and a remirror then replaces the objects under it. The new windows have other
// bounds, and their columns have other field ids. So a view finds the columns by name, and puts each
// record into exactly one period even if a window crosses the bound between two periods.

// typedColumns describes the typed columns of a view.
type typedColumns struct {
	columns []typed.LakeColumn // Since is lake.Never for a column that no window has yet
	lastID  int                // as in typed.Schema
	// first is the start of window 1, or record.Beginning if that is unknown. A later window would
	// not do, because an object may outlive its manifest.
	first record.Micros
}

// withQueueColumns applies the changes to a queue's columns that the broker has, but that no window has yet.
// An added column causes no window, so an idle queue could lack it forever. The result is the list that the next
// window will have. A view computes the added columns from the payload.
func (t typedColumns) withQueueColumns(o Options, tenant, queue string) typedColumns {
	if o.QueueColumns != nil {
		next := typed.Schema{Columns: t.columns, LastID: t.lastID}.Next(o.QueueColumns(tenant, queue), lake.Never)
		t.columns = next.Columns
		t.lastID = next.LastID
	}
	return t
}

// written returns the columns that the newest window has.
func (t typedColumns) written() []typed.LakeColumn {
	return slices.DeleteFunc(slices.Clone(t.columns), func(c typed.LakeColumn) bool { return c.Since == lake.Never })
}

// hasLostAColumn reports whether the lake once had a further column. A lake gives out its ids in
// order, so a column that was replaced or dropped leaves a gap.
func (t typedColumns) hasLostAColumn() bool {
	return typed.HighestID(t.columns, t.lastID) >= typed.FirstColumnID+len(t.columns)
}

// period is the windows that start in [from, to). The first period of a view has no lower bound,
// and the last period has no upper bound. A missing bound is record.Beginning.
type period struct {
	from, to record.Micros
	stored   []typed.LakeColumn // the columns that all these windows have
}

// wholeLake is the only period of JSONL objects, which store no columns.
func wholeLake() period { return period{from: record.Beginning, to: record.Beginning} }

// maxPeriods limits the length of a view, which repeats every column in every period. The engine
// also lists the objects once for each period.
const maxPeriods = 6

// periods divides the Parquet objects of a lake at the times when columns were added. If that gives
// more than limit periods, the shortest join their predecessors, and so use more fallbacks.
func (t typedColumns) periods(limit int) []period {
	starts := []record.Micros{t.first}
	for _, c := range t.written() {
		starts = append(starts, max(c.Since, t.first))
	}
	slices.Sort(starts)
	starts = slices.Compact(starts)

	for len(starts) > limit {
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
// the condition for one bound; its argument operator is >= or <. For any record, exactly one of
// those two conditions must hold.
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
func (p period) eachStored(format func(c typed.LakeColumn) string) (text string) {
	for _, c := range p.stored {
		text += format(c)
	}
	return text
}

// columnDialect has an engine's SQL for typed columns.
type columnDialect struct {
	quote string // encloses a column's name, which has only letters, digits and underscores
	// types has the names of the types that typeName cannot derive.
	types map[typed.ColumnType]string
	// nullable is the format that lets a type hold NULL. Only ClickHouse has it.
	nullable string
	// lowersNames is set if the engine looks up a name in lower case, but keeps the case of an alias.
	lowersNames bool
	// maxBytes is the length of the longest view that the engine accepts, or 0.
	maxBytes int
	// beforeLongView has the statements that the engine needs before a view of more than longViewBytes.
	beforeLongView string
	// field returns the expressions for a path in the JSON text json. The path comes from a bucket, and
	// may contain any printable character.
	field func(json string, path []string) jsonField
	// toObject is the format of the JSON object with one field, given its name and its JSON. Only Trino has
	// it, whose operator || fails on a result above 1 MiB.
	toObject string
	// literal quotes a string.
	literal func(string) string
	// The formats for a regular expression: its match in a text, or else '' or NULL; the text with the
	// match replaced; and what precedes the number of a group in the replacement.
	match, replace, groupSign string
	// The formats that convert text, or give NULL. toLong also takes a double, and toTime takes RFC 3339.
	toLong, toDouble, toTime, toDate string
	// The formats for Unix times: the quotient of two integers, a double for which toLong gives
	// the nearest integer (the even one in a tie), and the time of a number of microseconds.
	divide, round, fromMicros string
	// timestamp is the format of a literal, given a time such as 2026-01-12 10:00:00.000000 in UTC.
	timestamp string
	// tableTime is the format that converts a time of an Iceberg table for a view. Only Athena has it.
	tableTime string
	envelopes envelopeDialect
	digits    digitsDialect
	// storedPayload is the column with the stored text of the payload, in the queries over objects.
	// It is "" if that column is payload itself.
	storedPayload string
}

// fixedColumns returns the list of the columns that every object has.
func (d columnDialect) fixedColumns() string {
	return fmt.Sprintf("%[1]spartition%[1]s, %[1]soffset%[1]s, transaction_id, ts, payload", d.quote)
}

func (d columnDialect) name(c typed.LakeColumn) string {
	if d.lowersNames { // İ is the only letter that no longer matches itself in lower case
		return d.quote + strings.ReplaceAll(c.Name, "İ", "i\u0307") + d.quote
	}
	return d.quote + c.Name + d.quote
}

// helper returns the name of a column that a view needs only inside. No typed column has such a name.
func (d columnDialect) helper(name string) string { return d.quote + "#" + name + d.quote }

// typeName returns the engine's name for a type. All engines understand decimal(18,2).
func (d columnDialect) typeName(t typed.ColumnType) string {
	return fmt.Sprintf(cmp.Or(d.nullable, "%s"), cmp.Or(d.types[t], string(t)))
}

// listed returns the name of a column as a further element of a list.
func (d columnDialect) listed(c typed.LakeColumn) string { return ", " + d.name(c) }

// converted returns a function like listed, which converts the stored columns of type t with the given format.
func (d columnDialect) converted(t typed.ColumnType, format string) func(typed.LakeColumn) string {
	return func(c typed.LakeColumn) string {
		if c.Type != t {
			return d.listed(c)
		}
		return ",\n    " + fmt.Sprintf(format, d.name(c)) + " AS " + d.name(c)
	}
}

// declared is like listed, but adds the column's type.
func (d columnDialect) declared(c typed.LakeColumn) string {
	return d.listed(c) + " " + d.typeName(c.Type)
}

// compareTS is a function for period.where that compares the timestamps of records.
func (d columnDialect) compareTS(operator string, bound record.Micros) string {
	return "ts " + operator + " " + fmt.Sprintf(d.timestamp, bound.Time().UTC().Format("2006-01-02 15:04:05.000000"))
}

// compareDayFirst returns a function for period.where that lets the engine skip whole days without
// opening their objects. day is the format of a literal for dt.
//
// dt is the day on which a window begins. If a window from an earlier day crosses the bound, all its
// records belong to the earlier period. The condition for the later period has no OR, because Spark would
// then read the older objects of the bound's day, and fail on a column that had another type there.
func compareDayFirst(day string, compare func(string, record.Micros) string) func(string, record.Micros) string {
	return func(operator string, bound record.Micros) string {
		format := "dt >= %[1]s AND %[2]s"
		if operator == "<" {
			format = "dt <= %[1]s AND (dt < %[1]s OR %[2]s)"
		}
		return fmt.Sprintf(format, fmt.Sprintf(day, lake.DayOf(bound, false)), compare(operator, bound))
	}
}

// selectTyped returns the query for one period of a view. source is a query for the records of the
// period, with the period's stored columns and the column named json. further is "" or a list
// of further columns to select, which begins with a comma.
func (d columnDialect) selectTyped(t typedColumns, p period, source, json, further string) string {
	f := fallback{columnDialect: d, json: json}
	var b strings.Builder
	b.WriteString("SELECT " + d.fixedColumns() + further)
	for _, c := range t.columns {
		b.WriteString(",\n    ")
		if !slices.ContainsFunc(p.stored, func(stored typed.LakeColumn) bool { return stored.ID == c.ID }) {
			b.WriteString(f.compute(c) + " AS ")
		}
		b.WriteString(d.name(c))
	}
	return b.String() + "\n  FROM (" + f.withInputs(strings.ReplaceAll(source, "\n", "\n  ")) + ")"
}

// longViewBytes is a length up to which a view is within the default limits of every engine.
const longViewBytes = 100_000

// fit returns the result of write for as many periods as the engine accepts. Two always remain, so that
// new objects need no fallback.
func (d columnDialect) fit(t typedColumns, write func([]period) string) string {
	statement := write(t.periods(maxPeriods))
	for limit := maxPeriods - 1; limit >= 2 && d.maxBytes > 0 && len(statement) > d.maxBytes; limit-- {
		statement = write(t.periods(limit))
	}

	if len(statement) > longViewBytes {
		return d.beforeLongView + statement
	}
	return statement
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

	return d.fit(t.typed, func(parquetPeriods []period) string {
		return d.view(name, t.typed, pathColumns, text, t.eachShape(func(s shape) string {
			if len(t.typed.columns) == 0 {
				return source(s, wholeLake())
			}
			periods := []period{wholeLake()}
			if s.format == "parquet" {
				periods = parquetPeriods
			}
			if len(t.shapes) == 1 && len(periods[0].stored) == len(t.typed.columns) { // no union, no fallback
				return source(s, periods[0])
			}

			var selects []string
			for _, p := range periods {
				selects = append(selects, d.selectTyped(t.typed, p, source(s, p), "payload", further))
			}
			return strings.Join(selects, unionAll)
		}))
	})
}

// tableView returns the statement for a view over an Iceberg table. json is the expression that
// prepares the payload for the fallback.
func (d columnDialect) tableView(name string, t typedColumns, table, json string) string {
	prepared := d.helper("json")
	selectPeriod := func(p period) string {
		columns := "*"
		if d.tableTime != "" {
			columns = fmt.Sprintf(`"partition", "offset", transaction_id, `+d.tableTime+" AS ts, payload%s,\n"+
				"    %s AS %s", "ts", p.eachStored(d.converted(typed.Timestamp, d.tableTime)), json, prepared)
		} else if len(p.stored) < len(t.columns) {
			// The stored columns are listed because ClickHouse confuses a column with an alias of
			// that name.
			columns = fmt.Sprintf("%s%s,\n    %s AS %s", d.fixedColumns(), p.eachStored(d.listed), json, prepared)
		}
		return d.selectTyped(t, p, "SELECT "+columns+"\n  FROM "+table+p.where(d.compareTS), prepared, "")
	}

	return d.fit(t, func(periods []period) string {
		var selects []string
		for _, p := range periods {
			selects = append(selects, selectPeriod(p))
		}
		return d.view(name, t, "", "payload", selects)
	})
}

// startInKey is a regular expression that captures the start of the window in an object's key.
const startInKey = `'/w-[0-9]+-([0-9]+)-[^/]*$'`

// dayInKey and hourInKey capture the columns dt and hour. They match only at the end of a key, because a
// prefix may contain dt= or hour= too.
const (
	dayInKey  = `'/dt=([0-9-]+)/(hour=[0-9]+/)?[^/]*$'`
	hourInKey = `'/hour=([0-9]+)/[^/]*$'`
)

// compareKey returns a function for period.where that compares the start of an object's window. The
// expression start must extract that start from the key. The engine then skips the objects of other
// periods without opening them.
func compareKey(start string) func(string, record.Micros) string {
	return func(operator string, bound record.Micros) string {
		return fmt.Sprintf("%s %s '%016d'", start, operator, bound)
	}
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
		types: map[typed.ColumnType]string{
			typed.String: "VARCHAR", typed.Long: "BIGINT", typed.Double: "DOUBLE",
			typed.Boolean: "BOOLEAN", typed.Timestamp: "TIMESTAMPTZ",
		},
		field:      duckDBField,
		literal:    quoted,
		match:      "regexp_extract(%s, %s)",
		replace:    "regexp_replace(%s,\n        %s, %s)",
		groupSign:  `\`,
		toLong:     "try_cast(%s AS BIGINT)",
		toDouble:   "try_cast(%s AS DOUBLE)",
		toTime:     "try_cast(%s AS TIMESTAMPTZ)",
		toDate:     "try_cast(%s AS DATE)",
		divide:     "%s // %d",
		round:      "%s",
		fromMicros: "make_timestamptz(%s)",
		timestamp:  "TIMESTAMPTZ '%s+00'",
		envelopes:  duckDBEnvelopes(),
		digits:     duckDBDigits(),

		storedPayload: `"#text"`, // see duckDBPayload
	}
}

// duckDBField uses a JSON pointer (RFC 6901), because JSONPath cannot express every name.
func duckDBField(json string, path []string) (f jsonField) {
	pointer := ""
	call := func(function string) string { return fmt.Sprintf("%s(%s, %s)", function, json, quoted(pointer)) }
	for _, name := range path {
		if name != "" && strings.Trim(name, "0123456789") == "" { // a pointer would also accept an array here
			f.guards = append(f.guards, call("json_type")+" = 'OBJECT'")
		}
		pointer += "/" + strings.NewReplacer("~", "~0", "/", "~1").Replace(name)
	}

	f.text = call("json_extract_string")
	f.anyText = f.text
	f.isString = call("json_type") + " = 'VARCHAR'"
	f.isScalar = call("json_type") + " NOT IN ('OBJECT', 'ARRAY')"
	return f
}

// duckDBColumnsAfterTS selects the payload, dt and hour. The last two are cut out of the key, and a filter
// on them still skips objects. Hive partitioning would make a column of each name=value in a path, so
// the prefix partition=eu would replace the column partition.
const duckDBColumnsAfterTS = `payload AS "#text", ` + duckDBPayload + " AS payload,\n" +
	"    regexp_extract(filename, " + dayInKey + ", 1)::DATE AS dt,\n" +
	"    nullif(regexp_extract(filename, " + hourInKey + ", 1), '') AS hour"

// duckDBStored returns the query for the Parquet objects of a period, among those that glob matches.
//
// The query declares the columns, and DuckDB 1.2 or later finds them by name. Otherwise DuckDB would take
// the schema of the oldest object. union_by_name is no alternative: it opens every object, and merges two
// columns that had the same name at different times.
//
// DuckDB 1.5 skips objects by their key only if the key's column is named filename. A typed column
// may have that name too, so the typed columns are read under names such as #6 and then renamed.
func (t *table) duckDBStored(p period, glob string) string {
	field := func(name, alias string, kind typed.ColumnType) string {
		return fmt.Sprintf("\n        '%s': {name: '%s', type: '%s', default_value: NULL}",
			name, alias, duckDBColumns().typeName(kind))
	}
	fixed := func(name string, kind typed.ColumnType) string { return field(name, name, kind) }

	fields := []string{
		fixed("partition", typed.String), fixed("offset", typed.Long), fixed("transaction_id", typed.String),
		fixed("ts", typed.Timestamp), fixed("payload", typed.String),
	}
	for _, c := range p.stored {
		fields = append(fields, field(c.Name, fmt.Sprintf("#%d", c.ID), c.Type))
	}

	renamed := p.eachStored(func(c typed.LakeColumn) string { return fmt.Sprintf(`, "#%d" AS "%s"`, c.ID, c.Name) })
	where := p.where(compareKey("regexp_extract(filename, " + startInKey + ", 1)"))
	if !t.onlyParquet {
		where = "\n  WHERE ends_with(filename, '.parquet')" + strings.Replace(where, "WHERE", "  AND", 1)
	}
	return fmt.Sprintf(`SELECT partition, "offset", transaction_id, ts%s,
    %s
  FROM read_parquet(%s,
      hive_partitioning = false, filename = true, schema = MAP {%s})%s`,
		renamed, duckDBColumnsAfterTS, quoted(glob), strings.Join(fields, ","), where)
}

func clickHouseColumns() columnDialect {
	return columnDialect{
		quote: `"`,
		types: map[typed.ColumnType]string{
			typed.String: "String", typed.Long: "Int64", typed.Double: "Float64", typed.Boolean: "Bool",
			typed.Timestamp: "DateTime64(6, ''UTC'')", // within a string
			typed.Date:      "Int32",                  // see clickHouseFromDays
		},
		nullable:       "Nullable(%s)",
		beforeLongView: "SET max_query_size = 20000000, max_ast_elements = 5000000;\n",

		field:     clickHouseField,
		literal:   clickHouseLiteral,
		match:     "extract(%s, %s)",
		replace:   "replaceRegexpOne(%s,\n        %s, %s)",
		groupSign: `\`,
		toLong:    "accurateCastOrNull(%s, 'Int64')",
		// toFloat64 does not always give the nearest double, and the parser of times rejects a long fraction.
		toDouble: "JSONExtract(" + clickHouseWithFraction + ", 'Nullable(Float64)')",
		toTime:   `parseDateTime64BestEffortOrNull(replaceRegexpOne(%s, '([.][0-9]{6})[0-9]+', '\\1'), 6, 'UTC')`,
		// The parser turns February 30 into March 2, and a date outside its range into another date.
		toDate:     "if(toString(toDate32OrNull(%[1]s)) = %[1]s,\n      toDate32OrNull(%[1]s), NULL)",
		divide:     "intDiv(%s, %d)",
		round:      "round(%s)",
		fromMicros: "fromUnixTimestamp64Micro(%s, 'UTC')",
		timestamp:  "toDateTime64('%s', 6, 'UTC')",
		envelopes:  clickHouseEnvelopes(),
		digits:     clickHouseDigits(),
	}
}

// clickHouseFromDays is the format that converts a stored date, or gives NULL. The views read a date as a
// number, because ClickHouse 25.8 fails a query that reads a Date32 outside the years 1900 to 2299.
const clickHouseFromDays = "if(toInt32(toDate32(%[1]s)) = %[1]s, toDate32(%[1]s), NULL)"

// clickHouseWithFraction is the format that turns the text 5 into 5.0.
const clickHouseWithFraction = `replaceRegexpOne(%s, '^-?[0-9]+$', '\\0.0')`

func clickHouseLiteral(text string) string { return escapeWith(`\x%02x`, text) }

func clickHouseField(json string, path []string) jsonField {
	arguments := json
	for _, name := range path {
		arguments += ", " + clickHouseLiteral(name)
	}

	kind, text := "JSONType("+arguments+")", "JSONExtractString("+arguments+")"
	return jsonField{
		text: text,
		anyText: fmt.Sprintf("multiIf(%s IN ('Object', 'Array'), JSONExtractRaw(%s), %[1]s != 'Null', %[3]s, NULL)",
			kind, arguments, text),
		numberText: fmt.Sprintf("if(%s = 'Double', "+clickHouseWithFraction+", %[2]s)", kind, text),
		isString:   kind + " = 'String'",
		isScalar:   kind + " NOT IN ('Object', 'Array', 'Null')",
	}
}

func sparkColumns() columnDialect {
	return columnDialect{
		quote: "`",
		types: map[typed.ColumnType]string{
			typed.String: "STRING", typed.Long: "BIGINT", typed.Double: "DOUBLE",
			typed.Boolean: "BOOLEAN", typed.Timestamp: "TIMESTAMP",
		},
		field:      sparkField,
		literal:    sparkLiteral,
		match:      "regexp_extract(%s, %s, 0)",
		replace:    "regexp_replace(%s,\n        %s, %s)",
		groupSign:  "$",
		toLong:     "try_cast(%s AS BIGINT)",
		toDouble:   "try_cast(%s AS DOUBLE)",
		toTime:     "try_cast(%s AS TIMESTAMP)",
		toDate:     "try_cast(%s AS DATE)",
		divide:     "%s div %d",
		round:      "rint(%s)",
		fromMicros: "timestamp_micros(%s)",
		timestamp:  "TIMESTAMP '%sZ'",
		envelopes:  sparkEnvelopes(),
		digits:     sparkDigits(),
	}
}

func sparkLiteral(text string) string { return escapeWith(`\u%04x`, text) }

// sparkField uses from_json, because a JSON path cannot express every name.
func sparkField(json string, path []string) jsonField {
	parse := func(sqlType string) string {
		schema := sqlType
		for _, name := range slices.Backward(path) {
			schema = "STRUCT<`" + strings.ReplaceAll(name, "`", "``") + "`: " + schema + ">"
		}
		value := "from_json(" + json + ", " + sparkLiteral(schema) + ")"
		for _, name := range path {
			value += "[" + sparkLiteral(name) + "]"
		}
		return value
	}

	kind := "schema_of_variant(" + parse("VARIANT") + ")" // such as STRING or ARRAY<BIGINT>
	text := parse("STRING")
	return jsonField{
		text:     text,
		anyText:  text,
		isString: kind + " = 'STRING'",
		isScalar: kind + " NOT LIKE '%>'",
	}
}
