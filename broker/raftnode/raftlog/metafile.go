package raftlog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft-wal/types"

	"queen/broker/wire"
	"queen/internal/base/durable"
)

// The header of the meta file holds the magic, a u16 version, two zero bytes, and a CRC32C of the rest
// of the file. The list of log files and the stable store's values follow, as encodeMeta writes them.
const (
	metaName       = "meta"
	metaMagic      = "QUEENMET"
	metaVersion    = 1
	metaHeaderLen  = 16
	metaSegmentLen = 68 // bytes of one log file's record
)

// metaFile is the meta store of raft-wal. It holds the list of log files, and raft's term and vote.
// It is one small file that is replaced atomically at each change (temporary name, sync, rename,
// directory sync), so it is never torn. Any checksum mismatch is therefore corruption, and the file
// is rejected.
//
// raft-wal's own store, bbolt, is not used. If the newest state is corrupt, bbolt falls back to an
// older state, and raft-wal then removes the log files that the older state does not list.
//
// The file changes rarely, for example at an election or for a new log file.
type metaFile struct {
	fs vfs.FS

	mu     sync.Mutex
	path   string // empty before Load
	dir    string
	state  types.PersistentState
	stable map[string][]byte
}

var _ types.MetaStore = (*metaFile)(nil)

var errMetaClosed = errors.New("the meta file is not open")

// Load reads the file. If the file is missing and the directory holds no log, Load creates it.
func (m *metaFile) Load(dir string) (types.PersistentState, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.dir = dir
	m.path = m.fs.PathJoin(dir, metaName)
	m.state = types.PersistentState{}
	m.stable = make(map[string][]byte)

	data, err := m.read()
	if errors.Is(err, fs.ErrNotExist) {
		return m.state, m.create()
	}
	if err != nil {
		return m.state, fmt.Errorf("read %s: %w", m.path, err)
	}
	if m.state, m.stable, err = decodeMeta(data); err != nil {
		return m.state, fmt.Errorf("%s: %w: restore the directory from a backup", m.path, err)
	}
	return cloneState(m.state), nil
}

func (m *metaFile) read() ([]byte, error) {
	f, err := m.fs.Open(m.path)
	if err != nil {
		return nil, err
	}
	data, err := io.ReadAll(f)
	return data, errors.Join(err, f.Close())
}

// create writes the initial, empty file. It fails if the directory already holds a log. In that
// case the meta file was lost, and with an empty list raft-wal would delete every log file.
func (m *metaFile) create() error {
	names, err := m.fs.List(m.dir)
	if err != nil {
		return fmt.Errorf("list %s: %w", m.dir, err)
	}
	for _, name := range names {
		if name == markerFile || strings.HasSuffix(name, ".wal") || strings.HasSuffix(name, ".db") {
			return fmt.Errorf("%s is missing but the directory holds %s: restore the directory from a backup",
				m.path, name)
		}
	}
	return m.replace(m.state, m.stable)
}

// replace writes new content to the disk, then updates memory. The caller holds mu.
func (m *metaFile) replace(s types.PersistentState, stable map[string][]byte) error {
	if m.path == "" {
		return errMetaClosed
	}
	if err := durable.WriteFile(m.fs, m.dir, metaName, encodeMeta(s, stable)); err != nil {
		return err
	}
	m.state = s
	m.stable = stable
	return nil
}

// CommitState replaces the list of log files.
func (m *metaFile) CommitState(s types.PersistentState) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.replace(cloneState(s), m.stable)
}

// GetStable returns a value, or nil if there is none.
func (m *metaFile) GetStable(key []byte) ([]byte, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.path == "" {
		return nil, errMetaClosed
	}
	return slices.Clone(m.stable[string(key)]), nil
}

// SetStable stores a value; nil removes it.
func (m *metaFile) SetStable(key, value []byte) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	stable := maps.Clone(m.stable)
	if value == nil {
		delete(stable, string(key))
	} else {
		stable[string(key)] = slices.Clone(value)
	}
	return m.replace(m.state, stable)
}

