package iceberg

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/google/uuid"

	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// Table says where the table of a queue is. Sink affects only the key of the table's KV entry.
type Table struct {
	Bucket, Prefix string
	Tenant         record.TenantID
	Queue, Sink    string
}

// Location returns the table's URL.
func (t Table) Location() string { return t.url(sinkstate.TableRoot(t.Prefix, t.Tenant, t.Queue)) }

// MetadataKey returns the key of a version's metadata file.
func (t Table) MetadataKey(version int64) string { return t.key("v%d.metadata.json", version) }

// HintKey returns the key of the file that names the current version.
func (t Table) HintKey() string { return t.key("version-hint.text") }

// avroKey returns the key of an Avro file, such as snap-7-1f0c9a3e.avro for the name snap-7.
// Readers cache these files by key. The key therefore has a part of the table's UUID, so that a new
// table in the same location does not repeat the keys of a deleted table.
func (t Table) avroKey(name string, id uuid.UUID) string { return t.key("%s-%x.avro", name, id[:4]) }

// newUUID returns the UUID of a table whose first version has the given number and intent.
func (t Table) newUUID(version int64, in sinkstate.TableIntent) uuid.UUID {
	return uuid.NewSHA1(uuid.NameSpaceURL, fmt.Appendf(nil, "%s#%d-%d", t.Location(), version, int64(in.At)))
}

func (t Table) key(format string, args ...any) string {
	return sinkstate.TableRoot(t.Prefix, t.Tenant, t.Queue) + "/metadata/" + fmt.Sprintf(format, args...)
}

// url returns the s3:// URL of a key. The key is not escaped, because readers do not unescape it.
func (t Table) url(key string) string { return "s3://" + t.Bucket + "/" + key }

// keyOf is the inverse of url.
func (t Table) keyOf(url string) string { return strings.TrimPrefix(url, t.url("")) }

// WithDataPath returns a metadata file as the catalog serves it: with the property write.data.path. The data
// objects are outside the table's location, and other catalogs hand out keys only for that location and for
// such properties. The stored files lack the property, because Lakekeeper refuses to register a table with it.
func (t Table) WithDataPath(file []byte) []byte {
	const start = `"properties":{"` // cannot be inside a string, where quotes are escaped
	path := t.url(strings.TrimSuffix(sinkapi.DataRoot(t.Prefix, t.Tenant, t.Queue), "/"))
	return bytes.Replace(file, []byte(start), fmt.Appendf(nil, `%swrite.data.path":%s,"`, start, mustMarshal(path)), 1)
}

