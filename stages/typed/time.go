package typed

import (
	"bytes"
	"time"
)

// ParseTime returns the microseconds since the epoch of a time, as a timestamptz column with the given
// rules and no unit reads it from a string. Every accepted form has a zone.
func ParseTime(text []byte, rules Rules) (micros int64, ok bool) {
	return TimeUnit("").ParseTime(text, rules)
}

// ParseTime is like the function ParseTime, for a column with this unit. With the unit UTC,
// 2026-01-12 10:00:00 means 2026-01-12 10:00:00Z.
func (u TimeUnit) ParseTime(text []byte, rules Rules) (micros int64, ok bool) {
	micros, ok = parseTimestamp(text, rules, u == UTC)
	if !ok && rules >= Lenient {
		return parseWithMonthName(text)
	}
	return micros, ok
}

// ParseDate returns the days since 1970-01-01 of a date, as a date column reads it from a string: exactly
// YYYY-MM-DD, in the years 1 to 9999 of the proleptic Gregorian calendar.
func ParseDate(text []byte) (days int64, ok bool) {
	const microsPerDay = 86_400e6
	if len(text) != len(time.DateOnly) || text[4] != '-' || text[7] != '-' {
		return 0, false
	}

	year := 100*twoDigits(text[0:]) + twoDigits(text[2:]) // negative unless all four are digits
	micros, ok := toMicros([6]int{year, twoDigits(text[5:]), twoDigits(text[8:])}, 0)
	return micros / microsPerDay, ok && year > 0
}

// parseTimestamp parses a date-time of RFC 3339, section 5.6, and returns its microseconds since
// the epoch. Further digits are cut off. It rejects a leap second and a UTC year outside 1 to 9999,
// which readers cannot represent. time.Parse is not used because it accepts more than the RFC, and
// what it accepts could change with the version of Go.
//
// From the rules Lenient on, a space may replace the T, the seconds may be missing, and the offset may be
// as for parseLenientOffset. From CommaFraction on, a comma may replace the point. If assumesUTC is set,
// the offset may be missing.
func parseTimestamp(text []byte, rules Rules, assumesUTC bool) (micros int64, ok bool) {
	lenient := rules >= Lenient
	const minuteBytes = len("2026-01-12T10:00")
	if len(text) < minuteBytes {
		return 0, false
	}

	// The year, month, day, hour, minute and second.
	f := [6]int{
		100*twoDigits(text[0:]) + twoDigits(text[2:]), twoDigits(text[5:]), twoDigits(text[8:]),
		twoDigits(text[11:]), twoDigits(text[14:]),
	}
	rest := text[minuteBytes:]
	if len(rest) >= len(":00") && rest[0] == ':' {
		f[5] = twoDigits(rest[1:])
		rest = rest[len(":00"):]
	} else if !lenient || startsFraction(rest, rules) {
		return 0, false
	}

	hasT := text[10] == 'T' || text[10] == 't' || (lenient && text[10] == ' ')
	if !hasT || text[4] != '-' || text[7] != '-' || text[13] != ':' || f[0]|f[1]|f[2]|f[3]|f[4]|f[5] < 0 {
		return 0, false
	}

	if startsFraction(rest, rules) {
		digits := 0
		for unit := int64(100_000); 1+digits < len(rest) && isDigit(rest[1+digits]); unit /= 10 {
			micros += unit * int64(rest[1+digits]-'0')
			digits++
		}
		if digits == 0 {
			return 0, false
		}
		rest = rest[1+digits:]
	}

	offset, ok := parseOffset(rest)
	if len(rest) == 0 {
		ok = assumesUTC
	} else if !ok && lenient {
		offset, ok = parseLenientOffset(rest)
	}
	whole, exists := toMicros(f, offset)
	return whole + micros, ok && exists
}

// startsFraction reports whether text starts with the sign before the fraction of a second.
func startsFraction(text []byte, rules Rules) bool {
	return len(text) > 0 && (text[0] == '.' || (text[0] == ',' && rules >= CommaFraction))
}

// twoDigits returns the number at the start of text, or -10,000 if that has no two digits.
func twoDigits(text []byte) int {
	if !isDigit(text[0]) || !isDigit(text[1]) {
		return -10_000
	}
	return 10*int(text[0]-'0') + int(text[1]-'0')
}

// toMicros converts a year, month, day, hour, minute and second at an offset from UTC.
func toMicros(f [6]int, offset time.Duration) (micros int64, ok bool) {
	const year1, year10000 = -62_135_596_800e6, 253_402_300_800e6
	t := time.Date(f[0], time.Month(f[1]), f[2], f[3], f[4], f[5], 0, time.UTC)
	// time.Date turns February 30 into a day in March.
	dayExists := (1 <= f[2] && f[2] <= 28) || t.Day() == f[2]
	exists := 1 <= f[1] && f[1] <= 12 && dayExists && f[3] < 24 && f[4] < 60 && f[5] < 60
	micros = t.UnixMicro() - offset.Microseconds()
	return micros, exists && year1 <= micros && micros < year10000
}

const (
	weekdayNames = "MonTueWedThuFriSatSun"
	monthNames   = "JanFebMarAprMayJunJulAugSepOctNovDec"
)

