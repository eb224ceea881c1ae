package api

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/snappy"
	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"
)

const (
	// maxDecoders is how many bodies are decompressed at once. The limit bounds the CPU time and
	// the memory of the decoders.
	maxDecoders = 4
	// maxTenantDecoders leaves a decoder free for other tenants. It is more than the usual half,
	// because most nodes have only one tenant.
	maxTenantDecoders = maxDecoders - 1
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

// open returns a reader of the decompressed bytes. encoding is "gzip", "lz4" or "zstd".
func (d *decoder) open(encoding string, compressed []byte) (_ io.Reader, err error) {
	d.input.Reset(compressed)
	switch encoding {
	case "gzip":
		return &d.gzip, d.gzip.Reset(&d.input)
	case "lz4":
		return lz4.NewReader(&d.input), nil // the library pools the buffers
	}
	if d.zstd == nil {
		d.zstd, err = zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(maxZstdWindow))
		if err != nil {
			return nil, err
		}
	}
	return d.zstd, d.zstd.Reset(&d.input)
}

// decode is decompress with a decoder.
func (s *server) decode(ctx context.Context, d *decoder, encoding string, in []byte, held int64) ([]byte, error) {
	if encoding == "snappy" {
		return s.decodeSnappy(ctx, in, held)
	}
	plain, err := d.open(encoding, in)
	if err != nil {
		return nil, err
	}
	return s.readAll(ctx, plain, -1, held)
}

// decodeSnappy decodes a single snappy block, or a stream of blocks as the library snappy-java
// writes it: a header of 16 bytes, and then each block after its length.
func (s *server) decodeSnappy(ctx context.Context, in []byte, held int64) (out []byte, _ error) {
	const magic, headerBytes, lengthBytes = "\x82SNAPPY\x00", 16, 4
	isStream := len(in) >= headerBytes && bytes.HasPrefix(in, []byte(magic))
	if isStream {
		in = in[headerBytes:]
	}
	defer func() { quotaOf(ctx).noteBody(len(out)) }()
	for len(in) > 0 {
		length := len(in)
		if isStream {
			if len(in) < lengthBytes || int(binary.BigEndian.Uint32(in)) > len(in)-lengthBytes {
				return out, io.ErrUnexpectedEOF
			}
			length = int(binary.BigEndian.Uint32(in))
			in = in[lengthBytes:]
		}
		n, err := snappy.DecodedLen(in[:length])
		if err != nil {
			return out, err
		}
		if int64(len(out)+n) > s.opts.MaxBody {
			return out, s.bodyTooLarge()
		}
		if out, err = s.growBuffer(ctx, out, n, held); err != nil {
			return out, err
		}
		if _, err := snappy.DecodeStrict(out[len(out):len(out)+n], in[:length]); err != nil {
			return out, err
		}
		out = out[:len(out)+n]
		in = in[length:]
	}
	return out, nil
}

// decodeInTurn is decode with a decoder from the pool, for which the tenants take turns.
func (s *server) decodeInTurn(ctx context.Context, encoding string, in []byte, held int64) (out []byte, err error) {
	err = s.decoding.Run(ctx, callerOf(ctx).tenantID, func() error {
		d := <-s.decoders // there is one for each turn
		defer func() {
			d.input.Reset(nil)
			s.decoders <- d
		}()
		if err := quotaOf(ctx).checkDebt(); err != nil {
			return err
		}
		out, err = s.decode(ctx, d, encoding, in, held)
		return err
	})
	return out, err
}

// decompress decodes a body, within the body limit and the budget. It takes the complete body and
// not a stream, so that a slow client cannot occupy a decoder. held is as for readAll.
func (s *server) decompress(ctx context.Context, encoding string, compressed []byte, held int64) ([]byte, error) {
	body, err := s.decodeInTurn(ctx, encoding, compressed, held)
	switch {
	case err == nil, errors.As(err, new(*Error)), errors.Is(err, ctx.Err()):
		return body, err
	case errors.Is(err, zstd.ErrWindowSizeExceeded), errors.Is(err, zstd.ErrDecoderSizeExceeded):
		return nil, newError(codeBadBody,
			"bad body: the zstd window is larger than 8 MiB: compress without --long and --ultra")
	default:
		return nil, newError(codeBadBody, fmt.Sprintf("bad body: cannot decode Content-Encoding %s: %v", encoding, err))
	}
}
