// Package command is the codec for the content of the raft log: entries, their commands and the
// bodies of commands. AppendEntry and AppendCommand define the layout of an entry.
//
// The package is only a codec. broker/state defines what a command does; broker/raftnode,
// broker/service and broker/api propose commands. Decoders are strict, because every node must read
// an entry the same way. They reject an unknown version, kind, flag or option, a wrong checksum and
// extra bytes.
// Whatever a decoder accepts is encoded to the same bytes again. Read push.go, kv.go and
// configure.go next.
//
// This package is not a supported API (docs/stages.md), and may change in any release.
package command

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"

	"queen/stages/record"
)

// Kind is the kind of a command.
type Kind uint8

// The kinds of commands.
const (
	KindBootstrap Kind = 1 // body: Bootstrap
	KindTick      Kind = 2 // no body: only advances the log clock
	KindPush      Kind = 3 // body: Push
	KindKV        Kind = 4 // body: KV
	KindConfigure Kind = 5 // body: Configure
	KindRetain    Kind = 6 // body: Retain
	KindDelete    Kind = 7 // body: Delete
	KindUpgrade   Kind = 8 // body: u32 cluster version
	KindRecover   Kind = 9 // body: 16 bytes recovery ID

	KindPop         Kind = 10 // body: Pop
	KindAck         Kind = 11 // body: Ack
	KindLease       Kind = 12 // body: Lease
	KindGroup       Kind = 13 // body: Group
	KindTransaction Kind = 14 // body: Transaction
	KindFire        Kind = 15 // body: Fire
	KindExpire      Kind = 16 // body: Expire
	KindSweep       Kind = 17 // no body: continues work that an earlier command left unfinished
	KindKeepAlive   Kind = 19 // body: KeepAlive
	KindRebind      Kind = 20 // body: Rebind
	KindRewind      Kind = 21 // body: Rewind
	KindGiveUp      Kind = 22 // body: GiveUp
	KindUnconfirm   Kind = 23 // no body: follows KindRecover, and stops sinks and retention
	KindConfirm     Kind = 24 // body: Confirm
	KindRoster      Kind = 25 // body: Roster
	KindContinue    Kind = 26 // body: Continue
	KindProtect     Kind = 27 // body: Protect; from Version10
	KindExclude     Kind = 28 // body: Exclude; from Version11
)

// Sizes, in bytes.
const (
	// MaxEntry is the maximum size of a raft entry. The raft-wal library cannot reopen a log with
	// an entry of 64 MiB or more.
	MaxEntry   = 48 << 20
	HeaderSize = 36 // length of a command before its body
)

const (
	entryVersion   = 1
	commandVersion = 1
	crcOffset      = 32
)

// ErrVersion matches errors about a version or kind that this build does not know: a newer build
// wrote the entry.
var ErrVersion = errors.New("unknown version or kind")

// ErrChecksum matches errors about bytes that differ from what was written.
var ErrChecksum = errors.New("checksum mismatch")

// Command is one command. Body aliases the entry it was decoded from.
type Command struct {
	Kind      Kind
	Time      record.Micros // proposed time; the actual timestamp is set when the command is applied
	RequestID [16]byte      // random, made by the proposer
	Body      []byte
}

// isKnown reports whether this build can apply commands of this kind.
func (k Kind) isKnown() bool {
	return (k >= KindBootstrap && k <= KindSweep) || (k >= KindKeepAlive && k <= KindExclude)
}

// String returns the name of the kind.
func (k Kind) String() string {
	switch k {
	case KindBootstrap:
		return "bootstrap"
	case KindTick:
		return "tick"
	case KindPush:
		return "push"
	case KindKV:
		return "kv"
	case KindConfigure:
		return "configure"
	case KindRetain:
		return "retain"
	case KindDelete:
		return "delete"
	case KindUpgrade:
		return "upgrade"
	case KindRecover:
		return "recover"
	case KindPop:
		return "pop"
	case KindAck:
		return "ack"
	case KindLease:
		return "lease"
	case KindGroup:
		return "group"
	case KindTransaction:
		return "transaction"
	case KindFire:
		return "fire"
	case KindExpire:
		return "expire"
	case KindSweep:
		return "sweep"
	case KindKeepAlive:
		return "keepalive"
	case KindRebind:
		return "rebind"
	case KindRewind:
		return "rewind"
	case KindGiveUp:
		return "give-up"
	case KindUnconfirm:
		return "unconfirm"
	case KindConfirm:
		return "confirm"
	case KindRoster:
		return "roster"
	case KindContinue:
		return "continue"
	case KindProtect:
		return "protect"
	case KindExclude:
		return "exclude"
	}
	return fmt.Sprintf("kind %d", uint8(k))
}

