package api

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"
)

const (
	// maxDecoders is how many bodies are decompressed at once. The limit bounds the CPU time and
	// the memory of the decoders.
	maxDecoders = 4
	// maxZstdWindow is the limit that RFC 9659 sets for HTTP, in bytes. A decoder allocates a
	// window of the size that the compressed data asks for.
	maxZstdWindow = 8 << 20
)

// contentEncoding returns "gzip", "zstd", or "" for a body that is not compressed.
func contentEncoding(r *http.Request) (string, error) {
	switch name := strings.ToLower(strings.Join(r.Header.Values("Content-Encoding"), ", ")); name {
	case "", "identity":
		return "", nil
	case "gzip", "x-gzip":
		return "gzip", nil
	case "zstd":
		return name, nil
	default:
		return "", newError(codeEncoding,
			fmt.Sprintf("Content-Encoding %.40q is not supported: use gzip, zstd or none", name))
	}
}

// decoder holds decompression state that is reused between requests. It starts no goroutines and
// need not be closed.
type decoder struct {
	input bytes.Reader
	gzip  gzip.Reader
	zstd  *zstd.Decoder // nil until it is needed
}

// newDecoderPool returns a channel that holds the decoders that are not in use.
func newDecoderPool() chan *decoder {
	pool := make(chan *decoder, maxDecoders)
	for range maxDecoders {
		pool <- &decoder{}
	}
	return pool
}

// open returns a reader of the decompressed bytes. encoding is "gzip" or "zstd".
func (d *decoder) open(encoding string, compressed []byte) (_ io.Reader, err error) {
	d.input.Reset(compressed)
	if encoding == "gzip" {
		return &d.gzip, d.gzip.Reset(&d.input)
	}
	if d.zstd == nil {
		d.zstd, err = zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(maxZstdWindow))
		if err != nil {
			return nil, err
		}
	}
	return d.zstd, d.zstd.Reset(&d.input)
}

// decompress decodes a body, within the body limit and the budget. It takes the complete body and
// not a stream, so that a slow client cannot occupy a decoder.
func (s *server) decompress(r *http.Request, encoding string, compressed []byte) ([]byte, error) {
	var d *decoder
	select {
	case d = <-s.decoders:
	case <-r.Context().Done():
		return nil, r.Context().Err()
	}
	defer func() {
		d.input.Reset(nil)
		s.decoders <- d
	}()
	var body []byte
	in, err := d.open(encoding, compressed)
	if err == nil {
		body, err = s.readAll(r, in, -1)
	}
	switch {
	case err == nil, errors.As(err, new(*Error)):
		return body, err
	case errors.Is(err, zstd.ErrWindowSizeExceeded), errors.Is(err, zstd.ErrDecoderSizeExceeded):
		return nil, newError(codeBadBody,
			"bad body: the zstd window is larger than 8 MiB: compress without --long and --ultra")
	default:
		return nil, newError(codeBadBody, fmt.Sprintf("bad body: cannot decode Content-Encoding %s: %v", encoding, err))
	}
}
