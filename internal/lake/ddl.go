package lake

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"queen/stages/record"
)

// Location is where a reader finds a lake.
type Location struct {
	Bucket    string // "" if the lake is in a directory
	Endpoint  string // the store's URL, or "" for AWS
	Region    string
	PathStyle bool   // the bucket is in the path of a URL, not in its host name
	Dir       string // path of the directory, if Bucket is ""
}

// Engines returns the engines that DDL supports, by the names that --for takes.
func Engines() []string { return slices.Sorted(maps.Keys(dialects())) }

// dialects returns, for each engine, the function that writes the statements for one queue.
func dialects() map[string]func(t *table) string {
	return map[string]func(*table) string{
		"duckdb":     duckDB,
		"clickhouse": clickHouse,
		"spark":      spark,
		"athena":     athena,
		"trino":      trino,
	}
}

// DDL prints the statements that make each queue of a lake a view or a table of the engine. The
// statements are derived from the manifests, so they cover all objects of a queue, even if its
// format or alignment (by hour or by day) has changed. The columns are listed in
// docs/reference/formats.md section 7. The columns dt and hour come from the object's path. The
// views of DuckDB, ClickHouse and Spark also have the typed columns of the queue's newest window,
// and those of Options.QueueColumns. Options.Warn receives each queue that gets no statement.
func DDL(ctx context.Context, store Store, o Options, engine string, at Location, to io.Writer) (Summary, error) {
	write := dialects()[engine]
	if write == nil {
		return Summary{}, fmt.Errorf("unknown engine %q: use one of %s", engine, strings.Join(Engines(), ", "))
	}
	a := &audit{store: store, options: o, report: func(Problem) {}}
	queues, err := a.list(ctx)
	if err != nil {
		return a.summary, err
	}
	names := map[string]bool{}
	for _, q := range queues {
		s, err := a.stats(ctx, q)
		if err != nil {
			return a.summary, err
		}
		if s.unreadable != nil {
			return a.summary, fmt.Errorf("%s: %w", q, s.unreadable)
		}
		if len(s.shapes) == 0 {
			a.warnf(q.String(), "gets no table, because it has no data objects")
			continue
		}
		t := &table{
			location: at,
			path:     o.Prefix + "/" + q.String(),
			name:     identifier(unescapeName(q.queue)),
			first:    dayOf(s.first, false),
			shapes:   s.shapes,
			typed:    s.typed.withQueueColumns(o, unescapeName(q.tenant), unescapeName(q.queue)),
		}
		if s.first == record.Beginning {
			t.first = "2000-01-01"
		}
		base := t.name
		for n := 2; names[t.name]; n++ {
			t.name = fmt.Sprintf("%s_%d", base, n)
		}
		names[t.name] = true
		statements := write(t)
		if statements == "" {
			a.summary.WithoutTable++
			a.warnf(q.String(), "gets no table, because its objects differ in format or alignment, and %s needs "+
				"them to be alike: use --for duckdb, clickhouse or spark", engine)
			continue
		}
		if _, err := fmt.Fprintf(to, "-- %s\n%s\n", q, statements); err != nil {
			return a.summary, err
		}
	}
	return a.summary, nil
}

// table describes a queue for which DDL writes statements.
type table struct {
	location Location
	path     string             // key prefix, without a slash at its end
	name     string             // a plain identifier
	first    string             // day of the first window
	shapes   map[shape][]string // the sorted file extensions for each format and path layout
	typed    typedColumns
}

// identifier turns a queue's name into an SQL identifier that every engine accepts: "Web-Clicks"
// becomes web_clicks. The result may be an SQL keyword, so statements still quote it.
func identifier(name string) string {
	out := strings.Map(func(r rune) rune {
		switch {
		case r >= 'a' && r <= 'z', r >= '0' && r <= '9', r == '_':
			return r
		case r >= 'A' && r <= 'Z':
			return r - 'A' + 'a'
		}
		return '_'
	}, name)
	if out == "" || (out[0] >= '0' && out[0] <= '9') || out[0] == '_' {
		return "queue_" + strings.TrimLeft(out, "_")
	}
	return out
}

// quoted returns a text as an SQL string.
func quoted(text string) string { return "'" + strings.ReplaceAll(text, "'", "''") + "'" }

