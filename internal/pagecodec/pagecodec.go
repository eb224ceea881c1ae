// Package pagecodec is the zstd codec of Parquet pages. It replaces arrow-go's own, for the whole
// process.
//
// arrow-go's encoder uses an 8 MiB window for 1 MiB pages and so holds 18 MB, and its decoder
// expands up to 64 GB whatever size a page declares. This codec needs a quarter of the memory and
// stops at the declared size. arrow-go accepts codecs only through a global table that must be set
// in an init function, so both encode/parquet and internal/lake/parquetfile import this package.
package pagecodec

import (
	"bytes"
	"errors"
	"sync"

	"github.com/apache/arrow-go/v18/parquet/compress"
	"github.com/klauspost/compress/zstd"
)

// window affects the bytes of a page.
const window = 1 << 20

// ID identifies the options that affect the bytes of a page at a zstd level.
func ID(level int) string { return "zstd " + zstd.EncoderLevelFromZstd(level).String() + " w1m pages" }

// Memory is the size of an active encoder in bytes, without its hash tables: two windows of history
// and a block.
const Memory = 7 << 19

func init() { compress.RegisterCodec(compress.Codecs.Zstd, &codec{}) }

// codec reuses encoders; those not used for a while are freed. A kept encoder owns no channel and
// no goroutine, so that tests in different synctest bubbles can share it. That holds for a stream
// encoder with a concurrency of 1, but not for EncodeAll and decoders.
type codec struct {
	encoders [zstd.SpeedBestCompression + 1]sync.Pool // by level
}

var _ compress.ErrorCodec = (*codec)(nil)

// EncodeLevel writes one frame.
func (c *codec) EncodeLevel(dst, src []byte, level int) []byte {
	speed := zstd.EncoderLevelFromZstd(level)
	z, ok := c.encoders[speed].Get().(*zstd.Encoder)
	if !ok {
		var err error
		z, err = zstd.NewWriter(nil, zstd.WithEncoderLevel(speed), zstd.WithWindowSize(window),
			zstd.WithEncoderConcurrency(1),
			zstd.WithEncoderCRC(true), zstd.WithZeroFrames(true))
		if err != nil {
			panic(err) // the options are constants; the interface has no error result, and arrow-go recovers
		}
	}
	defer c.encoders[speed].Put(z)
	out := bytes.NewBuffer(dst[:0])
	z.ResetContentSize(out, int64(len(src)))
	_, err := z.Write(src)
	if err = errors.Join(err, z.Close()); err != nil {
		panic(err) // writes to a bytes.Buffer cannot fail
	}
	z.Reset(nil)
	return out.Bytes()
}

// Encode implements compress.Codec.
func (c *codec) Encode(dst, src []byte) []byte { return c.EncodeLevel(dst, src, 1) }

// CompressBound returns an upper bound for the compressed size of n bytes. Incompressible data is
// stored in raw blocks of 128 KiB.
func (c *codec) CompressBound(n int64) int64 { return n + n>>8 + 64 }

// Decode implements compress.Codec; for an invalid frame it panics, as the library expects.
func (c *codec) Decode(dst, src []byte) []byte {
	out, err := c.DecodeWithError(dst, src)
	if err != nil {
		panic(err)
	}
	return out
}

// DecodeWithError decompresses a frame into dst, which has the length that the page header names. A
// larger frame is an error.
func (c *codec) DecodeWithError(dst, src []byte) ([]byte, error) {
	z, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecodeAllCapLimit(true))
	if err != nil {
		return nil, err
	}
	defer z.Close()
	return z.DecodeAll(src, dst[:0:len(dst)])
}
