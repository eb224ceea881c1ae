package lake

import (
	"context"
	"errors"
	"math"

	"queen/stages/record"
	"queen/stages/sinkapi"
)

// Log is the broker's log as an audit reads it. Package cli/client implements Log over HTTP.
type Log interface {
	// Queues returns the names of all queues.
	Queues(ctx context.Context) ([]string, error)
	// Pointer returns the commit pointer that a sink has for a queue, or nil.
	Pointer(ctx context.Context, sink, queue string) (*Pointer, error)
	// Sinks returns the registered sinks. An older broker has none.
	Sinks(ctx context.Context) (sinkapi.SinksResponse, error)
	// Start returns from when a sink mirrors a queue; found is false until the sink has decided it.
	Start(ctx context.Context, sink, queue string) (at record.Micros, found bool, err error)
	// Partitions returns all partitions of a queue, or none if there is no such queue.
	Partitions(ctx context.Context, queue string) ([]Partition, error)
	// FirstWrites returns the timestamp of offset 0 in each partition of a queue, even if retention
	// has removed that record.
	FirstWrites(ctx context.Context, queue string) (map[string]record.Micros, error)
	// SafeTime returns up to when the broker has applied its log: records timestamped at or before
	// it can be read.
	SafeTime(ctx context.Context) (record.Micros, error)
	// CreatedAt returns when the queue was created, on the clock of the timestamps: earlier
	// timestamps belong to a deleted queue of that name. If there is no such queue, all do, and
	// the result is the largest timestamp.
	CreatedAt(ctx context.Context, queue string) (record.Micros, error)
	// Fetch returns records from offset on, about maxBytes bytes of them and at least one, and the
	// bounds of what the log has: low <= offset < high can be read. A partition that does not exist
	// is empty.
	Fetch(ctx context.Context, queue, partition string, offset, maxBytes int64) (rows []Row, low, high int64, err error)
}

// Pointer describes the last window that a sink has committed (docs/reference/formats.md section
// 8).
type Pointer struct {
	K        uint64
	End      record.Micros
	Manifest string // object key
}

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