// Close makes further reads and writes fail. No file is held open.
func (m *metaFile) Close() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.path = ""
	return nil
}

func cloneState(s types.PersistentState) types.PersistentState {
	s.Segments = slices.Clone(s.Segments)
	return s
}

func encodeMeta(s types.PersistentState, stable map[string][]byte) []byte {
	b := append([]byte(nil), metaMagic...)
	b = binary.BigEndian.AppendUint16(b, metaVersion)
	b = binary.BigEndian.AppendUint16(b, 0)
	b = binary.BigEndian.AppendUint32(b, 0)

	b = binary.BigEndian.AppendUint64(b, s.NextSegmentID)
	b = binary.AppendUvarint(b, uint64(len(s.Segments)))
	for _, f := range s.Segments {
		for _, n := range []uint64{
			f.ID, f.BaseIndex, f.MinIndex, f.MaxIndex, f.Codec, f.IndexStart, toNanos(f.CreateTime),
			toNanos(f.SealTime),
		} {
			b = binary.BigEndian.AppendUint64(b, n)
		}
		b = binary.BigEndian.AppendUint32(b, f.SizeLimit)
	}

	b = binary.AppendUvarint(b, uint64(len(stable)))
	for _, key := range slices.Sorted(maps.Keys(stable)) {
		b = wire.AppendBytes(wire.AppendString(b, key), stable[key])
	}

	binary.BigEndian.PutUint32(b[metaHeaderLen-4:], metaChecksum(b))
	return b
}

// metaChecksum is the CRC32C of all bytes except the checksum field.
func metaChecksum(b []byte) uint32 {
	table := crc32.MakeTable(crc32.Castagnoli)
	return crc32.Update(crc32.Checksum(b[:metaHeaderLen-4], table), table, b[metaHeaderLen:])
}

func decodeMeta(b []byte) (s types.PersistentState, stable map[string][]byte, err error) {
	if len(b) < metaHeaderLen || string(b[:8]) != metaMagic ||
		metaChecksum(b) != binary.BigEndian.Uint32(b[metaHeaderLen-4:]) {
		return s, nil, errors.New("checksum mismatch, file is corrupt")
	}
	if v := binary.BigEndian.Uint16(b[8:]); v != metaVersion {
		return s, nil, fmt.Errorf("unsupported version %d", v)
	}
	if binary.BigEndian.Uint16(b[10:]) != 0 {
		return s, nil, errors.New("reserved bytes are set")
	}

	r := wire.NewReader(b[metaHeaderLen:])
	s.NextSegmentID = r.U64()
	for range r.Count(metaSegmentLen) {
		f := types.SegmentInfo{
			ID:         r.U64(),
			BaseIndex:  r.U64(),
			MinIndex:   r.U64(),
			MaxIndex:   r.U64(),
			Codec:      r.U64(),
			IndexStart: r.U64(),
		}
		f.CreateTime = fromNanos(r.U64())
		f.SealTime = fromNanos(r.U64())
		f.SizeLimit = r.U32()
		s.Segments = append(s.Segments, f)
	}

	n := r.Count(2)
	stable = make(map[string][]byte, n)
	last := ""
	for i := range n {
		key := r.String()
		if i > 0 && key <= last {
			r.Failf("keys are not in ascending order")
		}
		stable[key] = slices.Clone(r.Bytes())
		last = key
	}
	return s, stable, r.End()
}

// toNanos encodes the zero time, which means "not yet" to raft-wal, as 0.
func toNanos(t time.Time) uint64 {
	if t.IsZero() {
		return 0
	}
	return uint64(t.UnixNano())
}

func fromNanos(n uint64) time.Time {
	if n == 0 {
		return time.Time{}
	}
	return time.Unix(0, int64(n))
}
