package sinkapi

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"queen/stages/record"
)

// ColumnType is the type of a typed column, spelled as in Iceberg. docs/reference/formats.md 7.4
// says which JSON values each type accepts.
type ColumnType string

// The types of typed columns.
const (
	String    ColumnType = "string"
	Long      ColumnType = "long"
	Double    ColumnType = "double"
	Boolean   ColumnType = "boolean"
	Timestamp ColumnType = "timestamptz"
)

// TimeUnit is the unit in which a number counts the time since 1970-01-01T00:00:00Z.
type TimeUnit string

// The units of a timestamptz column.
const (
	Seconds      TimeUnit = "s"
	Milliseconds TimeUnit = "ms"
	Microseconds TimeUnit = "us"
	Nanoseconds  TimeUnit = "ns"
)

// TimeScale says how the numbers of a unit become microseconds.
type TimeScale struct {
	Multiplier, Divisor int64 // at most one of the two is above 1
	First, Last         int64 // the integers that have 64 bits and are within the years 1 to 9999
}

// Scale returns the scale of a unit, and whether the unit is valid.
func (u TimeUnit) Scale() (_ TimeScale, valid bool) {
	const year1, year10000 = -62_135_596_800_000_000, 253_402_300_800_000_000 // in microseconds
	var micros int64
	switch u {
	case Seconds:
		micros = 1e6
	case Milliseconds:
		micros = 1e3
	case Microseconds:
		micros = 1
	case Nanoseconds:
		return TimeScale{Multiplier: 1, Divisor: 1e3, First: math.MinInt64, Last: math.MaxInt64}, true
	default:
		return TimeScale{}, false
	}
	return TimeScale{Multiplier: micros, Divisor: 1, First: year1 / micros, Last: year10000/micros - 1}, true
}

// The limits of a list of columns. Every intent, manifest and commit pointer repeats the list.
const (
	MaxColumns   = 64
	MaxPathNames = 8
	MaxPathBytes = 128 // all names of one path together
)

// FirstColumnID is the field id of a lake's first typed column. The ids 1 to 5 belong to partition,
// offset, transaction_id, ts and payload.
const FirstColumnID = 6

// Column is an entry of the queue option `columns`. It copies one member of each payload into a
// Parquet column of its own.
type Column struct {
	Name string     `json:"name"`
	Type ColumnType `json:"type"`
	// Unit lets a timestamptz column accept numbers. Without a unit, a number is a mismatch.
	Unit TimeUnit `json:"unit,omitempty"`
	// Path has the names of the members that lead to the value: ["order","total"] selects the 5 in
	// {"order":{"total":5}}.
	Path []string `json:"path"`
}

// Equal reports whether two columns have the same name, type, unit and path.
func (c Column) Equal(other Column) bool { return c.Name == other.Name && c.Duplicates(other) }

// Duplicates reports whether two columns have the same type, unit and path.
func (c Column) Duplicates(other Column) bool {
	return c.Type == other.Type && c.Unit == other.Unit && slices.Equal(c.Path, other.Path)
}

// conflictsWith reports whether two columns cannot be in one list. Most query engines ignore the
// case of a name. A path may have one column of each type and unit, so that a double can be added
// beside a long that was the wrong choice. With only one string column per path, the strings that
// are copied from a payload cannot be larger than the payload.
func (c Column) conflictsWith(other Column) bool {
	return strings.EqualFold(c.Name, other.Name) || c.Duplicates(other)
}

var columnName = regexp.MustCompile(`^[A-Za-z][A-Za-z0-9_]{0,63}$`)

// reservedNames are the columns that readers see anyway: the fields of a record in Parquet and in
// JSONL, the parts of an object's key, and the partition field of an Iceberg table.
var reservedNames = []string{
	"partition", "offset", "transaction_id", "transactionid", "ts", "payload",
	"tenant", "queue", "dt", "hour", "ts_day",
}

// Check returns an error that says why a column is invalid, or nil.
func (c Column) Check() error {
	_, validUnit := c.Unit.Scale()
	switch {
	case !columnName.MatchString(c.Name):
		return errors.New("the name must start with a letter, and have at most 64 letters, digits and underscores")
	case slices.Contains(reservedNames, strings.ToLower(c.Name)):
		return errors.New("the lake already has a column with this name: choose another name")
	case !slices.Contains([]ColumnType{String, Long, Double, Boolean, Timestamp}, c.Type):
		return fmt.Errorf("the type %.30q is not one of string, long, double, boolean and timestamptz", c.Type)
	case c.Unit != "" && c.Type != Timestamp:
		return fmt.Errorf("only a timestamptz column can have a unit: remove the unit %.30q", c.Unit)
	case c.Unit != "" && !validUnit:
		return fmt.Errorf("the unit %.30q is not one of s, ms, us and ns", c.Unit)
	}
	return CheckPath(c.Path)
}

// CheckPath returns an error that says why no column can have a path, or nil.
func CheckPath(path []string) error {
	unsupported := func(r rune) bool { return unicode.IsControl(r) || r == utf8.RuneError }
	switch joined := strings.Join(path, ""); {
	case len(path) == 0 || len(path) > MaxPathNames || len(joined) > MaxPathBytes:
		return fmt.Errorf("the path must have 1 to %d names, with at most %d bytes in all", MaxPathNames, MaxPathBytes)
	case strings.ContainsFunc(joined, unsupported):
		return fmt.Errorf("the path %q has a control character or invalid Unicode", path)
	}
	return nil
}

