package columns

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"

	"queen/encode/extract"
	"queen/encode/infer"
	"queen/internal/base/jsontext"
	"queen/stages/sinkapi"
)

const (
	// minFillPercent is the share of the payloads that must have a value for a member to be
	// proposed.
	minFillPercent = 10
	// minConstantValues is how many equal values make a member look like a constant.
	minConstantValues = 3
	// minMapKeys is how many rare members make an object look like a map.
	minMapKeys = 20
	// maxChildren and maxMembers limit the names that are tracked in one object, and in all
	// objects. The lower limit keeps the keys of one map from displacing the other members.
	maxChildren = 1000
	maxMembers  = 50_000
)

// Suggestion is the result of Suggest.
type Suggestion struct {
	Proposed []Proposal // in the order in which the payloads have the members
	Omitted  []Omission
}

// Proposal is a proposed column.
type Proposal struct {
	sinkapi.Column
	Filled int // how many payloads have a value for the column

	objectValues int // the sum of Filled over the proposals for the members of the same object
}

// Omission is a member for which no column is proposed.
type Omission struct{ Path, Reason string }

// member is what a sample has at one path.
type member struct {
	path     []string
	children []*member // in order of appearance
	byName   map[string]*member
	payload  int // the number of the last payload that had this member

	values       int // objects and arrays count, but null does not
	objects      int
	arrays       int
	fits         []sinkapi.ColumnType // the types that accept all values, the narrowest first
	first        []byte               // the text of the first value that is not an object
	varies       bool                 // a later value differs from first
	hasFractions bool
	isTruncated  bool // some children are not tracked
}

// survey collects the members of payloads.
type survey struct {
	cursor   jsontext.Cursor
	payloads int
	members  int
}

// Suggest proposes new columns for a sample of payloads, so that the queue has at most limit
// columns in all. If there are more candidates, keepBest chooses among them.
func Suggest(payloads [][]byte, existing []sinkapi.Column, limit int) Suggestion {
	root := surveyAll(payloads)
	var out Suggestion
	if root.objects < len(payloads) {
		out.omit("(payload)", fmt.Sprintf("%d of %d are not objects", len(payloads)-root.objects, len(payloads)))
	}
	isTopic := len(payloads) > 0 && !slices.ContainsFunc(payloads, func(p []byte) bool { return !infer.IsEnvelope(p) })
	if isTopic {
		out.addEnvelopes(root, len(payloads), existing)
	} else {
		out.addChildren(root, len(payloads), existing)
	}
	out.keepBest(max(0, limit-len(existing)), len(payloads))
	taken := slices.Clone(existing)
	for i := range out.Proposed {
		c := &out.Proposed[i].Column
		words := c.Path
		if c.Name != "" {
			words = []string{c.Name}
		} else if isTopic && len(words) > 1 {
			words = words[1:]
		}
		c.Name = infer.Name(words, taken)
		taken = append(taken, *c)
	}
	return out
}

// surveyAll returns the member that stands for the whole payload.
func surveyAll(payloads [][]byte) *member {
	var s survey
	root := &member{}
	for _, payload := range payloads {
		s.payloads++
		s.cursor.Reset(payload)
		_ = s.read(root) // the broker stores only valid JSON
	}
	return root
}

// read consumes the next value, which belongs to m.
func (s *survey) read(m *member) error {
	kind, _ := s.cursor.Peek()
	if kind == jsontext.Object && len(m.path) <= sinkapi.MaxPathNames {
		m.values++
		m.objects++
		m.fits = nil
		return s.cursor.Object(func(name jsontext.Name) error {
			child := s.child(m, name)
			if child == nil || child.payload == s.payloads { // of two members with one name, the first counts
				_, err := s.cursor.Value()
				return err
			}
			child.payload = s.payloads
			return s.read(child)
		})
	}
	v, err := s.cursor.Value()
	if v.Absent() {
		return err
	}
	m.values++
	if kind == jsontext.Array {
		m.arrays++
	}
	if m.first == nil {
		m.first = v.Text
	}
	m.varies = m.varies || !bytes.Equal(v.Text, m.first)
	m.hasFractions = m.hasFractions || (kind == jsontext.Number && bytes.ContainsAny(v.Text, ".eE"))
	m.fits = slices.DeleteFunc(m.fits, func(t sinkapi.ColumnType) bool {
		return extract.Convert(v, t).State == extract.Mismatch
	})
	return err
}

// child returns the member of parent with this name, or nil if it is not tracked.
func (s *survey) child(parent *member, name jsontext.Name) *member {
	text, valid := name.Text()
	if !valid {
		return nil
	}
	child := parent.byName[string(text)]
	if child != nil {
		return child
	}
	if len(parent.children) == maxChildren || s.members == maxMembers {
		parent.isTruncated = true
		return nil
	}
	s.members++
	child = &member{
		path: append(slices.Clone(parent.path), string(text)),
		fits: []sinkapi.ColumnType{sinkapi.Boolean, sinkapi.Long, sinkapi.Double, sinkapi.Timestamp, sinkapi.String},
	}
	if parent.byName == nil {
		parent.byName = map[string]*member{}
	}
	parent.byName[string(text)] = child
	parent.children = append(parent.children, child)
	return child
}

