package raftlog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"

	"github.com/hashicorp/raft"
)

// raft-wal stores a checksum per batch, and verifies only the last batch. So each entry carries its
// own checksum, in the extensions field that raft leaves to the store. The field holds a version byte,
// a CRC32C of the entry, then the original extensions. The checksum covers everything that raft acts
// on. AppendedAt is left out, because raft only uses that field for metrics.
const (
	checksumVersion = 1
	checksumLen     = 1 + 4
)

// ErrCorruptEntry reports an entry that differs from what was stored.
var ErrCorruptEntry = errors.New("checksum mismatch, entry is corrupt")

// entryChecksum is the CRC32C of an entry whose extensions are ext.
func entryChecksum(e *raft.Log, ext []byte) uint32 {
	var head [17]byte
	binary.BigEndian.PutUint64(head[0:], e.Index)
	binary.BigEndian.PutUint64(head[8:], e.Term)
	head[16] = byte(e.Type)
	table := crc32.MakeTable(crc32.Castagnoli)
	return crc32.Update(crc32.Update(crc32.Update(0, table, head[:]), table, e.Data), table, ext)
}

// withChecksum returns a copy of an entry with its checksum added. The copy is needed because raft
// still uses the entry itself.
func withChecksum(e *raft.Log) *raft.Log {
	c := *e
	c.Extensions = binary.BigEndian.AppendUint32(append(make([]byte, 0, checksumLen+len(e.Extensions)),
		checksumVersion),
		entryChecksum(e, e.Extensions))
	c.Extensions = append(c.Extensions, e.Extensions...)
	return &c
}

// verifyChecksum verifies that e is the entry with this index, unchanged since it was stored, and
// removes the checksum from it.
func verifyChecksum(index uint64, e *raft.Log) error {
	switch x := e.Extensions; {
	case e.Index != index:
		return fmt.Errorf("found entry %d instead: %w", e.Index, ErrCorruptEntry)
	case len(x) < checksumLen:
		return fmt.Errorf("missing checksum: %w", ErrCorruptEntry)
	case binary.BigEndian.Uint32(x[1:]) != entryChecksum(e, x[checksumLen:]):
		return ErrCorruptEntry
	case x[0] != checksumVersion:
		return fmt.Errorf("unsupported checksum version %d, expected %d", x[0], checksumVersion)
	}

	e.Extensions = e.Extensions[checksumLen:]
	if len(e.Extensions) == 0 {
		e.Extensions = nil
	}
	return nil
}
