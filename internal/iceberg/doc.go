// Package iceberg publishes the committed windows of a queue as an Apache Iceberg table (format
// version 2), so that query engines can read the lake as a table. The table refers to the Parquet
// objects that the sink has already written. This package itself writes only metadata, and deletes
// nothing. To compact a table, or to fill in a new column, it has a Merger copy some files into a
// compacted file (compact.go). An erasure does the same (erase.go).
//
// A table is a series of versions, and each version adds one snapshot. Publishing a version takes
// several writes to the bucket. A node may crash between two writes, and another node must then
// finish the same version, without adding a window twice. Two rules make that safe:
//
//   - Before a Publisher writes to the bucket, it records an intent in the table's KV entry. The
//     intent says which version comes next (publisher.go).
//   - The bytes of a version depend only on the previous version, the intent, and the manifests of
//     the added windows. So every node that writes the version writes the same bytes (version.go).
//     A compaction cannot be repeated in this way, so an unfinished compaction is abandoned.
//
// Before each version, the Publisher compares the table's KV entry with the bucket. After a restore
// of the broker, the bucket may have a newer version, and the Publisher continues from there. If
// files of the table are missing, it builds the table again from the manifests of the windows,
// without the objects that are gone (missing.go). If another engine has committed a version, the
// Publisher stops with an error, because its next version would undo that commit.
package iceberg

import (
	"context"
	"iter"

	"queen/stages/record"
	"queen/stages/typed"
)

// Lake is the part of a bucket's API that one table needs.
type Lake interface {
	// Get reads an object, and fails if it has more than limit bytes. A missing object is not an
	// error.
	Get(ctx context.Context, key string, limit int64) (data []byte, found bool, err error)
	// Exists returns false only if the store has answered that there is no such key.
	Exists(ctx context.Context, key string) (bool, error)
	Put(ctx context.Context, key, contentType string, data []byte) error
	// ListKeys yields the keys that begin with prefix.
	ListKeys(ctx context.Context, prefix string) iter.Seq2[string, error]
	// Window returns window k of the queue, or nil if that window has no manifest.
	Window(ctx context.Context, k uint64) (*Window, error)
	// NextWindow returns the first window after k that has a manifest, or 0.
	NextWindow(ctx context.Context, k uint64) (uint64, error)
}

// Window is the content of a window's manifest.
type Window struct {
	Start, End   record.Micros
	Format       string
	Records      int64
	MinTS, MaxTS record.Micros      // valid if there are records
	Columns      []typed.LakeColumn // the typed columns, sorted by id
	LastID       int                // as in typed.Schema
	// Stats describes each of Columns in all objects together. It is nil if the manifest has no stats.
	Stats []typed.ColumnStats
	// Objects yields the data objects in the order of the manifest. It may read from the bucket.
	Objects iter.Seq2[Object, error]
	// Replacing means that an erasure has begun to replace one of the objects.
	Replacing bool
	// Memory is the size of this Window in memory, in bytes. It is at most MaxWindowMemory.
	Memory int64
}

// MaxWindowMemory limits Window.Memory.
const MaxWindowMemory = 1 << 20

// Object is a data object.
type Object struct {
	Key            string
	Bytes, Records int64
	// PerPartition is set if all records belong to Partition, with offsets from FirstOffset to
	// LastOffset.
	PerPartition            bool
	Partition               string
	FirstOffset, LastOffset int64
}
