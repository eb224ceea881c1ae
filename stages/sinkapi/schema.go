package sinkapi

import (
	"slices"

	"queen/stages/record"
)

// Schema is what a window passes on to the next window of its queue, through its intent and its commit
// pointer.
type Schema struct {
	// Columns are the window's typed columns (see NextColumns).
	Columns []LakeColumn
	// LeftOut has up to MaxLeftOut members that got no automatic column, those of the latest window first. It is
	// only for information.
	LeftOut []LeftOut
}

// MaxLeftOut limits Schema.LeftOut.
const MaxLeftOut = 32

// LeftOut is a member of some payloads that has no automatic column.
type LeftOut struct {
	// Path is as in a Column. For LeftOutKeys and LeftOutNames, it leads to the object that has such members,
	// and is empty if that is the payload itself.
	Path   []string      `json:"path,omitempty"`
	Reason LeftOutReason `json:"reason"`
}

// LeftOutReason says why a member has no automatic column.
type LeftOutReason string

// The reasons why a member has no automatic column.
const (
	LeftOutLimit       LeftOutReason = "limit"        // the lake has 64 columns
	LeftOutNestedLimit LeftOutReason = "nested_limit" // nested members have 32 columns
	LeftOutArray       LeftOutReason = "array"        // the member is an array
	LeftOutDeep        LeftOutReason = "deep"         // the member is an object at the second level
	LeftOutKeys        LeftOutReason = "keys"         // the names look like data, or like the keys of a map
	LeftOutNames       LeftOutReason = "names"        // the names are too long, or have control characters
)

// WithAutomatic returns s with further automatic columns, for a window that starts at start, and with further
// members that were left out. The columns must fit, and must not conflict with those of s.
func (s Schema) WithAutomatic(columns []Column, leftOut []LeftOut, start record.Micros) Schema {
	next := Schema{Columns: slices.Clone(s.Columns)}
	for _, c := range columns {
		column := newLakeColumn(nextID(next.Columns), c, start)
		column.Automatic = true
		next.Columns = append(next.Columns, column)
	}
	for _, m := range slices.Concat(leftOut, s.LeftOut) {
		isDeclared := func(c LakeColumn) bool { return !c.Automatic && slices.Equal(c.Path, m.Path) }
		isListed := func(other LeftOut) bool { return other.Reason == m.Reason && slices.Equal(other.Path, m.Path) }
		if len(next.LeftOut) < MaxLeftOut && !slices.ContainsFunc(next.Columns, isDeclared) &&
			!slices.ContainsFunc(next.LeftOut, isListed) {
			next.LeftOut = append(next.LeftOut, m)
		}
	}
	return next
}
