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
	numbers       []string
}

// withInputs adds helper columns to the query source, for what the results of compute would repeat.
func (f *fallback) withInputs(source string) string {
	if f.needsEnvelope { // with an envelope around every payload, one path serves both protocols
		source = fmt.Sprintf("SELECT *, CASE WHEN %s THEN %s\n"+
			"      ELSE '{%q:' || %[2]s || '}' END AS %[4]s\n  FROM (%s)",
			f.isEnvelope(), f.json, record.EnvelopeValue, f.helper("envelope"), source)
	}
	if len(f.numbers) > 0 {
		source = "SELECT *,\n    " + strings.Join(f.numbers, ",\n    ") + "\n  FROM (" + source + ")"
	}
	return source
}

func (f *fallback) isEnvelope() string { return f.json + " LIKE '" + record.EnvelopePrefix + "%'" }

// find returns the field that a column reads.
func (f *fallback) find(c typed.LakeColumn) jsonField {
	path, plainPath := c.PathIn(true), c.PathIn(false)
	switch {
	case plainPath == nil:
		field := f.field(f.json, path)
		field.guards = append(field.guards, f.isEnvelope())
		return field
	case slices.Equal(path, plainPath):
		return f.field(f.json, path)
	}

	f.needsEnvelope = true
	return f.field(f.helper("envelope"), path)
}

// compute returns the expression for a column.
func (f *fallback) compute(c typed.LakeColumn) string {
	field := f.find(c)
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
	case c.Type == typed.Timestamp && c.Unit == "":
		return f.parseTime(field, c.Rules())
	}

	number := f.helper(fmt.Sprint("number", c.ID))
	text := f.matchOf(cmp.Or(field.numberText, field.text), `^`+lake.NumberPattern+`\z`)
	f.numbers = append(f.numbers, field.when(isLiteral, text)+" AS "+number)
	long, double := fmt.Sprintf(f.toLong, f.matchOf(number, `^[-0-9]+\z`)), fmt.Sprintf(f.toDouble, number)

	switch {
	case c.Type == typed.Timestamp:
		return "coalesce(" + f.parseTime(field, c.Rules()) + ",\n      " + f.fromEpoch(long, double, c.Unit) + ")"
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

// dateTimePattern selects the strings that a fallback passes to the engine's parser, which accepts
// much more than RFC 3339. It excludes the year 0000, which ClickHouse reads as the current year.
const dateTimePattern = `^(?:000[1-9]|00[1-9][0-9]|0[1-9][0-9]{2}|[1-9][0-9]{3})` + lake.AfterYearPattern

// parseTime returns the time that a field has as text.
func (f *fallback) parseTime(field jsonField, rules typed.Rules) string {
	text := field.when("", field.text)
	if rules >= typed.Lenient {
		for _, r := range lake.LenientRewrites {
			to := strings.NewReplacer("${", f.groupSign, "}", "").Replace(r.To)
			text = fmt.Sprintf(f.replace, text, f.literal(r.From.String()), f.literal(to))
		}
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
