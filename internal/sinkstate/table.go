package sinkstate

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"queen/stages/record"
	"queen/stages/typed"
)

// TableNamespace is the Iceberg namespace of all tables of a tenant.
const TableNamespace = "queen"

// TableKeyPrefix begins the KV key of every Table entry.
const TableKeyPrefix = "iceberg:"

// SinkTablesPrefix and the name of a table together form the KV key of a sink's Table entry.
func SinkTablesPrefix(sink string) string { return TableKeyPrefix + sink + ":" }

// TableKey returns the KV key of the Table entry of a sink and a queue.
func TableKey(sink, queue string) string { return SinkTablesPrefix(sink) + TableName(queue) }

// OpenTablePrefix and the escaped name of a queue together form the KV key of an entry that says
// that the queue's table is open. A deleted queue without such an entry has a complete table.
func OpenTablePrefix(sink string) string { return "open-table:" + sink + ":" }

// GlueKey returns the KV key of the GlueEntry of a sink and a queue.
func GlueKey(sink, queue string) string { return "glue:" + sink + ":" + TableName(queue) }

// GlueEntry is the KV entry that says which windows of a table AWS Glue has confirmed. It changes only by
// compare-and-set.
type GlueEntry struct {
	Database string `json:"database"`
	Location string `json:"location"` // as in Table
	// The other fields are those of the confirmed TableVersion.
	Version       int64         `json:"version"`
	K             uint64        `json:"k"`
	End           record.Micros `json:"tEnd"`
	DroppedBefore string        `json:"droppedBefore,omitempty"`
}

// maxTableStem is how many bytes of a queue's name appear in the name of its table.
const maxTableStem = 100

// TableName returns the name of a queue's Iceberg table. Some readers fail on characters other than
// a-z, 0-9 and _, so a table name has only those.
//
// A queue name like "orders" is used as it is. A name is converted if it has other characters, is
// longer than 100 bytes or contains "__". A converted name ends in "__" and a hash, so that two
// queues never share a table: "Orders.EU" becomes "orders_eu__" and 12 hex digits.
func TableName(queue string) string {
	stem := strings.Map(func(r rune) rune {
		switch {
		case 'a' <= r && r <= 'z', '0' <= r && r <= '9':
			return r
		case 'A' <= r && r <= 'Z':
			return r - 'A' + 'a'
		}
		return '_'
	}, queue)
	stem = stem[:min(len(stem), maxTableStem)]
	if stem == queue && stem != "" && !strings.Contains(stem, "__") {
		return stem
	}

	sum := sha256.Sum256([]byte(queue))
	return fmt.Sprintf("%s__%x", stem, sum[:6])
}

// IsTableName reports whether name has the length and the characters of a result of TableName.
func IsTableName(name string) bool {
	return name != "" && len(name) <= maxTableStem+len("__")+12 &&
		strings.Trim(name, "abcdefghijklmnopqrstuvwxyz0123456789_") == ""
}

// TableRoot returns the directory in the bucket that holds the metadata of a queue's table, without
// a final slash.
func TableRoot(prefix string, tenant record.TenantID, queue string) string {
	return prefix + "/_queen/iceberg/" + strings.ReplaceAll(tenant.String(), "-", "_") + "/" + TableName(queue)
}

