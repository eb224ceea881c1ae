package command

import "crypto/sha256"

// Protections is a set of rules that say where the records of a queue name must not go. They last until
// an administrator ends them (broker/state/protections.go). The values are stored.
type Protections uint8

const (
	// ProtectEncrypted is encryptionEnabled: no payload is on disk in plain text.
	ProtectEncrypted Protections = 1 << iota
	// ProtectSinkDisabled is sinkEnabled=false: no record goes to a bucket.
	ProtectSinkDisabled
	// ProtectByNameOnly is the rule for compacted Kafka topics: no pattern of a sink selects the name.
	ProtectByNameOnly
)

// NameHash is the SHA-256 of a queue's name. It has a fixed size, and does not show the name.
type NameHash [sha256.Size]byte

// HashName returns the NameHash of a queue's name.
func HashName(queue string) NameHash { return sha256.Sum256([]byte(queue)) }
