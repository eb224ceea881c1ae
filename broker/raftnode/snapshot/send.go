package snapshot

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"hash/crc32"
	"io"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// A backup is a snapshot as one stream. The stream has the magic, the u32 length of the manifest, the
// manifest, and then the files. Each file is sent up to its recorded length, and is followed by its
// CRC32C. The stream needs these checksums, because the manifest has checksums for only some files.
const (
	streamMagic      = "QSNAP\x01"
	checksumLen      = 4
	maxManifestBytes = 64 << 20 // limit for the manifest, in bytes
)

// StreamSize returns the length of the stream that Send returns for a manifest.
func StreamSize(m *Manifest) int64 {
	size := int64(len(streamMagic) + 4 + len(m.Encode()))
	for _, f := range m.Files {
		size += f.Length + checksumLen
	}
	return size
}

// Send opens a snapshot as one stream. The snapshot must not be removed until the stream is closed.
// verify is called before each file is read, and its error ends the stream.
func Send(disk vfs.FS, f Info, verify func(File) error) (io.ReadCloser, error) {
	if f.Err != nil {
		return nil, f.Err
	}
	text := f.Manifest.Encode()
	head := binary.BigEndian.AppendUint32([]byte(streamMagic), uint32(len(text)))
	r := &streamReader{disk: disk, dir: f.Dir, files: f.Manifest.Files, verify: verify, buf: append(head, text...)}
	return r, nil
}

// streamReader reads the files of a snapshot one after the other.
type streamReader struct {
	disk   vfs.FS
	dir    string
	files  []File
	verify func(File) error
	buf    []byte // pending output: the manifest or a checksum

	file      vfs.File
	name      string
	remaining int64 // remaining bytes of file
	sum       hash.Hash32
}

// Read returns the next bytes of the stream.
func (r *streamReader) Read(b []byte) (int, error) {
	if len(b) == 0 {
		return 0, nil
	}
	if len(r.buf) > 0 {
		n := copy(b, r.buf)
		r.buf = r.buf[n:]
		return n, nil
	}

	if r.file == nil {
		if len(r.files) == 0 {
			return 0, io.EOF
		}
		if err := r.open(); err != nil {
			return 0, err
		}
	}

	if r.remaining == 0 {
		r.buf = binary.BigEndian.AppendUint32(nil, r.sum.Sum32())
		err := r.file.Close()
		r.file = nil
		if err != nil {
			return 0, fmt.Errorf("%s: %w", r.name, err)
		}
		return r.Read(b)
	}

	n, err := r.file.Read(b[:min(int64(len(b)), r.remaining)])
	r.sum.Write(b[:n])
	r.remaining -= int64(n)
	if err != nil && (r.remaining > 0 || !errors.Is(err, io.EOF)) {
		return n, fmt.Errorf("read %s with %d bytes remaining: %w", r.name, r.remaining, err)
	}
	return n, nil
}

func (r *streamReader) open() (err error) {
	next := r.files[0]
	if err := r.verify(next); err != nil {
		return err
	}
	r.files = r.files[1:]
	r.name = next.In(r.disk, r.dir)
	r.file, err = r.disk.Open(r.name, vfs.SequentialReadsOption)
	r.remaining = next.Length
	r.sum = crc32.New(crc32.MakeTable(crc32.Castagnoli))
	return err
}

// Close closes the stream.
func (r *streamReader) Close() error {
	if r.file == nil {
		return nil
	}
	return r.file.Close()
}
