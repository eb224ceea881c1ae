package jsonl

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"strconv"

	"queen/encode/rows"
	"queen/internal/base/jsontext"
	"queen/stages/record"
)

// lineFormatter writes one line for each record of an append (the records that one push added to
// one partition). It caches the text that many records share: the escaped name of the partition,
// and the timestamp of the append. Formatting that text for each record would cost as much as the
// rest of the line.
type lineFormatter struct {
	partition string
	prefix    []byte // {"partition":"…","offset":
	middle    []byte // ","ts":"…","payload":
	day       int64  // the cached date, in days since the epoch
	date      []byte // YYYY-MM-DDT

	checker   *checker // nil if no column is checked
	escaped   []byte   // scratch space for escaping a transaction id
	reserve   rows.ReserveFunc
	yield     func(record.Record, error) bool // appendRecord, stored here to allocate the method value only once
	dst       []byte                          // output of the current Append call
	next, end int64
	flags     uint32
	err       error
}

var _ rows.Formatter = (*lineFormatter)(nil)

func newLineFormatter(reserve rows.ReserveFunc) rows.Formatter {
	return newCheckingFormatter(reserve, nil)
}

// newCheckingFormatter returns a formatter that also passes each payload to c, unless c is nil.
func newCheckingFormatter(reserve rows.ReserveFunc, c *checker) rows.Formatter {
	l := &lineFormatter{reserve: reserve, checker: c}
	l.yield = l.appendRecord
	return l
}

const (
	partPartition = `{"partition":"`
	partOffset    = `","offset":`
	partTxID      = `,"transactionId":"`
	partTS        = `","ts":"`
	partPayload   = `","payload":`
	partEnd       = "}\n"
	partNull      = "null" // stands for a missing payload
)

// Append writes the lines of one append, byte for byte as docs/reference/formats.md 7.2 says. The
// payload is copied and never rewritten, so the lake has the producer's own text.
func (l *lineFormatter) Append(dst []byte, name string, h *record.Header, body record.Body) ([]byte, error) {
	if l.prefix == nil || name != l.partition {
		l.partition = name
		l.prefix = append(l.prefix[:0], partPartition...)
		l.prefix = jsontext.AppendEscaped(l.prefix, name)
		l.prefix = append(l.prefix, partOffset...)
	}
	l.middle = append(l.middle[:0], partTS...)
	l.middle = l.appendTS(l.middle, h.TS)
	l.middle = append(l.middle, partPayload...)

	l.dst = dst
	l.next = h.Base
	l.end = h.Base + int64(h.Count)
	l.flags = h.Flags
	l.err = nil
	body.Records()(l.yield)
	dst = l.dst
	l.dst = nil
	if l.err == nil && l.next != l.end {
		l.err = fmt.Errorf("partition %q: got %d records, expected %d: %w",
			name, l.next-h.Base, h.Count, record.ErrCorrupt)
	}
	return dst, l.err
}

// appendRecord writes one line and reports whether to continue. It is the loop body of Append,
// written as a method because a range-over-func loop would heap-allocate its captured variables for
// every append.
func (l *lineFormatter) appendRecord(rec record.Record, err error) bool {
	if err != nil {
		l.err = fmt.Errorf("partition %q, offset %d: %w", l.partition, l.next, err)
		return false
	}
	if rec.Offset != l.next || l.next == l.end {
		l.err = fmt.Errorf("partition %q: got offset %d, expected %d (the append ends before %d): %w",
			l.partition, rec.Offset, l.next, l.end, record.ErrCorrupt)
		return false
	}
	l.next++

	txID := rec.TxID
	if !isPlain(txID) {
		l.escaped = jsontext.AppendEscaped(l.escaped[:0], txID)
		txID = l.escaped
	}

	payload := max(rows.PayloadLen(&rec), len(partNull))
	dst := l.dst
	size := len(l.prefix) + maxOffsetLen + len(partTxID) + len(txID) + len(l.middle) + payload + len(partEnd)
	if cap(dst)-len(dst) < size {
		if dst, l.err = l.reserve(dst, size); l.err != nil {
			return false
		}
	}

	dst = append(dst, l.prefix...)
	dst = strconv.AppendInt(dst, rec.Offset, 10)
	dst = append(dst, partTxID...)
	dst = append(dst, txID...)
	dst = append(dst, l.middle...)
	if rec.Encrypted {
		dst = rows.AppendEncrypted(dst, &rec)
	} else {
		dst = appendPayload(dst, rec.Payload, l.flags)
		if l.checker != nil { // after reserve, which admits one large record at a time
			l.checker.check(rec.Payload)
		}
	}
	l.dst = append(dst, partEnd...)
	return true
}

