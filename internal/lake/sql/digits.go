package sql

import (
	"fmt"
	"slices"
	"strings"

	"queen/stages/typed"
)

// This file finds the digits of a number for a decimal column, as the payload spells them.
//
// Most engines' JSON parsers round a number to a double, which keeps only 15 digits. So a view first
// puts quotes around every number of the payload: {"a":1.10,"b":"x 2"} becomes {"a":"1.10","b":"x 2"}.
// A decimal column accepts both forms. The engine's parser then still finds the field, so levels and
// escaped names need no care here.

// stringOrNumber is a regular expression that captures either the content of a string, or a number. It
// matches the strings too, so that no match begins inside one.
const stringOrNumber = `"([^"\\]*(?:\\.[^"\\]*)*)"|(-?[0-9][-+.0-9eE]*)`

// longNumber is a regular expression for a field whose number may have more than 15 digits. A payload
// without such a field needs no quotes, which are the slowest step of a view.
const longNumber = `:\s*-?[0-9.]{16}`

// digitsDialect has an engine's SQL for the field of a decimal column.
type digitsDialect struct {
	// quoteNumbers returns the JSON text json with quotes around its numbers. It is nil if field needs none.
	quoteNumbers func(json string) string
	// field is like columnDialect.field, for the result of quoteNumbers. Only text and guards are used.
	field func(json string, path []string) jsonField
	// isUnreadable is the format of the condition that the engine cannot parse the result of quoteNumbers,
	// or "" if it parses every payload.
	isUnreadable string
	// failIf is the format that fails the query if a condition holds. Its arguments are that condition,
	// the message, and the result otherwise.
	failIf string
}

// findDigits returns the field that a decimal column reads. If the engine cannot parse a payload that may
// have the field, the field's text fails the query, because NULL would give a wrong sum.
func (f *fallback) findDigits(c typed.LakeColumn) jsonField {
	return f.find(c, func(json string, path []string) jsonField {
		json = f.addQuotedJSON(json)
		field := f.digits.field(json, path)
		if f.digits.isUnreadable == "" {
			return field
		}

		// With a backslash, the payload may spell the name in another way.
		condition := fmt.Sprintf("(position(%[2]s IN %[1]s) > 0 OR position(%[3]s IN %[1]s) > 0)\n      AND %[4]s",
			json, f.literal(path[len(path)-1]), f.literal(`\`), fmt.Sprintf(f.digits.isUnreadable, json))
		message := "cannot compute the column " + c.Name +
			", because a payload is too deep or too large for this engine: use queen lake ddl --for duckdb"
		field.text = fmt.Sprintf(f.digits.failIf, condition, f.literal(message), field.text)
		return field
	})
}

// addQuotedJSON adds the helper column that has the column json with quotes around its numbers, and returns
// the helper's name. All decimal columns share that helper.
func (f *fallback) addQuotedJSON(json string) string {
	if f.digits.quoteNumbers == nil {
		return json
	}

	name := f.helper("quoted_" + strings.Trim(json, f.quote+"#"))
	helper := f.digits.quoteNumbers(json) + " AS " + name
	if !slices.Contains(f.quotedJSON, helper) {
		f.quotedJSON = append(f.quotedJSON, helper)
	}
	return name
}

func duckDBDigits() digitsDialect {
	return digitsDialect{
		quoteNumbers: func(json string) string {
			return fmt.Sprintf("CASE WHEN regexp_matches(%[1]s, '%[2]s')\n"+
				`      THEN regexp_replace(%[1]s, '%[3]s', '"\1\2"', 'g')`+"\n      ELSE %[1]s::VARCHAR END",
				json, longNumber, stringOrNumber)
		},
		field: duckDBField,
	}
}

// clickHouseDigits also repairs what would make ClickHouse reject the whole payload. The quotes hide a
// number such as 1e400, and an unpaired surrogate loses its backslash.
func clickHouseDigits() digitsDialect {
	const unpairedSurrogate = `(?i)(\\\\|\\ud[89ab]..\\ud[c-f]..)|\\(ud[89a-f])`
	literal := func(pattern string) string { return quoted(strings.ReplaceAll(pattern, `\`, `\\`)) }

	return digitsDialect{
		quoteNumbers: func(json string) string {
			return fmt.Sprintf("if(match(%[1]s, %[2]s) OR NOT isValidJSON(%[1]s),\n"+
				`      replaceRegexpAll(replaceRegexpAll(%[1]s, %[3]s, '"\\1\\2"'),`+"\n"+
				`        %[4]s, '\\1\\2'), %[1]s)`,
				json, literal(longNumber), literal(stringOrNumber), literal(unpairedSurrogate))
		},
		field:        clickHouseField,
		isUnreadable: "NOT isValidJSON(%s)",
		failIf:       "if(throwIf(ifNull(%s, 0),\n      %s), NULL,\n      %s)",
	}
}

// sparkDigits reads each level as a map, which gives the first field of a repeated name, as the sink does. A
// map has its objects as text. So every string gets the prefix _, or one that contains JSON would pass for
// an object. See sparkEnvelopes for the possessive repetitions.
func sparkDigits() digitsDialect {
	const asMap = "from_json(%s, 'MAP<STRING, STRING>')"
	pattern := quoted(strings.NewReplacer(`\`, `\\`, "*", "*+").Replace(stringOrNumber))

	return digitsDialect{
		quoteNumbers: func(json string) string {
			return fmt.Sprintf(`regexp_replace(%s, %s, '"_$1$2"')`, json, pattern)
		},
		field: func(json string, path []string) jsonField {
			for _, name := range path {
				json = fmt.Sprintf(asMap, json) + "[" + sparkLiteral("_"+name) + "]"
			}
			return jsonField{text: "substr(" + json + ", 2)"}
		},
		isUnreadable: `%[1]s RLIKE '^\\s*[{]' AND ` + fmt.Sprintf(asMap, "%[1]s") + " IS NULL",
		failIf:       "if(%s,\n      raise_error(%s),\n      %s)",
	}
}
