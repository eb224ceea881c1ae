package kafka

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"slices"
	"sync"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/s2"
	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"

	"queen/broker/service"
)

// The log stores records, not the producer's batches, so each fetch compresses its records again. That is
// why every codec runs at its fastest level.

const (
	// minZstdFetch is the first version of Fetch whose clients can read zstd (KIP-110).
	minZstdFetch = 10
	// minCompressedBytes is the size of the smallest batch that is worth resetting an encoder for.
	minCompressedBytes = 512
	// zstdWindowBytes limits the memory of an encoder, and of the consumer's decoder.
	zstdWindowBytes = 256 << 10
)

// fetchCodec returns the codec for the topic's batches in this version of Fetch, or "" for none.
func (t topic) fetchCodec(version int16) string {
	codec := t.storedConfigs()[compressionType]
	if !slices.Contains(codecs, codec) || (codec == "zstd" && version < minZstdFetch) {
		return ""
	}
	return codec
}

// compressor compresses batches, and reuses its encoders. It is safe for concurrent use.
type compressor struct{ gzip, lz4, zstd sync.Pool }

// compress compresses a batch of a batchWriter in place, and returns the shorter batch. A batch that would not
// shrink stays as it is, so compression never takes a response beyond its limits.
func (c *compressor) compress(call *service.Call, codec string, batch []byte) []byte {
	if codec == "" || len(batch) < minCompressedBytes {
		return batch
	}

	records := batch[batchHeaderBytes:]
	scratch := call.Buffer(len(batch) + len(batch)/1024) // with room for the framing of incompressible records
	defer call.Recycle(scratch)
	compressed, err := c.encode(codec, scratch, records)
	if err != nil || len(compressed) >= len(records) {
		return batch
	}

	batch = append(batch[:batchHeaderBytes], compressed...)
	binary.BigEndian.PutUint16(batch[attributesOffset:], uint16(slices.Index(codecs, codec)))
	seal(batch)
	return batch
}

// encode compresses src into the empty buffer dst.
func (c *compressor) encode(codec string, dst, src []byte) (_ []byte, err error) {
	switch codec {
	case "snappy": // a single block, as librdkafka writes it
		return s2.EncodeSnappy(dst[:cap(dst)], src), nil
	case "gzip":
		return encodeStream(&c.gzip, dst, src, func() (streamEncoder, error) {
			return gzip.NewWriterLevel(nil, gzip.BestSpeed)
		})
	case "lz4": // with the options of Kafka's own frames
		return encodeStream(&c.lz4, dst, src, func() (streamEncoder, error) {
			w := lz4.NewWriter(nil)
			return w, w.Apply(lz4.BlockSizeOption(lz4.Block64Kb), lz4.ChecksumOption(false))
		})
	}

	encoder, ok := c.zstd.Get().(*zstd.Encoder)
	if !ok {
		encoder, err = zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderCRC(false),
			zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(zstdWindowBytes))
		if err != nil {
			return nil, err
		}
	}
	defer c.zstd.Put(encoder)
	// Unlike a stream, this frame states its decompressed size. Clients otherwise have to guess that size.
	return encoder.EncodeAll(src, dst), nil
}

type streamEncoder interface {
	io.WriteCloser
	Reset(io.Writer)
}

// encodeStream is encode with an encoder from the pool, or from create if the pool is empty.
func encodeStream(pool *sync.Pool, dst, src []byte, create func() (streamEncoder, error)) (_ []byte, err error) {
	encoder, ok := pool.Get().(streamEncoder)
	if !ok {
		if encoder, err = create(); err != nil {
			return nil, err
		}
	}
	defer pool.Put(encoder)

	out := bytes.NewBuffer(dst)
	defer func() { *out = bytes.Buffer{} }() // the pooled encoder must not keep dst alive
	encoder.Reset(out)
	_, err = encoder.Write(src)
	err = errors.Join(err, encoder.Close())
	return out.Bytes(), err
}
