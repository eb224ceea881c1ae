package sql

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"

	"queen/internal/lake"
	"queen/stages/record"
	"queen/stages/typed"
)

// This file computes typed columns from the payload in SQL, by the rules of docs/reference/formats.md
// 7.4. An engine only has to find the text of a field. Regular expressions then decide what a column
// accepts, because the engines' casts accept much more, and differ.

// jsonField has an engine's expressions for one field of a payload.
type jsonField struct {
	text       string // the content of a string, or else the JSON of a scalar
	anyText    string // like text, but also the JSON of an array or an object, and NULL for null
	numberText string // replaces text if that would turn 5.0 into 5
	isString   string
	isScalar   string   // "" if text is NULL for objects, arrays and null
	guards     []string // conditions without which the path leads to something else
}

// when returns value, or NULL unless the guards and the condition hold. The condition may be "".
func (f jsonField) when(condition, value string) string {
	conditions := slices.Clone(f.guards)
	if condition != "" {
		conditions = append(conditions, condition)
	}

	if len(conditions) == 0 {
		return value
	}
	return "CASE WHEN " + strings.Join(conditions, " AND ") + "\n      THEN " + value + " END"
}

// fallback writes the expressions for the columns that one period does not store.
type fallback struct {
	columnDialect
	json string // the column that has the payload

	// What the expressions need from withInputs.
	needsEnvelope bool
	quotedJSON    []string // the payload or its envelope, with quotes around the numbers
	numbers       []string // the texts of numbers
	decimalParts  []string // computed from numbers
}

// withInputs adds helper columns to the query source, for what the results of compute would repeat.
func (f *fallback) withInputs(source string) string {
	if f.needsEnvelope { // with an envelope around every payload, one path serves both protocols
		wrapped := fmt.Sprintf(cmp.Or(f.toObject, "'{%q:' || %s || '}'"), record.EnvelopeValue, f.json)
		source = fmt.Sprintf("SELECT *, CASE WHEN %s THEN %s\n      ELSE %s END AS %s\n  FROM (%s)",
			f.isEnvelope(), f.json, wrapped, f.helper("envelope"), source)
	}
	for _, helpers := range [][]string{f.quotedJSON, f.numbers, f.decimalParts} {
		if len(helpers) > 0 {
			source = "SELECT *,\n    " + strings.Join(helpers, ",\n    ") + "\n  FROM (" + source + ")"
		}
	}
	return source
}

func (f *fallback) isEnvelope() string { return f.json + " LIKE '" + record.EnvelopePrefix + "%'" }

// find returns the field that a column reads. read is columnDialect.field, or a function like it.
func (f *fallback) find(c typed.LakeColumn, read func(json string, path []string) jsonField) jsonField {
	path, plainPath := c.PathIn(true), c.PathIn(false)
	switch {
	case plainPath == nil:
		field := read(f.json, path)
		field.guards = append(field.guards, f.isEnvelope())
		return field
	case slices.Equal(path, plainPath):
		return read(f.json, path)
	}

	f.needsEnvelope = true
	return read(f.helper("envelope"), path)
}

// compute returns the expression for a column.
func (f *fallback) compute(c typed.LakeColumn) string {
	if c.Type.IsDecimal() {
		return f.parseDecimal(f.findDigits(c), c)
	}

	field := f.find(c, f.field)
	isText, isLiteral := field.isScalar, ""
	if c.Rules() < typed.Converts {
		isText = field.isString
		isLiteral = "NOT (" + field.isString + ")"
	}

	switch {
	case c.HoldsJSON():
		return field.when("", field.anyText)
	case c.Type == typed.String:
		return field.when(isText, field.text)
	case c.Type == typed.Boolean:
		return field.when(isLiteral, "CASE "+field.text+" WHEN 'true' THEN true WHEN 'false' THEN false END")
	case c.Type == typed.Timestamp && !c.Unit.IsNumeric():
		return f.parseTime(field, c)
	case c.Type == typed.Date:
		return field.when("", fmt.Sprintf(f.toDate, f.matchOf(field.text, datePattern)))
	}

	text := field.when(isLiteral, f.numberIn(cmp.Or(field.numberText, field.text)))
	if c.SkipsNoKafkaTime() {
		text = "nullif(" + text + ", '" + typed.NoKafkaTime + "')"
	}
	number := f.addNumber(c, text)
	long, double := fmt.Sprintf(f.toLong, f.matchOf(number, `^[-0-9]+\z`)), fmt.Sprintf(f.toDouble, number)

	switch {
	case c.Type == typed.Timestamp:
		return "coalesce(" + f.parseTime(field, c) + ",\n      " + f.fromEpoch(long, double, c.Unit) + ")"
	case c.Type == typed.Double:
		return fmt.Sprintf("CASE WHEN abs(%s) <= %g THEN %[1]s END", double, math.MaxFloat64)
	case c.Rules() >= typed.Converts:
		return fmt.Sprintf("coalesce(%s,\n      CASE WHEN abs(%s) < %d AND %[2]s %% 1 = 0\n      THEN %[4]s END)",
			long, double, int64(1<<53), fmt.Sprintf(f.toLong, double))
	}
	return long
}

func (f *fallback) matchOf(text, pattern string) string {
	return fmt.Sprintf(f.match, text, f.literal(pattern))
}

