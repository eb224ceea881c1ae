package iceberg

import (
	"bytes"
	"encoding/json"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"queen/internal/base/jsontext"
	"queen/internal/hints"
	"queen/stages/sinkapi"
	"queen/stages/typed"
)

// The ids of the fixed columns whose minimum and maximum (bounds) are recorded in manifest files.
// Parquet files carry the same ids.
const (
	partitionColumn = 1
	offsetColumn    = 2
	tsColumn        = 4
)

const partitionFields = `[{"name":"ts_day","transform":"day","source-id":4,"field-id":1000}]`

// schema is a table's schema: the five columns of every record, and then the typed columns.
type schema struct {
	columns []typed.LakeColumn
	lastID  int // as in typed.Schema, except that it may also be the id of the last column
}

// lastColumn returns the highest id of the schema's columns.
func (s schema) lastColumn() int { return typed.HighestID(s.columns, 0) }

// highestID is like lastColumn, but includes the id that a drop has used up.
func (s schema) highestID() int { return typed.HighestID(s.columns, s.lastID) }

// id returns the schema's id, which is 0 for a lake that never had typed columns. Every change to a lake's columns
// uses up a column id (see typed.Schema.Next), so the highest of these identifies a schema.
func (s schema) id() int { return s.highestID() - (typed.FirstColumnID - 1) }

type field struct {
	ID       int              `json:"id"`
	Name     string           `json:"name"`
	Required bool             `json:"required"`
	Type     typed.ColumnType `json:"type"`
	Doc      string           `json:"doc,omitempty"`

	hints string // the end of Doc
}

func fixedFields() []field {
	return []field{
		{ID: partitionColumn, Name: "partition", Required: true, Type: typed.String},
		{ID: offsetColumn, Name: "offset", Required: true, Type: typed.Long},
		{ID: 3, Name: "transaction_id", Required: true, Type: typed.String},
		{ID: tsColumn, Name: "ts", Required: true, Type: typed.Timestamp},
		{ID: 5, Name: "payload", Type: typed.String},
	}
}

func (s schema) fields() []field {
	fields := slices.Grow(fixedFields(), len(s.columns))
	for _, c := range s.columns {
		fields = append(fields, field{ID: c.ID, Name: c.Name, Type: c.Type, Doc: describe(c)})
	}
	return fields
}

var plainName = regexp.MustCompile(`^\w+$`)

// describe returns the comment that query engines show for a typed column, such as
// "payload.order.total; may be NULL for records before 2026-01-31T12:00:00.000000Z".
func describe(c typed.LakeColumn) string {
	text := []byte("payload")
	for _, name := range c.Path {
		text = append(text, '.')
		if plainName.MatchString(name) {
			text = append(text, name...)
		} else {
			text = jsontext.AppendQuoted(text, name)
		}
	}
	return string(text) + "; may be NULL for records before " + c.Since.ISO()
}

// fieldsWithHints is like fields, but each Doc also has the hints about its column, as far as maxSchemaBytes
// allows. The columns that a query by a field's name reads get their hints first.
//
// A schema's id must keep its text, because older manifest files repeat the schema, and a reader may compare
// the two. So a schema has hints only if a build that writes hints has added its last column.
func (s schema) fieldsWithHints(d hints.Dialect) []field {
	fields := s.fields()
	if len(s.columns) == 0 || s.columns[len(s.columns)-1].Rules() < typed.HoldsJSON {
		return fields
	}

	room := maxSchemaBytes - len(s.encodeFields(fields))
	add := func(text string, names []string) {
		size := len(mustMarshal(text)) + len(`,"doc":`)
		for _, name := range names {
			i := slices.IndexFunc(fields, func(f field) bool { return typed.IsSameName(f.Name, name) })
			if i >= 0 && size <= room {
				fields[i].hints = strings.TrimSpace(fields[i].hints + " " + text)
				room -= size
			}
		}
	}

	all := hints.For(s.columns, d)
	for _, h := range all {
		add(h.Text, h.Columns[:1])
	}
	for _, h := range all {
		add(h.Text, h.Columns[1:])
	}

	for i, f := range fields {
		if f.Doc != "" && f.hints != "" {
			fields[i].Doc += ". "
		}
		fields[i].Doc += f.hints
	}
	return fields
}

// hintDialect returns the dialect of the current schema's hints. A schema that the table already has keeps its
// edition, and with that its text. For a new schema, the writer decides.
func (h *history) hintDialect(writer int) hints.Dialect {
	d := hints.StandardSQL()
	stored, exists := h.schemas[h.schema.id()]
	if exists {
		d.FirstEdition = !bytes.Equal(stored, h.schema.encode(d))
	} else {
		d.FirstEdition = writer < writer8
	}
	return d
}

// encode returns the schema as it appears in metadata files and in the headers of manifest files.
func (s schema) encode(d hints.Dialect) json.RawMessage { return s.encodeFields(s.fieldsWithHints(d)) }

func (s schema) encodeFields(fields []field) json.RawMessage {
	fields = slices.Clone(fields)
	for i, f := range fields { // Iceberg 1.0 can parse decimal(18, 2) only with the space
		fields[i].Type = typed.ColumnType(strings.Replace(string(f.Type), ",", ", ", 1))
	}

	return mustMarshal(struct {
		Type   string  `json:"type"`
		ID     int     `json:"schema-id"`
		Fields []field `json:"fields"`
	}{Type: "struct", ID: s.id(), Fields: fields})
}

// nameMapping lets readers find the columns of files that were written without field ids.
func (s schema) nameMapping() string {
	type mapping struct {
		ID    int      `json:"field-id"`
		Names []string `json:"names"`
	}
	var mappings []mapping
	for _, f := range s.fields() {
		mappings = append(mappings, mapping{ID: f.ID, Names: []string{f.Name}})
	}
	return string(mustMarshal(mappings))
}

// manifestHeader returns the keys and values that complete the header of a manifest file.
//
// The header must have the current schema. Once the snapshot that added an object has expired,
// ClickHouse reads only those columns of the object that this header lists.
func (s schema) manifestHeader(d hints.Dialect) []string {
	return []string{
		"schema", string(s.encode(d)), "schema-id", strconv.Itoa(s.id()),
		"partition-spec", partitionFields, "partition-spec-id", "0", "content", "data",
	}
}

// mustMarshal returns the JSON of a value that consists of strings, integers and valid JSON.
func mustMarshal(v any) []byte {
	text, err := sinkapi.MarshalEntry(v)
	if err != nil {
		panic(err)
	}
	return text
}
