package codec

import (
	"compress/gzip"
	"fmt"
	"io"

	"github.com/klauspost/compress/zstd"
)

// NewReader decompresses an object that the codec of this name has written. The object may be
// hostile: memory stays within a few MiB, but the output can be endless.
func NewReader(name string, object io.Reader) (io.ReadCloser, error) {
	switch name {
	case "none":
		return io.NopCloser(object), nil
	case "gzip":
		return gzip.NewReader(object)
	case "zstd":
		z, err := zstd.NewReader(object, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(16*zstdWindow))
		if err != nil {
			return nil, err
		}
		return z.IOReadCloser(), nil
	}
	return nil, fmt.Errorf("unknown compression %.20q", name)
}
