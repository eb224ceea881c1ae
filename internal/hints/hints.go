// Package hints tells a reader of the lake how to query the fields that are split over several typed
// columns, or hidden by another column. The texts are part of Iceberg schemas, so a change to them
// changes the bytes of tables, and needs a new writer in internal/iceberg (see Dialect.FirstEdition).
package hints

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode/utf16"

	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/stages/typed"
)

const onlyInView = "Only a generated view or a filled table has it for earlier records."

var (
	plainName = regexp.MustCompile(`^[` + typed.NameCharacters + `@-]+$`)
	// unsafeCharacter is invisible, or ends a quotation in a shell or in an advice.
	unsafeCharacter = regexp.MustCompile("['`]|[^\\pL\\pM\\pN\\pP\\pS ]")
)

// FormatPath returns a path with dots between its names, or as a JSON list if a name contains
// punctuation. Producers choose the names, so the result is safe to show, and to paste between
// single quotes.
func FormatPath(path []string) string {
	if !slices.ContainsFunc(path, func(name string) bool { return !plainName.MatchString(name) }) {
		return strings.Join(path, ".")
	}

	list, _ := sinkapi.MarshalEntry(path)                       // encoding strings cannot fail
	text := strings.ReplaceAll(string(list), "docs/", `docs\/`) // would become a link
	return unsafeCharacter.ReplaceAllStringFunc(text, EscapeUnicode)
}

// EscapeUnicode returns each character of text as a JSON escape, such as \u0027.
func EscapeUnicode(text string) (escaped string) {
	for _, unit := range utf16.Encode([]rune(text)) {
		escaped += fmt.Sprintf(`\u%04x`, unit)
	}
	return escaped
}

// NameField returns the words that name a field at the start of a message. The path is as in a
// Notice.
func NameField(path []string) string {
	if len(path) == 0 {
		return "The value of Kafka records"
	}
	return "The field " + FormatPath(path)
}

// Dialect contains the format strings for the SQL expressions in a hint's advice. Each takes one
// argument.
type Dialect struct {
	Code       string // sets an expression apart from the sentence around it
	Name       string // quotes the name of a column
	FromLong   string // makes a long comparable with a double
	FromString string // gives the double in a string, or NULL
	ToString   string
	ToDate     string // gives the date in a string that a date column accepts, or NULL
	// ToDecimal returns the format that rounds the number in a string to a decimal with this scale and 38
	// digits. Any other string gives NULL.
	ToDecimal func(scale int) string
	// GuardsTiny replaces a number far below the scale with 0 before ToDecimal. DuckDB 1.4 and 1.5 round such
	// a text by its first digit, so that '5e-05' becomes 0.01.
	GuardsTiny bool
	// FirstEdition selects the texts that stored Iceberg schemas have. They advise only numbers and text.
	FirstEdition bool
}

// NumberPattern is an SQL literal that matches the strings that a hint's advice casts to numbers. A
// plain cast would also accept the placeholder "NaN", and one such value spoils a sum.
const NumberPattern = `'^-?[0-9][-+.0-9eE]*$'`

// StandardSQL returns the dialect of DuckDB, Trino and Athena.
func StandardSQL() Dialect {
	return Dialect{
		Code:       "%s",
		Name:       `"%s"`,
		FromLong:   "%s",
		FromString: "try_cast(regexp_extract(%s, " + NumberPattern + ", 0) AS DOUBLE)",
		ToString:   "cast(%s AS VARCHAR)",
		ToDate:     "try_cast(CASE WHEN %[1]s LIKE '____-__-__' AND %[1]s > '0001' THEN %[1]s END AS DATE)",
		ToDecimal:  func(scale int) string { return fmt.Sprintf("try_cast(%%s AS DECIMAL(38,%d))", scale) },
		GuardsTiny: true,
	}
}

// Hint says how to query a field whose values are not all in the column of the same name.
type Hint struct {
	Path   []string // as in a Notice
	Reason typed.NoticeReason
	// Columns names the columns that the hint is about. A query that uses the field's name reads
	// the first column.
	Columns []string
	Text    string // whole sentences, on one line
}

