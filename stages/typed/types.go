package typed

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// ColumnType is the type of a typed column, spelled as in Iceberg. docs/reference/formats.md 7.4
// says which JSON values each type accepts.
type ColumnType string

// The types of typed columns, besides those that Decimal returns.
const (
	String    ColumnType = "string"
	Long      ColumnType = "long"
	Double    ColumnType = "double"
	Boolean   ColumnType = "boolean"
	Timestamp ColumnType = "timestamptz"
	Date      ColumnType = "date"
)

// MaxPrecision is the most digits that a decimal may have. Its unscaled value then fits an int64.
const MaxPrecision = 18

// Decimal returns the type of exact numbers with precision digits, of which scale follow the point.
// Decimal(5, 2) is "decimal(5,2)", and holds -999.99 to 999.99. Column.Check accepts a precision from 1 to
// MaxPrecision, and a scale from 0 to the precision.
func Decimal(precision, scale int) ColumnType {
	return ColumnType("decimal(" + strconv.Itoa(precision) + "," + strconv.Itoa(scale) + ")")
}

// Digits returns the precision and the scale of a valid decimal type. For any other type, it returns zeros.
func (t ColumnType) Digits() (precision, scale int) {
	arguments, isDecimal := strings.CutPrefix(string(t), "decimal(")
	if !isDecimal {
		return 0, 0
	}

	first, second, _ := strings.Cut(strings.TrimSuffix(arguments, ")"), ",")
	precision, _ = strconv.Atoi(first)
	scale, _ = strconv.Atoi(second)
	if precision < 1 || precision > MaxPrecision || scale < 0 || scale > precision || t != Decimal(precision, scale) {
		return 0, 0
	}
	return precision, scale
}

// IsDecimal reports whether t is a valid decimal type.
func (t ColumnType) IsDecimal() bool {
	precision, _ := t.Digits()
	return precision > 0
}

// IsDecimalOrDate reports whether t is one of the types that only a user can choose. They are never automatic.
func (t ColumnType) IsDecimalOrDate() bool { return t == Date || t.IsDecimal() }

// Canonical returns the spelling in which a type is stored: "decimal(18, 2)" gives "decimal(18,2)".
func (t ColumnType) Canonical() ColumnType {
	return ColumnType(strings.Replace(string(t), ", ", ",", 1))
}

// check returns an error with a valid example, unless t is a valid type in its canonical spelling.
func (t ColumnType) check() error {
	switch {
	case slices.Contains([]ColumnType{String, Long, Double, Boolean, Timestamp}, t), t.IsDecimalOrDate():
		return nil
	case strings.HasPrefix(string(t), "decimal"):
		return fmt.Errorf("the type %.30q is not decimal(P,S), with P digits in all, from 1 to %d, and S of them "+
			"after the point, as in decimal(18,2)", t, MaxPrecision)
	}
	return fmt.Errorf("the type %.30q is not one of string, long, double, boolean, timestamptz, date, "+
		"and a decimal such as decimal(18,2)", t)
}
