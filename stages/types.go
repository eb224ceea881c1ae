// Package stages has the runtime that joins stages into a pipeline, the memory budget, and the
// values that flow between the stages of the sink.
package stages

import (
	"time"

	"queen/internal/record"
	"queen/internal/sinkapi"
)

// AppendSize is what a filling window remembers of an append: 16 bytes, whatever the append holds.
type AppendSize struct {
	TS     record.Micros
	Weight int64
}

// Reason says which rule closed a window.
type Reason string

// The closing rules, in the order in which they are tried.
const (
	Size     Reason = "size"
	Boundary Reason = "boundary"
	Age      Reason = "age"
	Pressure Reason = "pressure"
	Drain    Reason = "drain"
	Redo     Reason = "redo" // the end was decided earlier: the intent says where
)

// Window is one cut: the records with Start <= ts < End.
type Window struct {
	K     uint64
	Start record.Micros // position of the queue when the window was cut: tEnd of k-1, or where the queue starts
	// tStart in keys and manifest: Start, or the last boundary stepped over, or the floored first
	// stamp
	KeyStart record.Micros
	End      record.Micros
	Weight   int64 // bytes, as seen while it filled; 0 in a redo
	Appends  int64 // as seen while it filled; 0 in a redo
	Reason   Reason
}

// Batch is what the source passes to the window stage: appends in stamp order, and the ceiling
// below which it has read everything. An empty batch with a higher ceiling is how time passes for a
// window.
type Batch struct {
	Appends   []AppendSize
	Watermark record.Micros // safe time minus guard: everything below it has been passed on
}

// Job is one window on its way to the bucket, from the moment its intent is applied here.
type Job struct {
	Queue   sinkapi.QueueInfo
	Intent  sinkapi.Intent
	Redo    bool           // the intent was found, not written, by this run
	Listing record.Listing // empty when Finished is set; its Parts are sorted by name
	// Listing.Appends in the order of the object: partition name bytes, then stamp; used up by
	// encoding
	Sorted   []record.Append
	Finished *Uploaded // an earlier life uploaded all of it: only the pointer has to move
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
	// which object it is of; nil = the only one of the window (or, with End and without Data, none:
	// the window holds nothing)
	Object      *Object
	Data        []byte
	Buffer      *Buffer // the memory of Data; nil = it need not be given back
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
	Lost     []record.Range
}

// Now returns the wall clock. The sink uses it for what people read (committedAt, sinceMs,
// checkedAt) and for its own lease deadline through the monotonic part; never for a window.
type Now func() time.Time
