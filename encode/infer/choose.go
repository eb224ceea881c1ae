package infer

import (
	"cmp"
	"slices"

	"queen/stages/record"
	"queen/stages/sinkapi"
)

const (
	// maxNestedColumns leaves room for the members at the top that later windows bring.
	maxNestedColumns = sinkapi.MaxColumns / 2
	// A member is rare if fewer than one in rareShare of its objects have it.
	rareShare = 10
)

// candidate is a column that some values of a window need.
type candidate struct {
	sinkapi.Column          // has a Name once it is chosen
	words          []string // of which the name is made
	level          int      // 0 for a member at the top, 1 for a nested member
	weight         float64  // the number of values, or for a nested member its share of that (see shareOut)
}

// chooser collects the candidates of a survey, in the order in which the payloads have the members.
type chooser struct {
	columns    []sinkapi.Column // those that the window has anyway, and those that were chosen
	candidates []*candidate
	leftOut    []sinkapi.LeftOut
}

// choose adds the columns that a survey calls for. If they do not all fit, it prefers members at the top,
// and then those with more weight.
func choose(schema sinkapi.Schema, s *survey, since record.Micros) sinkapi.Schema {
	var c chooser
	for _, column := range schema.Columns {
		c.columns = append(c.columns, column.Column)
	}
	c.addChildren(&s.payload, nil, nil)
	if s.envelopes > 0 {
		c.addEnvelopes(s)
	}
	ranked := slices.Clone(c.candidates)
	slices.SortStableFunc(ranked, func(a, b *candidate) int {
		return cmp.Or(cmp.Compare(a.level, b.level), cmp.Compare(b.weight, a.weight))
	})
	nested := countNested(schema.Columns)
	var accepted []*candidate
	var unplaced []sinkapi.LeftOut
	for _, next := range ranked {
		switch {
		case slices.ContainsFunc(accepted, func(other *candidate) bool { return next.Duplicates(other.Column) }):
			// a payload and an envelope have the same path
		case len(c.columns)+len(accepted) >= sinkapi.MaxColumns:
			unplaced = append(unplaced, sinkapi.LeftOut{Path: next.Path, Reason: sinkapi.LeftOutLimit})
		case next.level > 0 && nested >= maxNestedColumns:
			unplaced = append(unplaced, sinkapi.LeftOut{Path: next.Path, Reason: sinkapi.LeftOutNestedLimit})
		default:
			accepted = append(accepted, next)
			nested += next.level
		}
	}
	c.name(accepted)
	var added []sinkapi.Column
	for _, next := range c.candidates {
		if next.Name != "" {
			added = append(added, next.Column)
		}
	}
	return schema.WithAutomatic(added, slices.Concat(unplaced, c.leftOut), since)
}

// countNested returns how many automatic columns are for nested members.
func countNested(columns []sinkapi.LakeColumn) (n int) {
	isTopic := slices.ContainsFunc(columns, func(c sinkapi.LakeColumn) bool { return c.Duplicates(EnvelopeTime()) })
	for _, c := range columns {
		path := c.Path
		if isTopic && path[0] == EnvelopeValue {
			path = path[1:]
		}
		if c.Automatic && len(path) > 1 {
			n++
		}
	}
	return n
}

// name names the accepted candidates. The member user_name comes before userName, so that it keeps its own
// name. The second column of a member has its type in the name.
func (c *chooser) name(accepted []*candidate) {
	for _, ownNamesOnly := range []bool{true, false} {
		for _, next := range accepted {
			words := next.words
			if next.Name != "" || (ownNamesOnly && Name(words, nil) != words[0]) {
				continue
			}
			hasPath := func(old sinkapi.Column) bool { return slices.Equal(old.Path, next.Path) }
			if next.Unit == "" && slices.ContainsFunc(c.columns, hasPath) {
				words = append(slices.Clone(words), string(next.Type))
			}
			next.Name = Name(words, c.columns)
			c.columns = append(c.columns, next.Column)
		}
	}
}

func (c *chooser) addEnvelopes(s *survey) {
	path := []string{EnvelopeValue}
	c.addMember(&s.value, path, path) // a value may be a number or a string itself
	c.addChildren(&s.value, path, nil)
	if slices.ContainsFunc(c.columns, EnvelopeTime().Duplicates) {
		return
	}
	timestamp := &candidate{Column: EnvelopeTime(), weight: float64(s.envelopes)}
	timestamp.words = []string{timestamp.Name}
	timestamp.Name = ""
	c.candidates = append(c.candidates, timestamp)
}