// url returns the table's location: a URL with the given scheme (s3 or s3a) for a bucket, or a file
// path for a directory.
func (t *table) url(scheme string) string {
	if t.location.Bucket == "" {
		return strings.TrimSuffix(t.location.Dir, "/") + "/" + t.path
	}
	return scheme + "://" + t.location.Bucket + "/" + t.path
}

// glob returns a pattern that matches the data objects with this shape and extension, and nothing
// under _queen. ext must be the whole extension, because a key may contain a partition name such as
// "a.jsonl".
func (s shape) glob(ext string) string {
	if s.hour {
		return "/dt=*/hour=*/w-*." + ext
	}
	return "/dt=*/w-*." + ext
}

// globAll is like glob, but matches all extensions of a shape, as in {jsonl.gz,jsonl.zst}.
func (t *table) globAll(s shape) string {
	if exts := t.shapes[s]; len(exts) > 1 {
		return s.glob("{" + strings.Join(exts, ",") + "}")
	}
	return s.glob(t.shapes[s][0])
}

// sourceName names the helper table over the objects of one shape, which some engines need
// underneath the view. The name cannot collide with a view's name, because identifier never returns
// a leading underscore.
func (t *table) sourceName(s shape) string {
	if s.hour {
		return "_" + t.name + "_" + s.format
	}
	return "_" + t.name + "_" + s.format + "_by_day"
}

func (t *table) eachShape(write func(s shape) string) []string {
	var out []string
	for _, s := range slices.SortedFunc(maps.Keys(t.shapes), func(x, y shape) int {
		return strings.Compare(fmt.Sprint(x), fmt.Sprint(y))
	}) {
		out = append(out, write(s))
	}
	return out
}

// singleTable returns the statements for an engine that treats every object below a location as
// part of one table. Such an engine cannot read a queue whose objects have several shapes, so for
// such a queue the result is "".
func (t *table) singleTable(write func(s shape) string) string {
	if len(t.shapes) > 1 {
		return ""
	}
	return strings.Join(t.eachShape(write), "")
}

// partitions returns the columns that come from the path.
func (s shape) partitions() []string {
	if s.hour {
		return []string{"dt", "hour"}
	}
	return []string{"dt"}
}

// hourOr returns the SQL for the column hour. If the path has no hour=, it uses the argument null,
// which is the engine's expression for NULL.
func (s shape) hourOr(null string) string {
	if s.hour {
		return "hour"
	}
	return null + " AS hour"
}

// payloadKey is the text at which a view cuts a line of JSONL.
//
// The engines' JSON parsers reject or drop some valid payloads (an unpaired surrogate, deep
// nesting, a long string or number), and alter others. So a view reads each line as text, and cuts
// the line at the first payloadKey. Only the part before the cut (the head) is parsed. The payload
// stays text, as in Parquet. payloadKey cannot occur inside a string of the head, because quotes in
// a string are escaped.
const payloadKey = `,"payload":`

// cutLine returns the SQL that splits the column "line" into the columns "head" and "payload". find
// is the name of the engine's function that returns the position of a substring.
func cutLine(find string) string {
	at := find + "(line, " + quoted(payloadKey) + ")"
	return fmt.Sprintf("concat(substr(line, 1, %[1]s - 1), '}') AS head,\n"+
		"      substr(line, %[1]s + %[2]d, length(line) - %[1]s - %[2]d) AS payload", at, len(payloadKey))
}

const unionAll = "\nUNION ALL\n"

func view(name string, selects []string) string {
	return "CREATE OR REPLACE " + name + " AS\n" + strings.Join(selects, unionAll) + ";\n"
}

// duckDBPayload casts the text in the column payload to JSON. DuckDB rejects unpaired surrogates,
// so the expression replaces them with U+FFFD. DuckDB's regular expressions have no lookaround. The
// pattern therefore also matches escaped backslashes and valid surrogate pairs, which are kept
// unchanged, and chr(1) marks the end of each match.
const duckDBPayload = `coalesce(try_cast(payload AS JSON), -- or else with U+FFFD for each unpaired surrogate:
    replace(replace(regexp_replace(payload, '(\\\\|\\ud[89ab]..\\ud[c-f]..)|(\\u)d[89a-f]..', '\1\2' || chr(1), 'gi'),
      '\u' || chr(1), '\ufffd'), chr(1), '')::JSON)`

