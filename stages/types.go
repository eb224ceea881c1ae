package stages

import (
	"context"
	"errors"
	"fmt"
	"time"

	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/stages/typed"
)

// AppendSize is all that the window stage needs to know about an append (the records that one push
// put into one partition).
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
	Flush    Reason = "flush" // `queen sink flush` or a delete is waiting for the window
	Loss     Reason = "loss"  // the window is empty: it only lists lost records, or new columns
	Redo     Reason = "redo"  // the window is repeated after a failure, and its stored intent fixes the end
)

// Window is the K-th time range of a queue: the records with Start <= ts < End. K counts from 1.
type Window struct {
	K     uint64
	Start record.Micros // the End of window K-1, or where the queue starts
	// KeyStart is the start time that appears in object keys and in the manifest. It equals Start,
	// unless the window begins with whole hours or days without records. With hourly windows, a
	// Start of 09:40 and a first record at 12:10 give a KeyStart of 12:00. If Start is
	// record.Beginning, KeyStart is derived from the first record too.
	KeyStart record.Micros
	End      record.Micros
	Weight   int64 // size in bytes, counted while the window filled; 0 if Reason is Redo
	Appends  int64 // number of appends, counted while the window filled; 0 if Reason is Redo
	Reason   Reason
}

// IsBacklog reports whether more windows are likely to follow at once.
func (w Window) IsBacklog() bool {
	return w.Reason == Size || w.Reason == Boundary || w.Reason == Pressure
}

// Batch is what the source passes to the window stage: appends in timestamp order, and a watermark.
// An empty batch with a higher watermark advances time.
type Batch struct {
	Appends   []AppendSize
	Watermark record.Micros // every append with an earlier timestamp has been passed on
}

// Job is a window to be written to the bucket.
type Job struct {
	Queue   sinkapi.QueueInfo
	Intent  sinkapi.Intent
	Redo    bool           // an earlier pipeline run wrote the intent
	Backlog bool           // more windows are likely to follow at once, so throughput matters most
	Listing record.Listing // empty when Finished is set; its Partitions are sorted by name
	// Sorted is Listing.Appends in object order: bytewise by partition name, then by timestamp.
	// The encode stage modifies the slice.
	Sorted   []record.Append
	Finished *Uploaded // set if an earlier attempt uploaded everything, so only the commit remains
	// Confirmed is nil unless the job is encoded ahead. Such a job is encoded, and may send its
	// parts, during the upload of the previous window, before the job's own intent is written. The
	// channel is closed once this node has applied that intent and has found that Listing is still
	// correct.
	Confirmed chan struct{}

	sealed *listingSize // nil until Seal
}

// ErrAltered means that a step of the pipeline removed, added or reordered a part of a window. The
// window is not committed, and the next run writes it again.
var ErrAltered = errors.New("a step of the pipeline altered the window")

type listingSize struct {
	appends, lostRanges int
	records             int64
}

func sizeOfListing(l *record.Listing) listingSize {
	return listingSize{appends: len(l.Appends), lostRanges: len(l.Lost), records: l.Records}
}

// Seal records the size of Listing for CheckComplete. The intent stage seals each job that it emits.
func (j *Job) Seal() { j.sealed = new(sizeOfListing(&j.Listing)) }

// CheckComplete returns an error that wraps ErrAltered if the size of Listing changed after Seal, or
// if Sorted and Listing differ in their number of appends. The encode stage calls it first.
func (j *Job) CheckComplete() error {
	size := sizeOfListing(&j.Listing)
	if j.sealed != nil && size != *j.sealed {
		return fmt.Errorf("%w: its listing changed from %+v to %+v", ErrAltered, *j.sealed, size)
	}
	if len(j.Sorted) != size.appends {
		return fmt.Errorf("%w, or the sort stage is missing: Job.Sorted contains %d of %d appends",
			ErrAltered, len(j.Sorted), size.appends)
	}
	return nil
}

// WaitConfirmed returns nil once the job's objects may appear in the bucket. If the job cannot be
// confirmed, the pipeline fails, and WaitConfirmed returns context.Cause(ctx).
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

// Object identifies a data object of a window that is written as one object for each partition.
type Object struct {
	Partition   string
	First, Last int64 // lowest and highest offset in the object
}

// Chunk is a piece of an encoded object. Chunks arrive in order, one object after the other. The
// receiver owns a chunk, and calls Release when nothing reads Data any more.
type Chunk struct {
	Job *Job
	// Object is nil if the window consists of a single object or no object. A window without an
	// object is one chunk that has EndOfJob set and no Data.
	Object      *Object
	Data        []byte
	Buffer      *Buffer // backs Data; nil if there is nothing to release
	EndOfObject bool    // the last chunk of its object, and another object follows; Stats is set
	EndOfJob    bool    // the last chunk of the job, and of its object; Stats is set
	Stats       Stats   // describes the whole object
	// Number counts the chunks of a job from 1, and Size is the length of Data as it was encoded. The
	// upload stage uses both to detect a missing, reordered or resized chunk, unless Number is 0.
	Number, Size int
}

// ChunkBytes is the size of a chunk in bytes. Only the last chunk of an object may be shorter.
const ChunkBytes = 1 << 20

// Stats describes the records of one object.
type Stats struct {
	Records      int64
	Partitions   int           // distinct names
	MinTS, MaxTS record.Micros // meaningless when Records is 0
	// Mismatches counts, for each typed column, the values that became NULL because they had another
	// type. It is nil if the format has checked no typed columns.
	Mismatches []int64
	// Findings contains one element for each typed column, or is nil.
	Findings []typed.Findings
	// Columns describes the values of each typed column. It is nil if the format has written none.
	Columns []typed.ColumnStats
}

// Uploaded is a window whose objects and manifest are in the bucket.
type Uploaded struct {
	Job      *Job
	Manifest string // object key
	Records  int64
	Bytes    int64         // stored, after compression
	MinTS    record.Micros // timestamp of the oldest record, or 0 if there is none
	Lost     LossSummary
	// Mismatches contains one count for each of the intent's columns, as in Stats.
	Mismatches []int64
	// Findings is as in Stats. It is nil if there are none, or if Job.Finished is set, because a
	// manifest lacks them.
	Findings []typed.Findings
}

// maxLossExamples is how many ranges a LossSummary keeps.
const maxLossExamples = 10

// LossSummary sums up the ranges of records that were removed before the sink could mirror them. A
// window can contain a million such ranges.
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

// Now returns the wall clock. The sink uses this clock for informational times (committedAt,
// sinceMs, checkedAt) and for the deadline of a sink lease. Window bounds come from the log's
// clock.
type Now func() time.Time
