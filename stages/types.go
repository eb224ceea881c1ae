package stages

import (
	"context"
	"time"

	"queen/stages/record"
	"queen/stages/sinkapi"
)

// AppendSize is all that the window stage needs to know about an append.
type AppendSize struct {
	TS     record.Micros
	Weight int64
}

// Reason identifies the rule that closed a window.
type Reason string

// The closing rules, in the order in which they are tried.
const (
	Size     Reason = "size"
	Boundary Reason = "boundary"
	Age      Reason = "age"
	Pressure Reason = "pressure"
	Drain    Reason = "drain"
	Flush    Reason = "flush" // a delete of the queue is waiting for the window
	Loss     Reason = "loss"  // the window is empty, and only lists lost records
	Redo     Reason = "redo"  // an existing intent fixes the end
)

// Window is the K-th time range of a queue: the records with Start <= ts < End.
type Window struct {
	K     uint64
	Start record.Micros // position of the queue when the window was cut: tEnd of k-1, or where the queue starts
	// KeyStart is the tStart in keys and the manifest: Start, the last boundary skipped while the
	// window was empty, or the first timestamp rounded down to a boundary.
	KeyStart record.Micros
	End      record.Micros
	Weight   int64 // bytes, as seen while it filled; 0 in a redo
	Appends  int64 // as seen while it filled; 0 in a redo
	Reason   Reason
}

// Batch is what the source passes to the window stage: appends in timestamp order, and a watermark.
// An empty batch with a higher watermark advances time.
type Batch struct {
	Appends   []AppendSize
	Watermark record.Micros // safe time minus guard: everything below it has been passed on
}

// Job is a window to be written to the bucket.
type Job struct {
	Queue   sinkapi.QueueInfo
	Intent  sinkapi.Intent
	Redo    bool           // the intent was found, not written, by this run
	Backlog bool           // more windows are likely to follow at once, so throughput matters most
	Listing record.Listing // empty when Finished is set; its Partitions are sorted by name
	// Sorted is Listing.Appends in object order: bytewise by partition name, then by timestamp.
	// Encoding modifies it.
	Sorted   []record.Append
	Finished *Uploaded // set if an earlier attempt uploaded everything, so only the commit remains
	// Confirmed is nil if Listing was made after this node had applied Intent. Otherwise the job is
	// encoded ahead, while the previous window is uploaded. The channel is then closed once the
	// intent is applied and its listing has turned out to be the same.
	Confirmed chan struct{}
}

// WaitConfirmed returns nil once the job may be sent to the bucket. If it never may, its pipeline
// fails, and the result is the cause of ctx.
func (j *Job) WaitConfirmed(ctx context.Context) error {
	if j.Confirmed == nil {
		return nil
	}
	select {
	case <-j.Confirmed:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// Object names one of the data objects of a window whose layout makes several.
type Object struct {
	Partition   string
	First, Last int64 // lowest and highest offset in it
}

// Chunk is a piece of the encoded objects of a job, in order: all chunks of one object, then those
// of the next. It belongs to its receiver, which releases it once nothing reads Data any more.
type Chunk struct {
	Job *Job
	// Object is nil if the window has a single object, or has none (EndOfJob without Data).
	Object      *Object
	Data        []byte
	Buffer      *Buffer // backs Data; nil if there is nothing to release
	EndOfObject bool    // the last chunk of its object, and another object follows; Stats is set
	EndOfJob    bool    // the last chunk of the job, and of its object; Stats is set
	Stats       Stats   // of the object
}

// ChunkBytes is the size in bytes of every chunk of an object but its last, which may be shorter.
const ChunkBytes = 1 << 20

// Stats is what an encoder counted while it wrote.
type Stats struct {
	Records      int64
	Partitions   int           // distinct names
	MinTS, MaxTS record.Micros // meaningless when Records is 0
}

// Uploaded is a window whose objects and manifest are in the bucket.
type Uploaded struct {
	Job      *Job
	Manifest string // object key
	Records  int64
	Bytes    int64 // stored, after compression
	Lost     LossSummary
}

// maxLossExamples is how many ranges a LossSummary keeps.
const maxLossExamples = 10

// LossSummary sums up the lost ranges of a window, of which there can be a million.
type LossSummary struct {
	Records  int64
	Ranges   int
	Examples []record.Range // the first ten
}

// Add counts a range.
func (s *LossSummary) Add(r record.Range) {
	s.Records += r.To - r.From + 1
	s.Ranges++
	if len(s.Examples) < maxLossExamples {
		s.Examples = append(s.Examples, r)
	}
}

// SummarizeLosses returns the summary of ranges.
func SummarizeLosses(ranges []record.Range) (s LossSummary) {
	for _, r := range ranges {
		s.Add(r)
	}
	return s
}

// Now returns the wall clock. The sink uses it for informational times (committedAt, sinceMs,
// checkedAt) and, through the monotonic reading, for its lease deadline; never for window bounds.
type Now func() time.Time
