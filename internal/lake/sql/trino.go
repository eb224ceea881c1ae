package sql

import (
	"fmt"
	"strings"

	"queen/stages/record"
	"queen/stages/typed"
)

// This file has the statements for Trino and for Athena, whose queries are Trino's. Each queue gets a
// helper table over its objects, and a view over that table. The table uses partition projection: the
// engine computes the directories from the calendar, and so finds a later hour without further statements.

const (
	trinoSchema = "hive.default."
	trinoSetUp  = "CREATE SCHEMA IF NOT EXISTS hive.default;\n"
	// trinoTime is the type of the times in Trino's views, as in an Iceberg table.
	trinoTime = "timestamp(6) with time zone"
	// athenaTime converts a trinoTime in UTC for a view of Athena, which has only Hive's types.
	athenaTime = "CAST(%s AS timestamp)"
)

func athena(t *table) string {
	return t.singleTable(func(s shape) string {
		template := t.url("s3") + "/dt=${dt}"
		projected := "\n  'projection.enabled' = 'true', 'projection.dt.type' = 'date', " +
			"'projection.dt.format' = 'yyyy-MM-dd', 'projection.dt.range' = '" + t.first + ",NOW',"
		if s.hour {
			template += "/hour=${hour}"
			projected += "\n  'projection.hour.type' = 'integer', 'projection.hour.range' = '0,23', " +
				"'projection.hour.digits' = '2',"
		}

		columns, format := t.hiveColumns(s, "`", "string")
		table := fmt.Sprintf("DROP TABLE IF EXISTS `%[1]s`;\nCREATE EXTERNAL TABLE `%[1]s` (%s)\n"+
			"PARTITIONED BY (%s string)\nSTORED AS %s\nLOCATION %s\n"+
			"TBLPROPERTIES (%s\n  'storage.location.template' = %s);\n",
			t.sourceName(s), columns, strings.Join(s.partitions(), " string, "), format, quoted(t.url("s3")+"/"),
			projected, quoted(template+"/"))
		return table + t.trinoView(athenaColumns(), "")
	})
}

func trino(t *table) string {
	return t.singleTable(func(s shape) string {
		partitions := "dt varchar WITH (partition_projection_type = 'date', " +
			"partition_projection_format = 'yyyy-MM-dd',\n" +
			"    partition_projection_range = ARRAY['" + t.first + "', 'NOW'])"
		if s.hour {
			partitions += ",\n  hour varchar WITH (partition_projection_type = 'integer', " +
				"partition_projection_digits = 2,\n    partition_projection_range = ARRAY['0', '23'])"
		}

		columns, format := t.hiveColumns(s, `"`, "varchar")
		table := fmt.Sprintf("DROP TABLE IF EXISTS %[1]s;\nCREATE TABLE %[1]s (%s,\n  %s)\n"+
			"WITH (external_location = %s,\n  format = '%s', partitioned_by = ARRAY['%s'], "+
			"partition_projection_enabled = true);\n",
			trinoSchema+`"`+t.sourceName(s)+`"`, columns, partitions, quoted(t.url("s3")), format,
			strings.Join(s.partitions(), "', '"))
		return table + t.trinoView(trinoColumns("%s"), trinoSchema)
	})
}

// hiveColumns returns the columns of a helper table, without those from the path, and the table's format.
// text is the engine's type for strings.
//
// The times in Parquet are declared as numbers of microseconds. Athena's timestamp has only milliseconds,
// and in Trino, its precision and zone would depend on the server's settings.
func (t *table) hiveColumns(s shape, quote, text string) (columns, format string) {
	if s.format == "jsonl" {
		return "line " + text, "TEXTFILE"
	}
	d := columnDialect{quote: quote, types: map[typed.ColumnType]string{
		typed.String: text, typed.Long: "bigint", typed.Double: "double",
		typed.Boolean: "boolean", typed.Timestamp: "bigint",
	}}
	const fixed = "%[1]spartition%[1]s %[2]s, %[1]soffset%[1]s bigint, transaction_id %[2]s, ts bigint, payload %[2]s"
	return fmt.Sprintf(fixed, quote, text) + period{stored: t.typed.written()}.eachStored(d.declared), "PARQUET"
}

// trinoView returns the view over the helper table.
//
// A period is a condition on ts, with which the engine skips the row groups of other periods. It must not
// read them, because a column may have had another type there. A condition on "$path" would skip nothing.
func (t *table) trinoView(d columnDialect, schema string) string {
	compare := func(operator string, bound record.Micros) string { return fmt.Sprintf("ts %s %d", operator, bound) }

	return t.view(`VIEW `+schema+`"`+t.name+`"`, d, func(s shape, p period) string {
		source := schema + `"` + t.sourceName(s) + `"`
		rest := "payload, dt, " + s.hourOr("CAST(NULL AS varchar)")
		if s.format == "jsonl" {
			// A table of text would read Parquet as lines of garbage. The cast fails the query instead.
			return fmt.Sprintf(`SELECT json_extract_scalar(head, '$.partition') AS "partition",
    CAST(json_extract_scalar(head, '$.offset') AS bigint) AS "offset",
    json_extract_scalar(head, '$.transactionId') AS transaction_id,
    %s AS ts,
    %s
  FROM (SELECT *, %s
    FROM %s
    WHERE CAST(if(starts_with(line, '{'), 'true', 'an object is not JSONL: run queen lake ddl again') AS boolean))`,
				fmt.Sprintf(d.toTime, "json_extract_scalar(head, '$.ts')"), rest, cutLine("strpos"), source)
		}

		rest += p.eachStored(d.converted(typed.Timestamp, d.fromMicros))
		where := p.where(compareDayFirst("'%s'", compare))
		return fmt.Sprintf("SELECT \"partition\", \"offset\", transaction_id,\n    %s AS ts,\n    %s\n  FROM %s%s",
			fmt.Sprintf(d.fromMicros, "ts"), rest, source, where)
	})
}