// For returns a hint for each field that is stored in several columns, and for each field whose
// name belongs to another column.
func For(columns []typed.LakeColumn, d Dialect) (found []Hint) {
	for _, f := range groupByField(columns) {
		own := typed.OwnName(f.path)
		isOwn := func(c typed.LakeColumn) bool { return typed.IsSameName(c.Name, own) }
		isTaken := typed.IsReservedName(own) || slices.ContainsFunc(columns, isOwn)
		if isTaken && !slices.ContainsFunc(f.columns, isOwn) {
			predicate, advice := d.DescribeHidden(f.columns)
			found = append(found, f.hint(typed.NoticeHidden, predicate, advice, own))
		}
		if len(f.columns) > 1 {
			predicate, advice := d.DescribeSplit(f.path, f.columns, columns)
			found = append(found, f.hint(typed.NoticeSplit, predicate, advice))
		}
	}
	return found
}

// fieldColumns is a field with its columns, from the oldest.
type fieldColumns struct {
	path    []string
	columns []typed.LakeColumn
}

func (f fieldColumns) hint(reason typed.NoticeReason, predicate, advice string, hiddenBy ...string) Hint {
	text := NameField(f.path) + " " + predicate + ". " + advice
	return Hint{Path: f.path, Reason: reason, Columns: append(hiddenBy, namesOf(f.columns)...), Text: text}
}

// groupByField groups columns by the field that they read. It omits the columns for the rest of
// Kafka's envelope, and the timestamp columns that a user defined on numbers.
func groupByField(columns []typed.LakeColumn) (fields []fieldColumns) {
	indexes := map[string]int{}
	for _, c := range columns {
		path := c.Path
		// Such a path may mean a part of the envelope, so it is not the field of that name in a Kafka value.
		isAmbiguous := c.From == "" && record.IsEnvelopeField(path[0])
		readsEnvelope := c.From == typed.FromEnvelope || (isAmbiguous && c.Automatic)
		if c.Unit.IsNumeric() || (readsEnvelope && path[0] != record.EnvelopeValue) {
			continue
		}
		if readsEnvelope {
			path = path[1:]
		}

		key := fmt.Sprintf("%t %q", isAmbiguous && !readsEnvelope, path)
		i, exists := indexes[key]
		if !exists {
			i = len(fields)
			indexes[key] = i
			fields = append(fields, fieldColumns{path: path})
		}
		fields[i].columns = append(fields[i].columns, c)
	}
	return fields
}

func namesOf(columns []typed.LakeColumn) (names []string) {
	for _, c := range columns {
		names = append(names, c.Name)
	}
	return names
}

// DescribeHidden returns the text that follows NameField for a hidden field with these columns, and
// advice for the user.
func (d Dialect) DescribeHidden(columns []typed.LakeColumn) (predicate, advice string) {
	names := namesOf(columns)
	for i, name := range names {
		names[i] = fmt.Sprintf(d.Code, name)
	}
	return "is hidden by another column with its name", "Query " + strings.Join(names, " or ") + " instead."
}

// DescribeSplit returns the text that follows NameField for a field with several columns, and
// advice for the user. all has the columns of all fields. The expressions in the advice give the same
// values on the objects, the table and the views, unless the advice says otherwise.
func (d Dialect) DescribeSplit(path []string, columns, all []typed.LakeColumn) (predicate, advice string) {
	var sentences []string
	filled := columns // that are likely to have values
	objects := d.DescribeObjects(path, all)
	if objects != "" && !d.FirstEdition {
		sentences = append(sentences, objects)
		// A user may have declared a decimal for {"units":3,"nanos":0}, and advice to use it would give only NULL.
		filled = slices.DeleteFunc(slices.Clone(columns), func(c typed.LakeColumn) bool { return !c.Automatic })
	}

	if slices.ContainsFunc(filled, isNumeric) {
		sentences = append(sentences, "For numbers, use "+d.numbers(columns)+".")
	}
	if slices.ContainsFunc(columns, hasType(typed.String)) && !d.FirstEdition {
		sentences = append(sentences, d.besideString(columns, filled)...)
	}

	switch {
	case !slices.ContainsFunc(columns, func(c typed.LakeColumn) bool { return !isNumeric(c) }):
	case !slices.ContainsFunc(columns, func(c typed.LakeColumn) bool { return c.Type != columns[0].Type }):
		sentences = append(sentences, "For all values, use "+d.coalesce(columns, columns[0].Type, nil)+".")
	default:
		casts := map[typed.ColumnType]string{}
		for _, c := range columns {
			casts[c.Type] = d.ToString
		}
		sentences = append(sentences, "For all values, use "+d.coalesce(columns, typed.String, casts)+".")
	}
	return "is split over the columns " + strings.Join(namesOf(columns), ", "), strings.Join(sentences, " ")
}

