package iceberg

import (
	"context"
	"strconv"
	"strings"

	"queen/stages/typed"
)

// This file has what the sink needs to keep a table current in AWS Glue.

// Column is a column of a table.
type Column struct {
	Name  string
	Type  typed.ColumnType
	Hints string // the sentences of hints.Hints about the column, or ""
}

// Columns returns the columns in the metadata file of a version.
func (t Table) Columns(file []byte, version int64) (columns []Column, err error) {
	h, _, err := parseMetadata(file, version)
	if err != nil {
		return nil, t.unreadable(t.MetadataKey(version), err)
	}
	for _, f := range h.schema.fieldsWithHints(h.hintDialect(writer8)) {
		columns = append(columns, Column{Name: f.Name, Type: f.Type, Hints: f.hints})
	}
	return columns, nil
}

// VersionAt returns the version whose metadata file has this URL. ok is false for the URL of another
// table, and for a file that another engine has added to this table.
func (t Table) VersionAt(url string) (version int64, ok bool) {
	digits := strings.TrimSuffix(strings.TrimPrefix(url, t.url(t.key("v"))), ".metadata.json")
	n, err := strconv.ParseUint(digits, 10, versionBits)
	return int64(n), err == nil && url == t.url(t.MetadataKey(int64(n)))
}

// Pin makes `queen lake gc` keep this version and all later ones, by writing the version to the file
// glue-version.text. It does not write the same version again, because gc takes a recently written file
// as a sign that readers may still use the previous version.
func (t Table) Pin(ctx context.Context, lake Lake, version int64) error {
	key := t.key("glue-version.text")
	text, _, err := lake.Get(ctx, key, 1<<10)
	if err != nil || string(text) == decimal(version) {
		return err
	}
	return lake.Put(ctx, key, "text/plain", []byte(decimal(version)))
}
