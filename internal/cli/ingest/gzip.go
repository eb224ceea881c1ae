package ingest

import (
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"io/fs"
)

// ErrGzip is wrapped by the error for an input that Options.Gzip cannot decompress.
var ErrGzip = errors.New("the file is not valid gzip")

// gzipReader decompresses its input. Unlike gzip.NewReader, it reads the header only in the first
// Read, and it does not mistake an empty file for the end of the data.
type gzipReader struct {
	in     io.Reader
	stream *gzip.Reader
}

func (r *gzipReader) Read(p []byte) (n int, err error) {
	if r.stream == nil {
		r.stream, err = gzip.NewReader(r.in)
		if errors.Is(err, io.EOF) {
			err = io.ErrUnexpectedEOF
		}
	}
	if err == nil {
		n, err = r.stream.Read(p)
	}
	switch {
	case err == nil || errors.Is(err, io.EOF) || errors.As(err, new(*fs.PathError)):
		return n, err
	case errors.Is(err, io.ErrUnexpectedEOF):
		return n, fmt.Errorf("%w: it is truncated", ErrGzip)
	}
	return n, fmt.Errorf("%w: %w", ErrGzip, err)
}
