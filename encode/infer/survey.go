package infer

import (
	"bytes"
	"cmp"
	"slices"

	"queen/encode/shape"
	"queen/internal/base/jsontext"
	"queen/stages/record"
	"queen/stages/typed"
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

// field counts the values at one path.
type field struct {
	shape      shape.Field[*field]
	name       string
	level      int // of its children
	counts     [origins]counts
	present    int32 // how many payloads have the field, even as null
	objects    int32
	containers [origins]int32 // how many values are arrays or objects
	blanks     int32          // how many values are ""

	isTyped     bool // a value has come with a schema, so it is an integer only if the schema says so
	isInexact   bool // a double would round a value
	isOpaque    bool // a value has content that no child counts: an array, or an object at the last level
	hasKeys     bool // some children get no column, because they look like the keys of a map
	hasUnusable bool // some children get no column, because their names look like data or fit no path

	children []*field // in the order of their first appearance

	declared *declared // nil unless a decimal or a date column reads the field, or a field below it

	columns [origins][]*typed.LakeColumn // those that read the field; set by survey.attach
}

func (f *field) values() int32 { return sum(f.counts[inPayload][:]) + sum(f.counts[inEnvelope][:]) }

// allColumns returns the columns that read f, from the oldest.
func (f *field) allColumns() []*typed.LakeColumn {
	all := slices.Concat(f.columns[:]...)
	slices.SortFunc(all, func(a, b *typed.LakeColumn) int { return cmp.Compare(a.ID, b.ID) })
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

	// These count the values that have no fields, except empty values and tombstones.
	plainValues  int32 // payloads that are neither an envelope nor an object
	textValues   int32 // Kafka values that are text, but not JSON
	binaryValues int32 // binary Kafka values that were not decoded

	walker   shape.Walker[*field]
	envelope envelopeFields
}

// envelopeFields are an envelope, and those of its fields that say something about the Kafka record. They have no
// owner. The record's value is survey.root.
type envelopeFields struct {
	root, key, keyBase64, text, valueBase64, typed shape.Field[*field]
}

// newSurvey returns an empty survey for a lake that has these columns.
func newSurvey(columns []typed.LakeColumn) *survey {
	s := &survey{fields: map[fieldKey]*field{}}
	s.root.declared = newDeclared(columns)
	s.walker.Lookup = s.lookup
	s.root.shape = shape.Field[*field]{Owner: &s.root, Children: shape.Any}
	s.envelope.root.Children = shape.Any
	return s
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

// add counts the fields of a payload.
func (s *survey) add(payload []byte) {
	s.payloads++
	if record.IsEnvelope(payload) {
		s.addEnvelope(payload)
		return
	}

	values := s.walker.Walk(payload, &s.root.shape)
	for i := range values {
		values[i].Field.Owner.count(&values[i], inPayload, false)
	}
	if len(values) > 0 {
		return
	}

	if text := bytes.TrimSpace(payload); len(text) > 0 && text[0] != 'n' {
		s.plainValues++
	}
}

func (s *survey) addEnvelope(payload []byte) {
	s.envelopes++
	var hasValue, isTyped bool
	var text, binary []byte
	values := s.walker.Walk(payload, &s.envelope.root)
	for i := range values {
		v := &values[i]
		if f := v.Field.Owner; f != nil {
			f.count(v, inEnvelope, isTyped)
			if f != &s.root {
				continue
			}
		}

		switch v.Field {
		case &s.root.shape:
			hasValue = true
		case &s.envelope.key:
			s.textKeys++
		case &s.envelope.keyBase64:
			s.binaryKeys++
		case &s.envelope.text:
			text = v.Text
		case &s.envelope.valueBase64:
			binary = v.Text
		case &s.envelope.typed:
			isTyped = true
		}
	}

	switch {
	case hasValue:
	case len(binary) > len(`""`):
		s.binaryValues++
	case len(text) > len(`""`):
		s.textValues++
	}
}

// count adds a JSON value to f. isTyped says that it has come with a schema.
func (f *field) count(v *shape.Value[*field], from origin, isTyped bool) {
	f.present++
	switch first := v.Text[0]; {
	case first == 'n':
	case first == '{' && f.level < levels:
		f.objects++
		f.containers[from]++
	case first == '{' || first == '[':
		f.containers[from]++
		f.isOpaque = f.isOpaque || len(bytes.TrimSpace(v.Text[1:])) > 1
	default:
		seen := &f.counts[from]
		k := f.kindOf(v, seen)
		seen[k]++
		if f.declared != nil {
			f.declared.count(v.Text, from, k)
		}
		f.isTyped = f.isTyped || isTyped
	}
}

// lookup is the Lookup of the walker.
func (s *survey) lookup(parent *shape.Field[*field], name jsontext.Name) *shape.Field[*field] {
	text, isValid := name.Text()
	switch {
	case parent.Owner == nil && isValid:
		return s.lookupInEnvelope(text)
	case parent.Owner == nil:
	case !isValid:
		parent.Owner.hasUnusable = true
	default:
		if child := s.track(parent.Owner, text); child != nil {
			return &child.shape
		}
	}
	return nil
}

func (s *survey) lookupInEnvelope(name []byte) *shape.Field[*field] {
	switch string(name) {
	case record.EnvelopeValue:
		return &s.root.shape
	case "key":
		return &s.envelope.key
	case "keyBase64":
		return &s.envelope.keyBase64
	case "text":
		return &s.envelope.text
	case "valueBase64":
		return &s.envelope.valueBase64
	case record.EnvelopeTyped:
		return &s.envelope.typed
	}
	return nil
}

// track returns the child of parent with this name, or nil if the name gets no column.
func (s *survey) track(parent *field, name []byte) *field {
	level := parent.level
	if len(name) > typed.MaxPathBytes {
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
	key := fieldKey{parent: parent, name: name}
	if s.fields[key] == nil {
		f := &field{name: name, level: parent.level + 1, declared: parent.declared.below(name)}
		f.shape.Owner = f
		if f.level < levels {
			f.shape.Children = shape.Any
		}
		s.fields[key] = f
		parent.children = append(parent.children, f)
	}
	return s.fields[key]
}

// attach adds a column to the fields that it reads, whether or not the payloads have those fields.
func (s *survey) attach(c *typed.LakeColumn) {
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
	isForKafka := s.envelopes == s.payloads || (c.Automatic && c.Unit.IsNumeric())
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
	s.plainValues += later.plainValues
	s.textValues += later.textValues
	s.binaryValues += later.binaryValues
	s.mergeField(&s.root, &later.root)
}

func (s *survey) mergeField(f, later *field) {
	for from := range later.counts {
		for k, count := range later.counts[from] {
			f.counts[from][k] += count
			if f.declared != nil {
				f.declared.accepted[from][k] += later.declared.accepted[from][k]
			}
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
		if child := s.track(f, []byte(laterChild.name)); child != nil {
			s.mergeField(child, laterChild)
		}
	}
}
