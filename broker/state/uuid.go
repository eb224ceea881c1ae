package state

import (
	"crypto/sha256"
	"encoding/binary"

	"github.com/google/uuid"
)

// Kinds of IDs that users see as UUIDs.
const (
	KindQueue     byte = 'q'
	KindPartition byte = 'p'
)

// UUID returns the UUID that users see for a queue or partition. It is a version 8 UUID, made from
// the first half of the SHA-256 of (cluster ID, kind, ID).
func UUID(clusterID [16]byte, kind byte, id uint64) string {
	return uuid.UUID(UUIDBytes(clusterID, kind, id)).String()
}

// UUIDBytes is like UUID, but returns the 16 bytes instead of text.
func UUIDBytes(clusterID [16]byte, kind byte, id uint64) [16]byte {
	in := append(clusterID[:], kind)
	sum := sha256.Sum256(binary.BigEndian.AppendUint64(in, id))
	u := [16]byte(sum[:16])
	u[6] = u[6]&0x0f | 0x80
	u[8] = u[8]&0x3f | 0x80
	return u
}
