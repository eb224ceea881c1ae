// Package shape finds the fields of JSON payloads, for the scan (package infer) and for the extractor.
//
// Most of the work of a JSON parser goes into names: it finds their ends, and looks them up. But the payloads of a
// queue have a few shapes, so the text after a value is mostly one that has followed it before, such as
// `,"customer":`. Each field therefore remembers such texts, and where each leads. The walker parses a name only if
// none of them matches. This cache changes only the speed, never a result.
//
// The broker has validated every payload, so the walker only looks for the ends of values. With invalid JSON, it
// lists arbitrary parts of the text, but does not panic.
//
// This package is not a supported API (docs/stages.md), and may change in any release.
package shape

import (
	"encoding/binary"
	"slices"

	"queen/internal/base/jsontext"
)

// Limits of the cache. A full cache learns nothing more, so the endless keys of a map cost no further time.
const (
	maxEdges         = 2048
	maxEdgesPerField = 32
	maxEdgeBytes     = 80

	// Memory is the size of a Walker's full cache, in bytes.
	Memory = maxEdges * (48 + maxEdgeBytes)
)

// Any is the value of Field.Children for an object that may have any number of interesting fields.
const Any = -1

// Field is a path in the payloads that the caller is interested in. It belongs to one Walker, and has one parent.
type Field[T any] struct {
	Owner T // for the caller
	// Children is the number of fields below this one, or Any. The walker enters an object only if that is not 0,
	// and leaves the object once it has found them all.
	Children int
	// NeedsText asks for the whole text of an object that the walker enters.
	NeedsText bool

	first *edge[T] // what has followed the start of this object
	next  *edge[T] // what has followed this field's value
	seen  uint64   // the number of the last payload that had this field
}

// edge is the text between the start of an object or the end of a value, and the next value.
type edge[T any] struct {
	head, mask uint64 // the first eight bytes of text, and which of them exist
	text       string // ends with the colon
	to         *Field[T]
	other      *edge[T] // the next alternative
}

// Value is a field of one payload.
type Value[T any] struct {
	Field *Field[T]
	// Text is the field's JSON value, a slice of the payload. Without Field.NeedsText, it may be only the "{" of
	// an object that the walker has entered.
	Text []byte

	Form Form
	// A ShortNumber is Digits divided by 10 to the power of Decimals: 12.50 has 1250 and 2.
	Decimals uint8
	Digits   int64
}

// Form is what the walker has noticed about a value, so that the caller need not read the common ones again.
type Form uint8

// The forms of a Value.
const (
	Other       Form = iota
	PlainString      // has no escape
	ShortNumber      // has at most 15 characters and no exponent, and is not a negative zero
)

// Walker lists the fields of payloads. It is not safe for concurrent use.
type Walker[T any] struct {
	// Lookup returns the child of parent with this name, or nil to skip the field. It must always give the same
	// answer, because it is not asked every time. It first sees each name in the order of the payloads.
	Lookup func(parent *Field[T], name jsontext.Name) *Field[T]

	payload  []byte
	payloads uint64
	values   []Value[T]
	edges    int
}

// stop is the position at which a walk has nothing more to find, or the payload is invalid.
const stop = -1

// Walk returns the values of root and of the fields below it, in the order of the payload. If an object repeats a
// name, the first field counts, as in DuckDB and ClickHouse. The result is empty unless the payload is an object,
// and is valid until the next call.
func (w *Walker[T]) Walk(payload []byte, root *Field[T]) []Value[T] {
	start := skipSpace(payload, 0)
	if start == len(payload) || payload[start] != '{' {
		return nil
	}

	w.payload = payload
	w.payloads++
	earlier := len(w.values)
	w.values = w.values[:0]
	w.enter(root, start, true)
	clear(w.values[len(w.values):max(len(w.values), earlier)]) // or they would keep many payloads in memory
	return w.values
}