// CheckColumns returns an error that names the first invalid entry of a list, or nil.
func CheckColumns(columns []Column) error {
	if len(columns) > MaxColumns {
		return fmt.Errorf("columns: the list has %d entries, the limit is %d", len(columns), MaxColumns)
	}
	for i, c := range columns {
		err := c.Check()
		other := slices.IndexFunc(columns[:i], c.conflictsWith)
		if err == nil && other >= 0 {
			err = fmt.Errorf("columns[%d] (%q) has the same name, or the same path and type: remove one of the two",
				other, columns[other].Name)
		}
		if err != nil {
			return fmt.Errorf("columns[%d] (%.70q): %w", i, c.Name, err)
		}
	}
	return nil
}

// ParseColumns parses and checks the value of the queue option `columns`. A column without a path
// gets its name as the path. The error names the invalid entry.
func ParseColumns(text []byte) ([]Column, error) {
	const example = `{"name":"total","type":"double","path":["order","total"]}`
	const maxText = 256 << 10 // ten times the longest valid list
	if len(text) > maxText {
		return nil, fmt.Errorf("columns: the list has %d bytes, the limit is %d", len(text), maxText)
	}
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.DisallowUnknownFields()
	if token, _ := decoder.Token(); token != json.Delim('[') || !json.Valid(text) {
		return nil, errors.New("columns: expected a list such as [" + example + "]")
	}
	var columns []Column
	for decoder.More() {
		if len(columns) == MaxColumns {
			return nil, fmt.Errorf("columns: the list has more than %d entries, which is the limit", MaxColumns)
		}
		var entry struct {
			Column
			Path []*string `json:"path"` // a []string would turn null into the name ""
		}
		if decoder.Decode(&entry) != nil || slices.Contains(entry.Path, nil) {
			return nil, fmt.Errorf("columns[%d] (%.70q): expected only a name, a type, a unit and a path, as in %s",
				len(columns), entry.Name, example)
		}
		c := entry.Column
		if entry.Path == nil {
			c.Path = []string{c.Name}
		}
		for _, name := range entry.Path {
			c.Path = append(c.Path, *name)
		}
		columns = append(columns, c)
	}
	return columns, CheckColumns(columns)
}

// LakeColumn is a typed column as the windows of a queue have it.
type LakeColumn struct {
	ID int `json:"id"` // the field id in Parquet and Iceberg, from FirstColumnID on
	Column
	// Since is the start of the first window that has the column. The objects of earlier windows
	// lack the column, so readers see NULL there.
	Since record.Micros `json:"since"`
	// Lenient makes a timestamptz column accept more forms of text than RFC 3339. Every new
	// timestamptz column is lenient. A column that an earlier build has added to a lake is not, because
	// a payload must give the same value in all objects, copies and views.
	Lenient bool `json:"lenient,omitempty"`
	// Automatic means that the sink has chosen the column, and not the queue option `columns`.
	Automatic bool `json:"automatic,omitempty"`
}

// HasBounds reports whether manifests and tables store the lowest and the highest value of the column. They
// outlive the records, and nobody has checked that an automatic string column is free of personal data.
func (c *LakeColumn) HasBounds() bool { return !c.Automatic || c.Type != String }

func newLakeColumn(id int, c Column, start record.Micros) LakeColumn {
	return LakeColumn{ID: id, Column: c, Since: start, Lenient: c.Type == Timestamp}
}

func nextID(columns []LakeColumn) int {
	if len(columns) == 0 {
		return FirstColumnID
	}
	return columns[len(columns)-1].ID + 1
}

// CheckLakeColumns returns an error unless the columns are valid and their ids ascend. Call it for
// a list that was read from a bucket.
func CheckLakeColumns(columns []LakeColumn) error {
	const maxID = 1 << 30 // Iceberg reserves the highest 32-bit ids
	definitions := make([]Column, len(columns))
	last := FirstColumnID - 1
	for i, c := range columns {
		if c.ID <= last || c.ID > maxID {
			return fmt.Errorf("columns[%d] (%.70q): the id %d is not between %d and %d", i, c.Name, c.ID, last+1, maxID)
		}
		last = c.ID
		definitions[i] = c.Column
	}
	return CheckColumns(definitions)
}

// NextColumns returns the columns of a new window that starts at start. previous has the columns of
// the window before it, and wanted is the queue's option. The result is sorted by id.
//
// A lake outlives its queue. The queue may be deleted and created again, or restored from a backup
// that has fewer columns. If the ids came from the queue's option, id 6 could then return with
// another type, and readers would misread the older objects. So each window continues the list of
// the previous window, and every new column gets the next id.
//
// A column leaves the list only if the queue's option lacks it, and a new column of the option conflicts with
// it or needs its place. The highest id therefore always stays in the list, and no id is used twice.
func NextColumns(previous []LakeColumn, wanted []Column, start record.Micros) []LakeColumn {
	id := nextID(previous)
	next := slices.Clone(previous)
	for _, c := range wanted {
		if slices.ContainsFunc(next, func(old LakeColumn) bool { return old.Equal(c) }) {
			continue
		}
		next = slices.DeleteFunc(next, func(old LakeColumn) bool { return old.conflictsWith(c) })
		if len(next) >= MaxColumns {
			i := displaced(next, wanted)
			next = slices.Delete(next, i, i+1)
		}
		next = append(next, newLakeColumn(id, c, start))
		id++
	}
	return next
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
