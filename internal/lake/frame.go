package lake

import "github.com/klauspost/compress/zstd"

// frameScanner counts the bytes that follow the first zstd frame of a stream. A data object must
// have exactly one frame, but a zstd decoder silently continues with the next frame. So the scanner
// follows the block headers to find where the first frame ends.
type frameScanner struct {
	head     []byte // the bytes of a frame header or block header that have arrived so far
	inBlocks bool   // the frame header has been read
	last     bool   // the current block is the last block of the frame
	checksum bool
	skip     int64 // bytes left in the current block, including the checksum after the last block
	done     bool
	trailing int64
}

// Write implements io.Writer. It never fails, because the decoder reports corruption.
func (f *frameScanner) Write(p []byte) (int, error) {
	n := len(p)
	for len(p) > 0 {
		switch {
		case f.done:
			f.trailing += int64(len(p))
			return n, nil
		case f.skip > 0:
			step := min(f.skip, int64(len(p)))
			f.skip -= step
			p = p[step:]
			f.done = f.last && f.skip == 0
		default:
			f.head = append(f.head, p[0])
			p = p[1:]
			f.parseHeader()
		}
	}
	return n, nil
}

// parseHeader parses the frame header or block header in f.head, once all its bytes have arrived.
func (f *frameScanner) parseHeader() {
	if !f.inBlocks {
		var h zstd.Header
		if h.Decode(f.head) == nil {
			f.inBlocks = true
			f.checksum = h.HasCheckSum
			f.head = f.head[:0]
		}
		return
	}
	if len(f.head) < 3 {
		return
	}

	const rle = 1
	block := int64(f.head[0]) | int64(f.head[1])<<8 | int64(f.head[2])<<16
	f.head = f.head[:0]
	f.last = block&1 == 1
	f.skip = block >> 3
	if block>>1&3 == rle {
		f.skip = 1
	}
	if f.last && f.checksum {
		f.skip += 4
	}
	f.done = f.last && f.skip == 0
}
