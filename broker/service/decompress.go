package service

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/snappy"
	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"

	"queen/broker/protocol"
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
		if !isOneLZ4Frame(compressed) {
			return nil, errors.New("expected exactly one complete frame in the standard format")
		}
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

// isOneLZ4Frame reports whether b is one standard frame, with nothing after it. The library also
// reads any frames that follow, and recurses for each legacy frame until the stack overflows.
// The format is at https://github.com/lz4/lz4/blob/dev/doc/lz4_Frame_format.md.
func isOneLZ4Frame(b []byte) bool {
	const magic, minHeaderBytes, uncompressedBit = "\x04\x22\x4d\x18", 7, 1 << 31
	const dictionaryID, contentChecksum, contentSize, blockChecksum = 0, 2, 3, 4 // bits of the flags
	if len(b) < minHeaderBytes || !bytes.HasPrefix(b, []byte(magic)) {
		return false
	}
	flag := func(bit int) int { return int(b[len(magic)]>>bit) & 1 }

	at := minHeaderBytes + 8*flag(contentSize) + 4*flag(dictionaryID)
	for at+4 <= len(b) {
		size := binary.LittleEndian.Uint32(b[at:])
		at += 4
		if size == 0 { // the end mark
			return at+4*flag(contentChecksum) == len(b)
		}
		at += int(size&^uncompressedBit) + 4*flag(blockChecksum)
	}
	return false
}

// decode is decompress with a decoder.
func (c *Call) decode(d *decoder, encoding string, in []byte, held int64) ([]byte, error) {
	if encoding == "snappy" {
		return c.decodeSnappy(in, held)
	}
	plain, err := d.open(encoding, in)
	if err != nil {
		return nil, err
	}
	return c.readAll(plain, -1, held)
}

// decodeSnappy decodes a single snappy block, or a stream of blocks as the library snappy-java
// writes it: a header of 16 bytes, and then each block after its length.
func (c *Call) decodeSnappy(in []byte, held int64) (out []byte, _ error) {
	const magic, headerBytes, lengthBytes = "\x82SNAPPY\x00", 16, 4
	isStream := len(in) >= headerBytes && bytes.HasPrefix(in, []byte(magic))
	if isStream {
		in = in[headerBytes:]
	}

	defer func() { c.quota.noteBody(len(out)) }()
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
		if int64(len(out)+n) > c.service.opts.MaxBody {
			return out, c.service.bodyTooLarge()
		}

		if out, err = c.growBuffer(out, n, held); err != nil {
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
func (c *Call) decodeInTurn(encoding string, in []byte, held int64) (out []byte, err error) {
	s := c.service
	err = s.decoding.Run(c.ctx, c.tenantID, func() error {
		d := <-s.decoders // there is one for each turn
		defer func() {
			d.input.Reset(nil)
			s.decoders <- d
		}()

		if err := c.quota.checkDebt(); err != nil {
			return err
		}
		out, err = c.decode(d, encoding, in, held)
		return err
	})
	return out, err
}

// decompress decodes a body, within the body limit and the budget. It takes the complete body and
// not a stream, so that a slow client cannot occupy a decoder. held is as for readAll.
func (c *Call) decompress(encoding string, compressed []byte, held int64) ([]byte, error) {
	body, err := c.decodeInTurn(encoding, compressed, held)
	switch {
	case err == nil, errors.As(err, new(*Error)), errors.Is(err, c.ctx.Err()):
		return body, err
	case errors.Is(err, zstd.ErrWindowSizeExceeded), errors.Is(err, zstd.ErrDecoderSizeExceeded):
		return nil, NewError(protocol.CodeBadBody,
			"bad body: the zstd window is larger than 8 MiB: compress without --long and --ultra")
	default:
		return nil, Errorf(protocol.CodeBadBody, "bad body: cannot decode Content-Encoding %s: %v", encoding, err)
	}
}

// DecompressBody decodes a result of ReadBody. encoding is "gzip", "snappy", "lz4" or "zstd". The
// result counts against the budget for bodies, in addition to what the call already holds. The
// method fails with bad_body, body_too_large or overloaded.
func (c *Call) DecompressBody(encoding string, compressed []byte) ([]byte, error) {
	return c.decompress(encoding, compressed, c.service.bodies.heldBy(&c.holder))
}

// DecompressField is like DecompressBody, for one of many values in a body. Only the length of the
// result stays reserved, not the room in which it grew.
func (c *Call) DecompressField(encoding string, compressed []byte) ([]byte, error) {
	held := c.service.bodies.heldBy(&c.holder)
	plain, err := c.decompress(encoding, compressed, held)
	if err == nil {
		c.service.bodies.shrink(&c.holder, held+int64(len(plain)))
	}
	return plain, err
}

// DecompressBatch decodes a part of a result of ReadFrame, and passes the bytes to use, which must
// not keep them. encoding is as for DecompressBody. Once a call has decompressed as much as the
// body limit, DecompressBatch fails. It also fails if the tenant is far over its bytes per second.
// It must not be called again after an error.
func (c *Call) DecompressBatch(encoding string, compressed []byte, use func([]byte) error) error {
	s := c.service
	if c.decompressed >= s.opts.MaxBody {
		return s.bodyTooLarge()
	}
	plain, err := c.decompress(encoding, compressed, c.used)
	if err != nil {
		return err
	}

	c.decompressed += int64(len(plain))
	c.quota.chargeUpTo(c.decompressed)
	c.used += int64(len(plain))
	err = use(plain)
	c.used -= int64(len(plain))
	s.buffers.put(plain)
	return err
}
