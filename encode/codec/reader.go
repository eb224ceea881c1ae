package codec

import (
	"compress/gzip"
	"fmt"
	"io"

	"github.com/klauspost/compress/zstd"
)

// NewReader decompresses an object that was written by the named codec. Even for a malicious
// object, the reader needs only a few MiB of memory, but its output can be endless.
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