// Table is the KV entry of a queue's Iceberg table. It changes only by compare-and-set.
type Table struct {
	Queue    string `json:"queue"`
	Location string `json:"location"` // s3://bucket/ and the TableRoot
	// Published is the version that readers of the catalog see. Published.Version is 0 until the
	// first version is published.
	Published TableVersion `json:"published"`
	// LastVersion is the highest version number that was assigned. No number is assigned twice.
	LastVersion int64 `json:"lastVersion"`
	// ResetAfter is the last version that was published before the table started again. The files of the
	// versions up to it may be gone, and a later version may have fewer windows.
	ResetAfter int64 `json:"resetAfter,omitempty"`
	// CheckThrough is the last window that was committed when the table was last built again. An object of
	// the windows up to it is added only if the bucket still has it.
	CheckThrough uint64 `json:"checkThrough,omitempty"`
	// Intent fixes the content of version LastVersion while that version is being written.
	Intent *TableIntent `json:"intent,omitempty"`
	// DropBefore is a UTC date, formatted as 2006-01-02. An operator has asked to drop all earlier
	// days from the table.
	DropBefore string `json:"dropBefore,omitempty"`
	// Excluded has the timestamps of Published.ExcludedRecords and MissingWindows (see AddSpans).
	Excluded []Span `json:"excluded,omitempty"`
	// RemovedThrough is the last window of a deleted queue whose table an operator has removed from the
	// catalog. The rest of the entry stays, because a new queue with that name continues the table.
	RemovedThrough uint64 `json:"removedThrough,omitempty"`
	// Compaction starts from zero whenever the table is built again, except for its count of
	// compacted files.
	Compaction TableCompaction `json:"compaction,omitzero"`
	// Fill is nil unless an operator has asked for a fill.
	Fill *TableFill `json:"fill,omitempty"`
	// Erasure is the table's part of the latest erasure. It is set from cluster version 12 on.
	Erasure TableErasure `json:"erasure,omitzero"`
	// Drops has the recent values of Published.DroppedBefore, oldest first. Together with Replaced, it says since
	// when `queen lake gc` has had compacted files to remove. Both are set from cluster version 12 on.
	Drops    []TableDrop   `json:"drops,omitempty"`
	Replaced *ReplacedFile `json:"replaced,omitempty"`
	// FileCounts is valid only if HasFileCounts is true.
	FileCounts FileCounts `json:"fileCounts,omitempty"`
	// Unfilled is the length of UnfilledColumns, for readers that cannot afford to parse the queue's columns.
	Unfilled int `json:"unfilled,omitempty"`
	// Intended is set from cluster version 12 on, because Reset keeps it.
	Intended IntendedNulls `json:"intendedNulls,omitzero"`
}

// TableErasure says how far an erasure has come in a table. A table that is built again may list the erased
// records again, so it forgets that.
type TableErasure struct {
	ID     record.Micros `json:"id"` // as in ErasureProgress
	Cursor TableCursor   `json:"cursor"`
	// Version is the first version that lists none of the records, or 0.
	Version int64 `json:"version,omitempty"`
}

// Running reports whether the erasure has files left to replace.
func (e TableErasure) Running() bool { return e.ID != 0 && e.Version == 0 }

// TableDrop says that the days before a UTC date had left the table by a time of the log clock.
type TableDrop struct {
	Before string        `json:"before"`
	At     record.Micros `json:"at"`
}

// ReplacedFile is a compacted file that a fill or an erasure has replaced at a time of the log clock.
type ReplacedFile struct {
	Name string        `json:"name"` // without the directory
	At   record.Micros `json:"at"`
}

// FillProgress returns the progress of the latest fill, or nil. While the fill is running, that includes the
// files of the version that is being written.
func (t Table) FillProgress() *FillProgress {
	if !t.Fill.Running() || t.Fill.Column == 0 || t.Intent == nil {
		return t.Fill.Progress()
	}
	progress := t.Fill.FillProgress
	progress.Files += t.Intent.FilledFiles
	progress.Bytes += t.Intent.FilledBytes
	return &progress
}

// TableCursor is a position in a table's files, which are ordered by their first timestamp and then by key.
type TableCursor struct {
	TS  record.Micros `json:"ts"`
	Key string        `json:"key,omitempty"`
}

// TableCompaction says how far the compaction of small objects has come. It has dealt with all objects up
// to the cursor, and never returns to them.
type TableCompaction struct {
	TableCursor
	Files          int64 `json:"copies"`         // published so far, including dropped files and those of fills
	SkippedObjects int64 `json:"skippedObjects"` // small objects that could not be merged
	// Notices are about the values that compactions have given to records from before a column. Those of the
	// commit pointer cover the other records.
	Notices []typed.ColumnNotice `json:"notices,omitempty"`
}

// TableVersion describes one version of a table. The counts cover all windows up to K.
type TableVersion struct {
	Version   int64         `json:"version"` // also the id and the sequence number of its snapshot
	K         uint64        `json:"k"`       // the last window
	End       record.Micros `json:"tEnd"`    // the end of the last window that had a manifest
	Records   int64         `json:"records"`
	Files     int64         `json:"files"`     // data objects
	Bytes     int64         `json:"bytes"`     // total size of the data objects
	Manifests int64         `json:"manifests"` // Avro files in the manifest list
	// ExcludedRecords counts the records that the table leaves out, because their window is not
	// Parquet or spans more than one UTC day, or because their object is missing.
	ExcludedRecords int64 `json:"excludedRecords"`
	// MissingWindows counts the windows that had no manifest in this bucket and prefix. The number
	// of their records is unknown.
	MissingWindows int64 `json:"missingWindows"`
	// DroppedRecords counts the records that were dropped for being older than DroppedBefore.
	// DroppedBefore is a UTC date, or "". A drop that removes nothing writes no version, so
	// DroppedBefore may be later than the date in the version's metadata file.
	DroppedRecords int64  `json:"droppedRecords"`
	DroppedBefore  string `json:"droppedBefore,omitempty"`
}