// duckDBMaxLine exceeds the longest possible line, because a push request has at most 48 MiB.
const duckDBMaxLine = 64 << 20

func duckDB(t *table) string {
	return view(`VIEW "`+t.name+`"`, t.selects(duckDBColumns(), func(s shape, p period) string {
		var globs []string
		for _, ext := range t.shapes[s] {
			globs = append(globs, quoted(t.url("s3")+s.glob(ext)))
		}
		files := "[" + strings.Join(globs, ", ") + "],\n      "
		if len(p.stored) > 0 {
			return duckDBStored(p, files)
		}
		files += "hive_partitioning = true, hive_types = {tenant: 'VARCHAR', queue: 'VARCHAR', dt: 'DATE'"
		if s.hour {
			files += ", hour: 'VARCHAR'"
		}
		files += "}"
		rest := duckDBPayload + " AS payload, dt, " + s.hourOr("NULL::VARCHAR")
		if s.format == "parquet" {
			return fmt.Sprintf(`SELECT partition, "offset", transaction_id, ts,
    %s
  FROM read_parquet(%s)%s`, rest, files, p.where(duckDBColumns().compareTSAndDay))
		}
		return fmt.Sprintf(`SELECT head->>'partition' AS partition, (head->>'offset')::BIGINT AS "offset",
    head->>'transactionId' AS transaction_id, (head->>'ts')::TIMESTAMPTZ AS ts,
    %s
  FROM (SELECT *, %s
    FROM read_csv(%s,
      columns = {line: 'VARCHAR'}, auto_detect = false, header = false, delim = chr(1), quote = '', escape = '',
      max_line_size = %[4]d, buffer_size = %[4]d))`, rest, cutLine("strpos"), files, duckDBMaxLine)
	}))
}

func clickHouse(t *table) string {
	d := clickHouseColumns()
	return view(`VIEW "`+t.name+`"`, t.selects(d, func(s shape, p period) string {
		source := "file(" + quoted(t.url("")+t.globAll(s))
		if t.location.Bucket != "" {
			// s3() takes a URL, so the percent signs in a key must be escaped.
			source = "s3(" + quoted(t.location.address()+"/"+strings.ReplaceAll(t.path, "%", "%25")+t.globAll(s))
		}
		const path = "extract(_path, 'dt=([0-9-]+)') AS dt, extract(_path, 'hour=([0-9]+)') AS hour"
		if s.format == "parquet" {
			return fmt.Sprintf(`SELECT partition, offset, transaction_id, ts, payload%s,
    %s
  FROM %s, 'Parquet',
    'partition String, offset Int64, transaction_id String, ts DateTime64(6, ''UTC''), payload Nullable(String)%s')%s`,
				p.eachStored(d.listed), path, source, p.eachStored(d.declared),
				p.where(compareKey("extract(_path, "+startInKey+")")))
		}
		return fmt.Sprintf(`SELECT JSONExtractString(head, 'partition') AS partition,
    JSONExtractInt(head, 'offset') AS offset, JSONExtractString(head, 'transactionId') AS transaction_id,
    parseDateTime64BestEffort(JSONExtractString(head, 'ts'), 6, 'UTC') AS ts, payload, dt, hour
  FROM (SELECT %s,
      %s
    FROM %s, 'LineAsString', 'line String'))`, cutLine("position"), path, source)
	}))
}

// address returns where ClickHouse finds the bucket.
func (p Location) address() string {
	if p.Endpoint == "" {
		return "https://" + p.Bucket + ".s3." + p.Region + ".amazonaws.com"
	}
	return strings.TrimSuffix(p.Endpoint, "/") + "/" + p.Bucket
}

