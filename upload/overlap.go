package upload

import (
	"cmp"
	"context"
	"fmt"

	"queen/stages"
	"queen/upload/s3client"
)

// SendStage is the first half of Stage. It consumes a window's chunks, and emits the window as
// Pending without waiting for the last requests. A FinishStage must follow.
//
// On a distant store, a window spends most of its time waiting: for the creation of its upload, for
// the parts, for the completion and for the manifest. With the two halves in separate goroutines,
// window 8 sends its parts while window 7 is finished and committed. Window 8 has no intent yet,
// but no reader can see an upload that is not completed.
//
// The invariants of Stage hold, except that each of the two windows takes its own Memory. An error
// of a job is returned only once that job is confirmed. The previous window is committed by then,
// so the error cannot cancel it.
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
// the bucket yet. Its owner must pass it to a FinishStage, or call Release.
type Pending struct {
	job    *stages.Job
	window *windowUpload // nil if job.Finished is set
}

// Release aborts the window, and waits for its requests. The abort may take a few seconds.
func (p Pending) Release() {
	if p.window != nil {
		p.window.abort()
	}
}

// FinishStage is the second half of Stage. It waits until a window's job is confirmed, completes
// the last object, and sends the manifest. If any of that fails, it aborts the window.
type FinishStage struct{}

var _ stages.Stage[Pending, *stages.Uploaded] = FinishStage{}

// Do finishes one window.
func (FinishStage) Do(ctx context.Context, p Pending, emit func(*stages.Uploaded) error) error {
	if p.job.Finished != nil {
		up := *p.job.Finished
		up.Job = p.job
		return emit(&up)
	}
	err := stages.CatchPanic(func() error { return p.window.ignoreAlreadyUploaded(p.window.finish(ctx)) })
	if err != nil {
		p.Release()
		return windowError(p.job, err)
	}
	return emit(p.window.result)
}

// Drain emits nothing.
func (FinishStage) Drain(context.Context, func(*stages.Uploaded) error) error { return nil }

func windowError(job *stages.Job, err error) error {
	return fmt.Errorf("upload window %d of queue %q: %w", job.Intent.K, job.Queue.Name, err)
}