// addEnvelopes proposes the time of Kafka's records, and the members of their values.
func (s *Suggestion) addEnvelopes(root *member, payloads int, existing []sinkapi.Column) {
	root.children = slices.DeleteFunc(root.children, func(m *member) bool { return m.path[0] != infer.EnvelopeValue })
	s.addChildren(root, payloads, existing)
	if !slices.ContainsFunc(existing, infer.EnvelopeTime().Duplicates) {
		s.Proposed = append(s.Proposed, Proposal{Column: infer.EnvelopeTime(), Filled: payloads})
	}
}

// addChildren proposes or omits each member below parent.
func (s *Suggestion) addChildren(parent *member, payloads int, existing []sinkapi.Column) {
	isRare := func(m *member) bool { return m.values*100 < payloads*minFillPercent }
	rare := 0
	for _, m := range parent.children {
		if m.values > 0 && isRare(m) {
			rare++
		}
	}
	keys := 0
	objectValues := 0
	var proposed []int // indexes into s.Proposed
	for _, m := range parent.children {
		path := FormatPath(m.path)
		switch {
		case (rare >= minMapKeys && isRare(m)) || infer.LooksLikeData([]byte(m.path[len(m.path)-1])):
			keys++
		case m.values == 0:
			s.omit(path, "always null")
		case isRare(m):
			s.omit(path, fmt.Sprintf("rare: %d of %d records have a value", m.values, payloads))
		case m.objects == m.values:
			s.addChildren(m, payloads, existing)
		default:
			if s.add(m, parent, existing) {
				objectValues += m.values
				proposed = append(proposed, len(s.Proposed)-1)
			}
			s.addChildren(m, payloads, existing)
		}
	}
	for _, i := range proposed {
		s.Proposed[i].objectValues = objectValues
	}
	others := FormatPath(append(slices.Clone(parent.path), "*"))
	if parent.isTruncated {
		s.omit(others, fmt.Sprintf("too many different names: only the first %d were examined", len(parent.children)))
	} else if keys > 0 {
		s.omit(others, fmt.Sprintf("names that look like the keys of a map: %d", keys))
	}
}

// add proposes a column for a member that is not always an object, or says why there is none.
func (s *Suggestion) add(m, parent *member, existing []sinkapi.Column) (isProposed bool) {
	path := FormatPath(m.path)
	covering := slices.IndexFunc(existing, func(c sinkapi.Column) bool {
		return slices.Equal(c.Path, m.path) && slices.Contains(m.fits, c.Type)
	})
	pathErr := sinkapi.CheckPath(m.path)
	switch {
	case covering >= 0:
		s.omit(path, "already the column "+existing[covering].Name)
	case pathErr != nil:
		s.omit(path, pathErr.Error())
	case m.arrays == m.values:
		s.omit(path, "an array")
	case len(m.fits) == 0:
		s.omit(path, "no single type fits all values")
	case m.fits[0] == sinkapi.Double && !m.hasFractions:
		s.omit(path, "integers that are too large for long; double would round them")
	case !m.varies && m.values == parent.objects && m.values >= minConstantValues:
		s.omit(path, fmt.Sprintf("the same value in all %d records that have it", m.values))
	default:
		column := sinkapi.Column{Type: m.fits[0], Path: m.path}
		s.Proposed = append(s.Proposed, Proposal{Column: column, Filled: m.values})
		return true
	}
	return false
}

func (s *Suggestion) omit(path, reason string) {
	s.Omitted = append(s.Omitted, Omission{Path: path, Reason: reason})
}

// keepBest omits all but the best n proposals, and keeps the order of the rest. It prefers:
//
//  1. Members that more payloads have, up to a majority. A higher share does not count, because the
//     metadata of an event is always there, while its subject may be missing, as in a deletion.
//  2. Members that are nested less.
//  3. Members of the object that has the most values, which is likely the subject of the event.
func (s *Suggestion) keepBest(n, payloads int) {
	majority := payloads/2 + 1
	ranked := slices.Clone(s.Proposed)
	slices.SortStableFunc(ranked, func(a, b Proposal) int {
		return cmp.Or(min(b.Filled, majority)-min(a.Filled, majority), len(a.Path)-len(b.Path),
			b.objectValues-a.objectValues)
	})
	best := ranked[:min(n, len(ranked))]
	for _, p := range ranked[len(best):] {
		s.omit(FormatPath(p.Path), fmt.Sprintf("a %s, but beyond --limit", p.Type))
	}
	s.Proposed = slices.DeleteFunc(s.Proposed, func(p Proposal) bool {
		return !slices.ContainsFunc(best, func(kept Proposal) bool { return kept.Equal(p.Column) })
	})
}
