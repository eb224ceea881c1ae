package iceberg

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"strconv"

	"github.com/google/uuid"

	"queen/stages/sinkapi"
)

// The ids of the columns whose minimum and maximum (bounds) are recorded in manifest files. Parquet
// files carry the same ids.
const (
	partitionColumn = 1
	offsetColumn    = 2
	tsColumn        = 4
)

const (
	tableSchema = `{"type":"struct","schema-id":0,"fields":[` +
		`{"id":1,"name":"partition","required":true,"type":"string"},` +
		`{"id":2,"name":"offset","required":true,"type":"long"},` +
		`{"id":3,"name":"transaction_id","required":true,"type":"string"},` +
		`{"id":4,"name":"ts","required":true,"type":"timestamptz"},` +
		`{"id":5,"name":"payload","required":false,"type":"string"}]}`
	partitionFields = `[{"name":"ts_day","transform":"day","source-id":4,"field-id":1000}]`
	// nameMapping lets readers find the columns of files that were written without field ids.
	nameMapping = `[{"field-id":1,"names":["partition"]},{"field-id":2,"names":["offset"]},` +
		`{"field-id":3,"names":["transaction_id"]},{"field-id":4,"names":["ts"]},{"field-id":5,"names":["payload"]}]`
)

// Table says where the table of a queue is.
type Table struct{ Bucket, Prefix, Tenant, Queue string }

// Location returns the table's URL.
func (t Table) Location() string { return t.url(sinkapi.TableRoot(t.Prefix, t.Tenant, t.Queue)) }

// MetadataKey returns the key of a version's metadata file.
func (t Table) MetadataKey(version int64) string { return t.key("v%d.metadata.json", version) }

func (t Table) listKey(version int64) string { return t.key("snap-%d.avro", version) }
func (t Table) hintKey() string              { return t.key("version-hint.text") }

func (t Table) key(format string, args ...any) string {
	return sinkapi.TableRoot(t.Prefix, t.Tenant, t.Queue) + "/metadata/" + fmt.Sprintf(format, args...)
}

// url returns the s3:// URL of a key. The key is not escaped, because readers do not unescape it.
func (t Table) url(key string) string { return "s3://" + t.Bucket + "/" + key }

// metadata is a metadata file.
type metadata struct {
	FormatVersion   int               `json:"format-version"`
	UUID            string            `json:"table-uuid"`
	Location        string            `json:"location"`
	LastSequence    int64             `json:"last-sequence-number"`
	LastUpdatedMs   int64             `json:"last-updated-ms"`
	LastColumn      int               `json:"last-column-id"`
	CurrentSchema   int               `json:"current-schema-id"`
	Schemas         json.RawMessage   `json:"schemas"`
	DefaultSpec     int               `json:"default-spec-id"`
	Specs           json.RawMessage   `json:"partition-specs"`
	LastPartition   int               `json:"last-partition-id"`
	DefaultOrder    int               `json:"default-sort-order-id"`
	Orders          json.RawMessage   `json:"sort-orders"`
	Properties      map[string]string `json:"properties"`
	CurrentSnapshot int64             `json:"current-snapshot-id"`
	Refs            json.RawMessage   `json:"refs"`
	Snapshots       []snapshot        `json:"snapshots"`
	SnapshotLog     []logEntry        `json:"snapshot-log"`
	MetadataLog     json.RawMessage   `json:"metadata-log"`
}

type snapshot struct {
	ID           int64             `json:"snapshot-id"`
	Parent       int64             `json:"parent-snapshot-id,omitempty"`
	Sequence     int64             `json:"sequence-number"`
	TimestampMs  int64             `json:"timestamp-ms"`
	ManifestList string            `json:"manifest-list"`
	Summary      map[string]string `json:"summary"`
	Schema       int               `json:"schema-id"`
}

type logEntry struct {
	Snapshot    int64 `json:"snapshot-id"`
	TimestampMs int64 `json:"timestamp-ms"`
}

const droppedBeforeProperty = "queen.dropped-before"

// summaryFields returns pointers to the numeric fields of v, keyed by their names in a snapshot's
// summary.
func summaryFields(v *sinkapi.TableVersion) map[string]any {
	return map[string]any{
		"total-records":          &v.Records,
		"total-data-files":       &v.Files,
		"total-files-size":       &v.Bytes,
		"queen.k":                &v.K,
		"queen.t-end":            (*int64)(&v.End),
		"queen.manifests":        &v.Manifests,
		"queen.excluded-records": &v.ExcludedRecords,
		"queen.missing-windows":  &v.MissingWindows,
		"queen.dropped-records":  &v.DroppedRecords,
	}
}

