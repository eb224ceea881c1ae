package upload

import (
	"cmp"
	"context"
	"fmt"

	"queen/stages"
	"queen/upload/s3client"
)

// SendStage sends the data objects of one window at a time, while they are still being encoded.
// After the chunk that is marked EndOfJob, it emits the window as Pending without waiting for the
// last requests. The step Finish must follow, which completes the window and writes its manifest.
//
// On a distant store, a window spends most of its time waiting: for the creation of its upload, for
// the parts, for the completion and for the manifest. Because the two steps run in separate
// goroutines, window 8 sends its parts while window 7 is finished and committed. Window 8 has no
// intent yet, but no reader can see an upload that is not completed.
//
// Invariants, of the stage together with Finish:
//   - No object of a job is visible before the job's intent is recorded (stages.Job.WaitConfirmed).
//     Only the parts of a multipart upload are sent earlier.
//   - A redo (another attempt at a window) looks for the window's manifest right before its first
//     request, because the previous holder of the sink lease may have finished the upload in the
//     meantime. If the manifest exists, nothing is sent and that manifest is committed.
//   - The manifest exists only after the store has confirmed all data objects. The manifest lists
//     the hashes of the bytes that were sent. The parts of a long manifest are sent earlier, but
//     stay invisible until the manifest's upload is completed.
//   - Nothing is deleted. The stage aborts only its own failed uploads.
//   - For a window with one object, the stage holds at most Memory bytes. A window with several
//     objects needs ManifestMemory bytes more, no matter how many objects there are. Each of two
//     overlapping windows takes its own memory.
//   - An error of a job is returned only once that job is confirmed. The previous window is
//     committed by then, so the error cannot cancel it.
//   - Between windows, after a window that failed, and after Close the stage holds no chunk.
//
// Close must be called when the pipeline has ended: a pipeline that is cancelled calls neither Do
// nor Drain again.
type SendStage struct {
	opts             StageOptions
	window           *windowUpload
	lastWasMultipart bool // predicts whether the next object will be multipart
}

var _ stages.Stage[stages.Chunk, Pending] = (*SendStage)(nil)

// NewSendStage returns the stage. Invalid options fail its first window.
func NewSendStage(o StageOptions) *SendStage {
	o.setDefaults()
	return &SendStage{opts: o}
}

// Do consumes one chunk. ctx must end with the pipeline, and not before: requests that Do has
// started continue after it has returned.
func (s *SendStage) Do(ctx context.Context, in stages.Chunk, emit func(Pending) error) error {
	if in.Job.Finished != nil {
		in.Release()
		return emit(Pending{job: in.Job})
	}
	if s.window != nil && s.window.job != in.Job {
		// The unfinished window will never be committed, so do not wait until this job is confirmed.
		in.Release()
		return fmt.Errorf("upload: got a chunk of window %d while uploading window %d: %w",
			in.Job.Intent.K, s.window.job.Intent.K, stages.ErrAltered)
	}

	if err := s.consume(s3client.WithEarly(ctx, in.Job.Confirmed), in); err != nil {
		return cmp.Or(in.Job.WaitConfirmed(ctx), err)
	}
	if !in.EndOfJob {
		return nil
	}
	pending := Pending{job: in.Job, window: s.window}
	s.window = nil
	return emit(pending)
}

// consume passes a chunk to its window, which it starts if necessary.
func (s *SendStage) consume(ctx context.Context, in stages.Chunk) error {
	if s.window == nil {
		cur, err := s.startWindow(ctx, in.Job)
		if err != nil {
			in.Release()
			return fmt.Errorf("upload queue %q: %w", in.Job.Queue.Name, err)
		}
		s.window = cur
	}

	if err := s.window.handleChunk(ctx, in); err != nil {
		s.Close()
		return windowError(in.Job, err)
	}
	return nil
}

// Drain emits nothing. If a window lacks chunks, Drain aborts the window and returns an error.
func (s *SendStage) Drain(context.Context, func(Pending) error) error {
	if s.window == nil {
		return nil
	}
	k := s.window.job.Intent.K
	s.Close()
	return fmt.Errorf("upload: input ended before the last chunk of window %d", k)
}

// Close aborts the window whose chunks are arriving, if any, and waits for its requests. Close must
// be called when the pipeline has ended, and is safe to call twice.
func (s *SendStage) Close() {
	if s.window != nil {
		s.window.abort()
		s.window = nil
	}
}

// Pending is a window whose chunks have all arrived, but whose last object and manifest are not in
// the bucket yet. Its owner must pass it to Finish, or call Release.
type Pending struct {
	job    *stages.Job
	window *windowUpload // nil if job.Finished is set
}

// Job returns the window's job.
func (p Pending) Job() *stages.Job { return p.job }

// Release aborts the window, and waits for its requests. The abort may take a few seconds.
func (p Pending) Release() {
	if p.window != nil {
		p.window.abort()
	}
}

// Finish is the step for stages.Map that follows a SendStage. It waits until the window's job is
// confirmed, completes the last object, and sends the manifest. If any of that fails, or if ctx
// ends, Finish aborts the window and returns the error.
func Finish(ctx context.Context, p Pending) (*stages.Uploaded, error) {
	if p.job.Finished != nil {
		up := *p.job.Finished
		up.Job = p.job
		return &up, nil
	}

	err := stages.CatchPanic(func() error { return p.window.ignoreAlreadyUploaded(p.window.finish(ctx)) })
	if err != nil {
		p.Release()
		return nil, windowError(p.job, err)
	}
	return p.window.uploaded(), nil
}

func windowError(job *stages.Job, err error) error {
	return fmt.Errorf("upload window %d of queue %q: %w", job.Intent.K, job.Queue.Name, err)
}
