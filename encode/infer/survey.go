package infer

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"slices"

	"queen/internal/base/jsontext"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// A survey tracks a limited number of names. The levels have separate limits, so that the keys of a nested
// map cannot hide a field at the top.
const (
	levels            = 3
	maxTopNames       = 1024
	maxNestedNames    = 3072 // at each further level
	maxNamesPerObject = 512  // of a nested object

)

// origin says where a value was found. Most columns read both origins, but older ones read only one.
type origin int

const (
	inPayload  origin = iota // in a payload that is no envelope
	inEnvelope               // in the value of a Kafka record
	origins
)

// The kinds of payloads and Kafka values that have no fields. Empty values and tombstones are not counted.
const (
	plainValue   = iota // a payload that is neither an envelope nor an object
	textValue           // a Kafka value that is text, but not JSON
	binaryValue         // a binary Kafka value that was not decoded
	encodedValue        // the same, if it begins with a schema id
	eventArray          // a payload or a Kafka value that is an array, and begins with an object
	unparsedKinds
)

// field counts the values at one path.
type field struct {
	name       string
	counts     [origins]counts
	present    int32 // how many payloads have the field, even as null
	objects    int32
	containers [origins]int32 // how many values are arrays or objects
	blanks     int32          // how many values are ""
	seen       int32          // the number of the last payload that had the field

	isTyped     bool // a value has come with a schema, so it is an integer only if the schema says so
	isInexact   bool // a double would round a value
	isOpaque    bool // a value has content that no child counts: an array, or an object at the last level
	hasKeys     bool // some children get no column, because they look like the keys of a map
	hasUnusable bool // some children get no column, because their names look like data or fit no path

	children []*field // in the order of their first appearance
	// first is the child that came first in the last object, and next is the sibling that followed this
	// field. Most payloads repeat the order of their fields, so these save scanning the name and
	// looking it up. They only point to fields whose names came without escapes.
	first, next *field

	columns [origins][]*sinkapi.LakeColumn // those that read the field; set by survey.attach
}

func (f *field) values() int32 { return sum(f.counts[inPayload][:]) + sum(f.counts[inEnvelope][:]) }

// allColumns returns the columns that read f, from the oldest.
func (f *field) allColumns() []*sinkapi.LakeColumn {
	all := slices.Concat(f.columns[:]...)
	slices.SortFunc(all, func(a, b *sinkapi.LakeColumn) int { return cmp.Compare(a.ID, b.ID) })
	return slices.Compact(all)
}

type fieldKey struct {
	parent *field
	name   string
}