func spark(t *table) string {
	d := sparkColumns()
	sources := t.eachShape(func(s shape) string {
		columns := "line STRING"
		using := "text"
		if s.format == "parquet" {
			columns = "`partition` STRING, `offset` BIGINT, transaction_id STRING, ts TIMESTAMP, payload STRING" +
				period{stored: t.typed.written()}.eachStored(d.declared)
			using = "parquet"
		}
		columns += ", dt DATE"
		if s.hour {
			columns += ", hour STRING"
		}
		return fmt.Sprintf("CREATE OR REPLACE TEMPORARY VIEW `%s` (%s)\nUSING %s\nOPTIONS (path %s,\n  basePath %s);\n",
			t.sourceName(s), columns, using, quoted(t.url("s3a")+t.globAll(s)), quoted(t.url("s3a")))
	})
	return strings.Join(sources, "") + view("TEMPORARY VIEW `"+t.name+"`", t.selects(d, func(s shape, p period) string {
		rest := "payload, dt, " + s.hourOr("CAST(NULL AS STRING)") + p.eachStored(d.listed)
		if s.format == "parquet" {
			return fmt.Sprintf("SELECT `partition`, `offset`, transaction_id, ts, %s\n  FROM `%s`%s",
				rest, t.sourceName(s), p.where(d.compareTSAndDay))
		}
		return fmt.Sprintf("SELECT r.`partition`, r.`offset`, r.transactionId AS transaction_id, r.ts, %s\n"+
			"  FROM (SELECT *, from_json(head, '`partition` STRING, `offset` BIGINT, transactionId STRING, "+
			"ts TIMESTAMP') AS r\n    FROM (SELECT *, %s\n      FROM `%s`))", rest, cutLine("instr"), t.sourceName(s))
	}))
}

func athena(t *table) string {
	return t.singleTable(func(s shape) string {
		name := t.name
		columns := "`partition` string, `offset` bigint, `transaction_id` string, `ts` timestamp, `payload` string"
		format := "PARQUET"
		if s.format == "jsonl" {
			name = t.sourceName(s)
			columns = "`line` string"
			format = "TEXTFILE"
		}
		template := t.url("s3") + "/dt=${dt}"
		projected := "\n  'projection.enabled' = 'true', 'projection.dt.type' = 'date', " +
			"'projection.dt.format' = 'yyyy-MM-dd', 'projection.dt.range' = '" + t.first + ",NOW',"
		if s.hour {
			template += "/hour=${hour}"
			projected += "\n  'projection.hour.type' = 'integer', 'projection.hour.range' = '0,23', " +
				"'projection.hour.digits' = '2',"
		}
		return fmt.Sprintf("CREATE EXTERNAL TABLE `%s` (%s)\nPARTITIONED BY (%s string)\nSTORED AS %s\nLOCATION "+
			"%s\nTBLPROPERTIES (%s\n  'storage.location.template' = %s);\n",
			name, columns, strings.Join(s.partitions(), " string, "), format, quoted(t.url("s3")+"/"), projected,
			quoted(template+"/")) + trinoView(t, s, "")
	})
}

func trino(t *table) string {
	return t.singleTable(func(s shape) string {
		name := t.name
		columns := `"partition" varchar, "offset" bigint, transaction_id varchar, ts timestamp(6), payload varchar`
		format := "PARQUET"
		if s.format == "jsonl" {
			name = t.sourceName(s)
			columns = "line varchar"
			format = "TEXTFILE"
		}
		return fmt.Sprintf("CREATE TABLE hive.default.\"%s\" (%s, %s varchar)\nWITH (external_location = %s, "+
			"format = '%s', partitioned_by = ARRAY['%s']);\n"+
			"CALL hive.system.sync_partition_metadata('default', '%s', 'ADD');\n",
			name, columns, strings.Join(s.partitions(), " varchar, "), quoted(t.url("s3")), format,
			strings.Join(s.partitions(), "', '"), name) + trinoView(t, s, "hive.default.")
	})
}

// trinoView returns the view over a table of JSONL lines, for Trino and Athena. It returns "" for
// Parquet, which needs no view.
func trinoView(t *table, s shape, schema string) string {
	if s.format == "parquet" {
		return ""
	}
	return view(`VIEW `+schema+`"`+t.name+`"`, []string{fmt.Sprintf(
		`SELECT json_extract_scalar(head, '$.partition') AS "partition",
    CAST(json_extract_scalar(head, '$.offset') AS bigint) AS "offset",
    json_extract_scalar(head, '$.transactionId') AS transaction_id, json_extract_scalar(head, '$.ts') AS ts,
    payload, %s
  FROM (SELECT *, %s
    FROM %s"%s")`, strings.Join(s.partitions(), ", "), cutLine("strpos"), schema, t.sourceName(s))})
}
