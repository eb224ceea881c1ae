package typed

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math"
)

// StatsTextBytes is how many bytes of a string ColumnStats keeps.
const StatsTextBytes = 16

// ColumnStats describes the values of a typed column in a window or a file. An Iceberg table takes
// its bounds from them, so that a query can skip files.
type ColumnStats struct {
	Nulls int64 `json:"nulls"` // includes the mismatches
	// Min and Max are nil if every value is NULL, or unless LakeColumn.HasBounds. For a string they have the
	// first StatsTextBytes bytes, which may end within a character. For the other types they have 8 bytes,
	// little endian: a long, the IEEE 754 bits of a double, 0 or 1, the microseconds or the days since 1970, or
	// the unscaled value of a decimal, such as 1750 for 17.50.
	Min []byte `json:"min,omitzero"`
	Max []byte `json:"max,omitzero"`
}

// Add updates the statistics with a non-NULL value, encoded like Min and Max. A string may have any
// length. Add does not keep the slice.
func (s *ColumnStats) Add(t ColumnType, value []byte) {
	value = value[:min(len(value), StatsTextBytes)]
	switch {
	case s.Min == nil:
		s.Min = append([]byte{}, value...)
		s.Max = append([]byte{}, value...)
	case less(t, value, s.Min):
		s.Min = append(s.Min[:0], value...)
	case less(t, s.Max, value):
		s.Max = append(s.Max[:0], value...)
	}
}

// Merge adds the statistics of other to the receiver.
func (s *ColumnStats) Merge(t ColumnType, other ColumnStats) {
	s.Nulls += other.Nulls
	if other.Min != nil {
		s.Add(t, other.Min)
		s.Add(t, other.Max)
	}
}

func less(t ColumnType, a, b []byte) bool {
	if t == String {
		return bytes.Compare(a, b) < 0
	}
	x, y := binary.LittleEndian.Uint64(a), binary.LittleEndian.Uint64(b)
	if t == Double { // JSON has no NaN
		return math.Float64frombits(x) < math.Float64frombits(y)
	}
	return int64(x) < int64(y)
}

// Check returns an error unless s has the form that the type requires. Call it for statistics that
// were read from a bucket.
func (s *ColumnStats) Check(t ColumnType) error {
	fits := func(value []byte) bool {
		if t == String {
			return value != nil && len(value) <= StatsTextBytes
		}
		return len(value) == 8
	}
	allNull := s.Min == nil && s.Max == nil
	if s.Nulls >= 0 && (allNull || (fits(s.Min) && fits(s.Max))) {
		return nil
	}
	return fmt.Errorf("the stats are not those of a %.30s column", t)
}
