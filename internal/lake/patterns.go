package lake

import (
	"regexp"

	"queen/stages/typed"
)

// The audit and the SQL views both compute typed columns from payloads, with these patterns.

// NumberPattern matches a number of JSON, in Go and in all query engines.
const NumberPattern = `-?(?:0|[1-9][0-9]*)(?:[.][0-9]+)?(?:[eE][+-]?[0-9]+)?`

// AfterYearPattern matches what follows the year in a date-time of RFC 3339, in upper case and
// without a leap second. A parser must still check that the month has the day. Go and all query
// engines understand this syntax.
const AfterYearPattern = `-(?:0[1-9]|1[0-2])-(?:0[1-9]|[12][0-9]|3[01])` +
	`T(?:[01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](?:[.][0-9]+)?(?:Z|[+-](?:[01][0-9]|2[0-3]):[0-5][0-9])\z`

const weekdayPattern = `(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun)`

// Rewrite replaces the match of a regular expression. To refers to a group as ${1}.
type Rewrite struct {
	From *regexp.Regexp
	To   string
}

// TimeRewrites returns the rewrites that turn the text that a timestamptz column accepts into RFC 3339, if
// they are applied in order. Any other text is still not RFC 3339 afterwards.
func TimeRewrites(c *typed.LakeColumn) (rewrites []Rewrite) {
	if c.Rules() >= typed.CommaFraction {
		rewrites = append(rewrites, commaToPoint)
	}
	if c.Unit == typed.UTC {
		rewrites = append(rewrites, assumeUTC)
	}
	if c.Rules() >= typed.Lenient {
		rewrites = append(rewrites, lenientRewrites...)
	}
	return rewrites
}

// commaToPoint replaces a comma after the seconds. It comes first, because the other rewrites know only the point.
var commaToPoint = Rewrite{From: regexp.MustCompile(`^([-0-9]{10}[Tt ][0-9:]{8}),`), To: "${1}."}

// assumeUTC adds the missing offset, so that no engine falls back on the time zone of its session.
var assumeUTC = Rewrite{From: regexp.MustCompile(`^([-0-9]{10}[Tt ][0-9:.]+)\z`), To: "${1}Z"}

var lenientRewrites = []Rewrite{
	{From: regexp.MustCompile(`^[0-9]{4}-[A-Z]`), To: "?"}, // would pass for the result of the fourth rewrite
	{ // JavaScript becomes RFC 2822
		From: regexp.MustCompile(`^` + weekdayPattern + ` ([A-Z][a-z]{2}) ([0-9]{1,2}) `),
		To:   "${2} ${1} ",
	},
	{From: regexp.MustCompile(`^(?:` + weekdayPattern + `, )?([0-9] )`), To: "0${1}"},
	// A rewrite cannot look up a month. So the next one puts all twelve numbers after the month's name,
	// and the one after it skips the numbers of the earlier months.
	{
		From: regexp.MustCompile(`^(?:` + weekdayPattern + `, )?([0-9]{2}) ([A-Z][a-z]{2}) ([0-9]{4}) ([0-9:]+) ` +
			`(?:(?:GMT)?([+-][0-9]{4})|GMT|UTC?)(?: \([\s\S]*\))?\z`),
		To: "${3}-${2}:010203040506070809101112-${1}T${4}Z${5}",
	},
	{
		From: regexp.MustCompile(`^([0-9]{4}-)(?:Jan:|Feb.{3}|Mar.{5}|Apr.{7}|May.{9}|Jun.{11}|Jul.{13}|Aug.{15}|` +
			`Sep.{17}|Oct.{19}|Nov.{21}|Dec.{23})(..)[0-9]*(-[0-9T:]+)(?:Z([+-].+)|(Z))\z`),
		To: "${1}${2}${3}${4}${5}",
	},
	{ // leaves the date, T, the time and the offset
		From: regexp.MustCompile(`^(.{10})[Tt ]([0-9:.]+)` +
			`(?: ?([Zz]|UTC|[+-][0-9:]+)(?:\[[ -~]*\])?| ([+-][0-9]{4}) [ -~]*)\z`),
		To: "${1}T${2}${3}${4}",
	},
	{From: regexp.MustCompile(`^(.{16})([^:.])`), To: "${1}:00${2}"}, // adds the seconds
	{From: regexp.MustCompile(`UTC\z`), To: "Z"},
	{From: regexp.MustCompile(`([+-][0-9]{2})\z`), To: "${1}:00"},
	{From: regexp.MustCompile(`([+-][0-9]{2})([0-9]{2})\z`), To: "${1}:${2}"},
}