// trinoColumns returns the dialect of Trino. viewTime is the format that converts a trinoTime in UTC to the type
// that a view shows.
func trinoColumns(viewTime string) columnDialect {
	return columnDialect{
		quote:       `"`,
		lowersNames: true,
		maxBytes:    1_000_000, // query.max-length
		field:       trinoField,
		toObject:    "format('{%q:%%s}', %s)",
		literal:     quoted,
		match:       "regexp_extract(%s, %s)",
		replace:     "regexp_replace(%s,\n        %s, %s)",
		groupSign:   "$",
		toLong:      "try_cast(%s AS bigint)",
		toDouble:    "try_cast(%s AS double)",
		toDate:      "try_cast(%s AS date)",
		// The parser would round a long fraction.
		toTime: fmt.Sprintf(viewTime, "at_timezone(try_cast(replace(regexp_replace(%s, '([.][0-9]{6})[0-9]+', '$1'), "+
			"'T', ' ') AS "+trinoTime+"), 'UTC')"),
		divide: "%s / %d",
		round:  "transform(ARRAY[%s], _x -> if(abs(mod(_x, 1)) = 0.5, 2 * round(_x / 2), _x))[1]",
		fromMicros: fmt.Sprintf(viewTime,
			"CAST(at_timezone(from_unixtime_nanos(CAST(%s AS decimal(19)) * 1000), 'UTC') AS "+trinoTime+")"),
		timestamp: "TIMESTAMP '%s UTC'",
		envelopes: trinoEnvelopes(),
		digits:    digitsDialect{field: trinoField}, // json_extract_scalar gives a number as it is written
	}
}

func athenaColumns() columnDialect {
	d := trinoColumns(athenaTime)
	d.tableTime = athenaTime
	d.maxBytes = 256 << 10
	return d
}

// trinoField takes a value from json_extract_scalar, which gives the same text for 5 and "5". So the
// first character of the field's JSON tells its type.
func trinoField(json string, names []string) jsonField {
	path := "$"
	startsWith := func(char string) string {
		return fmt.Sprintf("starts_with(json_format(json_extract(%s, %s)), '%s')", json, quoted(path), char)
	}
	var guards []string
	for _, name := range names {
		if strings.ContainsAny(name, "0123456789") && strings.Trim(name, "+-0123456789") == "" {
			guards = append(guards, startsWith("{")) // the path would also accept an array here
		}
		path += `["` + strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace(name) + `"]`
	}

	text := fmt.Sprintf("json_extract_scalar(%s, %s)", json, quoted(path))
	anyText := fmt.Sprintf("coalesce(%s,\n      nullif(json_format(json_extract(%s, %s)), 'null'))",
		text, json, quoted(path))
	return jsonField{text: text, anyText: anyText, isString: startsWith(`"`), guards: guards}
}

func trinoCatalog(at Location, uri string) string {
	var properties []string
	for _, p := range [][2]string{
		{"iceberg.catalog.type", "rest"},
		{"iceberg.rest-catalog.uri", uri},
		{"iceberg.rest-catalog.security", "OAUTH2"},
		{"iceberg.rest-catalog.oauth2.token", "<TOKEN>"},
		{"fs.native-s3.enabled", "true"},
		{"s3.endpoint", at.endpoint()},
		{"s3.region", at.Region},
		{"s3.path-style-access", fmt.Sprint(at.PathStyle)},
		{"s3.aws-access-key", at.keys().Access},
		{"s3.aws-secret-key", at.keys().Secret},
	} {
		properties = append(properties, fmt.Sprintf("  %q = %s", p[0], quoted(p[1])))
	}

	return "-- Without catalog.management=dynamic, put connector.name=iceberg and these properties into\n" +
		"-- etc/catalog/lake.properties instead.\n" +
		"CREATE CATALOG IF NOT EXISTS lake USING iceberg WITH (\n" + strings.Join(properties, ",\n") + ");\n"
}

// trinoTableView puts the view into the catalog hive, because the catalog lake is read-only.
func trinoTableView(name, table string, t typedColumns) string {
	return trinoSetUp + trinoColumns("%s").tableView(`VIEW `+trinoSchema+`"`+name+`"`, t, table, "payload")
}

// athenaTableView puts the view beside its table in AWS Glue, so it needs a name of its own.
func athenaTableView(name, table string, t typedColumns) string {
	return athenaColumns().tableView(`VIEW "`+name+`__view"`, t, table, "payload")
}