// queenProperties returns the queen.* values of v. They appear both in the table's properties and
// in the snapshot's summary.
func queenProperties(v sinkapi.TableVersion) map[string]string {
	properties := map[string]string{
		"queen.k":                strconv.FormatUint(v.K, 10),
		"queen.t-end":            decimal(int64(v.End)),
		"queen.manifests":        decimal(v.Manifests),
		"queen.excluded-records": decimal(v.ExcludedRecords),
		"queen.missing-windows":  decimal(v.MissingWindows),
		"queen.dropped-records":  decimal(v.DroppedRecords),
	}
	if v.DroppedBefore != "" {
		properties[droppedBeforeProperty] = v.DroppedBefore
	}
	return properties
}

func decimal(n int64) string { return strconv.FormatInt(n, 10) }

// newSnapshot returns the snapshot of version v, which was built from base.
func (t Table) newSnapshot(base, v sinkapi.TableVersion) snapshot {
	summary := queenProperties(v)
	operation, change, sign := "append", "added", int64(1)
	sizeChange := "added-files-size"
	if v.DroppedBefore != base.DroppedBefore {
		operation, change, sign = "delete", "deleted", -1
		sizeChange = "removed-files-size"
	}
	maps.Copy(summary, map[string]string{
		"operation":              operation,
		change + "-records":      decimal(sign * (v.Records - base.Records)),
		change + "-data-files":   decimal(sign * (v.Files - base.Files)),
		sizeChange:               decimal(sign * (v.Bytes - base.Bytes)),
		"total-records":          decimal(v.Records),
		"total-data-files":       decimal(v.Files),
		"total-files-size":       decimal(v.Bytes),
		"total-delete-files":     "0",
		"total-position-deletes": "0",
		"total-equality-deletes": "0",
	})
	return snapshot{
		ID:           v.Version,
		Parent:       base.Version,
		Sequence:     v.Version,
		TimestampMs:  (int64(v.End) + 999) / 1000, // rounded up, so that no record is later
		ManifestList: t.url(t.listKey(v.Version)),
		Summary:      summary,
	}
}

// encodeMetadata returns the metadata file of version v. The last element of snapshots must be v's
// snapshot.
func (t Table) encodeMetadata(v sinkapi.TableVersion, snapshots []snapshot) ([]byte, error) {
	m := metadata{
		FormatVersion:   2,
		UUID:            uuid.NewSHA1(uuid.NameSpaceURL, []byte(t.Location())).String(),
		Location:        t.Location(),
		LastSequence:    v.Version,
		LastUpdatedMs:   snapshots[len(snapshots)-1].TimestampMs,
		LastColumn:      5,
		Schemas:         json.RawMessage(`[` + tableSchema + `]`),
		Specs:           json.RawMessage(`[{"spec-id":0,"fields":` + partitionFields + `}]`),
		LastPartition:   1000,
		Orders:          json.RawMessage(`[{"order-id":0,"fields":[]}]`),
		Properties:      queenProperties(v),
		CurrentSnapshot: v.Version,
		Refs:            fmt.Appendf(nil, `{"main":{"snapshot-id":%d,"type":"branch"}}`, v.Version),
		Snapshots:       snapshots,
		MetadataLog:     json.RawMessage(`[]`),
	}
	maps.Copy(m.Properties, map[string]string{
		"gc.enabled":                  "false", // or another engine's maintenance would delete our objects
		"schema.name-mapping.default": nameMapping,
		"queen.tenant":                t.Tenant,
		"queen.queue":                 t.Queue,
	})
	for _, s := range snapshots {
		m.SnapshotLog = append(m.SnapshotLog, logEntry{Snapshot: s.ID, TimestampMs: s.TimestampMs})
	}
	return sinkapi.MarshalEntry(m) // encoding/json sorts the keys of maps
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
// the file's last snapshot.
func parseMetadata(file []byte, version int64) (*metadata, sinkapi.TableVersion, error) {
	var m metadata
	v := sinkapi.TableVersion{Version: version}
	if json.Unmarshal(file, &m) != nil || len(m.Snapshots) == 0 || m.Snapshots[len(m.Snapshots)-1].ID != version {
		return nil, v, errForeignFile
	}
	summary := m.Snapshots[len(m.Snapshots)-1].Summary
	v.DroppedBefore = summary[droppedBeforeProperty]
	_, err := parseDay(v.DroppedBefore)
	for name, field := range summaryFields(&v) {
		err = errors.Join(err, json.Unmarshal([]byte(summary[name]), field))
	}
	if err != nil || v.Manifests < 0 || v.Manifests > 2*maxManifests {
		return nil, v, errForeignFile
	}
	return &m, v, nil
}
