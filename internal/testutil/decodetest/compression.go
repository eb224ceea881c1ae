package decodetest

import (
	"bufio"
	"errors"
	"fmt"
	"io"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"
)

// ErrTrailingData reports bytes after the single zstd frame or gzip member of an object.
var ErrTrailingData = errors.New("trailing data after the compressed object")

// NewReader decompresses one object. compression is zstd, gzip or none.
func NewReader(compression string, r io.Reader) (io.ReadCloser, error) {
	switch compression {
	case "zstd":
		return newZstdReader(r)
	case "gzip":
		return newGzipReader(r)
	case "none":
		return io.NopCloser(r), nil
	}
	return nil, fmt.Errorf("unknown compression %q", compression)
}

// zstdReadWindow bounds what a decoder may allocate for the window of an object that somebody else
// wrote.
const zstdReadWindow = 128 << 20

func newZstdReader(r io.Reader) (io.ReadCloser, error) {
	d, err := zstd.NewReader(&singleFrameReader{r: bufio.NewReaderSize(r, 64<<10)}, zstd.WithDecoderConcurrency(1),
		zstd.WithDecoderMaxWindow(zstdReadWindow))
	if err != nil {
		return nil, fmt.Errorf("zstd decoder: %w", err)
	}
	return &zstdReader{d: d}, nil
}

type zstdReader struct{ d *zstd.Decoder }

func (z *zstdReader) Read(p []byte) (int, error) {
	n, err := z.d.Read(p)
	if err != nil && !errors.Is(err, io.EOF) {
		err = fmt.Errorf("zstd: %w", err)
	}
	return n, err
}

func (z *zstdReader) Close() error {
	z.d.Close()
	return nil
}

func newGzipReader(r io.Reader) (io.ReadCloser, error) {
	b := bufio.NewReader(r)
	z, err := gzip.NewReader(b)
	if err != nil {
		return nil, fmt.Errorf("gzip: %w", err)
	}
	z.Multistream(false)
	return &gzipReader{z: z, rest: b}, nil
}

// gzipReader reads one member and fails when something follows it.
type gzipReader struct {
	z    *gzip.Reader
	rest *bufio.Reader
}

func (g *gzipReader) Read(p []byte) (int, error) {
	n, err := g.z.Read(p)
	switch {
	case err == nil:
	case !errors.Is(err, io.EOF):
		err = fmt.Errorf("gzip: %w", err)
	case g.trailing():
		err = ErrTrailingData
	}
	return n, err
}

func (g *gzipReader) trailing() bool {
	_, err := g.rest.ReadByte()
	return err == nil
}

func (g *gzipReader) Close() error { return g.z.Close() }
