package dedup

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"math"
	"math/bits"
	"strconv"

	"github.com/google/uuid"

	"queen/stages/record"
)

// Queen numbers some transaction IDs itself: those of records that come without an ID, and those of
// idempotent Kafka producers. Such IDs never make a record a duplicate, but an ack or a lookup must
// still find their records. The IDs of one append have consecutive numbers, and form a run. So the
// index has one record for the whole run, instead of one for each ID.
//
// A lookup knows one number of the run, but not where the run begins. So a run is indexed under its
// roundest number, which is the number with the most trailing zero bits. For the run from 5 to 11,
// that is 8. Rounding any number of the run down or up to some power of two gives the roundest
// number, so a lookup has only a few keys to try.

// maxRunBits limits the length of a run to 131,072 IDs.
const maxRunBits = 17

// MaxRun is the largest number of IDs in a run.
const MaxRun = 1 << maxRunBits

// NumberedID is a transaction ID that Queen has numbered.
type NumberedID struct {
	series [11]byte // zeros for a message ID; otherwise 'k', the producer ID and its epoch
	number uint64
	tick   uint64 // the milliseconds and the counter of a message ID; otherwise 0
}

// MaxProducerID is the longest result of AppendProducerID, in bytes.
const MaxProducerID = len("k9223372036854775807.32767.2147483647")

// AppendProducerID appends the transaction ID of a record of an idempotent Kafka producer:
// k<producer>.<epoch>.<sequence>. No argument may be negative.
func AppendProducerID(dst []byte, producer int64, epoch int16, sequence int32) []byte {
	dst = strconv.AppendInt(append(dst, 'k'), producer, 10)
	dst = strconv.AppendInt(append(dst, '.'), int64(epoch), 10)
	return strconv.AppendInt(append(dst, '.'), int64(sequence), 10)
}

// ParseNumberedID parses a result of AppendProducerID, or the text of a message ID. The number of a
// message ID is its last eight bytes. They begin at a random value in each push.
func ParseNumberedID(txID []byte) (id NumberedID, ok bool) {
	if len(txID) == 0 || len(txID) > MaxProducerID {
		return id, false
	}

	if txID[0] != 'k' {
		u, err := uuid.ParseBytes(txID)
		id.number = binary.BigEndian.Uint64(u[8:])
		head := binary.BigEndian.Uint64(u[:8])
		id.tick = head>>16<<12 | head&0xfff
		isCanonical := len(txID) == 36 && !bytes.ContainsAny(txID, "ABCDEF")
		return id, err == nil && isCanonical && u.Version() == 7 && u.Variant() == uuid.RFC4122
	}

	first, rest, _ := bytes.Cut(txID[1:], []byte("."))
	second, third, _ := bytes.Cut(rest, []byte("."))
	producer, _ := strconv.ParseUint(string(first), 10, 63)
	epoch, _ := strconv.ParseUint(string(second), 10, 15)
	id.number, _ = strconv.ParseUint(string(third), 10, 31)

	id.series[0] = 'k'
	binary.BigEndian.PutUint64(id.series[1:], producer)
	binary.BigEndian.PutUint16(id.series[9:], uint16(epoch))

	// Encoding the numbers again reveals every error of the parsing.
	var text [MaxProducerID]byte
	return id, bytes.Equal(txID, AppendProducerID(text[:0], int64(producer), int16(epoch), int32(id.number)))
}

// hash returns the key of a number in the series of id. It is the second half of a SHA-256, and
// HashOf is the first half. So no producer can choose an ID with the same key.
func (id NumberedID) hash(number uint64) Hash {
	var b [len(id.series) + 8]byte
	binary.BigEndian.PutUint64(b[copy(b[:], id.series[:]):], number)
	sum := sha256.Sum256(b[:])
	return Hash(sum[16:])
}

// Run returns the key and the record that index count IDs, of which id is the first. The first ID
// has the given offset. count must be between 1 and MaxRun.
func (id NumberedID) Run(count int, offset int64, ts record.Micros) (Hash, Record) {
	var roundest uint64
	if id.number > 0 {
		last := id.number + uint64(count) - 1
		zeros := bits.Len64((id.number-1)^last) - 1
		roundest = last >> zeros << zeros
	}
	r := Record{Offset: offset, TS: ts}
	binary.BigEndian.PutUint32(r.ID[:], uint32(roundest-id.number))
	binary.BigEndian.PutUint32(r.ID[4:], uint32(count))
	binary.BigEndian.PutUint64(r.ID[8:], id.tick)
	return id.hash(roundest), r
}

// indexIn returns the position of id in a run, given the run's record and its roundest number. The
// ticks of a run are not consecutive if its push has several appends, but they are those of one push.
func (id NumberedID) indexIn(r Record, roundest uint64) (index uint64, ok bool) {
	// Both differences wrap around if id is below the run.
	index = id.number - (roundest - uint64(binary.BigEndian.Uint32(r.ID[:])))
	ticks := id.tick - binary.BigEndian.Uint64(r.ID[8:])
	return index, index < uint64(binary.BigEndian.Uint32(r.ID[4:])) && ticks < MaxRun
}

// Locate returns the offset and the timestamp of the newest record with a transaction ID, whether
// the ID was indexed alone or in a run. The ID's age must be less than window. The result has no
// message ID.
func (x *Index) Locate(
	tx Tx, p record.PartitionID, txID []byte, now, window record.Micros,
) (newest Record, found bool, _ error) {
	keys := []Hash{HashOf(txID)}
	var rounded []uint64 // the numbers of keys[1:]
	id, isNumbered := ParseNumberedID(txID)
	for zeros := 0; isNumbered && zeros <= maxRunBits; zeros++ {
		down := id.number >> zeros << zeros
		up := down + 1<<zeros
		for _, n := range [...]uint64{down, up} {
			if min(bits.TrailingZeros64(n), maxRunBits) == zeros { // otherwise a later round has n too
				keys = append(keys, id.hash(n))
				rounded = append(rounded, n)
			}
		}
	}

	s := x.NewSearch(now, window)
	for _, key := range keys {
		s.Add(p, key)
	}
	if err := s.Run(tx, new(math.MaxInt)); err != nil {
		return Record{}, false, err
	}

	for i, key := range keys {
		r, ok := s.Find(p, key)
		if ok && i > 0 {
			var index uint64
			index, ok = id.indexIn(r, rounded[i-1])
			r.Offset += int64(index)
		}
		if ok && (!found || r.Offset > newest.Offset) {
			newest = Record{Offset: r.Offset, TS: r.TS}
			found = true
		}
	}
	return newest, found, nil
}
