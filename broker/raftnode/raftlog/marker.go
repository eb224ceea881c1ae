package raftlog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"path/filepath"
	"sync/atomic"

	"github.com/hashicorp/raft-wal/types"
	"github.com/rs/zerolog"
)

// Layout of the marker file. A slot holds the magic, a u16 version, two zero bytes, the u64 raft
// index, and a CRC32C of those 16 bytes. A slot of zeros was never written.
const (
	markerFile    = "acked"
	markerSlots   = 2
	markerSpacing = 512 // bytes between slots; a torn sector affects only one slot
	markerLen     = 20
	markerMagic   = "QACK"
	markerVersion = 1
)

// tailMarker is a side file that tells a corrupt end of the raft log from a torn write. When the
// last batch of the log is incomplete, the bytes fit two explanations. Either the power failed
// during the write, before the batch was acknowledged. Or the batch was complete and acknowledged,
// and was corrupted later. The marker decides between the two: it holds the highest stored index,
// and is written before the batch is acknowledged.
//
// The marker is a lower bound. It is written in place, and not synced with each entry:
//
//   - After a kill the marker is exact, because the page cache survives the process.
//   - After a power loss the marker may be too old, but never too new: the entry was synced before
//     the marker was written.
//
// Writes alternate between two slots, so that a torn write leaves the other slot intact. A corrupt
// slot is logged and written again. If both are corrupt, or the marker is missing while the log has
// entries, the node does not start.
//
// On a single node, entries are never removed from the end of the log. In a cluster, a follower
// stores and acknowledges entries that a later leader may overwrite. Before such entries are
// removed, the marker is durably lowered in both slots. A power loss between the two steps leaves a
// marker that is too low, which is still a valid lower bound.
type tailMarker struct {
	path  string
	file  types.WritableFile
	index atomic.Uint64     // highest index recorded
	valid [markerSlots]bool // which slots hold a valid record
	next  int               // slot for the next write
	blank bool              // neither slot was ever written
}

// openMarker reads the marker without modifying the disk.
func openMarker(dir string, files types.VFS, log zerolog.Logger) (*tailMarker, error) {
	m := &tailMarker{path: filepath.Join(dir, markerFile)}
	var err error
	m.file, err = files.OpenWriter(dir, markerFile)
	if errors.Is(err, fs.ErrNotExist) {
		m.blank = true
		return m, nil
	}
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", m.path, err)
	}

	if err := m.read(log); err != nil {
		return nil, errors.Join(err, m.file.Close())
	}
	return m, nil
}

func (m *tailMarker) read(log zerolog.Logger) error {
	data := make([]byte, markerSlots*markerSpacing)
	// In a short file the missing slots are blank.
	if _, err := m.file.ReadAt(data, 0); err != nil && !errors.Is(err, io.EOF) {
		return fmt.Errorf("read %s: %w", m.path, err)
	}

	m.blank = true
	validSlots := 0
	newest := 0
	var errs []error
	for i := range markerSlots {
		slot := data[i*markerSpacing:][:markerLen]
		if string(slot) == string(make([]byte, markerLen)) {
			continue
		}

		m.blank = false
		index, err := decodeMarker(slot)
		if err != nil {
			errs = append(errs, fmt.Errorf("%s, slot %d: %w", m.path, i, err))
			continue
		}

		m.valid[i] = true
		validSlots++
		if validSlots == 1 || index > m.index.Load() {
			m.index.Store(index)
			newest = i
		}
	}

	switch {
	case len(errs) == 0:
	case validSlots == 0:
		return fmt.Errorf("%w (%d corrupt slots, none valid): cannot verify that the raft log is complete, "+
			"restore the directory from a backup",
			errs[0], len(errs))
	default:
		log.Warn().Str("file", m.path).Uint64("index", m.index.Load()).Err(errs[0]).
			Msg("one slot of the raft log tail marker is corrupt, repairing it from the other")
	}
	m.next = (newest + 1) % markerSlots
	return nil
}

func encodeMarker(index uint64) []byte {
	b := append(make([]byte, 0, markerLen), markerMagic...)
	b = binary.BigEndian.AppendUint16(b, markerVersion)
	b = binary.BigEndian.AppendUint16(b, 0)
	b = binary.BigEndian.AppendUint64(b, index)
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli)))
}

func decodeMarker(b []byte) (uint64, error) {
	const body = markerLen - 4
	if string(b[:4]) != markerMagic ||
		crc32.Checksum(b[:body], crc32.MakeTable(crc32.Castagnoli)) != binary.BigEndian.Uint32(b[body:]) {
		return 0, errors.New("checksum mismatch, slot is corrupt")
	}
	if v := binary.BigEndian.Uint16(b[4:]); v != markerVersion {
		return 0, fmt.Errorf("unsupported version %d", v)
	}
	if binary.BigEndian.Uint16(b[6:]) != 0 {
		return 0, errors.New("reserved bytes are set")
	}
	return binary.BigEndian.Uint64(b[8:]), nil
}

// check rejects a log that ends before the marker. The argument where begins the text of that
// error.
func (m *tailMarker) check(where string, last uint64) error {
	switch {
	case last < m.index.Load():
		return fmt.Errorf("%s: the log ends with entry %d but entry %d was acknowledged (%s): "+
			"its end is corrupt or lost, restore the directory from a backup",
			where, last, m.index.Load(), m.path)
	case m.blank && last > 0:
		return fmt.Errorf("%s is missing or empty but the log ends with entry %d: "+
			"cannot verify that the log is complete, restore the directory from a backup",
			m.path, last)
	}
	return nil
}

// prepare creates or repairs the file, so that both slots are valid and durable before anything is
// acknowledged.
func (m *tailMarker) prepare(dir string, files types.VFS) (err error) {
	if m.file == nil {
		if m.file, err = files.Create(dir, markerFile, markerSlots*markerSpacing); err != nil {
			return fmt.Errorf("create %s: %w", m.path, err)
		}
	}

	written := false
	for i := range markerSlots {
		if m.valid[i] {
			continue
		}
		m.next = i
		written = true
		if err := m.write(m.index.Load()); err != nil {
			return err
		}
	}

	m.blank = false
	if !written {
		return nil
	}
	return m.sync()
}

// advance records that all entries up to index are durable. Only one goroutine may call it.
func (m *tailMarker) advance(index uint64) error {
	if index <= m.index.Load() {
		return nil
	}
	m.index.Store(index)
	return m.write(index)
}

// rewind durably lowers the marker to index. Call rewind before removing the entries after index,
// and only on the goroutine that calls advance.
func (m *tailMarker) rewind(index uint64) error {
	if index >= m.index.Load() {
		return nil
	}
	for range markerSlots {
		if err := m.write(index); err != nil {
			return err
		}
	}
	if err := m.sync(); err != nil {
		return err
	}
	m.index.Store(index)
	return nil
}

func (m *tailMarker) write(index uint64) error {
	if _, err := m.file.WriteAt(encodeMarker(index), int64(m.next*markerSpacing)); err != nil {
		return fmt.Errorf("write %s: %w", m.path, err)
	}
	m.valid[m.next] = true
	m.next = (m.next + 1) % markerSlots
	return nil
}

// sync makes the marker durable. It may run concurrently with advance.
func (m *tailMarker) sync() error {
	if err := m.file.Sync(); err != nil {
		return fmt.Errorf("sync %s: %w", m.path, err)
	}
	return nil
}

func (m *tailMarker) close() error {
	if m.file == nil {
		return nil
	}
	return m.file.Close()
}