// maxOffsetLen is the maximum length of an offset in decimal.
const maxOffsetLen = 20

// isPlain reports whether s needs no escaping. It tests eight bytes at a time.
func isPlain(s []byte) bool {
	if len(s) < 8 {
		for _, c := range s {
			if c < 0x20 || c == '"' || c == '\\' {
				return false
			}
		}
		return true
	}
	found := escapeMask(s[len(s)-8:])
	for ; len(s) >= 8; s = s[8:] {
		found |= escapeMask(s)
	}
	return found == 0
}

// escapeMask is nonzero if any of the first eight bytes of s needs escaping. It tests the eight
// bytes as one word. The first subtraction sets the high bit of each byte below 0x20. The other two
// do the same for each quote and backslash, which the XOR has turned into zero.
func escapeMask(s []byte) uint64 {
	const ones, high = 0x0101010101010101, 0x8080808080808080
	x := binary.LittleEndian.Uint64(s)
	quote := x ^ ones*'"'
	slash := x ^ ones*'\\'
	return ((x-ones*0x20)&^x | (quote-ones)&^quote | (slash-ones)&^slash) & high
}

// appendPayload copies the producer's text, replacing each CR and LF between tokens with a space.
// It skips the search if the append's flags rule out line breaks.
func appendPayload(dst, payload []byte, flags uint32) []byte {
	if len(payload) == 0 {
		return append(dst, partNull...)
	}
	at := len(dst)
	dst = append(dst, payload...)
	if flags&(record.FlagLineBreaks|record.FlagEncrypted) != 0 {
		for i, c := range dst[at:] {
			if c == '\n' || c == '\r' {
				dst[at+i] = ' '
			}
		}
	}
	return dst
}

const dayMicros = 24 * 60 * 60 * 1_000_000

// appendTS appends the same text as Micros.AppendISO, at a quarter of the cost. It caches the date,
// and formats the date again only when the day changes.
func (l *lineFormatter) appendTS(dst []byte, ts record.Micros) []byte {
	day := int64(ts) / dayMicros
	timeOfDay := int64(ts) % dayMicros
	if timeOfDay < 0 {
		day--
		timeOfDay += dayMicros
	}

	if l.date == nil || day != l.day {
		l.day = day
		l.date = ts.AppendISO(l.date[:0])
		l.date = l.date[:bytes.IndexByte(l.date, 'T')+1]
	}
	dst = append(dst, l.date...)

	sec := uint32(timeOfDay / 1_000_000)
	micros := uint32(timeOfDay % 1_000_000)
	dst = appendTwoDigits(dst, sec/3600)
	dst = appendTwoDigits(append(dst, ':'), sec/60%60)
	dst = appendTwoDigits(append(dst, ':'), sec%60)
	dst = appendTwoDigits(append(dst, '.'), micros/10_000)
	dst = appendTwoDigits(dst, micros/100%100)
	dst = appendTwoDigits(dst, micros%100)
	return append(dst, 'Z')
}

// appendTwoDigits appends n as two digits. n must be below 100.
func appendTwoDigits(dst []byte, n uint32) []byte { return append(dst, byte('0'+n/10), byte('0'+n%10)) }