// AppendEntry begins an entry: it appends the version byte. Commands follow it.
func AppendEntry(dst []byte) []byte { return append(dst, entryVersion) }

// AppendCommand appends one command to an entry.
func AppendCommand(dst []byte, c Command) []byte {
	start := len(dst)
	dst = append(dst, commandVersion, byte(c.Kind), 0, 0)
	dst = binary.BigEndian.AppendUint32(dst, uint32(len(c.Body)))
	dst = binary.BigEndian.AppendUint64(dst, uint64(c.Time))
	dst = append(dst, c.RequestID[:]...)
	dst = binary.BigEndian.AppendUint32(dst, checksum(dst[start:], c.Body))
	return append(dst, c.Body...)
}

// Decode returns the commands of an entry. It verifies the checksums of the bodies, but leaves
// decoding the bodies to DecodePush and the other Decode functions.
func Decode(entry []byte) ([]Command, error) {
	if len(entry) > MaxEntry {
		return nil, fmt.Errorf("entry has %d bytes, the limit is %d", len(entry), MaxEntry)
	}
	if len(entry) == 0 {
		return nil, errors.New("entry is empty")
	}
	if entry[0] != entryVersion {
		return nil, fmt.Errorf("entry version %d: %w", entry[0], ErrVersion)
	}

	var commands []Command
	for rest := entry[1:]; len(rest) > 0; {
		c, n, err := decodeOne(rest)
		if err != nil {
			return nil, fmt.Errorf("command %d at byte %d: %w", len(commands), len(entry)-len(rest), err)
		}
		commands = append(commands, c)
		rest = rest[n:]
	}
	return commands, nil
}

// RequestIDs returns the request IDs of an entry's commands. The entry must have been decoded
// before, because nothing is verified here.
func RequestIDs(entry []byte) [][16]byte {
	var ids [][16]byte
	for rest := entry[min(1, len(entry)):]; len(rest) >= HeaderSize; {
		size := HeaderSize + int(binary.BigEndian.Uint32(rest[4:]))
		ids = append(ids, [16]byte(rest[16:32]))
		rest = rest[min(size, len(rest)):]
	}
	return ids
}

// decodeOne decodes the first command in b and returns it with its length.
func decodeOne(b []byte) (Command, int, error) {
	if len(b) < HeaderSize {
		return Command{}, 0, fmt.Errorf("truncated header: %d of %d bytes", len(b), HeaderSize)
	}
	if b[0] != commandVersion {
		return Command{}, 0, fmt.Errorf("version %d: %w", b[0], ErrVersion)
	}

	size := uint64(binary.BigEndian.Uint32(b[4:]))
	if size > uint64(len(b)-HeaderSize) {
		return Command{}, 0, fmt.Errorf("body of %d bytes, %d left", size, len(b)-HeaderSize)
	}
	end := HeaderSize + int(size)
	body := b[HeaderSize:end:end]
	if binary.BigEndian.Uint32(b[crcOffset:]) != checksum(b, body) {
		return Command{}, 0, ErrChecksum
	}

	c := Command{Kind: Kind(b[1]), Time: record.Micros(binary.BigEndian.Uint64(b[8:])), Body: body}
	copy(c.RequestID[:], b[16:])
	if !c.Kind.isKnown() {
		return Command{}, 0, fmt.Errorf("%v: %w", c.Kind, ErrVersion)
	}
	if flags := binary.BigEndian.Uint16(b[2:]); flags != 0 {
		return Command{}, 0, fmt.Errorf("flags %#x: %w", flags, ErrVersion)
	}
	return c, end, nil
}

// checksum returns the CRC32C of the header up to its checksum field, and of the body.
func checksum(header, body []byte) uint32 {
	table := crc32.MakeTable(crc32.Castagnoli)
	return crc32.Update(crc32.Checksum(header[:crcOffset], table), table, body)
}
