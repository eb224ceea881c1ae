// Package sql prints the statements with which query engines read a lake: views over its objects
// (DDL), or its Iceberg tables (Attach). The tests that need a published table are in package audit.
package sql

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"path"
	"slices"
	"strings"

	"queen/internal/hints"
	"queen/internal/lake"
	"queen/stages/record"
	"queen/stages/typed"
)

// Options of DDL and Attach.
type Options struct {
	lake.Options
	// QueueColumns, which may be nil, returns the queue's options as the broker has them now. The list of
	// columns must be valid (typed.CheckColumns). DDL and Attach apply the options to their views.
	QueueColumns func(tenant, queue string) typed.Options
	// QueueNotices, which may be nil, returns the notices that the broker has for a queue. DDL and Attach
	// print them as comments.
	QueueNotices func(tenant, queue string) []hints.Hint
}

// Location is where a reader finds a lake.
type Location struct {
	Bucket    string // "" if the lake is in a directory
	Endpoint  string // the store's URL, or "" for AWS
	Region    string
	PathStyle bool   // the bucket is in the path of a URL, not in its host name
	Dir       string // path of the directory, if Bucket is ""
	// PublicKeys are printed in place of the placeholders. Only the store of `queen dev` has such keys.
	PublicKeys Keys
}

// Keys are the keys of a bucket, as statements show them. They must never be a secret.
type Keys struct{ Access, Secret string }

func (p Location) keys() Keys {
	return cmp.Or(p.PublicKeys, Keys{Access: "<ACCESS_KEY>", Secret: "<SECRET_KEY>"})
}

// Engines returns the engines that DDL supports, by the names that --for takes.
func Engines() []string { return slices.Sorted(maps.Keys(dialects())) }

// dialect has the statements of one engine.
type dialect struct {
	header string // precedes the statements of the first queue
	write  func(t *table) string
	// bothFormats is set if a view can include a format of which the queue has no object yet.
	bothFormats bool
	// wildcards are the characters that the engine would take for a pattern, and that write does not escape.
	wildcards string
}

