package typed

import (
	"slices"

	"queen/stages/record"
)

// This file derives the columns of a window from those of the window before it.
//
// A lake outlives its queue. The queue may be deleted and created again, or restored from a backup
// with fewer columns. If the ids came from the queue's option, id 6 could then return with another
// type, and readers would misread the older objects. So each window continues the list of the
// previous window, and every new column gets the next id.
//
// Every change of the list uses up at least one id, so the highest id identifies a schema. A drop uses
// up an id that no column gets.

// Options are the queue options that say which columns the lake gets.
type Options struct {
	Columns []Column // the option `columns`
	Dropped []Column // the option `droppedColumns`
}

// Equal reports whether both lists are equal.
func (o Options) Equal(other Options) bool {
	return slices.EqualFunc(o.Columns, other.Columns, Column.Equal) &&
		slices.EqualFunc(o.Dropped, other.Dropped, Column.Equal)
}

// Drops reports whether a column has to leave the lake. If both lists have it, because they were read at different
// times, it stays.
func (o Options) Drops(c LakeColumn) bool {
	return slices.ContainsFunc(o.Dropped, c.Equal) && !slices.ContainsFunc(o.Columns, c.Equal)
}

// HighestID returns the highest id that a lake has used up, or FirstColumnID-1. lastID is as in Schema.
func HighestID(columns []LakeColumn, lastID int) int {
	if len(columns) == 0 {
		return max(lastID, FirstColumnID-1)
	}
	return max(lastID, columns[len(columns)-1].ID)
}

func (s Schema) nextID() int { return HighestID(s.Columns, s.LastID) + 1 }

// Next returns the schema of a new window that starts at start, given that s belongs to the window before it.
//
// A column leaves the list if it was dropped. It also leaves if the queue's option lacks it, and a new column of
// the option conflicts with it or needs its place.
func (s Schema) Next(o Options, start record.Micros) Schema {
	id := s.nextID()
	previous := s.Columns
	s.Columns = nil
	for _, c := range previous {
		if !o.Drops(c) {
			s.Columns = append(s.Columns, c)
			continue
		}

		s.LastID = id
		s.Notices = slices.DeleteFunc(slices.Clone(s.Notices), func(n Notice) bool {
			return slices.Contains(n.Columns, c.Name)
		})
	}
	id = max(id, s.LastID+1)

	for _, c := range o.Columns {
		if slices.ContainsFunc(s.Columns, func(old LakeColumn) bool { return old.Equal(c) }) {
			continue
		}

		s.Columns = slices.DeleteFunc(s.Columns, func(old LakeColumn) bool { return old.conflictsWith(c) })
		for len(s.Columns) >= MaxColumns || SizeOfColumns(s.Columns)+c.Size() > MaxColumnBytes {
			i := displaced(s.Columns, o.Columns)
			s.Columns = slices.Delete(s.Columns, i, i+1)
		}
		s.add(id, c, start)
		id++
	}

	s.Dropped = MergeDropped(s.Dropped, o.Dropped, o.Columns)
	return s
}

// add appends a column to s.Columns, which must not be shared.
func (s *Schema) add(id int, c Column, start record.Micros) {
	column := NewLakeColumn(id, c, start)
	if s.MaxRules != 0 {
		column.Version = min(column.Version, s.MaxRules)
	}
	s.Columns = append(s.Columns, column)
	s.LastID = 0
}

// WithAutomatic returns s with further automatic columns, for a window that starts at start. The columns
// must fit, and must not conflict with those of s.
func (s Schema) WithAutomatic(columns []Column, start record.Micros) Schema {
	s.Columns = slices.Clone(s.Columns)
	for _, c := range columns {
		s.add(s.nextID(), c, start)
		s.Columns[len(s.Columns)-1].Automatic = true
	}
	return s
}

// NextColumns is like Schema.Next, for a lake that has never dropped a column. previous lists the columns of the
// window before, and wanted is the queue option `columns`. The result is sorted by id.
func NextColumns(previous []LakeColumn, wanted []Column, start record.Micros) []LakeColumn {
	return Schema{Columns: previous}.Next(Options{Columns: wanted}, start).Columns
}

// displaced returns the index of the column that leaves a full list: the oldest column of an earlier queue,
// or else the newest automatic column.
func displaced(columns []LakeColumn, wanted []Column) (index int) {
	for i, c := range columns {
		if slices.ContainsFunc(wanted, c.Equal) {
			continue
		}
		if !c.Automatic {
			return i
		}
		index = i
	}
	return index
}
