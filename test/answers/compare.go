package answers

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// fieldsSQL lists the values in the first three levels of a file of JSON lines.
const fieldsSQL = `
WITH RECURSIVE fields(path, node) AS (
	SELECT []::VARCHAR[], json FROM read_ndjson_objects('%s')
	UNION ALL
	SELECT list_append(path, unnest(json_keys(node))), unnest(json_extract(node, '$.*'))
	FROM fields WHERE len(path) < 3 AND json_type(node) = 'OBJECT'
)
SELECT path, node->>'$' AS text, json_type(node) AS type FROM fields WHERE type != 'NULL' AND len(path) > 0`

// answersSQL returns an answer for each path in a list of values. It converts only where nothing is lost:
// 7, 7.0 and "7" are one value, but "007" is another. Booleans and times are added up as numbers.
// Arrays count by their JSON without white space. Objects are counted apart, and [] and {} not at all.
const answersSQL = `
SELECT path, count(text) AS count, fsum(number) AS sum, fsum(abs(number)) AS magnitude,
	count(DISTINCT if(number IS NULL OR is_rounded OR text IN ('true', 'false'), text, number::VARCHAR)) AS "distinct",
	bool_and(type IN ('BIGINT', 'UBIGINT', 'DOUBLE')) AS isNumeric,
	count(object) AS objects, count(DISTINCT object) AS distinctObjects
FROM (
	SELECT *, CASE
		WHEN regexp_full_match(text, '-?(0|[1-9]\d*)(\.\d+)?([eE][-+]?\d\d?)?') THEN text::DOUBLE
		WHEN text IN ('true', 'false') THEN text::BOOLEAN::DOUBLE
		WHEN regexp_full_match(text, '\d{4}-\d\d-\d\d[T ][\d:.]+(Z|[-+][\d:]+)') THEN epoch(text::TIMESTAMPTZ)
	END AS number,
	regexp_full_match(text, '-?\d+') AND try_cast(text AS HUGEINT) != try_cast(number AS HUGEINT) AS is_rounded
	FROM (
		SELECT path, type, if(compact LIKE '{%%', NULL, compact) AS text,
			if(compact LIKE '{%%', compact, NULL) AS object
		FROM (
			SELECT *, if(text[1] IN ('[', '{') AND json_valid(text),
				nullif(nullif(json(text)::VARCHAR, '[]'), '{}'), text) AS compact
			FROM (%s)
		)
	)
) GROUP BY path`

type answer struct {
	Path            []string
	Count, Distinct int
	Sum, Magnitude  float64
	IsNumeric       bool // sum() needs no cast

	Objects, DistinctObjects int
}

// equals compares the answer of the JSON with that of a column. Above the third level, the fields of an
// object have the columns.
func (a answer) equals(b answer) bool {
	hasObjects := len(a.Path) < 3 || (a.Objects == b.Objects && a.DistinctObjects == b.DistinctObjects)
	return hasObjects &&
		a.Count == b.Count && a.Distinct == b.Distinct && math.Abs(a.Sum-b.Sum) <= 1e-12*a.Magnitude
}

var (
	punctuation      = regexp.MustCompile(`[^\pL\pM\p{Nd}_]+`)
	finalPunctuation = regexp.MustCompile(punctuation.String() + "$")
	idName           = regexp.MustCompile(`(^id|_id|Id|ID)$`)
)

// nameOf returns the name that a user expects, after reading docs/reference/queue-options.md.
func nameOf(path []string) string {
	var levels []string
	for _, name := range path {
		levels = append(levels, punctuation.ReplaceAllString(finalPunctuation.ReplaceAllString(name, ""), "_"))
	}
	return strings.Join(levels, "__")
}

// DuckDB runs a query that returns one value.
type DuckDB func(query string) string

func rows[T any](t *testing.T, db DuckDB, query string) (all []T) {
	t.Helper()
	out := db("SELECT to_json(list(r ORDER BY r))::VARCHAR FROM (" + query + ") r")
	if err := json.Unmarshal([]byte(out), &all); err != nil {
		t.Fatalf("%v in %.1000s", err, out)
	}
	return all
}

// notice is an entry of leftOut in a commit pointer.
type notice struct {
	Path, In []string
	Reason   string
}

// warnings returns the notices that the status announces.
func (l *Lake) warnings(t *testing.T, queue string) []notice {
	var entry struct{ Value struct{ LeftOut []notice } }
	status, body, err := l.Broker.Do("GET", "/api/v1/kv/queen-s3/s3:default:"+queue+":committed", nil)
	if err := cmp.Or(err, json.Unmarshal(body, &entry)); err != nil || status != 200 {
		t.Fatalf("read the commit pointer: %d %s %v", status, body, err)
	}
	return entry.Value.LeftOut
}

// about returns the reasons that apply to a field, and the columns that are said to have its values.
func about(warnings []notice, path []string) (reasons map[string]bool, columns []string) {
	reasons = map[string]bool{}
	for _, n := range warnings {
		isAbove := len(n.Path) < len(path) && slices.Equal(n.Path, path[:len(n.Path)])
		applies := slices.Equal(n.Path, path)
		if n.Reason == "keys" || n.Reason == "names" || n.Reason == "more" {
			applies = isAbove
		}
		if !applies {
			continue
		}

		reasons[n.Reason] = true
		if len(n.In) > len(columns) {
			columns = n.In
		}
	}
	return reasons, columns
}

