package encode

import (
	"context"
	"fmt"

	"queen/stages"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// ReadFunc reads the records of the given appends, which belong to list, as sinkapi.Log.Bodies
// does.
type ReadFunc func(
	ctx context.Context, list *record.Listing, appends []record.Append, into func(i int, body record.Body) error,
) error

// EncoderError reports that a window's intent specifies an encoder that this binary does not
// include. Using another encoder would write different bytes under the same key. So the holder of
// the sink lease must first rewrite the intent.
type EncoderError struct {
	K          uint64
	Want, Have string // encoder ids of the intent and of this binary
}

func (e *EncoderError) Error() string {
	return fmt.Sprintf("window %d: the intent requires encoder %q, but this version has %q", e.K, e.Want, e.Have)
}

// Stage encodes one job (a window) at a time, and emits the job's objects in order (layout.go), in
// chunks of stages.ChunkBytes. The format and the layout come from the window's intent and never
// from a setting. So a second attempt writes the same bytes, even if the settings have changed.
// Besides the encoder and the read-ahead buffers, a Stage holds only the chunk that is being filled
// or emitted.
//
// The chunks of a job are emitted in order. The last chunk of an object carries Stats and either
// EndOfObject or EndOfJob set, and may be short or empty. For a job that is already uploaded, Stage
// emits a single empty chunk with EndOfJob. emit may be called from the encoder's goroutine, but
// never concurrently or after Do returns.
type Stage struct {
	formats Registry
	read    ReadFunc
	workers func(*stages.Job) int
	chunks  *stages.ChunkPool
	tenant  record.TenantID
}

var _ stages.Stage[*stages.Job, stages.Chunk] = (*Stage)(nil)

// New returns the stage for the queues of a tenant. The stage calls workers before each object, to
// get the value of Rows.Workers. It takes its buffers from the pool chunks. The emit function of Do
// owns each chunk that it receives, even if emit returns an error.
func New(
	formats Registry, read ReadFunc, workers func(*stages.Job) int, chunks *stages.ChunkPool, tenant record.TenantID,
) *Stage {
	return &Stage{formats: formats, read: read, workers: workers, chunks: chunks, tenant: tenant}
}

// Describe returns the file extension and the media type of a format, for upload.StageOptions.
func (r Registry) Describe(format, compression string) (ext, contentType string, err error) {
	f, err := r.Lookup(format, compression, 0)
	if err != nil {
		return "", "", err
	}
	return f.Ext(), f.ContentType(), nil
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

// Drain emits nothing, because Do completes every object.
func (s *Stage) Drain(context.Context, func(stages.Chunk) error) error { return nil }

// chunker splits an encoder's output into chunks of stages.ChunkBytes. Each chunk owns its buffer
// until the receiver releases it.
type chunker struct {
	job    *stages.Job
	emit   func(stages.Chunk) error
	chunks *stages.ChunkPool
	object *stages.Object // the object that is being written
	buf    *stages.Buffer // the buffer that is being filled, or nil
	n      int            // bytes in buf
	taken  int            // chunks of the job so far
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
	c.taken++
	out := stages.Chunk{Job: c.job, Object: c.object, Buffer: c.buf, Number: c.taken, Size: c.n}
	if c.buf != nil {
		out.Data = c.buf.Bytes()[:c.n:c.n]
	}
	c.buf = nil
	c.n = 0
	return out
}

// release frees the buffer that has not been emitted, if any.
func (c *chunker) release() { c.take().Release() }