func dialects() map[string]dialect {
	const again = "-- Run queen lake ddl again after a change of QUEEN_S3_ALIGN, or the views miss the new objects.\n"
	const oneFormat = again + "-- Each view reads one format. Its queries fail if the queue's format changes.\n"
	const projection = "-- The catalog hive needs hive.partition-projection-enabled=true.\n"
	return map[string]dialect{
		"duckdb":     {header: again, write: duckDB, bothFormats: true},
		"clickhouse": {header: again + clickHouseSetUp, write: clickHouse, bothFormats: true, wildcards: "*?{}"},
		"spark":      {header: again, write: spark, bothFormats: true, wildcards: `*?{}[]\`},
		"athena":     {header: oneFormat + "-- Run the statements one at a time.\n", write: athena},
		"trino":      {header: oneFormat + projection + trinoSetUp, write: trino},
	}
}

// DDL prints the statements that make each queue of a lake a view or a table of the engine. The
// statements are derived from the manifests, so they cover all objects of a queue, even if its
// format or alignment (by hour or by day) has changed. The columns are listed in
// docs/reference/formats.md section 7. The columns dt and hour come from the object's path. The
// views also have the typed columns of the queue's newest window, and those of
// Options.QueueColumns, and the column kafkaValue. Options.Warn receives each queue that gets no
// statement.
func DDL(
	ctx context.Context, store lake.Store, o Options, engine string, at Location, to io.Writer,
) (lake.Summary, error) {
	d, known := dialects()[engine]
	if !known {
		return lake.Summary{}, fmt.Errorf("unknown engine %q: use one of %s", engine, strings.Join(Engines(), ", "))
	}
	if root := path.Join(at.Dir, o.Prefix); strings.ContainsAny(root, d.wildcards) {
		return lake.Summary{}, fmt.Errorf("%s would take %q for a pattern: use a path without the characters %s",
			engine, root, d.wildcards)
	}

	r := lake.NewReader(store, o.Options)
	queues, err := r.Queues(ctx)
	if err != nil {
		return r.Summary, err
	}

	wanted := map[string]string{}
	for _, q := range queues {
		wanted[q.String()] = identifier(q.Queue)
	}
	names := distinctNames(wanted)

	defer lake.Expect(store, lake.PlanEach(queues, (*lake.QueueKeys).PlanManifests))()
	for _, q := range queues {
		t, err := readTable(ctx, r, o, q, at)
		if err != nil {
			return r.Summary, err
		}
		if len(t.shapes) == 0 {
			o.Warnf(q.String(), "gets no table, because it has no data objects")
			continue
		}

		t.typed = t.typed.withQueueColumns(o, q.Tenant, q.Queue)
		t.name = names[q.String()]
		title := q.String()
		if t.name != wanted[q.String()] {
			title += "\n-- Several queues would be named " + wanted[q.String()] + ", so each name ends in a hash."
		}
		switch {
		case !d.bothFormats:
		case t.onlyParquet:
			title += "\n-- If the queue changes to JSONL, queries fail until you run queen lake ddl again."
		default:
			t.shapes = withBothFormats(t.shapes)
		}

		statements := d.write(t)
		if statements == "" {
			r.Summary.WithoutTable++
			o.Warnf(q.String(), "gets no table, because its objects differ in format or alignment, and %s needs "+
				"them to be alike: use --for duckdb, clickhouse or spark", engine)
			continue
		}

		hints := t.typed.comments(o, engine, "--", q.Tenant, q.Queue)
		if _, err := fmt.Fprintf(to, "%s-- %s\n%s%s\n", d.header, title, hints, statements); err != nil {
			return r.Summary, err
		}
		d.header = ""
	}
	return r.Summary, nil
}

// readTable describes a queue according to its manifests.
func readTable(ctx context.Context, r *lake.Reader, o Options, q *lake.QueueKeys, at Location) (*table, error) {
	t := &table{
		location:    at,
		path:        o.Prefix + "/" + q.String(),
		shapes:      map[shape]bool{},
		typed:       typedColumns{first: record.Beginning},
		onlyParquet: !q.HasNonParquet,
	}

	var last record.Micros
	var unreadable error
	_, err := r.Stats(ctx, q, func(m *lake.Manifest) {
		if err := m.CheckReadable(); err != nil && unreadable == nil {
			unreadable = fmt.Errorf("%s: %w", q, err)
		}
		if m.K == 1 {
			t.typed.first = m.Start
		}
		t.typed.columns = m.LakeColumns()
		t.typed.lastID = m.LastID
		last = max(last, m.End)
		for _, object := range m.Objects {
			t.shapes[shape{format: m.Format, hour: o.ParseKey(object.Key).Hour}] = true
		}
	})

	// A window's start would not do as the first day, because it may be the beginning of time.
	t.first = lake.DayOf(last, false)
	for key := range q.Data {
		day, _, _ := strings.Cut(o.ParseKey(key).Day, "/")
		t.first = min(t.first, day)
	}
	return t, cmp.Or(err, unreadable)
}

// withBothFormats adds the other format of each shape.
func withBothFormats(shapes map[shape]bool) map[shape]bool {
	both := map[shape]bool{}
	for s := range shapes {
		for _, s.format = range []string{"jsonl", "parquet"} {
			both[s] = true
		}
	}
	return both
}

// shape is the format and path layout of data objects. Objects of one shape can be read by the same
// SQL.
type shape struct {
	format string // jsonl, parquet
	hour   bool   // the path has hour=
}

// table describes a queue for which DDL writes statements.
type table struct {
	location Location
	path     string         // key prefix, without a slash at its end
	name     string         // a plain identifier
	first    string         // day of the first object
	shapes   map[shape]bool // what the statements read
	typed    typedColumns

	// onlyParquet means that the view needs no query for JSONL. It must not miss later JSONL objects
	// silently, so it reads every object as Parquet, which then fails. The reverse does not work,
	// because any bytes pass for lines of text. So a view over JSONL always includes Parquet.
	onlyParquet bool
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

// glob returns a pattern that matches the data objects with this path layout, in any format, and nothing
// under _queen.
func (s shape) glob() string {
	if s.hour {
		return "/dt=*/hour=*/w-*"
	}
	return "/dt=*/w-*"
}

// extensions returns a pattern for the end of a key with the format of s, and any compression. It
// has whole extensions, because a key may contain a partition name such as "a.jsonl".
func (t *table) extensions(s shape) string {
	switch {
	case s.format != "parquet":
		return ".{jsonl,jsonl.gz,jsonl.zst}"
	case t.onlyParquet:
		return ""
	}
	return ".parquet"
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

func view(name, query string) string { return "CREATE OR REPLACE " + name + " AS\n" + query + ";\n" }

// duckDBPayload casts the text in the column payload to JSON. DuckDB rejects unpaired surrogates,
// so the expression replaces them with U+FFFD. DuckDB's regular expressions have no lookaround. The
// pattern therefore also matches escaped backslashes and valid surrogate pairs, which are kept
// unchanged, and chr(1) marks the end of each match.
const duckDBPayload = `coalesce(try_cast(payload AS JSON), -- or else with U+FFFD for each unpaired surrogate:
    replace(replace(regexp_replace(payload, '(\\\\|\\ud[89ab]..\\ud[c-f]..)|(\\u)d[89a-f]..', '\1\2' || chr(1), 'gi'),
      '\u' || chr(1), '\ufffd'), chr(1), '')::JSON)`

// duckDBMaxLine exceeds the longest possible line, because a push request has at most 48 MiB.
const duckDBMaxLine = 64 << 20

// duckDB selects the objects of a format with a filter on their keys, because DuckDB rejects a pattern that
// matches nothing. It does not open the objects that the filter excludes.
func duckDB(t *table) string {
	return t.view(`VIEW "`+t.name+`"`, duckDBColumns(), func(s shape, p period) string {
		if s.format == "parquet" {
			return t.duckDBStored(p, t.duckDBGlob(s))
		}
		return duckDBLines(quoted(t.duckDBGlob(s))+", hive_partitioning = false", duckDBColumnsAfterTS)
	})
}

// duckDBGlob returns the pattern for the table's objects with the path layout of s. A directory or a
// prefix may contain wildcards, which must match only themselves.
func (t *table) duckDBGlob(s shape) string {
	return strings.NewReplacer("*", "[*]", "?", "[?]", "[", "[[]").Replace(t.url("s3")) + s.glob()
}

// duckDBLines returns the query for JSONL objects. files is the first arguments of read_csv, and rest is
// the columns to select after ts.
func duckDBLines(files, rest string) string {
	return fmt.Sprintf(`SELECT head->>'partition' AS partition, (head->>'offset')::BIGINT AS "offset",
    head->>'transactionId' AS transaction_id, (head->>'ts')::TIMESTAMPTZ AS ts,
    %s
  FROM (SELECT *, %s
    FROM read_csv(%s,
      columns = {line: 'VARCHAR'}, auto_detect = false, header = false, delim = chr(1), quote = '', escape = '',
      max_line_size = %[4]d, buffer_size = %[4]d, filename = true)
    WHERE NOT ends_with(filename, '.parquet'))`, rest, cutLine("strpos"), files, duckDBMaxLine)
}

// By default, ClickHouse makes a column of each name=value in a path. That column replaces a stored column
// of the same name, and ClickHouse 25.8 even rejects a schema that lacks it. So each view turns that off.
// ClickHouse 25.8 ignores the setting in a view, and needs it in the session.
const (
	clickHouseNoHive = "use_hive_partitioning = 0"
	clickHouseSetUp  = "-- ClickHouse 25.8 needs this setting in every session that reads the views, " +
		"or in the user's profile.\nSET " + clickHouseNoHive + ";\n"
)

func clickHouse(t *table) string {
	d := clickHouseColumns()
	statement := t.view(`VIEW "`+t.name+`"`, d, func(s shape, p period) string {
		glob := s.glob() + t.extensions(s)
		source := "file(" + quoted(t.url("")+glob)
		if t.location.Bucket != "" {
			// s3() takes a URL, so the percent signs in a key must be escaped.
			source = "s3(" + quoted(t.location.address()+"/"+strings.ReplaceAll(t.path, "%", "%25")+glob)
		}

		const path = "extract(_path, " + dayInKey + ") AS dt, extract(_path, " + hourInKey + ") AS hour"
		if s.format == "parquet" {
			return fmt.Sprintf(`SELECT partition, offset, transaction_id, ts, payload%s,
    %s
  FROM %s, 'Parquet',
    'partition String, offset Int64, transaction_id String, ts DateTime64(6, ''UTC''), payload Nullable(String)%s')%s`,
				p.eachStored(d.converted(typed.Date, clickHouseFromDays)), path, source, p.eachStored(d.declared),
				p.where(compareKey("extract(_path, "+startInKey+")")))
		}

		return fmt.Sprintf(`SELECT JSONExtractString(head, 'partition') AS partition,
    JSONExtractInt(head, 'offset') AS offset, JSONExtractString(head, 'transactionId') AS transaction_id,
    parseDateTime64BestEffort(JSONExtractString(head, 'ts'), 6, 'UTC') AS ts, payload, dt, hour
  FROM (SELECT %s,
      %s
    FROM %s, 'LineAsString', 'line String'))`, cutLine("position"), path, source)
	})
	return strings.TrimSuffix(statement, ";\n") + "\nSETTINGS " + clickHouseNoHive + ";\n"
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

		// Spark rejects a path that matches nothing, but not such a filter.
		return fmt.Sprintf("CREATE OR REPLACE TEMPORARY VIEW `%s` (%s)\nUSING %s\n"+
			"OPTIONS (path %s,\n  pathGlobFilter %s,\n  basePath %s);\n", t.sourceName(s), columns, using,
			quoted(t.url("s3a")+s.glob()), quoted("*"+t.extensions(s)), quoted(t.url("s3a")))
	})

	return strings.Join(sources, "") + t.view("TEMPORARY VIEW `"+t.name+"`", d, func(s shape, p period) string {
		rest := "payload, dt, " + s.hourOr("CAST(NULL AS STRING)") + p.eachStored(d.listed)
		if s.format == "parquet" {
			return fmt.Sprintf("SELECT `partition`, `offset`, transaction_id, ts, %s\n  FROM `%s`%s",
				rest, t.sourceName(s), p.where(compareDayFirst("DATE '%s'", d.compareTS)))
		}
		return fmt.Sprintf("SELECT r.`partition`, r.`offset`, r.transactionId AS transaction_id, r.ts, %s\n"+
			"  FROM (SELECT *, from_json(head, '`partition` STRING, `offset` BIGINT, transactionId STRING, "+
			"ts TIMESTAMP') AS r\n    FROM (SELECT *, %s\n      FROM `%s`))", rest, cutLine("instr"), t.sourceName(s))
	})
}

// SampleQuery returns a script for DuckDB's prompt that counts the records of a queue, and shows ten. file
// has what DDL has printed for that queue alone. The script for a bucket has placeholders for the keys.
func SampleQuery(at Location, file, queue string) (script string) {
	if at.Bucket != "" {
		script = duckDBStore(at)
	}
	return script + fmt.Sprintf(".read %s\nSELECT count(*) FROM \"%s\";\nSELECT * FROM \"%[2]s\" LIMIT 10;",
		file, identifier(queue))
}
