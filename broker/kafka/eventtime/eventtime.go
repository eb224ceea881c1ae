// Package eventtime defines the timestamp that a Kafka consumer sees for a record, in milliseconds
// since the Unix epoch. A payload that begins like a Kafka envelope has its own time. Any other
// record has the time at which it was stored.
//
// The log indexes event times, so the rule is part of the stored format. That is why the rule
// depends only on the first bytes of a payload, and not on which fields an envelope may have.
//
// This package is not a supported API (docs/stages.md), and may change in any release.
package eventtime

import (
	"bytes"
	"encoding/binary"
	"strconv"

	"queen/broker/wire"
	"queen/stages/record"
)

// Prefix is the text before the time in a payload that has its own time.
const Prefix = record.EnvelopePrefix

// Own returns the time of a payload. ok is false unless Prefix is followed by a 64-bit integer.
func Own(payload []byte) (millis int64, ok bool) {
	rest, ok := bytes.CutPrefix(payload, []byte(Prefix))
	if !ok {
		return 0, false
	}

	const maxDigits = 18 // so many digits cannot overflow
	n := 0
	for ; n < min(len(rest), maxDigits) && '0' <= rest[n] && rest[n] <= '9'; n++ {
		millis = 10*millis + int64(rest[n]-'0')
	}
	if n > 0 && n < len(rest) && rest[n] == ',' { // the usual case needs no conversion to a string
		return millis, true
	}

	end := bytes.IndexAny(rest, ",}")
	number := bytes.TrimSpace(rest[:max(end, 0)])
	if len(number) > len("-9223372036854775808") {
		return 0, false
	}
	millis, err := strconv.ParseInt(string(number), 10, 64)
	return millis, err == nil
}

// Of returns the event time of a record that was stored at ts.
func Of(payload []byte, ts record.Micros) int64 {
	if millis, ok := Own(payload); ok {
		return millis
	}
	return int64(ts) / 1000
}

// Clamp limits a time to the 48 bits that the index has for it, which reach the year 6429. Every maximum
// that comes from the index is clamped. A search compares it with its own clamped time, so it misses no record.
func Clamp(millis int64) int64 { return min(max(millis, -1<<47), 1<<47-1) }

// Summary gives apply an upper bound for the event times of some records, whose payloads may be
// compressed or encrypted. The zero value stands for records without a time of their own.
type Summary struct {
	hasOwn   bool  // some record has its own time
	hasOther bool  // some record has none
	maxOwn   int64 // the latest of the own times
}

// Add adds a record.
func (s *Summary) Add(payload []byte) {
	switch millis, ok := Own(payload); {
	case !ok:
		s.hasOther = true
	case !s.hasOwn || millis > s.maxOwn:
		s.hasOwn = true
		s.maxOwn = millis
	}
}

// Covers reports whether Max holds for a record.
func (s Summary) Covers(payload []byte) bool {
	if millis, ok := Own(payload); ok {
		return s.hasOwn && millis <= s.maxOwn
	}
	return s.hasOther || !s.hasOwn
}

// Max returns the latest event time of the records, if they are stored at ts.
func (s Summary) Max(ts record.Micros) int64 {
	stored := int64(ts) / 1000
	switch {
	case !s.hasOwn:
		return stored
	case s.hasOther:
		return max(s.maxOwn, stored)
	}
	return s.maxOwn
}

// The first byte of an encoded Summary says which records have their own time.
const (
	ownNone = 0
	ownAll  = 1
	ownSome = 2
)

// AppendTo appends the encoded summary: one of those bytes and, unless it is ownNone, the latest
// own time as an i64.
func (s Summary) AppendTo(dst []byte) []byte {
	switch {
	case !s.hasOwn:
		return append(dst, ownNone)
	case s.hasOther:
		dst = append(dst, ownSome)
	default:
		dst = append(dst, ownAll)
	}
	return binary.BigEndian.AppendUint64(dst, uint64(s.maxOwn))
}

// ReadSummary decodes a result of AppendTo.
func ReadSummary(r *wire.Reader) Summary {
	kind := r.Bounded(ownNone, ownSome)
	if kind == ownNone {
		return Summary{}
	}
	return Summary{hasOwn: true, hasOther: kind == ownSome, maxOwn: r.I64()}
}
