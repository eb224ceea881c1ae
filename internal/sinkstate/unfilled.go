package sinkstate

import (
	"hash/crc32"
	"slices"
	"time"

	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/stages/typed"
)

// A column is NULL in the table's files from before the column, so a query on it may give a wrong answer without an
// error. This file finds such columns from the table's entry and the commit pointer, without reading the bucket.

// FileCounts counts the files of a table by the highest id among the table's columns that a file has. A file without
// any of these columns counts under typed.FirstColumnID-1. An id never returns, so a file has exactly the table's
// columns up to that id.
type FileCounts map[int]int64

// Total returns the number of files.
func (c FileCounts) Total() (files int64) {
	for _, n := range c {
		files += n
	}
	return files
}

// Without returns the number of files that lack the column with this id.
func (c FileCounts) Without(id int) (files int64) {
	for last, n := range c {
		if last < id {
			files += n
		}
	}
	return files
}

// Plus returns the sum of both counts, for a table that now has the given columns. The counts in change may be
// negative, and its ids may be those of columns that have left the table.
func (c FileCounts) Plus(change FileCounts, columns []typed.LakeColumn) FileCounts {
	sum := FileCounts{}
	for _, counts := range []FileCounts{c, change} {
		for last, n := range counts {
			id := LastColumnUpTo(columns, last)
			sum[id] += n
			if sum[id] == 0 {
				delete(sum, id)
			}
		}
	}
	return sum
}

// LastColumnUpTo returns the highest id in columns that does not exceed limit, or typed.FirstColumnID-1.
func LastColumnUpTo(columns []typed.LakeColumn, limit int) int {
	n, _ := slices.BinarySearchFunc(columns, limit+1, func(c typed.LakeColumn, id int) int { return c.ID - id })
	return typed.HighestID(columns[:n], 0)
}

// HasFileCounts reports whether t.FileCounts describes the published version. The queue's owner counts the files of
// a table that it has adopted, or that an earlier version of Queen has written.
func (t Table) HasFileCounts() bool { return t.FileCounts.Total() == t.Published.Files }

// IntendedNulls records that the user wants NULL in the earlier rows of some columns.
type IntendedNulls struct {
	// Columns has a checksum of each such column. Ids would not do, because a column has none before its first window.
	Columns []uint32 `json:"columns,omitempty"`
	// UnscannedTo means that the windows up to this time need no values in future automatic columns either.
	UnscannedTo record.Micros `json:"unscannedTo,omitempty"`
}

func checksum(c typed.Column) uint32 {
	text, _ := sinkapi.MarshalEntry(c) // encoding strings cannot fail
	return crc32.ChecksumIEEE(text)
}

// Add records that NULL is intended in a column. unscanned is that of the commit pointer.
func (n *IntendedNulls) Add(c typed.LakeColumn, unscanned typed.Unscanned) {
	if !n.has(c) {
		n.Columns = append(n.Columns, checksum(c.Column))
	}
	if c.Automatic {
		n.UnscannedTo = unscanned.To
	}
}

func (n IntendedNulls) has(c typed.LakeColumn) bool {
	return len(n.Columns) > 0 && slices.Contains(n.Columns, checksum(c.Column))
}

// Among returns n without the columns that are not in the list.
func (n IntendedNulls) Among(columns []typed.LakeColumn) IntendedNulls {
	kept := IntendedNulls{UnscannedTo: n.UnscannedTo}
	for _, c := range columns {
		if n.has(c) {
			kept.Columns = append(kept.Columns, checksum(c.Column))
		}
	}
	return kept
}

// LacksValues reports whether the table has files that were never checked for a column of the queue's next window,
// and whether the user has not accepted that. unscanned is that of the commit pointer.
//
// An automatic column usually appears with the first value of its field, so the earlier files have no such value.
// That does not hold for the windows that were written without looking for new fields.
func (t Table) LacksValues(c typed.LakeColumn, unscanned typed.Unscanned) bool {
	followsUnscanned := c.Since > unscanned.From && unscanned.To > max(t.Published.FirstDay(), t.Intended.UnscannedTo)
	isUnchecked := !c.Automatic || followsUnscanned
	return isUnchecked && t.HasFileCounts() && t.FileCounts.Without(c.ID) > 0 && !t.Intended.has(c)
}

// UnfilledColumns returns the columns for which LacksValues is true.
func (t Table) UnfilledColumns(columns []typed.LakeColumn, unscanned typed.Unscanned) []typed.LakeColumn {
	isWhole := func(c typed.LakeColumn) bool { return !t.LacksValues(c, unscanned) }
	return slices.DeleteFunc(slices.Clone(columns), isWhole)
}

// FillGrace is how long after its request a fill of all days keeps the status from reporting unfilled columns. A fill
// that takes longer may be failing or waiting, and queries miss values all the while.
const FillGrace = 5 * time.Minute

// ReportedUnfilled returns the number of unfilled columns that the status reports at a time of the log clock.
func (t Table) ReportedUnfilled(now record.Micros) int {
	if t.Fill.Running() && t.Fill.From <= t.Published.DroppedBefore && now < t.Fill.RequestedAt.Add(FillGrace) {
		return 0
	}
	return t.Unfilled
}