// parseWithMonthName is like parseTimestamp, for the forms of RFC 2822 and of JavaScript's Date.toString:
//
//	Mon, 12 Jan 2026 10:00:00 +0100 (CET)
//	Mon Jan 12 2026 10:00:00 GMT+0100 (Central European Standard Time)
//
// It ignores the weekday and the comment.
func parseWithMonthName(text []byte) (micros int64, ok bool) {
	text, comment, hasComment := bytes.Cut(text, []byte(" ("))
	if hasComment && !bytes.HasSuffix(comment, []byte(")")) {
		return 0, false
	}

	weekday, rest := cutWord(text)
	weekday, hasComma := bytes.CutSuffix(weekday, []byte(","))
	hasWeekday := numberOf(weekday, weekdayNames) > 0
	if !hasWeekday {
		rest = text
	}

	day, rest := cutWord(rest)
	month, rest := cutWord(rest)
	isJavaScript := hasWeekday && !hasComma
	if isJavaScript {
		day, month = month, day
	}
	year, rest := cutWord(rest)
	clock, zone := cutWord(rest)

	f := [6]int{1: numberOf(month, monthNames)}
	if !hasShape(year, f[0:], "dddd") || !hasShape(day, f[2:], "d", "dd") ||
		!hasShape(clock, f[3:], "dd:dd", "dd:dd:dd") {
		return 0, false
	}

	var offset time.Duration
	zone, hasGMT := bytes.CutPrefix(zone, []byte("GMT"))
	switch {
	case len(zone) == len("+hhmm"):
		offset, ok = parseOffset([]byte{zone[0], zone[1], zone[2], ':', zone[3], zone[4]})
	case hasGMT:
		ok = len(zone) == 0
	default:
		ok = string(zone) == "UT" || string(zone) == "UTC"
	}

	micros, exists := toMicros(f, offset)
	return micros, ok && exists
}

// cutWord splits text at its first space.
func cutWord(text []byte) (word, rest []byte) {
	word, rest, _ = bytes.Cut(text, []byte(" "))
	return word, rest
}

// numberOf returns the position of word in a list of names with three letters, from 1, or else 0.
func numberOf(word []byte, names string) int {
	for i := 0; i < len(names); i += 3 {
		if names[i:i+3] == string(word) {
			return i/3 + 1
		}
	}
	return 0
}

// hasShape is like cutNumbers, but all of text must match one of the shapes, whose lengths differ.
func hasShape(text []byte, numbers []int, shapes ...string) bool {
	for _, shape := range shapes {
		if len(shape) == len(text) {
			_, ok := cutNumbers(text, shape, numbers)
			return ok
		}
	}
	return false
}

// parseOffset parses Z, +hh:mm or -hh:mm.
func parseOffset(text []byte) (offset time.Duration, ok bool) {
	if len(text) == 0 || (text[0] != '+' && text[0] != '-') {
		return 0, string(text) == "Z" || string(text) == "z"
	}
	var f [2]int
	rest, ok := cutNumbers(text[1:], "dd:dd", f[:])
	offset = time.Duration(f[0])*time.Hour + time.Duration(f[1])*time.Minute
	if text[0] == '-' {
		offset = -offset
	}
	return offset, ok && len(rest) == 0 && f[0] < 24 && f[1] < 60
}

// parseLenientOffset is like parseOffset, but also accepts UTC, +hh and +hhmm, and a space before the
// offset. It ignores the name of a zone after the offset, in the forms of Java and Go:
// "+01:00[Europe/Paris]" and " +0100 CET m=+0.5".
func parseLenientOffset(text []byte) (offset time.Duration, ok bool) {
	text, afterSpace := bytes.CutPrefix(text, []byte(" "))
	if end := bytes.IndexAny(text, " ["); end >= 0 {
		zone := text[end:]
		isJava := zone[0] == '[' && zone[len(zone)-1] == ']'
		isGo := zone[0] == ' ' && afterSpace && end == len("+hhmm")
		if (!isJava && !isGo) || bytes.ContainsFunc(zone, func(r rune) bool { return r < ' ' || r > '~' }) {
			return 0, false
		}
		text = text[:end]
	}

	switch {
	case string(text) == "UTC":
		return 0, true
	case len(text) == len("+hh"):
		return parseOffset([]byte{text[0], text[1], text[2], ':', '0', '0'})
	case len(text) == len("+hhmm"):
		return parseOffset([]byte{text[0], text[1], text[2], ':', text[3], text[4]})
	}
	return parseOffset(text)
}

// cutNumbers matches the start of text against a shape, in which d stands for a digit. It stores
// each run of digits in the next element of numbers, and returns the rest of text.
func cutNumbers(text []byte, shape string, numbers []int) (rest []byte, ok bool) {
	if len(text) < len(shape) {
		return nil, false
	}

	for i, want := range []byte(shape) {
		switch c := text[i]; {
		case want == 'd' && isDigit(c):
			numbers[0] = numbers[0]*10 + int(c-'0')
		case want != 'd' && c == want:
			numbers = numbers[1:]
		default:
			return nil, false
		}
	}
	return text[len(shape):], true
}

func isDigit(c byte) bool { return '0' <= c && c <= '9' }
