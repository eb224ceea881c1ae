package record

import (
	"fmt"
	"math"
	"time"
)

const isoLayout = "2006-01-02T15:04:05.000000Z"

const microsPerDay = int64(24 * time.Hour / time.Microsecond)

// MicrosOf returns t rounded down to a microsecond.
func MicrosOf(t time.Time) Micros { return Micros(t.UnixMicro()) }

// Time returns m as a time.Time in UTC.
func (m Micros) Time() time.Time { return time.UnixMicro(int64(m)).UTC() }

// ISO formats m as YYYY-MM-DDTHH:MM:SS.ffffffZ, in UTC. Years outside 0 to 9999 get a sign or more
// digits, which ParseISO rejects.
func (m Micros) ISO() string { return string(m.AppendISO(make([]byte, 0, len(isoLayout)))) }

// AppendISO appends the text of m.ISO() to dst.
func (m Micros) AppendISO(dst []byte) []byte {
	day := floorDiv(int64(m), microsPerDay)
	// timeOfDay is between 0 and one day, even if day*microsPerDay overflows.
	timeOfDay := int64(m) - day*microsPerDay

	year, month, date := time.Unix(day*86400, 0).UTC().Date()
	if year < 0 || year > 9999 {
		dst = fmt.Appendf(dst, "%05d", year)
	} else {
		dst = appendDigits(dst, year, 4)
	}
	dst = appendDigits(append(dst, '-'), int(month), 2)
	dst = appendDigits(append(dst, '-'), date, 2)

	second := int(timeOfDay / 1e6)
	dst = appendDigits(append(dst, 'T'), second/3600, 2)
	dst = appendDigits(append(dst, ':'), second/60%60, 2)
	dst = appendDigits(append(dst, ':'), second%60, 2)
	dst = appendDigits(append(dst, '.'), int(timeOfDay%1e6), 6)
	return append(dst, 'Z')
}

// appendDigits appends v, which is not negative, as exactly n decimal digits.
func appendDigits(dst []byte, v, n int) []byte {
	at := len(dst)
	dst = append(dst, "000000"[:n]...)
	for i := at + n - 1; i >= at; i-- {
		dst[i] = byte('0' + v%10)
		v /= 10
	}
	return dst
}

// ParseISO reads exactly what ISO writes for the years 0 to 9999, and nothing else.
func ParseISO(s string) (Micros, error) {
	// time.Parse alone also accepts an hour of one digit, and a comma before the fraction.
	t, err := time.Parse(isoLayout, s)
	if err != nil || MicrosOf(t).ISO() != s {
		return 0, fmt.Errorf("time %.40q: want YYYY-MM-DDTHH:MM:SS.ffffffZ, with a valid date and time", s)
	}
	return MicrosOf(t), nil
}

// Add returns m + d, with d truncated to microseconds. It saturates on overflow, and Beginning
// stays Beginning.
func (m Micros) Add(d time.Duration) Micros {
	if m == Beginning {
		return Beginning
	}
	n := Micros(d / time.Microsecond)
	switch sum := m + n; {
	case n > 0 && sum < m:
		return math.MaxInt64
	case n < 0 && sum > m:
		return Beginning
	default:
		return sum
	}
}

// Sub returns m - u, clamped to the range of a Duration (292 years).
func (m Micros) Sub(u Micros) time.Duration {
	const maxMicros = math.MaxInt64 / int64(time.Microsecond)
	d := int64(m) - int64(u)
	switch {
	case m >= u && (d < 0 || d > maxMicros):
		return math.MaxInt64
	case m < u && (d >= 0 || d < -maxMicros):
		return math.MinInt64
	default:
		return time.Duration(d) * time.Microsecond
	}
}

// Floor rounds m down to a multiple of unit since the epoch, also for negative m. unit must be at
// least a microsecond. On underflow it returns Beginning.
func (m Micros) Floor(unit time.Duration) Micros {
	u := int64(unit / time.Microsecond)
	n := floorDiv(int64(m), u)
	if n < math.MinInt64/u {
		return Beginning
	}
	return Micros(n * u)
}

// floorDiv is a / b rounded down; b is positive.
func floorDiv(a, b int64) int64 {
	q := a / b
	if a%b < 0 {
		q--
	}
	return q
}
