package iceberg

import (
	"bytes"
	"encoding/binary"
	"math"
	"math/bits"
	"unicode/utf8"

	"queen/stages/typed"
)

// addStats records the counts of the file's columns, and the bounds of its typed columns. stats is
// nil, or describes each typed column in a number of records that include those of the file.
//
// Iceberg makes all counts optional, but DuckDB 1.4 takes a missing count for 0: without a value
// count, IS NOT NULL skips the file. So every column gets its value count, which includes NULLs.
//
// A null count must be exact. The payload gets none, because the format allows a NULL there, and a
// window's manifest does not count those. In an object of a per-partition window, a typed column
// gets a null count only if the window has no NULL or only NULLs. Bounds may be too wide, so such
// an object gets the bounds of its whole window, as for ts.
func (f *dataFile) addStats(columns []typed.LakeColumn, stats []typed.ColumnStats, records int64) {
	for _, c := range fixedFields() {
		f.ValueCounts = append(f.ValueCounts, columnStat[int64]{Column: int32(c.ID), Value: f.Records})
		if c.Required {
			f.NullCounts = append(f.NullCounts, columnStat[int64]{Column: int32(c.ID)})
		}
	}
	for _, c := range columns {
		f.ValueCounts = append(f.ValueCounts, columnStat[int64]{Column: int32(c.ID), Value: f.Records})
	}

	for i, s := range stats {
		id := int32(columns[i].ID)
		if f.Records == records || s.Nulls == 0 || s.Nulls == records {
			f.NullCounts = append(f.NullCounts, columnStat[int64]{Column: id, Value: min(s.Nulls, f.Records)})
		}
		if lower, upper := typedBounds(columns[i].Type, s); upper != nil {
			f.addBounds(id, lower, upper)
		}
	}
}

// typedBounds returns the bounds of a column in Iceberg's form. upper is nil if there are none.
func typedBounds(t typed.ColumnType, s typed.ColumnStats) (lower, upper []byte) {
	switch {
	case s.Min == nil:
		return nil, nil
	case t == typed.String:
		return wholeCharacters(s.Min), upperText(s.Max)
	case t == typed.Boolean:
		return s.Min[:1], s.Max[:1]
	case t == typed.Double:
		// Iceberg orders -0 before 0, but in SQL they are equal. So the bounds must include both.
		return replaceZero(s.Min, math.Copysign(0, -1)), replaceZero(s.Max, 0)
	case t == typed.Date:
		return s.Min[:4], s.Max[:4]
	case t.IsDecimal():
		return shortestBigEndian(s.Min), shortestBigEndian(s.Max)
	case t == typed.Long, t == typed.Timestamp:
		return s.Min, s.Max
	}
	return nil, nil // a bound in the wrong form would make readers skip rows
}

// shortestBigEndian converts 8 bytes, little endian, to the shortest two's complement, big endian:
// 128 gives 00 80, and -128 gives 80.
func shortestBigEndian(value []byte) []byte {
	n := int64(binary.LittleEndian.Uint64(value))
	size := bits.Len64(uint64(max(n, ^n)))/8 + 1 // with a bit for the sign
	return binary.BigEndian.AppendUint64(nil, uint64(n))[8-size:]
}

func replaceZero(double []byte, zero float64) []byte {
	if math.Float64frombits(binary.LittleEndian.Uint64(double)) != 0 {
		return double
	}
	return binary.LittleEndian.AppendUint64(nil, math.Float64bits(zero))
}

// wholeCharacters returns the longest start of text that is valid UTF-8.
func wholeCharacters(text []byte) []byte {
	for !utf8.Valid(text) {
		text = text[:len(text)-1]
	}
	return text
}

// upperText returns an upper bound for the string that begins with start, or nil if it finds none.
// If the string may have been cut, the last character is incremented: "abc" becomes "abd".
func upperText(start []byte) []byte {
	if len(start) < typed.StatsTextBytes && utf8.Valid(start) {
		return start
	}
	for text := wholeCharacters(start); len(text) > 0; {
		last, size := utf8.DecodeLastRune(text)
		text = text[:len(text)-size]
		if utf8.ValidRune(last + 1) {
			return utf8.AppendRune(bytes.Clone(text), last+1)
		}
	}
	return nil
}
