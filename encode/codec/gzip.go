package codec

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"
	"sync"

	"github.com/klauspost/compress/flate"

	"queen/encode/ordered"
)

const (
	// gzipBlockBytes is the size of the input blocks, which are compressed in parallel, as in pigz.
	// Changing the size changes the output. Each block uses the end of the previous block as its
	// dictionary, and its output ends at a byte boundary.
	gzipBlockBytes = 512 << 10
	gzipDictBytes  = 32 << 10
	// gzipHeader has no time, file name or operating system (RFC 1952, section 2.3).
	gzipHeader = "\x1f\x8b\x08\x00\x00\x00\x00\x00\x00\xff"
	// flateMemory is the size in bytes of an encoder's hash tables and sliding window.
	flateMemory = 5 << 18
)

// gzipLevels returns all levels, the default first.
func gzipLevels() []int { return []int{6, 1, 2, 3, 4, 5, 7, 8, 9} }

type gzipCodec struct {
	level    int
	encoders *sync.Pool // of *flate.Writer
	blocks   *sync.Pool // of *gzipBlock
}

var _ Codec = gzipCodec{}

func (gzipCodec) Name() string        { return "gzip" }
func (gzipCodec) Suffix() string      { return ".gz" }
func (gzipCodec) ContentType() string { return "application/gzip" }
func (c gzipCodec) Level() int        { return c.level }
func (c gzipCodec) Encoder() string   { return fmt.Sprintf("%s gzip %d b512k", Library, c.level) }

// Memory counts the encoders, the pending blocks and the block that is being filled.
func (gzipCodec) Memory(workers int) int64 {
	const block = 2 * (gzipBlockBytes + gzipDictBytes)
	return int64(max(1, workers)*flateMemory + (ordered.MaxPending(workers)+1)*block)
}

// Writer starts a gzip member.
func (c gzipCodec) Writer(w io.Writer, workers int) (Writer, error) {
	z := &gzipWriter{codec: c, out: &abortableWriter{w: w}, queue: ordered.New(workers), block: c.newBlock(nil)}
	if _, err := io.WriteString(z.out, gzipHeader); err != nil {
		return nil, err
	}
	return z, nil
}

type gzipBlock struct {
	dict, input []byte
	output      bytes.Buffer
}

// newBlock returns an empty block whose dictionary is the end of previous, the input of the
// previous block.
func (c gzipCodec) newBlock(previous []byte) *gzipBlock {
	b, ok := c.blocks.Get().(*gzipBlock)
	if !ok {
		b = &gzipBlock{input: make([]byte, 0, gzipBlockBytes)}
	}
	b.dict = append(b.dict[:0], previous[max(0, len(previous)-gzipDictBytes):]...)
	b.input = b.input[:0]
	b.output.Reset()
	return b
}

// compress fills the output of a block. The last block ends the DEFLATE stream.
func (c gzipCodec) compress(b *gzipBlock, last bool) (err error) {
	z, ok := c.encoders.Get().(*flate.Writer)
	if !ok {
		if z, err = flate.NewWriter(nil, c.level); err != nil {
			return fmt.Errorf("gzip encoder: %w", err)
		}
	}
	defer c.encoders.Put(z)

	b.output.Grow(len(b.input) + 1<<10)
	z.ResetDict(&b.output, b.dict)
	if _, err := z.Write(b.input); err != nil {
		return err
	}
	if last {
		return z.Close()
	}
	return z.Flush()
}

// gzipWriter compresses one object.
type gzipWriter struct {
	codec gzipCodec
	out   *abortableWriter
	queue *ordered.Queue
	block *gzipBlock // being filled; nil once the object has ended
	crc   uint32
	size  uint32 // bytes of input, modulo 2^32
}

func (w *gzipWriter) Write(p []byte) (n int, err error) {
	if w.block == nil {
		return 0, io.ErrClosedPipe
	}

	for n < len(p) && err == nil {
		b := w.block
		m := min(len(p)-n, gzipBlockBytes-len(b.input))
		b.input = append(b.input, p[n:n+m]...)
		n += m
		if len(b.input) == gzipBlockBytes {
			w.block = w.codec.newBlock(b.input)
			err = w.add(b, false)
		}
	}
	return n, err
}

func (w *gzipWriter) add(b *gzipBlock, last bool) error {
	w.crc = crc32.Update(w.crc, crc32.IEEETable, b.input)
	w.size += uint32(len(b.input))
	return w.queue.Add(func() error { return w.codec.compress(b, last) }, func() error {
		defer w.codec.blocks.Put(b)
		_, err := w.out.Write(b.output.Bytes())
		return err
	})
}

func (w *gzipWriter) Close() error {
	b := w.block
	if b == nil {
		return nil
	}
	w.block = nil
	_ = w.add(b, true) // Wait returns the error
	if err := w.queue.Wait(); err != nil {
		return err
	}
	return binary.Write(w.out, binary.LittleEndian, [2]uint32{w.crc, w.size})
}

func (w *gzipWriter) Abort() {
	w.block = nil
	w.queue.Abort(io.ErrClosedPipe)
}
