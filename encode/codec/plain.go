package codec

import "io"

// plainCodec stores an object uncompressed.
type plainCodec struct{}

var _ Codec = plainCodec{}

func (plainCodec) Name() string        { return "none" }
func (plainCodec) Suffix() string      { return "" }
func (plainCodec) ContentType() string { return "" }
func (plainCodec) Level() int          { return 0 }
func (plainCodec) Encoder() string     { return "plain" }
func (plainCodec) Memory(int) int64    { return 0 }

func (plainCodec) Writer(w io.Writer, _ int) (Writer, error) {
	return &plainWriter{abortableWriter: abortableWriter{w: w}}, nil
}

// plainWriter is the Writer of plainCodec.
type plainWriter struct{ abortableWriter }

var _ Writer = (*plainWriter)(nil)

func (*plainWriter) Close() error { return nil }
func (t *plainWriter) Abort()     { t.aborted.Store(true) }