// anyOf returns an expression for a value that one of the columns has. It prefers the last column.
func anyOf(columns ...string) string {
	var casts []string
	for _, name := range slices.Backward(columns) {
		casts = append(casts, `"`+name+`"::VARCHAR`)
	}
	return "coalesce(" + strings.Join(casts, ", ") + ")"
}

// columnAnswers returns the answers for each column, and for the columns of each warning together. The keys
// are results of anyOf, in lower case.
func columnAnswers(t *testing.T, db DuckDB, table string, warnings []notice) map[string]answer {
	values := map[string]string{}
	add := func(columns ...string) {
		values[anyOf(columns...)] = fmt.Sprintf(`{path: ['%s'], text: %[1]s, type: typeof("%s")}`,
			anyOf(columns...), columns[0])
	}
	for _, c := range rows[struct{ Name string }](t, db, "SELECT column_name AS name FROM (DESCRIBE FROM "+table+")") {
		add(c.Name)
	}
	for _, n := range warnings {
		if len(n.In) > 0 {
			add(n.In...)
		}
	}

	list := strings.Join(slices.Sorted(maps.Values(values)), ", ")
	query := fmt.Sprintf(answersSQL, "SELECT v.* FROM (SELECT unnest(["+list+"]) AS v FROM "+table+")")
	answers := map[string]answer{}
	for _, a := range rows[answer](t, db, query) {
		answers[strings.ToLower(a.Path[0])] = a
	}
	return answers
}

// Result says how much a comparison has covered.
type Result struct {
	Fields    int // fields in the first three levels, except for objects whose fields are counted
	ByName    int // fields whose name gives the right answer
	Elsewhere int // fields for which the columns in a warning give the right answer
	InJSON    int // keys of a map whose column has all its objects
	NoRoom    int // fields that a warning reports as lacking a column
	Unlisted  int // fields without a column, for which the list of warnings had no room either

	Values    int // of all fields
	InColumns int // values of the fields in ByName, Elsewhere and InJSON
}

// Compare queries each field of a queue's payloads by its name in table. The count, the distinct count
// and the sum must equal those of the JSON, unless Queen warns of the field.
func (l *Lake) Compare(t *testing.T, db DuckDB, queue, table string) (r Result) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "sent.jsonl")
	if err := os.WriteFile(file, []byte(strings.Join(l.sent[queue], "\n")), 0o600); err != nil {
		t.Fatal(err)
	}

	warnings := l.warnings(t, queue)
	answers := columnAnswers(t, db, table, warnings)

	var wholeMaps [][]string // have all their objects in a column; each comes before its fields
	for _, want := range rows[answer](t, db, fmt.Sprintf(answersSQL, fmt.Sprintf(fieldsSQL, file))) {
		name := nameOf(want.Path)
		reasons, columns := about(warnings, want.Path)
		got, hasColumn := answers[strings.ToLower(anyOf(name))]
		elsewhere := answers[strings.ToLower(anyOf(columns...))]
		if reasons["rounded"] {
			elsewhere.Distinct = want.Distinct
		}
		needsCast := want.IsNumeric && !got.IsNumeric && !idName.MatchString(name)

		isMap := slices.ContainsFunc(warnings, func(n notice) bool {
			return slices.Equal(n.Path, want.Path) && (n.Reason == "keys" || n.Reason == "names")
		})
		if isMap && got.Objects+elsewhere.Objects == 0 && len(reasons) == 0 {
			t.Errorf("%s: some fields of %q have no column, and the object has none either", queue, want.Path)
		}
		if isMap && max(got.Objects, elsewhere.Objects) == want.Objects {
			wholeMaps = append(wholeMaps, want.Path)
		}
		isInMap := slices.ContainsFunc(wholeMaps, func(path []string) bool {
			return len(path) < len(want.Path) && slices.Equal(path, want.Path[:len(path)])
		})
		if want.Count == 0 && (len(want.Path) < 3 || want.Objects == 0) {
			continue
		}

		r.Fields++
		r.Values += want.Count
		switch {
		case want.equals(got) && !needsCast:
			r.ByName++
			r.InColumns += want.Count
		case !hasColumn && isInMap && !want.equals(elsewhere):
			r.InJSON++
			r.InColumns += want.Count
		case want.equals(elsewhere):
			r.Elsewhere++
			r.InColumns += want.Count
		case reasons["limit"], reasons["hidden"] && len(columns) == 0,
			!hasColumn && (reasons["keys"] || reasons["names"]):
			r.NoRoom++
		case reasons["more"] && !hasColumn: // the query fails, so it gives no wrong answer
			r.Unlisted++
		default:
			t.Errorf("%s: the JSON has %+v\nits name gives %+v\nthe warnings %v give %+v",
				queue, want, got, reasons, elsewhere)
		}
	}

	t.Logf("%s: %d %% of the values have a column; %+v", queue, 100*r.InColumns/r.Values, r)
	return r
}