// metadata is a metadata file.
type metadata struct {
	FormatVersion   int               `json:"format-version"`
	UUID            string            `json:"table-uuid"`
	Location        string            `json:"location"`
	LastSequence    int64             `json:"last-sequence-number"`
	LastUpdatedMs   int64             `json:"last-updated-ms"`
	LastColumn      int               `json:"last-column-id"`
	CurrentSchema   int               `json:"current-schema-id"`
	Schemas         []json.RawMessage `json:"schemas"`
	DefaultSpec     int               `json:"default-spec-id"`
	Specs           json.RawMessage   `json:"partition-specs"`
	LastPartition   int               `json:"last-partition-id"`
	DefaultOrder    int               `json:"default-sort-order-id"`
	Orders          json.RawMessage   `json:"sort-orders"`
	Properties      map[string]string `json:"properties"`
	CurrentSnapshot int64             `json:"current-snapshot-id"`
	Refs            json.RawMessage   `json:"refs"`
	Snapshots       []json.RawMessage `json:"snapshots"`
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

// maxLogEntryBytes limits the JSON of a logEntry.
const maxLogEntryBytes = 72

const (
	droppedBeforeProperty = "queen.dropped-before"
	columnsProperty       = "queen.columns"
	snapshotAgeProperty   = "queen.snapshot-age-ms"
)

// omittedIfZero lists the counts that a snapshot's summary leaves out while they are 0, as they are
// in most tables. Every metadata file repeats up to 1,000 summaries.
var omittedIfZero = []string{"queen.excluded-records", "queen.missing-windows", "queen.dropped-records"}

// summaryFields returns pointers to the numeric fields of v, keyed by their names in a snapshot's
// summary.
func summaryFields(v *sinkstate.TableVersion) map[string]any {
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
func queenProperties(v sinkstate.TableVersion) map[string]string {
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

// appendOperation is the only operation of a snapshot that a stream reads.
const appendOperation = "append"

// newSnapshot returns the snapshot of the version that is being written.
func (w *versionWriter) newSnapshot(in sinkstate.TableIntent) snapshot {
	base, v := w.base, w.next
	summary := queenProperties(v)
	maps.DeleteFunc(summary, func(name, value string) bool {
		return value == "0" && slices.Contains(omittedIfZero, name)
	})

	operation, change, sign := appendOperation, "added", int64(1)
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
		"queen.at":               decimal(int64(in.At)),
	})
	if in.Compact {
		w.describeReplace(summary)
	}
	switch { // says how long gc keeps the removed files
	case w.erases:
		summary[snapshotAgeProperty] = "0"
	case w.writer >= writer9 && summary["operation"] != appendOperation:
		summary[snapshotAgeProperty] = decimal(int64(in.SnapshotAge) / 1000)
	}

	// The last window of an idle queue may have ended hours ago. With that date, a fill would change
	// the result of a query as of those hours.
	date := v.End
	if w.writer >= writer9 && v.End == base.End {
		date = max(date, in.At)
	}
	timestampMs := (int64(date) + 999) / 1000 // rounded up, so that no record is later
	if n := len(w.snapshots); n > 0 {
		// A Spark stream that starts at a timestamp skips all but the last of the snapshots with
		// that timestamp. So no two snapshots may have the same timestamp.
		timestampMs = max(timestampMs, w.snapshots[n-1].TimestampMs+1)
	}

	return snapshot{
		ID:           v.Version,
		Parent:       base.Version,
		Sequence:     v.Version,
		TimestampMs:  timestampMs,
		ManifestList: w.table.url(w.listKey()),
		Summary:      summary,
		Schema:       w.schema.id(),
	}
}

// unexpired returns the earlier snapshots that were current at some time within the intent's age.
//
// The age is not measured by the end of a snapshot's last window. A sink that catches up on three
// days would otherwise expire, within seconds, the snapshot that a stream is reading.
//
// Snapshot 7 is current until snapshot 8 is published. No file has that time, and the intent of 8
// may be much older if the bucket was down. But 8 was published before the intent of 9 was
// recorded. So snapshot 7 expires when the intent of 9 is older than the age.
//
// A Spark stream skips drops and compactions, and its offset stays on the append before them. So that
// append counts as current until the next append. The snapshots between the two stay too, because the
// stream follows the chain of parents.
func (w *versionWriter) unexpired(in sinkstate.TableIntent) []storedSnapshot {
	first := max(0, len(w.snapshots)-2)
	for first > 0 && w.snapshots[first+1].intentTime() > in.At-in.SnapshotAge {
		first--
	}
	for w.writer >= writer9 && first > 0 && w.snapshots[first].Summary.Operation != appendOperation {
		first--
	}
	return w.snapshots[first:]
}

// encodeMetadata returns the metadata file of the version that is being written. The file has the
// new snapshot, and as many of the unexpired snapshots as maxSnapshots and MaxMetadataBytes allow.
func (w *versionWriter) encodeMetadata(in sinkstate.TableIntent) ([]byte, error) {
	current := w.newSnapshot(in)
	m := metadata{
		FormatVersion:   2,
		UUID:            w.uuid.String(),
		Location:        w.table.Location(),
		LastSequence:    current.ID,
		LastUpdatedMs:   current.TimestampMs,
		LastColumn:      w.schema.highestID(),
		CurrentSchema:   current.Schema,
		Schemas:         []json.RawMessage{w.schema.encode(w.hintDialect(w.writer))},
		Specs:           json.RawMessage(`[{"spec-id":0,"fields":` + partitionFields + `}]`),
		LastPartition:   1000,
		Orders:          json.RawMessage(`[{"order-id":0,"fields":[]}]`),
		Properties:      queenProperties(w.next),
		CurrentSnapshot: current.ID,
		Refs:            fmt.Appendf(nil, `{"main":{"snapshot-id":%d,"type":"branch"}}`, current.ID),
		Snapshots:       []json.RawMessage{mustMarshal(current)},
		SnapshotLog:     []logEntry{{Snapshot: current.ID, TimestampMs: current.TimestampMs}},
		MetadataLog:     json.RawMessage(`[]`),
	}

	maps.Copy(m.Properties, map[string]string{
		"gc.enabled":                  "false", // or another engine's maintenance would delete our objects
		"schema.name-mapping.default": w.schema.nameMapping(),
		"queen.tenant":                w.table.Tenant.String(),
		"queen.queue":                 w.table.Queue,
	})
	if len(w.schema.columns) > 0 {
		m.Properties[columnsProperty] = string(mustMarshal(w.schema.columns))
	}

	// Add the earlier snapshots and their schemas, newest first.
	size, lastSchema := len(mustMarshal(m)), current.Schema
	for _, s := range slices.Backward(w.unexpired(in)) {
		var olderSchema json.RawMessage
		if s.Schema != lastSchema {
			olderSchema = w.schemas[s.Schema]
		}
		size += len(s.text) + len(olderSchema) + maxLogEntryBytes + len(",,,")
		if size > MaxMetadataBytes || len(m.Snapshots) == maxSnapshots {
			break
		}

		m.Snapshots = append(m.Snapshots, s.text)
		m.SnapshotLog = append(m.SnapshotLog, logEntry{Snapshot: s.ID, TimestampMs: s.TimestampMs})
		if olderSchema != nil {
			m.Schemas = append(m.Schemas, olderSchema)
			lastSchema = s.Schema
		}
	}

	slices.Reverse(m.Snapshots)
	slices.Reverse(m.SnapshotLog)
	slices.Reverse(m.Schemas)
	return sinkapi.MarshalEntry(m) // encoding/json sorts the keys of maps
}
