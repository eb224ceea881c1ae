package iceberg

import (
	"encoding/json"
	"errors"
	"slices"

	"github.com/google/uuid"

	"queen/internal/base/jsontext"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/typed"
)

// This file parses metadata files. A tenant can put any file into its bucket, and decoding crafted
// JSON can take 30 times its size in memory. So the file is split into parts without copying it,
// and only one part of limited size is decoded at a time.

// The size limits of the parts, in bytes.
const (
	// maxPartBytes limits a snapshot, a typed column or the location. Queen's snapshots have about
	// 600 bytes.
	maxPartBytes = 8 << 10
	// maxSchemaBytes limits a schema, and the property queen.columns. Both escape the JSON of the
	// paths once more, which can double its size.
	maxSchemaBytes = 2 * typed.MaxColumnBytes
)

// history is what a version takes over from the metadata file of the previous version.
type history struct {
	location  string
	uuid      uuid.UUID
	schema    schema                  // the current schema
	schemas   map[int]json.RawMessage // by id
	snapshots []storedSnapshot        // oldest first
	listURL   string                  // the manifest list of the last snapshot
}

// storedSnapshot is the JSON of a snapshot, and the few values of it that later versions need.
type storedSnapshot struct {
	ID          int64 `json:"snapshot-id"`
	TimestampMs int64 `json:"timestamp-ms"`
	Schema      int   `json:"schema-id"`
	Summary     struct {
		Operation string        `json:"operation"`
		At        record.Micros `json:"queen.at,string"`
	} `json:"summary"`

	text json.RawMessage
}

// intentTime returns the log's time when the snapshot's intent was recorded. Snapshots of writer 1
// lack that time, so the end of their last window takes its place.
func (s storedSnapshot) intentTime() record.Micros {
	if s.Summary.At == 0 {
		return record.Micros(s.TimestampMs * 1000)
	}
	return s.Summary.At
}

// CheckMetadata returns an error unless file is a metadata file of the given version. A tenant can
// point its sink at any HTTP service instead of S3. The REST catalog uses this check so that it
// never passes such a service's responses on to clients.
func (t Table) CheckMetadata(file []byte, version int64) error {
	if _, _, err := parseMetadata(file, version); err != nil {
		return t.unreadable(t.MetadataKey(version), err)
	}
	return nil
}

// parseMetadata parses the metadata file of a version. It also returns the values in the summary of
// the file's last snapshot. The history refers to the bytes of file.
func parseMetadata(file []byte, version int64) (history, sinkstate.TableVersion, error) {
	h := history{schemas: map[int]json.RawMessage{}}
	v := sinkstate.TableVersion{Version: version}
	parts, err := findFields(file, "location", "table-uuid", "last-column-id", "properties", "schemas", "snapshots")
	err = errors.Join(err,
		decodePart(parts["location"], maxPartBytes, &h.location),
		decodePart(parts["table-uuid"], maxPartBytes, &h.uuid),
		decodePart(parts["last-column-id"], maxPartBytes, &h.schema.lastID),
		h.parseColumns(parts["properties"]),
		h.parseSchemas(parts["schemas"]),
		decodeList(parts["snapshots"], maxSnapshots, maxPartBytes, func(s storedSnapshot, text []byte) {
			s.text = text
			h.snapshots = append(h.snapshots, s)
		}))
	if err != nil || len(h.snapshots) == 0 || h.schema.lastID > typed.MaxColumnID {
		return h, v, errForeignFile
	}

	var last snapshot
	err = json.Unmarshal(h.snapshots[len(h.snapshots)-1].text, &last)
	h.listURL = last.ManifestList
	v.DroppedBefore = last.Summary[droppedBeforeProperty]
	_, dateErr := parseDay(v.DroppedBefore)
	for name, field := range summaryFields(&v) {
		text, found := last.Summary[name]
		if found || !slices.Contains(omittedIfZero, name) {
			err = errors.Join(err, json.Unmarshal([]byte(text), field))
		}
	}
	if err != nil || dateErr != nil || last.ID != version || v.Manifests < 0 || v.Manifests > 2*maxManifests {
		return h, v, errForeignFile
	}
	return h, v, nil
}

func (h *history) parseColumns(properties []byte) error {
	parts, err := findFields(properties, columnsProperty)
	if err != nil || parts[columnsProperty] == nil {
		return err
	}
	var list string
	if err := decodePart(parts[columnsProperty], maxSchemaBytes, &list); err != nil {
		return err
	}
	err = decodeList([]byte(list), typed.MaxColumns, maxPartBytes, func(c typed.LakeColumn, _ []byte) {
		h.schema.columns = append(h.schema.columns, c)
	})
	return errors.Join(err, typed.CheckLakeColumns(h.schema.columns))
}

func (h *history) parseSchemas(list []byte) error {
	type schemaID struct {
		ID int `json:"schema-id"`
	}
	return decodeList(list, maxSnapshots, maxSchemaBytes, func(s schemaID, text []byte) { h.schemas[s.ID] = text })
}

// findFields returns the text of the named fields of a JSON object.
func findFields(object []byte, names ...string) (map[string][]byte, error) {
	fields := map[string][]byte{}
	cursor := jsontext.NewCursor(object)
	err := cursor.Object(func(name jsontext.Name) error {
		i := slices.IndexFunc(names, name.Is)
		value, err := cursor.Value()
		if i >= 0 {
			fields[names[i]] = value.Text
		}
		return err
	})
	return fields, errors.Join(err, cursor.End())
}

// decodeList calls visit with each element of a JSON array, and with the element's text. It fails
// if there are more than maxElements, or if an element has more than maxBytes.
func decodeList[T any](list []byte, maxElements, maxBytes int, visit func(element T, text []byte)) error {
	cursor := jsontext.NewCursor(list)
	return cursor.Array(func(i int) error {
		var element T
		value, err := cursor.Value()
		if err != nil || i >= maxElements || decodePart(value.Text, maxBytes, &element) != nil {
			return errForeignFile
		}
		visit(element, value.Text)
		return nil
	})
}

func decodePart(text []byte, maxBytes int, v any) error {
	if len(text) > maxBytes {
		return errForeignFile
	}
	return json.Unmarshal(text, v)
}
