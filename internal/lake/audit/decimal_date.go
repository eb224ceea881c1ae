package audit

import (
	"encoding/json"
	"math/big"
	"strconv"
	"strings"
	"time"

	"queen/internal/lake/parquetfile"
	"queen/stages/typed"
)

// This file computes the cells and the bounds of decimal and date columns. Like the rest of the
// audit, it shares no parser with the writer.

const secondsPerDay = 24 * 60 * 60

// decimalCell returns the unscaled value of a field, if that is a number. The field is valid JSON.
//
// A payload may contain 1e100000000, or a megabyte of digits, and math/big needs seconds for either.
// So decimalCell only counts digits, and computes with the first 19 at most.
func decimalCell(field json.RawMessage, t typed.ColumnType) parquetfile.Cell {
	isNumber := field[0] == '-' || (field[0] >= '0' && field[0] <= '9')
	if !isNumber {
		return parquetfile.Cell{}
	}

	unsigned, isNegative := strings.CutPrefix(strings.ToLower(string(field)), "-")
	mantissa, exponentText, _ := strings.Cut(unsigned, "e")
	whole, fraction, _ := strings.Cut(mantissa, ".")
	digits := strings.TrimLeft(whole+fraction, "0")
	// ParseInt returns 0 if there is no exponent, and the nearest limit if it is out of range. No
	// payload has enough digits to make up for an exponent of 48 bits.
	exponent, _ := strconv.ParseInt(exponentText, 10, 48)

	precision, scale := t.Digits()
	kept := int64(len(digits)-len(fraction)+scale) + exponent // the digits of the unscaled value
	switch {
	case digits == "" || kept < 0:
		return parquetfile.Cell{Present: true}
	case kept > int64(precision):
		return parquetfile.Cell{}
	}

	// One more digit decides the rounding.
	tenfold, _ := strconv.ParseUint((digits + strings.Repeat("0", precision))[:kept+1], 10, 64)
	unscaled := int64((tenfold + 5) / 10)
	fits := len(strconv.FormatInt(unscaled, 10)) <= precision
	if isNegative {
		unscaled = -unscaled
	}
	return parquetfile.Cell{Present: fits, Bits: uint64(unscaled)}
}

// dateCell returns the days since 1970 of a string such as "2026-01-12".
func dateCell(field json.RawMessage) parquetfile.Cell {
	if field[0] != '"' {
		return parquetfile.Cell{}
	}

	text := string(unquote(field))
	day, err := time.Parse(time.DateOnly, text)
	valid := err == nil && day.Year() >= 1 && day.Format(time.DateOnly) == text
	return parquetfile.Cell{Present: valid, Bits: uint64(day.Unix() / secondsPerDay)}
}

func formatDecimal(unscaled int64, t typed.ColumnType) string {
	_, scale := t.Digits()
	divisor := new(big.Int).Exp(big.NewInt(10), big.NewInt(int64(scale)), nil)
	return new(big.Rat).SetFrac(big.NewInt(unscaled), divisor).FloatString(scale)
}

func formatDate(days int64) string {
	return time.Unix(days*secondsPerDay, 0).UTC().Format(time.DateOnly)
}

// isDecimalBound reports whether bound is the unscaled value in Iceberg's form: two's complement,
// big-endian, in as few bytes as possible.
func isDecimalBound(bound []byte, unscaled int64) bool {
	if len(bound) == 0 || len(bound) > 8 {
		return false
	}

	n := int64(int8(bound[0]))
	for _, b := range bound[1:] {
		n = n<<8 | int64(b)
	}
	isPadded := len(bound) > 1 && int8(bound[0]) == int8(bound[1])>>7 // the first byte only repeats the sign
	return n == unscaled && !isPadded
}
