package decodetest

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
)

// singleFrameReader reads the first zstd frame and returns ErrTrailingData if anything follows. The
// zstd decoder concatenates frames silently, but several lake readers stop after the first, so an
// object must have only one.
//
// It walks the frame's structure (RFC 8878: header, blocks with a length each, checksum) and
// decodes nothing.
type singleFrameReader struct {
	r           *bufio.Reader
	left        int // unread bytes of the current section
	state       int
	hasChecksum bool // a checksum follows the last block
}

const (
	atHeader = iota
	atBlock
	atChecksum
	atEnd
)

const zstdMagic = 0xFD2FB528

func (f *singleFrameReader) Read(p []byte) (int, error) {
	for f.left == 0 {
		if err := f.next(); err != nil {
			return 0, err
		}
	}
	n, err := f.r.Read(p[:min(len(p), f.left)])
	f.left -= n
	return n, noEOF(err)
}

// next determines the length of the next section: header, block or checksum.
func (f *singleFrameReader) next() error {
	switch f.state {
	case atHeader:
		return f.header()
	case atBlock:
		b, err := f.r.Peek(3)
		if err != nil {
			return noEOF(err)
		}
		v := uint32(b[0]) | uint32(b[1])<<8 | uint32(b[2])<<16
		f.left = 3 + int(v>>3)
		if v>>1&3 == 1 { // an RLE block stores one byte; its header has the decoded length
			f.left = 4
		}
		if v&1 == 1 {
			f.state = atChecksum
		}
		return nil
	case atChecksum:
		f.state = atEnd
		if f.hasChecksum {
			f.left = 4
		}
		return nil
	default:
		if _, err := f.r.Peek(1); err == nil {
			return ErrTrailingData
		}
		return io.EOF
	}
}

func (f *singleFrameReader) header() error {
	b, err := f.r.Peek(5)
	if err != nil {
		return noEOF(err)
	}
	if m := binary.LittleEndian.Uint32(b); m != zstdMagic {
		return fmt.Errorf("no zstd frame: magic %08x", m)
	}
	d := b[4]
	single := d&0x20 != 0
	f.hasChecksum = d&4 != 0
	f.left = 5 + []int{0, 1, 2, 4}[d&3] + []int{0, 2, 4, 8}[d>>6]
	if !single {
		f.left++
	} else if d>>6 == 0 {
		f.left++ // the content size of a single segment has at least one byte
	}
	f.state = atBlock
	return nil
}

// errTruncated wraps io.ErrUnexpectedEOF, because the decoder treats the unwrapped error at the
// start of a frame as a clean end of input.
var errTruncated = fmt.Errorf("the compressed object is truncated: %w", io.ErrUnexpectedEOF)

func noEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return errTruncated
	}
	return err
}
