package upload

import (
	"context"

	"queen/stages"
)

// SidecarMemory is how many bytes a sidecar takes at most: the part that is being sent, the part
// that is being filled, and two chunks. The second chunk is needed because s3client.Upload briefly
// takes almost 11 MiB to read a first part of 5 MiB.
const SidecarMemory = 2*MinPart + 2*stages.ChunkBytes

// ManifestMemory is how many bytes the manifest needs while a window with several objects is
// uploaded.
const ManifestMemory = SidecarMemory

// Sidecar streams a metadata object, such as a manifest or a checkpoint, to the bucket. It uses at
// most SidecarMemory bytes. An object of up to 5 MiB is sent in one request. A longer object is
// sent in parts of 5 MiB, one part at a time. The object does not exist before Finish.
type Sidecar struct {
	out    *objectWriter
	chunks *stages.ChunkPool
	buf    *stages.Buffer // being filled; nil = none yet
	n      int            // bytes used in buf
}

// NewSidecar starts an object. It sends nothing.
func NewSidecar(o StageOptions, key, contentType string) *Sidecar {
	o.setDefaults()
	s := &Sidecar{chunks: o.Chunks}
	o.Hook = func(string) {}
	limits := objectLimits{partSize: MinPart, putLimit: MinPart, memory: SidecarMemory}
	s.out = newObjectWriter(o, limits, key, contentType, true, func(context.Context) error { return nil })
	return s
}

// Write copies data into chunks and passes on each chunk that is full.
func (s *Sidecar) Write(ctx context.Context, data []byte) error {
	for len(data) > 0 {
		if s.buf == nil {
			s.buf = s.chunks.Get()
		}
		n := copy(s.buf.Bytes()[s.n:], data)
		s.n += n
		data = data[n:]

		if s.n == stages.ChunkBytes {
			if err := s.flushChunk(ctx); err != nil {
				return err
			}
		}
	}
	return nil
}

// flushChunk passes on the chunk that is being filled.
func (s *Sidecar) flushChunk(ctx context.Context) error {
	if s.buf == nil {
		return nil
	}
	c := stages.Chunk{Buffer: s.buf, Data: s.buf.Bytes()[:s.n:s.n]}
	s.buf = nil
	s.n = 0
	return s.out.write(ctx, c)
}

// Finish sends the rest. When it returns nil, the object is stored.
func (s *Sidecar) Finish(ctx context.Context) error {
	if err := s.flushChunk(ctx); err != nil {
		return err
	}
	_, err := s.out.finish(ctx)
	return err
}

// Abort discards the object if it is not finished, and releases everything held for it.
func (s *Sidecar) Abort() {
	stages.Chunk{Buffer: s.buf}.Release()
	s.buf = nil
	s.out.abort()
}