// TableIntent says how the next version differs from the published one. The version either adds the
// windows From to To, or drops the days before DropBefore. Unpublished windows before From count as
// missing.
type TableIntent struct {
	Writer     int    `json:"writer"` // the same writer produces the same bytes
	From       uint64 `json:"from,omitempty"`
	To         uint64 `json:"to,omitempty"`
	DropBefore string `json:"dropBefore,omitempty"`
	// Missing has the objects that the version leaves out because the bucket lacked them.
	Missing []ObjectRange `json:"missing,omitempty"`
	// Compact means that the version replaces some files by compacted files instead. Such an
	// intent does not fix the bytes, so its Writer is 0 and it is never repeated.
	Compact bool `json:"compact,omitempty"`
	// FilledFiles and FilledBytes are the sources that such a version has rewritten for a fill so far.
	FilledFiles int64 `json:"filledFiles,omitempty"`
	FilledBytes int64 `json:"filledBytes,omitempty"`
	// At is the log's safe time when the intent was recorded. The version keeps the snapshots that
	// were current within SnapshotAge before that time.
	At          record.Micros `json:"at"`
	SnapshotAge record.Micros `json:"snapshotAge"`
}

// ObjectRange is the objects with First <= n <= Last. The objects that a version would add are numbered from
// 0, in the order of the windows and their manifests.
type ObjectRange struct {
	First int64 `json:"first"`
	Last  int64 `json:"last"`
}

// ParseTable parses a Table entry.
func ParseTable(value []byte) (Table, error) {
	var t Table
	if err := json.Unmarshal(value, &t); err != nil {
		return Table{}, err
	}
	if t.Queue == "" || t.Location == "" {
		return Table{}, errors.New("queue or location is missing")
	}
	return t, nil
}

// Reset starts the table again from its first window. Days that were dropped stay out.
func (t *Table) Reset() {
	t.ResetAfter = max(t.ResetAfter, t.Published.Version)
	t.Published = TableVersion{DroppedBefore: max(t.DropBefore, t.Published.DroppedBefore)}
	t.Intent = nil
	t.Excluded = nil
	t.FileCounts = nil
	t.Unfilled = 0
	t.Compaction = TableCompaction{Files: t.Compaction.Files} // the old files are still in the bucket
	t.Fill = t.Fill.afterReset()
	t.Erasure = TableErasure{}
}

// MayHaveRemovedFiles reports whether a drop, a compaction or a reset has followed an earlier entry.
func (t Table) MayHaveRemovedFiles(earlier Table) bool {
	return t.Published.DroppedBefore != earlier.Published.DroppedBefore ||
		t.Compaction.Files != earlier.Compaction.Files || t.ResetAfter != earlier.ResetAfter
}

// InCatalog reports whether readers of the catalog see the table.
func (t Table) InCatalog() bool {
	return t.Published.Version > 0 && (t.RemovedThrough == 0 || t.Published.K > t.RemovedThrough)
}

// FirstDay returns the start of the day DroppedBefore, or 0.
func (v TableVersion) FirstDay() record.Micros {
	day, err := time.Parse(time.DateOnly, v.DroppedBefore)
	if err != nil {
		return 0
	}
	return record.MicrosOf(day)
}

// MetadataLocation returns the URL of the published version's metadata file.
func (t Table) MetadataLocation() string {
	return fmt.Sprintf("%s/metadata/v%d.metadata.json", t.Location, t.Published.Version)
}

// Errors of the functions that read or change tables.
var (
	// ErrNoTable means that a table does not exist, or has no published version yet.
	ErrNoTable = errors.New("no such table")
	// ErrNoIceberg means that this node runs no sink that publishes tables for the tenant.
	ErrNoIceberg = errors.New("this node runs no sink that publishes Iceberg tables for the tenant: " +
		"set QUEEN_S3_ICEBERG=true, or iceberg in the tenant's sink")
)
