package schemaregistry

import (
	"encoding/base64"
	"errors"
	"math"
	"math/big"
	"strconv"
	"strings"
	"time"

	"queen/internal/base/jsontext"
)

const (
	maxDepth = 100 // of nested values
	// A decimal may have maxDecimalBytes, which is 150 digits, and be scaled by as many as maxScale.
	maxDecimalBytes = 64
	maxScale        = 1000
)

var (
	errTooLarge = errors.New("the decoded value would be too large")
	errTooDeep  = errors.New("the value has more than 100 levels")
	errInvalid  = errors.New("the value does not match its schema")
)

// writer collects the JSON of one value.
//
// A few bytes can stand for endless JSON, as in an array of a billion nulls. So a decoder calls enter before
// each value, and enter fails once the cost has reached the limit. Every value adds to the cost.
type writer struct {
	out   []byte
	steps int // work that has written nothing, in the unit of bytes
	limit int
	depth int

	fields []wireField // scratch space for Protobuf
}

func (w *writer) reset(limit int) { *w = writer{out: w.out[:0], fields: w.fields[:0], limit: limit} }

func (w *writer) cost() int { return len(w.out) + w.steps }

func (w *writer) hasRoom(n int) bool { return w.cost()+n <= w.limit }

func (w *writer) run(s *schema, body []byte) error {
	if err := s.decode(w, body); err != nil || w.hasRoom(0) {
		return err
	}
	return errTooLarge
}

// enter begins a value. After success, the caller must call leave.
func (w *writer) enter() error {
	switch {
	case !w.hasRoom(1):
		return errTooLarge
	case w.depth == maxDepth:
		return errTooDeep
	}
	w.depth++
	return nil
}

func (w *writer) leave() { w.depth-- }

func (w *writer) raw(text string) { w.out = append(w.out, text...) }

// next writes the comma before an element or a field, unless that is the first.
func (w *writer) next() {
	if last := w.out[len(w.out)-1]; last != '[' && last != '{' {
		w.out = append(w.out, ',')
	}
}

func (w *writer) integer(n int64) { w.out = strconv.AppendInt(w.out, n, 10) }

// float writes the fewest digits that identify a number of 32 or 64 bits. JSON has no NaN or infinity.
func (w *writer) float(f float64, bits int) {
	switch size := math.Abs(f); {
	case math.IsNaN(f) || math.IsInf(f, 0):
		w.raw("null")
	case size >= 1e15 || (size < 1e-6 && size != 0):
		w.out = strconv.AppendFloat(w.out, f, 'e', -1, bits)
	case f == math.Trunc(f): // 5 would pass for an integer
		w.out = append(strconv.AppendFloat(w.out, f, 'f', -1, bits), ".0"...)
	default:
		w.out = strconv.AppendFloat(w.out, f, 'f', -1, bits)
	}
}

// text writes a string, with U+FFFD for invalid UTF-8.
func (w *writer) text(b []byte) error {
	const short = 256 // measuring is not worth the time
	if len(b) > short {
		size := jsontext.LossyLen(b)
		if !w.hasRoom(size) {
			w.steps += len(b)
			return errTooLarge
		}
	}
	w.out = jsontext.AppendLossy(w.out, b)
	return nil
}

func (w *writer) bytes(b []byte) error {
	if !w.hasRoom(base64.StdEncoding.EncodedLen(len(b))) {
		return errTooLarge
	}
	w.out = append(base64.StdEncoding.AppendEncode(append(w.out, '"'), b), '"')
	return nil
}

// The layouts of times.
const (
	withOffset = `"` + time.RFC3339Nano + `"`
	localTime  = `"2006-01-02T15:04:05.999999999"`
	dateOnly   = `"` + time.DateOnly + `"`
	timeOfDay  = `"15:04:05.999999999"`
)

// time writes a time since 1970 in UTC. A time outside the years 1 to 9999, such as the largest integer for
// "never", becomes null, so that the JSON field keeps one type.
func (w *writer) time(seconds, nanos int64, layout string) {
	const year1, year10000 = -62_135_596_800, 253_402_300_800
	if t := time.Unix(seconds, nanos).UTC(); seconds >= year1 && seconds < year10000 && t.Year() >= 1 {
		w.out = t.AppendFormat(w.out, layout)
		return
	}
	w.raw("null")
}

// decimal writes the exact number unscaled × 10^-scale. unscaled is in two's complement, big-endian.
//
// If each value has its own scale, 5 may be followed by 5.25, so it is written as 5.0. A number
// that a double could round stays an integer.
func (w *writer) decimal(unscaled []byte, scale int, scaleVaries bool) error {
	const exactBits = 53
	if len(unscaled) > maxDecimalBytes || scale > maxScale || scale < -maxScale {
		return errTooLarge
	}

	n := new(big.Int).SetBytes(unscaled)
	if len(unscaled) > 0 && unscaled[0] >= 0x80 {
		n.Sub(new(big.Int).Lsh(big.NewInt(1), uint(8*len(unscaled))), n)
		w.raw("-")
	}

	digits := n.String()
	switch {
	case scale > 0:
		digits = strings.Repeat("0", max(0, scale+1-len(digits))) + digits
		digits = digits[:len(digits)-scale] + "." + digits[len(digits)-scale:]
	case scale < 0:
		digits += "e" + strconv.Itoa(-scale)
	case scaleVaries && n.BitLen() <= exactBits:
		digits += ".0"
	}
	w.raw(digits)
	return nil
}
