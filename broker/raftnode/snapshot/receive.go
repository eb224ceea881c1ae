package snapshot

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"hash/crc32"
	"io"
)

// receiver receives the stream of Send. The manifest and checksums are collected in buf until they are
// complete; file content is written as it arrives.
type receiver struct {
	// admit, if set, may reject the manifest.
	admit func(*Manifest) error
	// create creates a file, given its path in the manifest.
	create func(path string) (syncWriter, error)

	buf       []byte
	manifest  *Manifest // nil until the manifest has arrived
	next      int       // index of the current file
	file      syncWriter
	remaining int64
	// scratch holds a copy of the caller's bytes, because vfs.File.Write may modify its argument.
	scratch []byte
	sum     hash.Hash32
	err     error // the first error; no more bytes are accepted afterwards
}

// syncWriter is the part of a file that a receiver needs.
type syncWriter interface {
	io.WriteCloser
	Sync() error
}

// Write accepts the next bytes of the stream.
func (r *receiver) Write(b []byte) (int, error) {
	for n := 0; n < len(b); {
		if r.err != nil {
			return n, r.err
		}
		consumed, err := r.consume(b[n:])
		n += consumed
		if err != nil {
			r.err = fmt.Errorf("receive snapshot: %w", err)
		}
	}
	return len(b), r.err
}

// consume processes the bytes of b that belong to the current part of the stream.
func (r *receiver) consume(b []byte) (int, error) {
	switch {
	case r.manifest == nil:
		return r.consumeManifest(b)
	case r.next == len(r.manifest.Files):
		return 0, errors.New("unexpected data after the last file")
	case r.file == nil:
		if err := r.openFile(); err != nil {
			return 0, err
		}
	}

	if r.remaining > 0 {
		n := int(min(int64(len(b)), r.remaining))
		r.sum.Write(b[:n])
		r.scratch = append(r.scratch[:0], b[:n]...)
		if _, err := r.file.Write(r.scratch); err != nil {
			return 0, err
		}
		r.remaining -= int64(n)
		return n, nil
	}

	n := r.fill(b, checksumLen)
	if len(r.buf) < checksumLen {
		return n, nil
	}
	return n, r.finishFile()
}

// fill appends bytes of b to buf, until buf has size bytes.
func (r *receiver) fill(b []byte, size int) int {
	n := min(len(b), size-len(r.buf))
	r.buf = append(r.buf, b[:n]...)
	return n
}

func (r *receiver) consumeManifest(b []byte) (int, error) {
	const headerLen = len(streamMagic) + 4
	if len(r.buf) < headerLen {
		n := r.fill(b, headerLen)
		if len(r.buf) == headerLen && string(r.buf[:len(streamMagic)]) != streamMagic {
			return n, fmt.Errorf("stream starts with %q, expected %q", r.buf[:len(streamMagic)], streamMagic)
		}
		return n, nil
	}

	size := int(binary.BigEndian.Uint32(r.buf[len(streamMagic):]))
	if size > maxManifestBytes {
		return 0, fmt.Errorf("manifest is too large (%d bytes)", size)
	}
	n := r.fill(b, headerLen+size)
	if len(r.buf) < headerLen+size {
		return n, nil
	}

	m, err := Decode(r.buf[headerLen:])
	if err != nil {
		return n, fmt.Errorf("manifest: %w", err)
	}
	if r.admit != nil {
		if err := r.admit(m); err != nil {
			return n, err
		}
	}

	r.manifest = m
	r.buf = nil
	return n, nil
}

// openFile creates the next file of the manifest.
func (r *receiver) openFile() (err error) {
	f := r.manifest.Files[r.next]
	r.file, err = r.create(f.Path)
	r.remaining = f.Length
	r.sum = crc32.New(crc32.MakeTable(crc32.Castagnoli))
	return err
}

// finishFile verifies the checksum in buf and makes the file durable.
func (r *receiver) finishFile() error {
	f := r.manifest.Files[r.next]
	got := binary.BigEndian.Uint32(r.buf)
	r.buf = r.buf[:0]
	err := r.file.Sync()
	err = errors.Join(err, r.file.Close())
	r.file = nil
	r.next++

	if err == nil && got != r.sum.Sum32() {
		return fmt.Errorf("%s was corrupted in transit or in storage: checksum mismatch", f.Path)
	}
	if err == nil && f.HasChecksum && f.Checksum != r.sum.Sum32() {
		return fmt.Errorf("%s is corrupt on the sender: checksum mismatch", f.Path)
	}
	return err
}

// readAll reads a whole stream, and fails unless it is intact.
func (r *receiver) readAll(stream io.Reader) error {
	_, err := io.Copy(r, stream)
	if err == nil && (r.manifest == nil || r.next < len(r.manifest.Files)) {
		err = errors.New("receive snapshot: stream ended early, it is truncated")
	}
	if r.file != nil {
		err = errors.Join(err, r.file.Close())
	}
	return err
}
