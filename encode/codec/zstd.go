package codec

import (
	"fmt"
	"io"

	"github.com/klauspost/compress/zstd"
)

// These options affect the output. Jobs of four zstd windows are compressed in parallel within one
// frame. The concurrency must be a constant of at least 2, because with 1 the library silently
// switches to a mode that writes different bytes.
const (
	zstdLevel       = zstd.SpeedDefault // level 3
	zstdConcurrency = 2
	zstdWindow      = 512 << 10
	zstdID          = "klauspost/compress " + libVersion + " zstd default w512k jobs"
)

// zstdMemory is the peak size of an encoder: three block encoders (7 MiB), the input of five jobs
// (10 MiB), and the output of four (10 MiB for incompressible data).
const zstdMemory = 28 << 20

// zstdJobBytes is the input size of a job, which the library fixes at four windows.
const zstdJobBytes = 4 * zstdWindow

type zstdCodec struct {
	pool    *encoderPool
	limiter *CPULimiter // may be nil
}

var _ Codec = zstdCodec{}

func (zstdCodec) Name() string        { return "zstd" }
func (zstdCodec) Suffix() string      { return ".zst" }
func (zstdCodec) ContentType() string { return "application/zstd" }
func (zstdCodec) Level() int          { return 3 }
func (zstdCodec) Encoder() string     { return zstdID }
func (zstdCodec) Memory() int64       { return zstdMemory }

// Writer starts a zstd frame.
func (c zstdCodec) Writer(w io.Writer) (Writer, error) {
	if c.limiter == nil {
		return c.newFrame(w)
	}
	return c.limiter.writer(w, zstdJobBytes, c.newFrame)
}

func (c zstdCodec) newFrame(w io.Writer) (Writer, error) {
	return c.pool.writer(w, func(w io.Writer) (compressor, error) {
		e, err := zstd.NewWriter(w,
			zstd.WithEncoderLevel(zstdLevel),
			zstd.WithEncoderConcurrency(zstdConcurrency),
			zstd.WithConcurrentBlocks(true),
			zstd.WithWindowSize(zstdWindow),
			zstd.WithEncoderCRC(true),
			zstd.WithZeroFrames(true), // an object without a record is an empty frame, not an empty file
		)
		if err != nil {
			return nil, fmt.Errorf("zstd encoder: %w", err)
		}
		return e, nil
	})
}
