package infer

import (
	"bytes"
	"strconv"

	"queen/encode/extract"
	"queen/internal/base/jsontext"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// A survey tracks a limited number of names. The levels have separate limits, so that the keys of a nested
// map cannot hide a member at the top.
const (
	maxTopNames       = 1024
	maxNestedNames    = 3072
	maxNamesPerObject = 256 // of a nested object

	// surveyMemory is the memory of a survey in bytes, if each name is as long as a path may be.
	surveyMemory = (maxTopNames + maxNestedNames) * 512
)

// kind is a class of JSON values, all of which the same types of columns accept.
type kind int

const (
	boolean      kind = iota
	text              // a string that is no time
	timeText          // a string with a date, a time and an offset
	integer           // a double holds it exactly
	largeInteger      // it has 64 bits, but a double would round it
	oversized         // an integer with more than 64 bits
	fraction          // any other number
	array
	object
	kinds
)

// member counts the values at one path.
type member struct {
	name   string
	counts [kinds]int64
	seen   uint64 // the number of the last payload that had this member

	children []*member // in the order of their first appearance
	byName   map[string]*member
	// first is the child that came first in the last object, and next is the sibling that followed this
	// member. Most payloads repeat the order of their members, so these save a lookup in byName.
	first, next *member
	hasKeys     bool // some children are not tracked, because their names look like data or are too many
	hasUnusable bool // some children are not tracked, because no path can have their names
}

func (m *member) values() (n int64) {
	for _, count := range m.counts {
		n += count
	}
	return n
}

// survey counts the values in the first two levels of some payloads.
type survey struct {
	payload   member // of the records that are no envelopes of Kafka
	value     member // the member "value" of envelopes
	envelopes int64

	names    [2]int // how many are tracked at each level
	cursor   jsontext.Cursor
	payloads uint64
}

func (s *survey) addBody(body record.Body) error {
	for r, err := range body.Records() {
		if err != nil {
			return err
		}
		if !r.Encrypted {
			s.add(r.Payload)
		}
	}
	return nil
}

// add counts the members of a payload. It ignores errors, because the broker stores only valid JSON.
func (s *survey) add(payload []byte) {
	s.payloads++
	s.cursor.Reset(payload)
	if !IsEnvelope(payload) {
		_ = s.read(&s.payload, 0)
		return
	}
	s.envelopes++
	_ = s.cursor.Object(func(name jsontext.Name) error {
		if !name.Is(EnvelopeValue) || s.value.seen == s.payloads {
			_, err := s.cursor.Value()
			return err
		}
		s.value.seen = s.payloads
		return s.read(&s.value, 0)
	})
}

// read consumes the next value, which belongs to m. The children of m are at the given level.
func (s *survey) read(m *member, level int) error {
	if next, _ := s.cursor.Peek(); next != jsontext.Object || level == len(s.names) {
		v, err := s.cursor.Value()
		if !v.Absent() {
			m.counts[m.kindOf(v)]++
		}
		return err
	}
	m.counts[object]++
	expected := &m.first
	return s.cursor.Object(func(name jsontext.Name) error {
		child := *expected
		if text, valid := name.Text(); !valid {
			m.hasUnusable = true
			child = nil
		} else if child == nil || child.name != string(text) {
			child = s.child(m, level, text)
		}
		if child == nil || child.seen == s.payloads { // of two members with one name, the first counts
			_, err := s.cursor.Value()
			return err
		}
		child.seen = s.payloads
		*expected = child
		expected = &child.next
		return s.read(child, level+1)
	})
}

// kindOf classifies a value of m that is not null.
func (m *member) kindOf(v jsontext.Value) kind {
	switch v.Kind() {
	case jsontext.Bool:
		return boolean
	case jsontext.Number:
		return kindOfNumber(v.Text)
	case jsontext.Array:
		return array
	case jsontext.Object:
		return object
	}
	// Once the member needs a string column, that column also holds its times.
	if m.counts[text] == 0 && extract.Convert(v, sinkapi.Timestamp).State == extract.Present {
		return timeText
	}
	return text
}

func kindOfNumber(number []byte) kind {
	const maxExact, alwaysExactDigits = 1 << 53, 15
	if bytes.ContainsAny(number, ".eE") {
		return fraction
	}
	if len(number) <= alwaysExactDigits {
		return integer
	}
	switch n, err := strconv.ParseInt(string(number), 10, 64); {
	case err != nil:
		return oversized
	case n > maxExact || n < -maxExact:
		return largeInteger
	}
	return integer
}

// child returns the member of parent with this name, or nil if it is not tracked.
func (s *survey) child(parent *member, level int, name []byte) *member {
	if child := parent.byName[string(name)]; child != nil {
		return child
	}
	isFull := s.names[level] == maxTopNames
	if level > 0 {
		isFull = s.names[level] == maxNestedNames || len(parent.children) == maxNamesPerObject
	}
	switch {
	case len(name) > sinkapi.MaxPathBytes:
		parent.hasUnusable = true
		return nil
	case isFull || LooksLikeData(name):
		parent.hasKeys = true
		return nil
	}
	s.names[level]++
	child := &member{name: string(name)}
	if parent.byName == nil {
		parent.byName = map[string]*member{}
	}
	parent.byName[child.name] = child
	parent.children = append(parent.children, child)
	return child
}

// merge adds the counts of a survey of later records.
func (s *survey) merge(later *survey) {
	s.envelopes += later.envelopes
	s.mergeMember(&s.payload, &later.payload, 0)
	s.mergeMember(&s.value, &later.value, 0)
}

func (s *survey) mergeMember(m, later *member, level int) {
	for k, count := range later.counts {
		m.counts[k] += count
	}
	m.hasKeys = m.hasKeys || later.hasKeys
	m.hasUnusable = m.hasUnusable || later.hasUnusable
	for _, laterChild := range later.children {
		if child := s.child(m, level, []byte(laterChild.name)); child != nil {
			s.mergeMember(child, laterChild, level+1)
		}
	}
}