// DescribeObjects returns a sentence that names the columns inside the object at path, or "" if all has none.
func (d Dialect) DescribeObjects(path []string, all []typed.LakeColumn) string {
	inner := innerColumns(path, all)
	if len(inner) == 0 {
		return ""
	}
	return "For objects, use the columns of their fields, such as " + d.list(inner) + "."
}

// sqlSentences matches the advice of DescribeSplit or DescribeObjects, if Code puts backticks around the SQL.
var sqlSentences = regexp.MustCompile("(?:For [a-z ]+, use [a-z ,]*(?:`[^`]*`(?:, )?)+\\. ?|" +
	regexp.QuoteMeta(onlyInView) + " ?)+")

// ReplaceSQL puts a sentence in place of the sentences of a broker's notice that contain SQL.
func ReplaceSQL(notice, sentence string) string {
	return strings.TrimSpace(sqlSentences.ReplaceAllLiteralString(notice, sentence+" "))
}

// innerColumns returns the first columns of the fields inside the object at path.
func innerColumns(path []string, all []typed.LakeColumn) (inner []typed.LakeColumn) {
	const examples = 3
	for _, c := range all {
		for outer := c.Column; len(path) > 0 && len(outer.Path) > 1 && len(inner) < examples; {
			outer.Path = outer.Path[:len(outer.Path)-1]
			if outer.Reads(path) {
				inner = append(inner, c)
				break
			}
		}
	}
	return inner
}

// list returns the names of columns as a part of a sentence.
func (d Dialect) list(columns []typed.LakeColumn) string {
	names := namesOf(columns)
	for i, name := range names {
		names[i] = fmt.Sprintf(d.Code, fmt.Sprintf(d.Name, name))
	}
	return strings.Join(names, ", ")
}

// besideString returns a sentence for each of the types date, boolean and timestamptz that filled has. The
// field's string column accepts such values too, but only as text.
func (d Dialect) besideString(columns, filled []typed.LakeColumn) (sentences []string) {
	use := func(t typed.ColumnType, fromString string) string {
		return d.coalesce(columns, t, map[typed.ColumnType]string{typed.String: fromString})
	}

	if slices.ContainsFunc(filled, hasType(typed.Date)) {
		sentences = append(sentences, "For dates, use "+use(typed.Date, d.ToDate)+".")
	}
	if slices.ContainsFunc(filled, hasType(typed.Boolean)) {
		const toBoolean = "CASE %s WHEN 'true' THEN true WHEN 'false' THEN false END"
		sentences = append(sentences, "For booleans, use "+use(typed.Boolean, toBoolean)+".")
	}

	if slices.ContainsFunc(filled, hasType(typed.Timestamp)) {
		sentences = append(sentences, "For times, use "+use(typed.Timestamp, "")+".")
		// No cast accepts the same forms of text as the column.
		first := func(t typed.ColumnType) record.Micros { return columns[slices.IndexFunc(columns, hasType(t))].Since }
		if first(typed.String) < first(typed.Timestamp) {
			sentences = append(sentences, onlyInView)
		}
	}
	return sentences
}

func hasType(t typed.ColumnType) func(typed.LakeColumn) bool {
	return func(c typed.LakeColumn) bool { return c.Type == t }
}

