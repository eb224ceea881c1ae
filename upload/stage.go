// Package upload is the pipeline stage that writes a window to a bucket. A window is the records of
// one queue in one span of time. The stage receives the window from the encoder as chunks of 1 MiB,
// writes the chunks to one or more data objects, and then writes the manifest: a JSON object that
// lists each data object with its size and SHA-256.
//
// A bucket supports no transactions, and a process can stop between any two requests. Two rules
// make an upload safe to repeat:
//
//   - Keys depend only on the window and its intent, which is recorded before any object exists. A
//     second attempt therefore overwrites the objects of the first attempt and adds no duplicates.
//   - The manifest is written last. If the manifest exists, every data object is complete, and the
//     next attempt sends nothing.
//
// An object can be much larger than the memory of the stage. A small object is sent in one PUT,
// and a large object in parts while the rest is still being encoded. With three parts of 16 MiB
// in memory, a window holds at most 49 MiB (Memory).
//
// During a backlog, window 8 may send parts while window 7 is still completed and committed. These early
// parts must not harm window 7. So window 8 reports an error only after its own intent, and until then
// its parts may use only half of the connections. None is sent while the store throttles, or while a slow
// link limits the uploads in flight. Each window may use a quarter of the connections, so that requests
// that hang do not stall other queues.
//
// Requests are sent through package s3client. An uploaded window is not committed until package
// commit has advanced the commit pointer. This package also defines the object keys and the format
// of the manifest (docs/reference/formats.md, section 7).
package upload

import (
	"fmt"

	"queen/stages"
	"queen/stages/record"
	"queen/upload/s3client"
)

// The crash points of this package. A test stops the process at a crash point to check that the
// next process neither loses nor duplicates a record.
const (
	// PointMidUpload is between two parts, or between a single PUT and the manifest.
	PointMidUpload   = "mid_upload"
	PointAfterUpload = "after_upload" // after the manifest
)

// StageOptions configures a SendStage.
type StageOptions struct {
	Client *s3client.Client
	Sink   string
	Tenant record.TenantID
	// Threshold is the size in bytes up to which an object is held in memory and sent in one PUT;
	// MaxSinglePut caps it at one and a half parts.
	Threshold int64
	// KeepThreshold keeps Threshold unchanged during a backlog (see Job.Backlog), when the stage
	// would otherwise lower it to MinPart. Set KeepThreshold if the user has chosen Threshold.
	KeepThreshold bool
	// PartSize is the size in bytes of every part but the last. It must be a whole number of chunks
	// between MinPart and MaxPart, and 0 means MaxPart.
	PartSize int64
	// PartsInMemory is how many parts of PartSize a window may hold (see Memory). One part is being
	// filled while the others are sent. During a backlog, the same memory is divided into parts of
	// MinPart. Values below MinPartsInMemory count as MinPartsInMemory.
	PartsInMemory int
	// Chunks provides the buffers for manifests. If nil, the stage uses its own pool.
	Chunks *stages.ChunkPool
	// Describe returns the file extension and the media type of a format. The caller looks both up
	// in its registry of formats, which this package does not import.
	Describe func(format, compression string) (ext, contentType string, err error)
	// Hook is called at each crash point; nil does nothing.
	Hook func(point string)
}

func (o *StageOptions) setDefaults() {
	if o.Hook == nil {
		o.Hook = func(string) {}
	}
	if o.PartSize == 0 {
		o.PartSize = MaxPart
	}
	o.PartsInMemory = max(o.PartsInMemory, MinPartsInMemory)
	if o.Chunks == nil {
		o.Chunks = &stages.ChunkPool{}
	}
}

// Validate checks the part size.
func (o *StageOptions) Validate() error {
	if o.PartSize != 0 && (o.PartSize < MinPart || o.PartSize > MaxPart || o.PartSize%stages.ChunkBytes != 0) {
		return fmt.Errorf("upload: invalid part size %d: want a multiple of %d from %d to %d",
			o.PartSize, stages.ChunkBytes, MinPart, MaxPart)
	}
	return nil
}

// limits returns how the objects of a window are sent.
//
// One connection to a distant store is slower than the encoder. So a backlog is sent in the
// smallest parts, which puts the most requests in flight, and the limit for a single PUT is lowered
// to one part. A window with several objects keeps its limit, because single PUTs run in parallel,
// whereas multipart uploads run one after the other.
func (o *StageOptions) limits(job *stages.Job, singleObject bool) objectLimits {
	l := objectLimits{
		partSize: o.PartSize,
		putLimit: MaxSinglePut(o.PartSize, o.Threshold),
		memory:   Memory(o.PartSize, o.PartsInMemory),
	}
	if job.Backlog {
		l.partSize = MinPart
		if singleObject && !o.KeepThreshold {
			l.putLimit = min(l.putLimit, MinPart)
		}
	}
	return l
}
