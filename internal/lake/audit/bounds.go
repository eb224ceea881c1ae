package audit

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"math"
	"slices"
	"unicode/utf8"

	"queen/internal/lake"
	"queen/internal/lake/parquetfile"
	"queen/stages/typed"
)

// This file audits the stats of typed columns in a manifest, and their counts and bounds in a
// table. A query skips a file by these numbers, so a wrong one would silently hide records.

// addCell adds one cell to the stats of a column.
func addCell(sum *typed.ColumnStats, c *typed.LakeColumn, cell parquetfile.Cell) {
	if !cell.Present {
		sum.Nulls++
		return
	}
	t := c.Type
	if c.Automatic && t == typed.String { // its values must stay out of the metadata
		return
	}

	value := binary.LittleEndian.AppendUint64(make([]byte, 0, 8), cell.Bits)
	if t == typed.String {
		value = cell.Text[:min(len(cell.Text), typed.StatsTextBytes)]
	}
	if sum.Min == nil || compareValues(t, value, sum.Min) < 0 {
		sum.Min = append([]byte{}, value...)
	}
	if sum.Max == nil || compareValues(t, value, sum.Max) > 0 {
		sum.Max = append([]byte{}, value...)
	}
}

// addStats is like ColumnStats.Merge, which the audit must not share with the writer.
func addStats(sum *typed.ColumnStats, t typed.ColumnType, s typed.ColumnStats) {
	sum.Nulls += s.Nulls
	if s.Min == nil {
		return
	}
	if sum.Min == nil || compareValues(t, s.Min, sum.Min) < 0 {
		sum.Min = s.Min
	}
	if sum.Max == nil || compareValues(t, s.Max, sum.Max) > 0 {
		sum.Max = s.Max
	}
}

// compareValues compares two values in the form of ColumnStats.Min.
func compareValues(t typed.ColumnType, a, b []byte) int {
	switch t {
	case typed.String:
		return bytes.Compare(a, b)
	case typed.Double:
		return cmp.Compare(doubleOf(a), doubleOf(b))
	default:
		return cmp.Compare(longOf(a), longOf(b))
	}
}

func longOf(value []byte) int64 { return int64(binary.LittleEndian.Uint64(value)) }

func doubleOf(value []byte) float64 { return math.Float64frombits(binary.LittleEndian.Uint64(value)) }

// entryAgreesWith checks an entry's counts, and the bounds of its typed columns. A reader skips an object by
// them, so a wrong bound would hide records. They must follow from the stats in columns. Those stats may
// cover more than the entry's object: a window with 1,000 records can have an object with 10 of them, and
// records is then 1,000. An entry need not have any count or bound.
func entryAgreesWith(e lake.FileEntry, columns []lake.Column, records int64) bool {
	// holds reports whether id is a fixed column, or a column with valid stats that pass the test.
	holds := func(id int32, test func(lake.Column) bool) bool {
		return id < typed.FirstColumnID || slices.ContainsFunc(columns, func(c lake.Column) bool {
			return c.ID == int(id) && c.Stats != nil && c.Stats.Check(c.Type) == nil && test(c)
		})
	}

	ok := true
	for _, n := range e.File.Values {
		ok = ok && n.Value == e.File.Records
	}
	for _, n := range e.File.Nulls {
		if n.Column < typed.FirstColumnID { // the columns up to ts are required, and nothing counts NULL payloads
			ok = ok && n.Column <= tsColumn && n.Value == 0
		}
		ok = ok && holds(n.Column, func(c lake.Column) bool {
			isKnown := records == e.File.Records || c.Stats.Nulls == 0 || c.Stats.Nulls == records
			return isKnown && n.Value == min(c.Stats.Nulls, e.File.Records)
		})
	}
	for _, b := range e.File.Lower {
		ok = ok && holds(b.Column, func(c lake.Column) bool { return isBound(b.Value, c.Type, c.Stats.Min, false) })
	}
	for _, b := range e.File.Upper {
		ok = ok && holds(b.Column, func(c lake.Column) bool { return isBound(b.Value, c.Type, c.Stats.Max, true) })
	}
	return ok
}

// isBound reports whether bound is a valid lower bound for the Min of a column's stats, or a valid
// upper bound for the Max. Only the bound of a string may differ from that value.
func isBound(bound []byte, t typed.ColumnType, value []byte, upper bool) bool {
	switch {
	case value == nil:
		return false
	case t == typed.String && !upper:
		return utf8.Valid(bound) && bytes.Compare(bound, value) <= 0
	case t == typed.String:
		mayContinue := len(value) == typed.StatsTextBytes && bytes.HasPrefix(bound, value)
		return utf8.Valid(bound) && bytes.Compare(bound, value) >= 0 && !mayContinue
	case t.IsDecimal():
		return isDecimalBound(bound, longOf(value))
	case t == typed.Date:
		return len(bound) == 4 && int64(int32(binary.LittleEndian.Uint32(bound))) == longOf(value)
	case t == typed.Boolean:
		value = value[:1]
	case t == typed.Double && doubleOf(value) == 0 && upper:
		value = longBound(0)
	case t == typed.Double && doubleOf(value) == 0:
		value = longBound(math.MinInt64) // the bits of -0
	}
	return bytes.Equal(bound, value)
}
