// Package iceberg publishes the committed windows of a queue as an Apache Iceberg table, format
// version 2. It writes only metadata: no data object is read, copied or deleted.
//
// A table is a series of versions, each with one new snapshot. The bytes of a version are a pure
// function of the previous version, its intent, and the manifests of the windows that it adds
// (version.go). A Publisher decides which version comes next, and records that in the table's KV
// entry before it writes anything (publisher.go).
package iceberg

import (
	"context"
	"iter"

	"queen/stages/record"
)

// Lake is the bucket, as far as one table needs it.
type Lake interface {
	// Get reads an object, and fails if it has more than limit bytes. A missing one is not an error.
	Get(ctx context.Context, key string, limit int64) (data []byte, found bool, err error)
	Put(ctx context.Context, key, contentType string, data []byte) error
	// ListKeys yields the keys that begin with prefix.
	ListKeys(ctx context.Context, prefix string) iter.Seq2[string, error]
	// Window returns window k of the queue, or nil if it has no manifest.
	Window(ctx context.Context, k uint64) (*Window, error)
	// NextWindow returns the first window after k that has a manifest, or 0.
	NextWindow(ctx context.Context, k uint64) (uint64, error)
}

// Window is what the manifest of a window says.
type Window struct {
	Start, End   record.Micros
	Format       string
	Records      int64
	MinTS, MaxTS record.Micros // valid if there are records
	// Objects yields the data objects in the order of the manifest. It may read from the bucket.
	Objects iter.Seq2[Object, error]
	// Memory is how many bytes the Window holds, at most MaxWindowMemory.
	Memory int64
}

// MaxWindowMemory limits Window.Memory.
const MaxWindowMemory = 1 << 20

// Object is a data object.
type Object struct {
	Key            string
	Bytes, Records int64
	// PerPartition means that all records are of Partition, from FirstOffset to LastOffset.
	PerPartition            bool
	Partition               string
	FirstOffset, LastOffset int64
}
