package codec

import (
	"fmt"
	"io"

	"github.com/klauspost/compress/zstd"
)

// Options of the zstd encoder that shape bytes. Jobs of four windows are compressed in parallel
// inside one frame; the concurrency must be a constant of at least 2, because with 1 the library
// silently falls back to another stream.
const (
	zstdLevel       = zstd.SpeedDefault // level 3
	zstdConcurrency = 2
	zstdWindow      = 512 << 10
	zstdID          = "klauspost/compress " + libVersion + " zstd default w512k jobs"
)

// zstdMemory is what an encoder holds: three of the library's encoders (7 MiB), five jobs' input
// (10 MiB), and four jobs' output (10 MiB when nothing can be saved).
const zstdMemory = 28 << 20

// zstdJob is the input of a job: four windows, as the library has it.
const zstdJob = 4 * zstdWindow

type zstdCodec struct {
	spare *encoderPool
	pace  *CPULimiter // nil = none
}

var _ Codec = zstdCodec{}

func (zstdCodec) Name() string        { return "zstd" }
func (zstdCodec) Suffix() string      { return ".zst" }
func (zstdCodec) ContentType() string { return "application/zstd" }
func (zstdCodec) Level() int          { return 3 }
func (zstdCodec) Encoder() string     { return zstdID }
func (zstdCodec) Memory() int64       { return zstdMemory }

// Writer makes one frame.
func (c zstdCodec) Writer(w io.Writer) (Writer, error) {
	if c.pace == nil {
		return c.frame(w)
	}
	return c.pace.writer(w, zstdJob, c.frame)
}

func (c zstdCodec) frame(w io.Writer) (Writer, error) {
	return c.spare.writer(w, func(w io.Writer) (compressor, error) {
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