// enter lists the object at start, and its fields. It returns the position after the object, or stop. isLast means
// that nothing after the object is of interest.
func (w *Walker[T]) enter(object *Field[T], start int, isLast bool) int {
	b := w.payload
	index := len(w.values)
	w.add(object).Text = b[start : start+1]
	isLast = isLast && !object.NeedsText

	i, edges, missing := start, &object.first, object.Children
	for i != stop && i < len(b) && b[i] != '}' && missing != 0 {
		f, next := match(edges, b, i)
		if f == nil {
			if f, next = w.parseName(object, edges, i); next == stop || b[next] == '}' {
				i = next
				break
			}
		}

		i = skipSpace(b, next)
		if f == nil || f.seen == w.payloads {
			var skipped Value[T]
			i = skipped.read(b, i)
			edges = nil // in a map with endless keys, trying them again would only cost time
			continue
		}

		f.seen = w.payloads
		edges = &f.next
		missing--
		if f.Children != 0 && i < len(b) && b[i] == '{' {
			i = w.enter(f, i, isLast && missing == 0)
			continue
		}

		i = w.add(f).read(b, i)
		if i == stop {
			w.values = w.values[:len(w.values)-1]
		}
	}

	if i == stop || isLast {
		return stop
	}
	end := containerEnd(b, max(i, start+1))
	if end != stop {
		w.values[index].Text = b[start:end]
	}
	return end
}

// add lists a field. Filling in the value where it is takes half the time of appending a complete one.
func (w *Walker[T]) add(f *Field[T]) *Value[T] {
	n := len(w.values)
	if n == cap(w.values) {
		w.values = slices.Grow(w.values, 1)
	}
	w.values = w.values[:n+1]

	v := &w.values[n]
	v.Field = f
	v.Form = Other
	return v
}

// match returns the field of the edge whose text is at i, and the position after that text.
func match[T any](edges **edge[T], b []byte, i int) (*Field[T], int) {
	if edges == nil {
		return nil, 0
	}

	var head uint64
	if len(b)-i >= 8 {
		head = binary.LittleEndian.Uint64(b[i:])
	} else {
		head = headOf(b[i:])
	}

	for e := *edges; e != nil; e = e.other {
		n := len(e.text)
		if head&e.mask == e.head && n <= len(b)-i && (n <= 8 || string(b[i:i+n]) == e.text) {
			return e.to, i + n
		}
	}
	return nil, 0
}

// headOf returns the first eight bytes of text, filled up with zeros.
func headOf(text []byte) uint64 {
	var head [8]byte
	copy(head[:], text)
	return binary.LittleEndian.Uint64(head[:])
}

// parseName is like match, for a text that is none of the edges, and adds it to them. The field is nil if it is of
// no interest. At the end of the object, the position is that of the "}".
func (w *Walker[T]) parseName(object *Field[T], edges **edge[T], start int) (*Field[T], int) {
	b := w.payload
	i := skipSpace(b, start)
	if i < len(b) && b[i] != '}' { // it is "{" or ","
		i = skipSpace(b, i+1)
	}
	switch {
	case i < len(b) && b[i] == '}':
		return nil, i
	case i == len(b) || b[i] != '"':
		return nil, stop
	}

	nameEnd, _ := stringEnd(b, i)
	if nameEnd == stop {
		return nil, stop
	}
	end := skipSpace(b, nameEnd) + len(":")
	if end >= len(b) {
		return nil, stop
	}

	f := w.Lookup(object, jsontext.Name{Raw: b[i+1 : nameEnd-1]})
	if f != nil && edges != nil && w.edges < maxEdges && end-start <= maxEdgeBytes {
		w.learn(edges, b[start:end], f)
	}
	return f, end
}

func (w *Walker[T]) learn(edges **edge[T], text []byte, to *Field[T]) {
	for range maxEdgesPerField {
		if *edges == nil {
			mask := ^uint64(0) >> (64 - 8*min(8, len(text)))
			*edges = &edge[T]{head: headOf(text), mask: mask, text: string(text), to: to}
			w.edges++
			return
		}
		edges = &(*edges).other
	}
}
