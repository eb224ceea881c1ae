package lake

import (
	"context"
	"errors"
	"math"

	"queen/internal/sinkadmin"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// Log is the broker's log as an audit reads it. Package cli/client implements Log over HTTP.
type Log interface {
	// Queues returns the names of all queues.
	Queues(ctx context.Context) ([]string, error)
	// RecentlyMirrored returns the names of the deleted queues of which a sink has committed a window
	// within the last day.
	RecentlyMirrored(ctx context.Context) ([]string, error)
	// Pointer returns the commit pointer that a sink has for a queue, or nil.
	Pointer(ctx context.Context, sink, queue string) (*Pointer, error)
	// Sinks returns the registered sinks.
	Sinks(ctx context.Context) (sinkadmin.SinksResponse, error)
	// Completeness says how complete the lakes are for a queue, or for all queues if queue is "".
	Completeness(ctx context.Context, queue string) ([]sinkstate.Completeness, error)
	// Start returns the time from which a sink mirrors a queue. The result found is false until the
	// sink has chosen that time.
	Start(ctx context.Context, sink, queue string) (at record.Micros, found bool, err error)
	// Partitions returns all partitions of a queue, or none if there is no such queue.
	Partitions(ctx context.Context, queue string) ([]Partition, error)
	// FirstWrites returns the timestamp of offset 0 in each partition of a queue, even if retention
	// has removed that record.
	FirstWrites(ctx context.Context, queue string) (map[string]record.Micros, error)
	// RemovedBefore returns the timestamp below which retention has removed the records of a queue,
	// or 0. The partitions of these records may be removed too, and may have been created again.
	RemovedBefore(ctx context.Context, queue string) (record.Micros, error)
	// SafeTime returns the time up to which the broker has applied its log. Every record with that
	// timestamp or an earlier timestamp can be read.
	SafeTime(ctx context.Context) (record.Micros, error)
	// CreatedAt returns when the queue was created, on the clock that stamps records. A record with
	// an earlier timestamp belongs to a deleted queue of the same name. If the queue does not
	// exist, the result is the largest timestamp, so that every record counts as deleted.
	CreatedAt(ctx context.Context, queue string) (record.Micros, error)
	// Fetch returns about maxBytes bytes of records, and at least one record, starting at offset.
	// It also returns the partition's bounds: the log has the offsets low <= offset < high. A
	// partition that does not exist is treated as empty. If the record at offset was given up, low
	// is the next offset that was not. The records may also pass over given-up offsets.
	Fetch(ctx context.Context, queue, partition string, offset, maxBytes int64) (rows []Row, low, high int64, err error)
}

// Pointer describes the last window that a sink has committed (docs/reference/formats.md section
// 8).
type Pointer = sinkapi.Pointer

// Partition is a partition of the log. It has the offsets Low <= offset < High.
type Partition struct {
	Name      string
	Low, High int64
	LastWrite record.Micros
}

// never is later than every timestamp.
const never = record.Micros(math.MaxInt64)

// errLog wraps a failure to read the log during the check of an object, so that the failure is not
// reported as damage to the object.
var errLog = errors.New("read the broker's log")
