package encode

import (
	"context"
	"fmt"

	"queen/stages"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// ReadFunc reads bodies of appends of a listing, as sinkapi.Log.Bodies does.
type ReadFunc func(
	ctx context.Context, list *record.Listing, appends []record.Append, into func(i int, body record.Body) error,
) error

// EncoderError reports that a window's intent specifies an encoder that this binary does not have,
// so this binary would write different bytes under the same key. The intent must first be rewritten
// with a fenced write (contract B1).
type EncoderError struct {
	K          uint64
	Want, Have string // encoder ids of the intent and of this binary
}

func (e *EncoderError) Error() string {
	return fmt.Sprintf("window %d: the intent requires encoder %q, but this version has %q", e.K, e.Want, e.Have)
}

// Stage encodes one job at a time and emits the job's objects in order (layout.go), in chunks of
// stages.ChunkBytes. The format and the layout come from the intent and never from a setting, so a
// redo writes the same bytes after the settings have changed. Besides the encoder and the
// read-ahead buffers, a Stage holds only the chunk that is being filled or emitted.
//
// The chunks of a job are emitted in order. The last chunk of an object has Stats and either
// EndOfObject or EndOfJob set, and may be short or empty. A job that is already uploaded becomes
// one such chunk without data. emit may be called from the encoder's goroutine, but never
// concurrently or after Do returns.
type Stage struct {
	formats Registry
	read    ReadFunc
	workers func(*stages.Job) int
	chunks  *stages.ChunkPool
	tenant  string
}

var _ stages.Stage[*stages.Job, stages.Chunk] = (*Stage)(nil)

// New returns the stage for the queues of a tenant. workers is called before each object and
// returns Rows.Workers. Chunk memory comes from chunks, and emit takes ownership of a chunk even if
// it fails.
func New(
	formats Registry, read ReadFunc, workers func(*stages.Job) int, chunks *stages.ChunkPool, tenant string,
) *Stage {
	return &Stage{formats: formats, read: read, workers: workers, chunks: chunks, tenant: tenant}
}

// Check returns the format that an intent specifies, or an *UnknownError or *EncoderError if this
// binary cannot write the window exactly as specified.
func (r Registry) Check(in sinkapi.Intent) (Format, error) {
	f, err := r.Lookup(in.Format, in.Compression, in.Level)
	if err != nil {
		return nil, err
	}
	if _, err := findLayout(in.Layout); err != nil {
		return nil, err
	}
	if f.Encoder() != in.Encoder || f.Level() != in.Level {
		return nil, &EncoderError{K: in.K, Want: in.Encoder, Have: f.Encoder()}
	}
	return f, nil
}

// Do encodes one job.
func (s *Stage) Do(ctx context.Context, job *stages.Job, emit func(stages.Chunk) error) error {
	if job.Finished != nil {
		return emit(stages.Chunk{Job: job, EndOfJob: true})
	}
	f, err := s.formats.Check(job.Intent)
	if err != nil {
		return fmt.Errorf("encode queue %q: %w", job.Queue.Name, err)
	}
	w := &chunker{job: job, emit: emit, chunks: s.chunks}
	defer w.release()
	if err := s.encodeObjects(ctx, f, w); err != nil {
		return fmt.Errorf("encode window %d of queue %q: %w", job.Intent.K, job.Queue.Name, err)
	}
	return nil
}

// Drain has nothing to emit: Do ends each object.
func (s *Stage) Drain(context.Context, func(stages.Chunk) error) error { return nil }

// chunker splits an encoder's output into chunks of stages.ChunkBytes. Each chunk owns its buffer
// until the receiver releases it.
type chunker struct {
	job    *stages.Job
	emit   func(stages.Chunk) error
	chunks *stages.ChunkPool
	object *stages.Object // being written
	buf    *stages.Buffer // being filled; nil = none yet
	n      int            // bytes in buf
}

func (c *chunker) Write(p []byte) (int, error) {
	n := len(p)
	for len(p) > 0 {
		if c.buf == nil {
			c.buf = c.chunks.Get()
		}
		m := copy(c.buf.Bytes()[c.n:], p)
		c.n += m
		p = p[m:]
		if c.n == stages.ChunkBytes {
			if err := c.emit(c.take()); err != nil {
				return n - len(p), err
			}
		}
	}
	return n, nil
}

// take detaches the current buffer and returns it as a chunk.
func (c *chunker) take() stages.Chunk {
	out := stages.Chunk{Job: c.job, Object: c.object, Buffer: c.buf}
	if c.buf != nil {
		out.Data = c.buf.Bytes()[:c.n:c.n]
	}
	c.buf = nil
	c.n = 0
	return out
}

// release frees the buffer that has not been emitted, if any.
func (c *chunker) release() { c.take().Release() }
