// Package typed defines typed columns: fields of the payloads that a format stores in columns of
// their own (docs/columns.md).
//
// A Column is what a user asks for. A LakeColumn is a Column with the id and the start time that it
// has in the lake, and Schema.Next derives those for each window. A Schema adds the notices about
// automatic columns, and ColumnStats describes the values of a column in one object.
package typed

import (
	"bytes"
	"cmp"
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

// TimeUnit says what a timestamptz column accepts besides text with an offset: numbers that count
// this unit since 1970-01-01T00:00:00Z, or, for utc, text without an offset.
type TimeUnit string

// The units of a timestamptz column.
const (
	Seconds      TimeUnit = "s"
	Milliseconds TimeUnit = "ms"
	Microseconds TimeUnit = "us"
	Nanoseconds  TimeUnit = "ns"
	// UTC is the only zone, because the bytes of an object must not depend on a zone database.
	UTC TimeUnit = "utc"
)

// IsNumeric reports whether a column with this unit accepts numbers.
func (u TimeUnit) IsNumeric() bool {
	_, isNumeric := u.Scale()
	return isNumeric
}

// TimeScale converts numbers in a TimeUnit to microseconds.
type TimeScale struct {
	Multiplier, Divisor int64 // at most one of the two is above 1
	First, Last         int64 // the integers that have 64 bits and are within the years 1 to 9999
}

// Scale returns the scale of a unit, and whether the unit is one for numbers.
func (u TimeUnit) Scale() (_ TimeScale, isNumeric bool) {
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
	MaxColumns = 256
	// MaxColumnBytes limits the sum of Column.Size. With MaxNoticeBytes, it leaves 9 KiB of a KV entry's
	// 64 KiB for the rest of an intent or a pointer.
	MaxColumnBytes = 48 << 10
	MaxNameBytes   = 160
	MaxPathNames   = 8
	MaxPathBytes   = 128 // all names of one path together
)

// FirstColumnID is the field id of a lake's first typed column. The ids 1 to 5 belong to partition,
// offset, transaction_id, ts and payload.
const FirstColumnID = 6

// MaxColumnID limits the ids that are accepted from a bucket. Iceberg reserves the highest 32-bit ids.
const MaxColumnID = 1 << 30

// Root says where the path of a column begins.
type Root string

// The roots of a path. Without a root, a path begins as with FromValue. But if its first name is a field
// of Kafka's envelope (record.IsEnvelopeField), as in ["value","total"], it begins at the stored payload.
const (
	FromValue    Root = "value"    // the value of a Kafka record, or else the payload
	FromEnvelope Root = "envelope" // the envelope of a Kafka record; any other payload gives NULL
)

// Column is an entry of the queue option `columns`. It copies one field of each payload into a
// Parquet column of its own.
type Column struct {
	Name string     `json:"name"`
	Type ColumnType `json:"type"`
	// Unit lets a timestamptz column also accept numbers, or, if it is utc, times without an offset.
	Unit TimeUnit `json:"unit,omitempty"`
	From Root     `json:"from,omitempty"`
	// Path lists the names of the fields that lead to the value: ["order","total"] selects the 5 in
	// {"order":{"total":5}}.
	Path []string `json:"path"`
}

// Equal reports whether two columns have the same name, type, unit, root and path.
func (c Column) Equal(other Column) bool { return c.Name == other.Name && c.Duplicates(other) }

// Duplicates reports whether two columns have the same type, unit, root and path.
func (c Column) Duplicates(other Column) bool {
	return c.Type == other.Type && c.Unit == other.Unit && c.From == other.From && slices.Equal(c.Path, other.Path)
}

// Reads reports whether the column reads the field at path, in Kafka records, in other payloads or
// in both. The path is as in a Notice.
func (c Column) Reads(path []string) bool {
	inEnvelope := c.From != FromValue && len(c.Path) > 0 &&
		c.Path[0] == record.EnvelopeValue && slices.Equal(c.Path[1:], path)
	return inEnvelope || (c.From != FromEnvelope && slices.Equal(c.Path, path))
}

// ReadsInside reports whether the column reads a field at any depth inside the object at path.
func (c Column) ReadsInside(path []string) bool {
	for len(c.Path) > 0 {
		c.Path = c.Path[:len(c.Path)-1]
		if c.Reads(path) {
			return true
		}
	}
	return false
}

// Size returns an upper bound for the bytes that the column takes in an intent, as a LakeColumn. Stored
// lists were checked against this bound, so it must never grow.
func (c Column) Size() int {
	size := len(`{"id":1000000,"name":"","type":"","path":[],"since":1768208400000000,`)
	size += len(`"converts":true,"automatic":true}`) + len(c.Name) + len(c.Type)
	if c.Type == Timestamp {
		size += len(`,"unit":"ms","lenient":true`)
	}
	if c.From != "" {
		size += len(`,"from":"envelope"`)
	}

	for _, name := range c.Path {
		size += len(name) + len(`"",`) + strings.Count(name, `"`) + strings.Count(name, `\`) +
			3*(strings.Count(name, "\u2028")+strings.Count(name, "\u2029"))
	}
	return size
}

// conflictsWith reports whether two columns cannot be in one list. A path may have one column of each
// type and unit, so that a double can be added beside a long that was the wrong choice.
func (c Column) conflictsWith(other Column) bool {
	return IsSameName(c.Name, other.Name) || c.Duplicates(other)
}

// IsSameName reports whether a query engine may treat two names as equal. Most engines ignore case.
// Unlike strings.EqualFold, engines written in Java also treat the Turkish ı and İ as i, and
// lowercase İ to i and a dot.
func IsSameName(a, b string) bool {
	const dotAbove = "\u0307"
	a, b = strings.ReplaceAll(a, dotAbove, ""), strings.ReplaceAll(b, dotAbove, "")
	for _, x := range a {
		y, n := utf8.DecodeRuneInString(b)
		if n == 0 || (x != y && unicode.ToLower(unicode.ToUpper(x)) != unicode.ToLower(unicode.ToUpper(y))) {
			return false
		}
		b = b[n:]
	}
	return b == ""
}

// NameCharacters is the regular expression class of the characters allowed in a column's name: the
// letters, accents and digits of any script, and the underscore.
const NameCharacters = `\p{L}\p{M}\p{Nd}_`

var columnName = regexp.MustCompile(`^[` + NameCharacters + `]+$`)

// reservedNames are the columns that readers see anyway.
var reservedNames = []string{
	// The fields of a record in Parquet and in JSONL, the parts of an object's key, and the partition
	// field of an Iceberg table.
	"partition", "offset", "transaction_id", "transactionid", "ts", "payload",
	"tenant", "queue", "dt", "hour", "ts_day",
	// The views of `queen lake ddl`.
	"_kafka_value",
	// The metadata columns of Iceberg and of the engines.
	"_file", "_pos", "_deleted", "_spec_id", "_partition", "_row_id", "_last_updated_sequence_number",
	"_path", "_metadata", "__filename", "__fragment_index", "__batch_index", "__last_in_fragment",
}

// IsReservedName reports whether readers see a column with this name in every lake.
func IsReservedName(name string) bool {
	return slices.ContainsFunc(reservedNames, func(reserved string) bool { return IsSameName(reserved, name) })
}

var (
	punctuation      = regexp.MustCompile(`[^` + NameCharacters + `]+`)
	finalPunctuation = regexp.MustCompile(punctuation.String() + `$`)
)

// OwnName returns the name that a field's automatic column gets, unless that name is taken. The
// path ["order","Total (EUR)"] gives order__Total_EUR.
func OwnName(path []string) string {
	if len(path) == 0 {
		return "kafka_value" // a number or a string that is the whole value
	}

	words := make([]string, len(path))
	for i, name := range path {
		words[i] = cmp.Or(punctuation.ReplaceAllString(finalPunctuation.ReplaceAllString(name, ""), "_"), "_")
	}
	return strings.Join(words, "__")
}

// Check returns an error that says why a column is invalid, or nil.
func (c Column) Check() error {
	typeErr := c.Type.check()
	switch {
	case len(c.Name) > MaxNameBytes || !columnName.MatchString(c.Name):
		return fmt.Errorf("the name must have only letters, digits and underscores, and 1 to %d bytes", MaxNameBytes)
	case IsReservedName(c.Name):
		return errors.New("the lake already has a column with this name: choose another name")
	case typeErr != nil:
		return typeErr
	case c.Unit != "" && c.Type != Timestamp:
		return fmt.Errorf("only a timestamptz column can have a unit: remove the unit %.30q", c.Unit)
	case c.Unit != "" && c.Unit != UTC && !c.Unit.IsNumeric():
		return fmt.Errorf("the unit %.30q is not one of s, ms, us and ns, for numbers, and utc, for times "+
			"without an offset", c.Unit)
	case c.From != "" && c.From != FromValue && c.From != FromEnvelope:
		return fmt.Errorf("from is %.30q: use value or envelope, or leave it out", c.From)
	}
	return CheckPath(c.Path)
}

// CheckPath returns an error that says why a column's path is invalid, or nil.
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

	size := 0
	for i, c := range columns {
		err := c.Check()
		size += c.Size()
		if err == nil && size > MaxColumnBytes {
			err = fmt.Errorf("the list would exceed %d bytes: use fewer columns or shorter names", MaxColumnBytes)
		}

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
// gets its name as the path, and each type gets its canonical spelling. The error names the invalid entry.
func ParseColumns(text []byte) ([]Column, error) {
	columns, err := parseList("columns", text, MaxColumns)
	if err != nil {
		return nil, err
	}
	return columns, CheckColumns(columns)
}

// parseList parses the value of a queue option that is a list of at most limit columns.
func parseList(option string, text []byte, limit int) ([]Column, error) {
	const example = `{"name":"total","type":"double","path":["order","total"]}`
	const maxText = 256 << 10 // five times the longest valid list
	if len(text) > maxText {
		return nil, fmt.Errorf("%s: the list has %d bytes, the limit is %d", option, len(text), maxText)
	}

	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.DisallowUnknownFields()
	if token, _ := decoder.Token(); token != json.Delim('[') || !json.Valid(text) {
		return nil, errors.New(option + ": expected a list such as [" + example + "]")
	}

	var columns []Column
	for decoder.More() {
		if len(columns) == limit {
			return nil, fmt.Errorf("%s: the list has more than %d entries, which is the limit", option, limit)
		}

		var entry struct {
			Column
			Path []*string `json:"path"` // a []string would turn null into the name ""
		}
		if decoder.Decode(&entry) != nil || slices.Contains(entry.Path, nil) {
			return nil, fmt.Errorf("%s[%d] (%.70q): expected only name, type, unit, from and path, as in %s",
				option, len(columns), entry.Name, example)
		}

		c := entry.Column
		c.Type = c.Type.Canonical()
		if entry.Path == nil {
			c.Path = []string{c.Name}
		}
		for _, name := range entry.Path {
			c.Path = append(c.Path, *name)
		}
		columns = append(columns, c)
	}
	return columns, nil
}

// Rules is a version of the rules by which a column reads payloads (docs/reference/formats.md 7.4).
// Each version includes the earlier versions. A new column gets the latest rules for its type, and keeps
// them for ever, because a payload must give the same value in all objects, compacted files and views.
type Rules int

// The versions of the rules.
const (
	// Strict columns accept one JSON type, and times in RFC 3339.
	Strict Rules = iota
	// Lenient timestamptz columns accept more forms of text.
	Lenient
	// Converts means that a column accepts a value of another JSON type if nothing is lost, and
	// reads both Kafka records and other payloads (see Root).
	Converts
	// HoldsJSON means that a string column also accepts an array or an object, and stores its JSON text.
	HoldsJSON
	// CommaFraction means that a timestamptz column accepts a comma before the fraction of a second, and
	// treats NoKafkaTime as null (see LakeColumn.SkipsNoKafkaTime). Other types do not get this version.
	CommaFraction

	LatestRules = CommaFraction
)

// LakeColumn is a typed column as it is stored in the lake: its definition, field id and rules.
type LakeColumn struct {
	ID int `json:"id"` // the field id in Parquet and Iceberg, from FirstColumnID on
	Column
	// Since is the start of the first window that contains the column. The objects of earlier
	// windows lack the column, so readers see NULL there.
	Since record.Micros `json:"since"`
	// Version is the version of the column's rules. Earlier builds wrote one of the two flags
	// instead, or both, or nothing. Manifests repeat what was written, so call Rules instead of
	// reading these fields.
	Version      Rules `json:"rules,omitempty"`
	LenientFlag  bool  `json:"lenient,omitempty"`
	ConvertsFlag bool  `json:"converts,omitempty"`
	// Automatic means that the sink inferred the column, instead of taking it from the queue option
	// `columns`.
	Automatic bool `json:"automatic,omitempty"`
}

// Rules returns the version of the column's rules.
func (c *LakeColumn) Rules() Rules {
	switch {
	case c.Version != 0:
		return c.Version
	case c.ConvertsFlag:
		return Converts
	case c.LenientFlag:
		return Lenient
	}
	return Strict
}

// HoldsJSON reports whether the column accepts arrays and objects.
func (c *LakeColumn) HoldsJSON() bool { return c.Type == String && c.Rules() >= HoldsJSON }

// NoKafkaTime is the timestamp of a Kafka record that has none.
const NoKafkaTime = "-1"

// SkipsNoKafkaTime reports whether the column reads the timestamp of Kafka records, and treats NoKafkaTime
// as null instead of as the last millisecond of 1969.
func (c *LakeColumn) SkipsNoKafkaTime() bool {
	return c.Rules() >= CommaFraction && c.Unit == Milliseconds && c.From == FromEnvelope &&
		slices.Equal(c.Path, []string{"timestamp"})
}

// HasBounds reports whether manifests and tables store the lowest and the highest value of the
// column. These bounds outlive the records, and nobody has checked that an automatic string column
// is free of personal data.
func (c *LakeColumn) HasBounds() bool { return !c.Automatic || c.Type != String }

// PathIn returns the names that lead from a stored payload to the column's value, or nil if the column is
// NULL for such payloads. isEnvelope is the result of record.IsEnvelope.
func (c *LakeColumn) PathIn(isEnvelope bool) []string {
	readsValue := c.From == FromValue || (c.From == "" && c.Rules() >= Converts && !record.IsEnvelopeField(c.Path[0]))
	switch {
	case isEnvelope && readsValue:
		return slices.Concat([]string{record.EnvelopeValue}, c.Path)
	case !isEnvelope && c.From == FromEnvelope:
		return nil
	}
	return c.Path
}

// SizeOfColumns returns the sum of Column.Size.
func SizeOfColumns(columns []LakeColumn) (bytes int) {
	for _, c := range columns {
		bytes += c.Size()
	}
	return bytes
}

// NewLakeColumn returns a column with the latest rules for its type, for the windows from start on. A build
// refuses rules that it does not know, so a type gets no version that changes nothing for it.
func NewLakeColumn(id int, c Column, start record.Micros) LakeColumn {
	rules := HoldsJSON
	if c.Type == Timestamp {
		rules = CommaFraction
	}
	return LakeColumn{ID: id, Column: c, Since: start, Version: rules}
}

// CheckLakeColumns returns an error unless the columns are valid and their ids ascend. Call it for
// a list that was read from a bucket.
func CheckLakeColumns(columns []LakeColumn) error {
	definitions := make([]Column, len(columns))
	last := FirstColumnID - 1
	for i, c := range columns {
		if c.ID <= last || c.ID > MaxColumnID {
			return fmt.Errorf("columns[%d] (%.70q): the id %d is not between %d and %d",
				i, c.Name, c.ID, last+1, MaxColumnID)
		}
		if c.Version < 0 || c.Version > LatestRules {
			return fmt.Errorf("columns[%d] (%.70q): the rules have version %d: use a newer version of queen",
				i, c.Name, c.Version)
		}
		last = c.ID
		definitions[i] = c.Column
	}
	return CheckColumns(definitions)
}