// addChildren adds the members of an object. words is its path within the payload, or within the value of
// an envelope.
//
// If an object has more rare members than could get columns, they are taken for the keys of a map, as in
// {"scores":{"ada":3}}.
func (c *chooser) addChildren(parent *member, path, words []string) {
	isRare := func(m *member) bool {
		return m.values()*rareShare < parent.counts[object] && (len(words) > 0 || m.counts[object] == 0)
	}
	limit := sinkapi.MaxColumns
	if len(words) > 0 {
		limit = maxNestedColumns
	}
	rare := 0
	for _, m := range parent.children {
		if isRare(m) && m.values() > 0 {
			rare++
		}
	}
	hasUnusable := parent.hasUnusable
	for _, m := range parent.children {
		path, words := append(slices.Clone(path), m.name), append(slices.Clone(words), m.name)
		switch {
		case rare > limit && isRare(m):
		case sinkapi.CheckPath(path) != nil:
			hasUnusable = true
		default:
			c.addMember(m, path, words)
			if len(words) == 1 {
				first := len(c.candidates)
				c.addChildren(m, path, words)
				shareOut(c.candidates[first:])
			} else if m.counts[object] > 0 {
				c.leaveOut(path, sinkapi.LeftOutDeep)
			}
		}
	}
	if parent.hasKeys || rare > limit {
		c.leaveOut(path, sinkapi.LeftOutKeys)
	}
	if hasUnusable {
		c.leaveOut(path, sinkapi.LeftOutNames)
	}
}

// shareOut divides the weight of the nth most common member of an object by n. Otherwise an object with 40
// members would take all nested columns, and leave none for the id of the next object.
func shareOut(members []*candidate) {
	members = slices.Clone(members)
	slices.SortStableFunc(members, func(a, b *candidate) int { return cmp.Compare(b.weight, a.weight) })
	for i, m := range members {
		m.weight /= float64(i + 1)
	}
}

// addMember adds a candidate for each kind of m's values that no column accepts yet.
func (c *chooser) addMember(m *member, path, words []string) {
	if m.counts[array] > 0 {
		c.leaveOut(path, sinkapi.LeftOutArray)
	}
	own := slices.DeleteFunc(slices.Clone(c.columns), func(old sinkapi.Column) bool {
		return !slices.Equal(old.Path, path)
	})
	add := func(k kind, t sinkapi.ColumnType) {
		if m.counts[k] == 0 || slices.ContainsFunc(own, k.fits) {
			return
		}
		next := &candidate{Column: sinkapi.Column{Type: t, Path: path}, words: words, level: len(words) - 1}
		for other, count := range m.counts {
			if kind(other).fits(next.Column) {
				next.weight += float64(count)
			}
		}
		own = append(own, next.Column)
		c.candidates = append(c.candidates, next)
	}
	// A kind that only one type accepts comes before a kind that several types accept.
	add(boolean, sinkapi.Boolean)
	add(fraction, sinkapi.Double)
	add(largeInteger, sinkapi.Long)
	whole := sinkapi.Double // JavaScript writes 42.00 as 42, so the next value may have a fraction
	if isID(words[len(words)-1]) {
		whole = sinkapi.Long // an oversized id is then a mismatch, whereas a double would merge it with others
	}
	add(integer, whole)
	add(oversized, whole)
	// Strings come last, so that they lose a tie for the plain name: they are often placeholders, such as "n/a".
	add(text, sinkapi.String)
	add(timeText, sinkapi.Timestamp)
}

// fits reports whether a column is the right one for the values of this kind.
func (k kind) fits(c sinkapi.Column) bool {
	switch c.Type {
	case sinkapi.Boolean:
		return k == boolean
	case sinkapi.String:
		return k == text || k == timeText
	case sinkapi.Long:
		return k == integer || k == largeInteger || k == oversized
	case sinkapi.Double:
		return k == integer || k == fraction || k == oversized
	}
	isNumber := k == integer || k == largeInteger || k == oversized || k == fraction
	return k == timeText || (isNumber && c.Unit != "")
}

func (c *chooser) leaveOut(path []string, reason sinkapi.LeftOutReason) {
	c.leftOut = append(c.leftOut, sinkapi.LeftOut{Path: path, Reason: reason})
}
