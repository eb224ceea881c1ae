// Package upload is the pipeline stage that writes a window to a bucket: first its data objects,
// then its manifest. It also defines the object keys and the manifest format
// (docs/reference/formats.md 7).
//
// Requests are sent through package s3client. An uploaded window is not committed until package
// commit has advanced the commit pointer.
package upload

import (
	"context"
	"fmt"

	"queen/stages"
	"queen/upload/s3client"
)

// The crash points of this package (contract S15).
const (
	// PointMidUpload is between two parts, or between a single PUT and the manifest.
	PointMidUpload   = "mid_upload"
	PointAfterUpload = "after_upload" // after the manifest
)

// StageOptions configures a Stage.
type StageOptions struct {
	Client       *s3client.Client
	Sink, Tenant string
	// Threshold is the size in bytes up to which an object is held in memory and sent in one PUT;
	// MaxSinglePut caps it at one and a half parts.
	Threshold int64
	// KeepThreshold applies Threshold during a backlog too, because the user has chosen it.
	KeepThreshold bool
	// PartSize is the size in bytes of every part but the last, a whole number of chunks from
	// MinPart to MaxPart; 0 = MaxPart. It decides how much the stage holds (Memory).
	// During a backlog, the same memory is divided into parts of MinPart.
	PartSize int64
	// Chunks provides the buffers for manifests. If nil, the stage uses its own pool.
	Chunks *stages.ChunkPool
	// Describe returns the extension and the media type of a format. They come from the registry,
	// which this package does not know.
	Describe func(format, compression string) (ext, contentType string, err error)
	// Hook is called at each crash point; nil does nothing.
	Hook func(point string)
}

// Stage uploads one window at a time: its objects while they are still being encoded (window.go),
// then its manifest. Chunks arrive in order, and the result is emitted after the one marked
// EndOfJob.
//
// Invariants:
//   - Nothing of a job is sent before it is confirmed (stages.Job.WaitConfirmed).
//   - A redo looks for a finished upload once more right before its first request, because the old
//     owner's may have completed in the meantime; if it is there, nothing is sent and its manifest
//     is committed.
//   - The manifest exists only after the store has confirmed all objects completely, and has the
//     hashes of the bytes that were sent. (Parts of a long manifest are sent earlier; they are not
//     visible until the upload is completed, which is done last.)
//   - Nothing is deleted. The stage aborts only its own failed uploads.
//   - For a window with one object the stage holds at most Memory; with several, ManifestMemory
//     more, however many there are.
//   - Between windows, after a window that failed, and after Close it holds no chunk.
//
// Close must be called when the pipeline has ended: a pipeline that is cancelled calls neither Do
// nor Drain again.
type Stage struct {
	opts             StageOptions
	window           *windowUpload
	lastWasMultipart bool // predicts whether the next object will be multipart
}

var _ stages.Stage[stages.Chunk, *stages.Uploaded] = (*Stage)(nil)

func (o *StageOptions) setDefaults() {
	if o.Hook == nil {
		o.Hook = func(string) {}
	}
	if o.PartSize == 0 {
		o.PartSize = MaxPart
	}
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
// One connection to a distant store is slower than the encoder, so a backlog is sent in the
// smallest parts, which puts the most requests in flight. A window with several objects keeps the
// threshold: its PUTs are sent in parallel, but its multipart uploads one after the other.
func (o *StageOptions) limits(backlog, singleObject bool) objectLimits {
	l := objectLimits{
		partSize: o.PartSize,
		putLimit: MaxSinglePut(o.PartSize, o.Threshold),
		memory:   Memory(o.PartSize),
	}
	if backlog {
		l.partSize = MinPart
		if singleObject && !o.KeepThreshold {
			l.putLimit = min(l.putLimit, MinPart)
		}
	}
	return l
}

// NewStage returns an upload stage. Invalid options fail its first window.
func NewStage(o StageOptions) *Stage {
	o.setDefaults()
	return &Stage{opts: o}
}

// Do consumes one chunk. ctx must be the pipeline's context for all chunks of a window.
func (s *Stage) Do(ctx context.Context, in stages.Chunk, emit func(*stages.Uploaded) error) error {
	if done := in.Job.Finished; done != nil {
		in.Release()
		up := *done
		up.Job = in.Job
		return emit(&up)
	}
	if err := in.Job.WaitConfirmed(ctx); err != nil {
		in.Release()
		return err
	}
	if s.window == nil {
		cur, err := s.startWindow(ctx, in.Job)
		if err != nil {
			in.Release()
			return fmt.Errorf("upload queue %q: %w", in.Job.Queue.Name, err)
		}
		s.window = cur
	}
	if s.window.job != in.Job {
		in.Release()
		return fmt.Errorf("upload: got a chunk of window %d while uploading window %d",
			in.Job.Intent.K, s.window.job.Intent.K)
	}
	if err := s.window.handleChunk(ctx, in); err != nil {
		s.window.abort()
		s.window = nil
		return fmt.Errorf("upload window %d of queue %q: %w", in.Job.Intent.K, in.Job.Queue.Name, err)
	}
	if !in.EndOfJob {
		return nil
	}
	up := s.window.result
	s.window = nil
	return emit(up)
}

// Drain emits nothing. If a window is unfinished, it aborts it and returns an error.
func (s *Stage) Drain(ctx context.Context, _ func(*stages.Uploaded) error) error {
	if s.window == nil {
		return nil
	}
	k := s.window.job.Intent.K
	s.Close(ctx)
	return fmt.Errorf("upload: input ended before the last chunk of window %d", k)
}

// Close aborts the window in progress, if any, and waits for the stage's goroutines. This may take
// a few seconds, and the context does not shorten the wait. Close is safe to call twice.
func (s *Stage) Close(context.Context) {
	if s.window != nil {
		s.window.abort()
		s.window = nil
	}
}
