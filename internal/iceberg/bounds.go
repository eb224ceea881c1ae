package iceberg

import (
	"bytes"
	"encoding/binary"
	"math"
	"unicode/utf8"

	"queen/stages/sinkapi"
)

// addTypedBounds records the counts and bounds of typed columns. stats is nil, or describes each
// column in a number of records that include those of the file.
//
// An object of a per-partition window thus gets the bounds of its whole window, as for ts. Iceberg
// allows bounds that are too wide. But a count must be exact, so the object gets counts only if the
// window has no NULL or only NULLs.
func (f *dataFile) addTypedBounds(columns []sinkapi.LakeColumn, stats []sinkapi.ColumnStats, records int64) {
	for i, s := range stats {
		id := int32(columns[i].ID)
		if f.Records == records || s.Nulls == 0 || s.Nulls == records {
			f.ValueCounts = append(f.ValueCounts, columnStat[int64]{Column: id, Value: f.Records})
			f.NullCounts = append(f.NullCounts, columnStat[int64]{Column: id, Value: min(s.Nulls, f.Records)})
		}
		if lower, upper := typedBounds(columns[i].Type, s); upper != nil {
			f.Lower = append(f.Lower, columnStat[[]byte]{Column: id, Value: lower})
			f.Upper = append(f.Upper, columnStat[[]byte]{Column: id, Value: upper})
		}
	}
}

// typedBounds returns the bounds of a column in Iceberg's form. upper is nil if there are none.
func typedBounds(t sinkapi.ColumnType, s sinkapi.ColumnStats) (lower, upper []byte) {
	switch {
	case s.Min == nil:
		return nil, nil
	case t == sinkapi.String:
		return wholeCharacters(s.Min), upperText(s.Max)
	case t == sinkapi.Boolean:
		return s.Min[:1], s.Max[:1]
	case t == sinkapi.Double:
		// Iceberg orders -0 before 0, but in SQL they are equal. So the bounds must include both.
		return replaceZero(s.Min, math.Copysign(0, -1)), replaceZero(s.Max, 0)
	}
	return s.Min, s.Max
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
	if len(start) < sinkapi.StatsTextBytes && utf8.Valid(start) {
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