func isNumeric(c typed.LakeColumn) bool {
	return c.Type == typed.Long || c.Type == typed.Double || c.Type.IsDecimal()
}

// numbers returns an expression for the numbers in a field's columns. It is a double, unless the user has added
// a decimal column. Then it has the largest scale of the decimal columns, so that its sum is exact.
func (d Dialect) numbers(columns []typed.LakeColumn) string {
	target, scale := finestType(columns)
	casts := map[typed.ColumnType]string{typed.Long: d.FromLong, typed.String: d.FromString}
	if target.IsDecimal() {
		casts[typed.String] = d.ToDecimal(scale)
		for _, c := range columns {
			if isNumeric(c) { // without the text, an engine may round the double 1.005 down, or cut 19.99 to 19.98
				casts[c.Type] = fmt.Sprintf(d.ToDecimal(scale), d.ToString)
			}
		}
	}

	if target.IsDecimal() && d.GuardsTiny && !d.FirstEdition { // only doubles and strings have an exponent
		isTiny := fmt.Sprintf(" < 1e-%d", scale+1)
		double := "CASE WHEN abs(%[1]s)" + isTiny + " THEN 0 ELSE %[1]s END"
		text := "CASE WHEN abs(try_cast(%[1]s AS DOUBLE))" + isTiny + " THEN '0' ELSE %[1]s END"
		casts[typed.Double] = fmt.Sprintf(d.ToDecimal(scale), fmt.Sprintf(d.ToString, double))
		casts[typed.String] = fmt.Sprintf(d.ToDecimal(scale), text)
	}
	return d.coalesce(columns, target, casts)
}

// finestType returns the decimal type with the largest scale among the columns, or a double if there is none.
func finestType(columns []typed.LakeColumn) (t typed.ColumnType, scale int) {
	t = typed.Double
	for _, c := range columns {
		precision, places := c.Type.Digits()
		if precision > 0 && places >= scale {
			t = c.Type
			scale = places
		}
	}
	return t, scale
}

// byPreference returns the columns from the newest. Decimal columns that round to fewer places than another
// come last, from the largest scale, so that a rounded value is used only if no other column has the number.
func byPreference(columns []typed.LakeColumn) []typed.LakeColumn {
	_, scale := finestType(columns)
	lostPlaces := func(c typed.LakeColumn) int {
		if precision, places := c.Type.Digits(); precision > 0 {
			return scale - places
		}
		return 0
	}

	sorted := slices.Clone(columns)
	slices.Reverse(sorted)
	slices.SortStableFunc(sorted, func(a, b typed.LakeColumn) int { return lostPlaces(a) - lostPlaces(b) })
	return sorted
}

// coalesce returns an expression that merges the columns' values of one type. casts contains a
// format string for each other type to convert.
//
// A column is NULL in the objects before its first window, so the expression needs the older
// columns too. Once a column accepts all values of the type, later columns are not converted. A decimal
// column never does, because another column may have the numbers that exceed its precision.
func (d Dialect) coalesce(columns []typed.LakeColumn, t typed.ColumnType, casts map[typed.ColumnType]string) string {
	isComplete := func(c typed.LakeColumn) bool {
		plain := c.PathIn(false)
		readsBoth := plain != nil && len(c.PathIn(true)) > len(plain)
		return c.Type == t && !t.IsDecimal() && readsBoth && c.Rules() >= typed.Converts
	}
	complete := slices.IndexFunc(columns, isComplete)

	var exact, converted []string
	for _, c := range byPreference(columns) {
		name := fmt.Sprintf(d.Name, c.Name)
		switch {
		case c.Type == t:
			exact = append(exact, name)
		case casts[c.Type] != "" && (complete < 0 || c.Since < columns[complete].Since):
			converted = append(converted, fmt.Sprintf(casts[c.Type], name))
		}
	}

	terms := slices.Concat(exact, converted)
	if len(terms) == 1 {
		return fmt.Sprintf(d.Code, terms[0])
	}
	return fmt.Sprintf(d.Code, "coalesce("+strings.Join(terms, ", ")+")")
}
