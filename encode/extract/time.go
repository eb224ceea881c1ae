package extract

import (
	"math"
	"strconv"

	"queen/stages/typed"
)

// IsTime reports whether a timestamptz column with these rules and no unit accepts a JSON string.
func IsTime(value []byte, rules typed.Rules) bool {
	_, ok := parseTime(value, "", rules)
	return ok
}

func parseTime(value []byte, unit typed.TimeUnit, rules typed.Rules) (micros int64, ok bool) {
	text, _ := unquote(value) // an empty text is no timestamp either
	return unit.ParseTime(text, rules)
}

// parseEpoch converts a JSON number in the given unit to microseconds. An integer is converted
// exactly. Any other number is read as a double, because the views of `queen lake ddl` must compute
// the same value, and query engines keep only that double. The result is then rounded, because the
// double of a number such as 1768212000.000001 may be slightly below that number.
func parseEpoch(text []byte, unit typed.TimeUnit) (micros int64, ok bool) {
	s, isNumeric := unit.Scale()
	if !isNumeric {
		return 0, false
	}
	if n, err := strconv.ParseInt(string(text), 10, 64); err == nil {
		return n * s.Multiplier / s.Divisor, s.First <= n && n <= s.Last
	}
	f, _ := strconv.ParseFloat(string(text), 64) // an overflow gives an infinity
	rounded := math.RoundToEven(f * float64(s.Multiplier) / float64(s.Divisor))
	return int64(rounded), float64(s.First) < f && f < float64(s.Last)
}