// survey counts the values in the first three levels of some payloads.
type survey struct {
	root   field // the value of a Kafka record, or else the payload
	fields map[fieldKey]*field
	names  [levels]int // how many are tracked at each level

	payloads, envelopes  int32
	textKeys, binaryKeys int32 // of Kafka records
	unparsed             [unparsedKinds]int32

	// Of the current payload:
	cursor  jsontext.Cursor
	origin  origin
	isTyped bool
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

// add counts the fields of a payload. It ignores errors, because the broker stores only valid JSON.
func (s *survey) add(payload []byte) {
	s.payloads++
	s.cursor.Reset(payload)
	s.origin = inPayload
	s.isTyped = false
	if !record.IsEnvelope(payload) {
		switch next, _ := s.cursor.Peek(); next {
		case jsontext.Object:
			_ = s.read(&s.root, 0)
		case 0, jsontext.Null:
		default:
			s.countEventArray()
			s.unparsed[plainValue]++
		}
		return
	}

	s.envelopes++
	s.origin = inEnvelope
	var text, binary []byte
	_ = s.cursor.Object(func(name jsontext.Name) error {
		if name.Is(record.EnvelopeValue) && s.root.seen != s.payloads {
			s.countEventArray()
			return s.read(&s.root, 0)
		}

		v, err := s.cursor.Value()
		switch string(name.Raw) {
		case "key":
			s.textKeys++
		case "keyBase64":
			s.binaryKeys++
		case "text":
			text = v.Text
		case "valueBase64":
			binary = v.Text
		case record.EnvelopeTyped:
			s.isTyped = true
		}
		return err
	})

	switch {
	case s.root.seen == s.payloads:
	case hasSchemaID(binary):
		s.unparsed[encodedValue]++
	case len(binary) > len(`""`):
		s.unparsed[binaryValue]++
	case len(text) > len(`""`):
		s.unparsed[textValue]++
	}
}

// countEventArray counts the next value if it is an eventArray.
func (s *survey) countEventArray() {
	next, offset := s.cursor.Peek()
	if next == jsontext.Array && bytes.HasPrefix(bytes.TrimSpace(s.cursor.Text()[offset+1:]), []byte("{")) {
		s.unparsed[eventArray]++
	}
}

// hasSchemaID reports whether a JSON string has the base64 of a zero byte and four bytes other than 0
// (docs/reference/formats.md 11.3).
func hasSchemaID(quoted []byte) bool {
	var head [6]byte
	if len(quoted) < len(`"AAAAAAE="`) {
		return false
	}
	n, _ := base64.StdEncoding.Decode(head[:], quoted[1:9])
	return n >= 5 && head[0] == 0 && [4]byte(head[1:5]) != [4]byte{}
}

// read consumes the next value, which belongs to f. The children of f are at the given level.
func (s *survey) read(f *field, level int) error {
	f.seen = s.payloads
	f.present++
	next, _ := s.cursor.Peek()
	if next == jsontext.Object && level < levels {
		f.objects++
		f.containers[s.origin]++
		return s.readObject(f, level)
	}

	v, err := s.cursor.Value()
	switch {
	case v.Absent():
	case next == jsontext.Object || next == jsontext.Array:
		f.containers[s.origin]++
		f.isOpaque = f.isOpaque || len(bytes.TrimSpace(v.Text[1:])) > 1
	default:
		seen := &f.counts[s.origin]
		seen[f.kindOf(v, seen)]++
		f.isTyped = f.isTyped || s.isTyped
	}
	return err
}

func (s *survey) readObject(f *field, level int) error {
	expected := &f.first
	return s.cursor.Fields(func(int) error {
		child := *expected
		if child == nil || !s.cursor.SkipName(child.name) {
			name, err := s.cursor.Name()
			if err != nil {
				return err
			}

			child = nil
			if text, valid := name.Text(); valid {
				child = s.track(f, level, text)
			} else {
				f.hasUnusable = true
			}
			if child != nil && child.name == string(name.Raw) {
				*expected = child
			}
		}

		if child == nil || child.seen == s.payloads { // of two fields with one name, the first counts
			_, err := s.cursor.Value()
			return err
		}

		expected = &child.next
		return s.read(child, level+1)
	})
}

// track returns the child of parent with this name, or nil if the name gets no column.
func (s *survey) track(parent *field, level int, name []byte) *field {
	if len(name) > sinkapi.MaxPathBytes {
		parent.hasUnusable = true
		return nil
	}
	if child := s.fields[fieldKey{parent: parent, name: string(name)}]; child != nil {
		return child
	}

	isFull := s.names[level] == maxTopNames
	if level > 0 {
		isFull = s.names[level] == maxNestedNames || len(parent.children) == maxNamesPerObject
	}
	switch {
	case looksLikeData(name):
		parent.hasUnusable = true
		return nil
	case isFull:
		parent.hasKeys = true
		return nil
	}

	s.names[level]++
	return s.child(parent, string(name))
}

// child returns the child of parent with this name, and adds it if necessary.
func (s *survey) child(parent *field, name string) *field {
	if s.fields == nil {
		s.fields = map[fieldKey]*field{}
	}
	key := fieldKey{parent: parent, name: name}
	if s.fields[key] == nil {
		s.fields[key] = &field{name: name}
		parent.children = append(parent.children, s.fields[key])
	}
	return s.fields[key]
}

// attach adds a column to the fields that it reads, whether or not the payloads have those fields.
func (s *survey) attach(c *sinkapi.LakeColumn) {
	add := func(from origin, path []string) {
		f := &s.root
		for _, name := range path {
			f = s.child(f, name)
		}
		f.columns[from] = append(f.columns[from], c)
	}

	path := c.PathIn(true)
	if path[0] == record.EnvelopeValue {
		add(inEnvelope, path[1:])
	}

	// In a topic, the path ["timestamp"] means the envelope's time, and not a field with that name. So it
	// does in the column kafka_timestamp of an earlier build, the only automatic one with a unit.
	isForKafka := s.envelopes == s.payloads || (c.Automatic && c.Unit != "")
	meansEnvelope := isForKafka && c.From == "" && record.IsEnvelopeField(c.Path[0])
	if c.PathIn(false) != nil && !meansEnvelope {
		add(inPayload, c.Path)
	}
}

// merge adds the counts of a survey of later records.
func (s *survey) merge(later *survey) {
	s.payloads += later.payloads
	s.envelopes += later.envelopes
	s.textKeys += later.textKeys
	s.binaryKeys += later.binaryKeys
	for kind, count := range later.unparsed {
		s.unparsed[kind] += count
	}
	s.mergeField(&s.root, &later.root, 0)
}

func (s *survey) mergeField(f, later *field, level int) {
	for from := range later.counts {
		for k, count := range later.counts[from] {
			f.counts[from][k] += count
		}
		f.containers[from] += later.containers[from]
	}
	f.present += later.present
	f.blanks += later.blanks
	f.objects += later.objects
	f.isTyped = f.isTyped || later.isTyped
	f.isInexact = f.isInexact || later.isInexact
	f.isOpaque = f.isOpaque || later.isOpaque
	f.hasKeys = f.hasKeys || later.hasKeys
	f.hasUnusable = f.hasUnusable || later.hasUnusable

	for _, laterChild := range later.children {
		if child := s.track(f, level, []byte(laterChild.name)); child != nil {
			s.mergeField(child, laterChild, level+1)
		}
	}
}
