package queue

import (
	"fmt"
	"math"
	"math/big"

	"queen/encode/extract"
	"queen/stages/typed"
)

// roundingWarning returns a warning if a decimal column would round values of a sample, or else "".
func roundingWarning(payloads [][]byte, c typed.Column) string {
	// Two more columns give the text of each value, and its digits before the point.
	const tried, text, whole = 0, 1, 2
	var columns []typed.LakeColumn
	for i, t := range []typed.ColumnType{c.Type, typed.String, typed.Decimal(typed.MaxPrecision, 0)} {
		column := typed.Column{Type: t, From: c.From, Path: c.Path}
		columns = append(columns, typed.NewLakeColumn(typed.FirstColumnID+i, column, 0))
	}

	_, scale := c.Type.Digits()
	var filled, rounded, needed int
	var largest int64
	var example string
	extractor := extract.New(columns)
	for _, payload := range payloads {
		var values [3]extract.Value
		for _, v := range extractor.Extract(payload) {
			values[v.Column] = v
		}

		largest = max(largest, int64(values[whole].Bits), -int64(values[whole].Bits))
		v := values[tried]
		if v.State == extract.Present {
			filled++
		}
		if v.NeededScale > 0 {
			rounded++
		}
		if int(v.NeededScale) > needed {
			needed = int(v.NeededScale)
			stored := big.NewRat(int64(v.Bits), int64(math.Pow10(scale))).FloatString(scale)
			example = fmt.Sprintf("%.60s to %s", values[text].Text, stored)
		}
	}
	if rounded == 0 {
		return ""
	}

	room := typed.MaxPrecision
	for ; largest > 0; largest /= 10 {
		room--
	}

	warning := fmt.Sprintf("%d of %d values would be rounded, such as %s: ", rounded, filled, example)
	switch {
	case needed <= room:
		return warning + fmt.Sprintf("use %s to keep their digits", typed.Decimal(typed.MaxPrecision, needed))
	case room > scale:
		return warning + fmt.Sprintf("use %s to round less, or string to keep their digits",
			typed.Decimal(typed.MaxPrecision, room))
	}
	return warning + "no decimal has room for all of them, so use string to keep their digits"
}
