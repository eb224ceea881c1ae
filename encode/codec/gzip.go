package codec

import (
	"fmt"
	"io"

	"github.com/klauspost/compress/gzip"
)

const (
	gzipLevel = 6
	gzipID    = "klauspost/compress " + libVersion + " gzip 6"
)

// gzipMemory is the size of an encoder's tables and window.
const gzipMemory = 5 << 18

type gzipCodec struct{ pool *encoderPool }

var _ Codec = gzipCodec{}

func (gzipCodec) Name() string        { return "gzip" }
func (gzipCodec) Suffix() string      { return ".gz" }
func (gzipCodec) ContentType() string { return "application/gzip" }
func (gzipCodec) Level() int          { return gzipLevel }
func (gzipCodec) Encoder() string     { return gzipID }
func (gzipCodec) Memory() int64       { return gzipMemory }

// Writer starts a gzip member with no time or file name in its header.
func (c gzipCodec) Writer(w io.Writer) (Writer, error) {
	return c.pool.writer(w, func(w io.Writer) (compressor, error) {
		z, err := gzip.NewWriterLevel(w, gzipLevel)
		if err != nil {
			return nil, fmt.Errorf("gzip encoder: %w", err)
		}
		return z, nil
	})
}