// numberIn returns text if it is a number of JSON, or else ” or NULL.
func (f *fallback) numberIn(text string) string { return f.matchOf(text, `^`+lake.NumberPattern+`\z`) }

// addNumber adds the helper column for the text of a column's number, and returns the helper's name.
func (f *fallback) addNumber(c typed.LakeColumn, text string) string {
	number := f.helper(fmt.Sprint("number", c.ID))
	f.numbers = append(f.numbers, text+" AS "+number)
	return number
}

// parseDecimal returns the decimal that a field has as a number or as text.
//
// The engines' casts differ in how they round, and in what they do with a long text or a huge exponent.
// So the expression cuts the unscaled value out of the text. For 0.01275e2 and a scale of 2, the digits
// are 1275. Three of them are kept, and the fourth rounds 127 up to 128.
func (f *fallback) parseDecimal(field jsonField, c typed.LakeColumn) string {
	precision, scale := c.Type.Digits()
	number := f.addNumber(c, "nullif("+field.when("", f.numberIn(field.text))+", '')")
	part := func(text, pattern, groups string) string {
		return fmt.Sprintf(f.replace, text, f.literal(pattern), f.literal(strings.ReplaceAll(groups, "$", f.groupSign)))
	}

	significant := "replace(" + part(number, `^[-0.]*([0-9.]*).*`, "$1") + ", '.', '')"
	fraction := part(number, `^[-0-9]*[.]?([0-9]*).*`, "$1")
	// An exponent is cut to nine digits, which still move the point beyond the longest payload.
	exponent := fmt.Sprintf(f.toLong, part(number+" || 'e0'", `^[^eE]*[eE][+]?(-?)0*([0-9]{1,9}).*`, "$1$2"))
	digits, kept := f.helper(fmt.Sprint("digits", c.ID)), f.helper(fmt.Sprint("kept", c.ID))
	f.decimalParts = append(f.decimalParts, significant+" AS "+digits,
		fmt.Sprintf("length(%s) - length(%s)\n      + %s + %d AS %s", significant, fraction, exponent, scale, kept))

	fits := fmt.Sprintf("%s <= %d", kept, precision)
	zeros := strings.Repeat("0", precision)
	truncated := fmt.Sprintf(f.toLong, fmt.Sprintf("substr('0' || %s || '%s', 1, %s + 1)", digits, zeros, kept))
	unscaled := fmt.Sprintf(`CASE WHEN %[1]s = '' OR %[2]s < 0 THEN 0
      WHEN %[3]s
      THEN nullif(%[4]s
        + CASE WHEN substr(%[1]s, %[2]s + 1, 1) >= '5' THEN 1 ELSE 0 END, 1%[5]s)
        * CASE WHEN %[6]s LIKE '-%%' THEN -1 ELSE 1 END END`, digits, kept, fits, truncated, zeros, number)

	// The two factors have 37 digits together. With more, Spark would round their product.
	return fmt.Sprintf("CAST(CAST(%s AS %s)\n      * CAST('%.*f' AS decimal(19,%[3]d)) AS %[5]s)",
		unscaled, f.typeName(typed.Decimal(typed.MaxPrecision, 0)), scale, math.Pow10(-scale), f.typeName(c.Type))
}

// These patterns select the strings that a fallback passes to the engine's parsers, which accept much
// more than RFC 3339. They exclude the year 0000, which ClickHouse reads as the current year.
const (
	yearPattern     = `^(?:000[1-9]|00[1-9][0-9]|0[1-9][0-9]{2}|[1-9][0-9]{3})`
	datePattern     = yearPattern + `-[0-9]{2}-[0-9]{2}\z`
	dateTimePattern = yearPattern + lake.AfterYearPattern
)

// parseTime returns the time that a field has as text.
func (f *fallback) parseTime(field jsonField, c typed.LakeColumn) string {
	text := field.when("", field.text)
	for _, r := range lake.TimeRewrites(&c) {
		to := strings.NewReplacer("${", f.groupSign, "}", "").Replace(r.To)
		text = fmt.Sprintf(f.replace, text, f.literal(r.From.String()), f.literal(to))
	}
	return fmt.Sprintf(f.toTime, f.matchOf("upper("+text+")", dateTimePattern))
}

// fromEpoch returns the time for a number, which is given as a long and as a double.
func (f *fallback) fromEpoch(long, double string, unit typed.TimeUnit) string {
	s, _ := unit.Scale()
	exact, scaled := fmt.Sprintf("%s * %d", long, s.Multiplier), fmt.Sprintf("%s * %d", double, s.Multiplier)
	if s.Divisor > 1 {
		exact = fmt.Sprintf(f.divide, long, s.Divisor)
		scaled = fmt.Sprintf("%s / %d", double, s.Divisor)
	}

	rounded := fmt.Sprintf(f.toLong, fmt.Sprintf(f.round, scaled))
	return fmt.Sprintf(f.fromMicros, fmt.Sprintf(`CASE
      WHEN %[1]s BETWEEN %[3]d AND %[4]d
      THEN %[5]s
      WHEN %[2]s > %[3]d AND %[2]s < %[4]d
      THEN %[6]s END`, long, double, s.First, s.Last, exact, rounded))
}
