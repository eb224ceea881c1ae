package audit

import (
	"cmp"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"

	"queen/internal/lake"
	"queen/stages/typed"
)

// This file audits the schemas of a table. A snapshot must have the five columns of every record,
// and then the typed columns of its last window.

// tableFields returns the fields of a table with the given typed columns.
func tableFields(columns []typed.LakeColumn) []lake.TableField {
	fields := slices.Grow([]lake.TableField{
		{ID: partitionColumn, Name: "partition", Type: "string", Required: true},
		{ID: offsetColumn, Name: "offset", Type: "long", Required: true},
		{ID: 3, Name: "transaction_id", Type: "string", Required: true},
		{ID: tsColumn, Name: "ts", Type: "timestamptz", Required: true},
		{ID: 5, Name: "payload", Type: "string"},
	}, len(columns))
	for _, c := range columns {
		spelling := string(c.Type)
		precision, scale := c.Type.Digits()
		if precision > 0 { // older readers need the space
			spelling = fmt.Sprintf("decimal(%d, %d)", precision, scale)
		}
		fields = append(fields, lake.TableField{ID: c.ID, Name: c.Name, Type: spelling})
	}
	return fields
}

// schemaOf returns the schema that a snapshot must have. known is false if the manifest of
// the snapshot's last window is gone.
func (t *tableAudit) schemaOf(s lake.Snapshot) (schema typed.Schema, known bool) {
	i, known := slices.BinarySearchFunc(t.windows, s.Number("queen.k"), func(w *tableWindow, k int64) int {
		return cmp.Compare(int64(w.K), k)
	})
	if !known {
		return schema, false
	}
	return t.windows[i].schema, true
}

// checkSchema compares the schema of a snapshot with the manifests.
func (t *tableAudit) checkSchema(m *lake.TableMetadata, s lake.Snapshot) {
	schema, known := t.schemaOf(s)
	if known {
		t.checkFields(m, s, schema.Columns)
	}
}

func (t *tableAudit) checkFields(m *lake.TableMetadata, s lake.Snapshot, columns []typed.LakeColumn) {
	where, want := t.MetadataKey(m.Version), tableFields(columns)
	i := slices.IndexFunc(m.Schemas, func(schema lake.TableSchema) bool { return schema.ID == s.Schema })
	switch {
	case i < 0:
		t.reportf(where, "has a snapshot %d that names schema %d, which does not exist", s.ID, s.Schema)
	case !slices.Equal(m.Schemas[i].Fields, want):
		t.reportf(where, "has the columns %v in snapshot %d, not %v", m.Schemas[i].Fields, s.ID, want)
	}
}

// checkCurrentSchema checks the parts of a metadata file that describe the current columns.
func (t *tableAudit) checkCurrentSchema(m *lake.TableMetadata) {
	where := t.MetadataKey(m.Version)
	var columns []typed.LakeColumn
	err := json.Unmarshal([]byte(cmp.Or(m.Properties["queen.columns"], "null")), &columns)
	want, known := t.schemaOf(m.Current())
	if err != nil || (known && !reflect.DeepEqual(columns, want.Columns)) {
		t.reportf(where, "has a property queen.columns that differs from the columns of its last window")
		return
	}

	if !known {
		t.checkFields(m, m.Current(), columns)
	}
	if m.CurrentSchema != m.Current().Schema {
		t.reportf(where, "has the current schema %d, not %d", m.CurrentSchema, m.Current().Schema)
	}
	highest := typed.HighestID(columns, want.LastID)
	if m.LastColumn < highest || (known && m.LastColumn != highest) {
		t.reportf(where, "has the last column id %d, not %d", m.LastColumn, highest)
	}

	type mapping struct {
		ID    int `json:"field-id"`
		Names []string
	}
	var mappings []mapping
	err = json.Unmarshal([]byte(m.Properties["schema.name-mapping.default"]), &mappings)
	matches := func(m mapping, f lake.TableField) bool {
		return m.ID == f.ID && slices.Equal(m.Names, []string{f.Name})
	}
	if err != nil || !slices.EqualFunc(mappings, tableFields(columns), matches) {
		t.reportf(where, "has no name mapping of its columns, so older objects may be read as NULL")
	}
}
