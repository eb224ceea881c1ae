package infer

import (
	"cmp"
	"slices"
	"strings"

	"queen/stages/record"
	"queen/stages/typed"
)

// envelopeColumns hold the time and the key of a Kafka record.
var envelopeColumns = []typed.Column{
	{
		Name: "kafka_timestamp", Type: typed.Timestamp, Unit: typed.Milliseconds,
		From: typed.FromEnvelope, Path: []string{"timestamp"},
	},
	{Name: "kafka_key", Type: typed.String, From: typed.FromEnvelope, Path: []string{"key"}},
	{Name: "kafka_key_base64", Type: typed.String, From: typed.FromEnvelope, Path: []string{"keyBase64"}},
}

// The ranks of candidates, in the order in which they get room.
const (
	// rankUrgent is for the time and the key of Kafka records, and for a column without which a query by the
	// field's name gives a wrong answer: a further column of the field, or one whose name is taken.
	rankUrgent = iota
	rankTop
	rankNested
	// The remaining columns have JSON text.
	rankTopJSON
	rankNestedJSON
	// Whether an object has lost fields is known only once the columns inside it are decided.
	rankInnerObject
	rankOuterObject
)

// candidate is a column that some values of a window need.
type candidate struct {
	typed.Column        // has the name that it wants, until it is accepted
	field        *field // nil for the time and the key of a Kafka record
	rank         int
	values       int32
	limits       []*keyLimit // of the maps that the field is in
	isAccepted   bool
}

// chooser decides on the new columns of a window.
type chooser struct {
	existing   []typed.LakeColumn
	earlier    []typed.Notice
	drops      drops
	maxRules   typed.Rules  // of new columns
	names      []string     // of the existing and the accepted columns
	candidates []*candidate // in the order in which the payloads have the fields
	unplaced   map[*field]typed.ColumnType
	notices    []typed.Notice
}

// choose adds the columns and the notices that a survey calls for.
func choose(schema typed.Schema, s *survey, since, now record.Micros) typed.Schema {
	c := chooser{existing: schema.Columns, earlier: schema.Notices, unplaced: map[*field]typed.ColumnType{}}
	c.drops = newDrops(schema)
	c.maxRules = cmp.Or(schema.MaxRules, typed.LatestRules)
	for i := range c.existing {
		s.attach(&c.existing[i])
		c.names = append(c.names, c.existing[i].Name)
	}

	c.addField(&s.root, nil, nil)
	for i, values := range []int32{s.envelopes, s.textKeys, s.binaryKeys} {
		c.addEnvelopeColumn(envelopeColumns[i], values)
	}
	c.name(c.accept())

	var added []typed.Column
	for _, next := range c.candidates {
		if next.isAccepted {
			added = append(added, next.Column)
		}
	}
	schema = schema.WithAutomatic(added, since)
	for i := len(c.existing); i < len(schema.Columns); i++ {
		s.attach(&schema.Columns[i])
	}

	c.addNotices(&s.root, nil)
	if hasUnreadValues(s, schema.Columns) {
		c.notices = append(c.notices, typed.Notice{Reason: typed.NoticeValue})
	}
	return schema.WithNotices(c.notices, added, now)
}

// hasUnreadValues reports whether some payloads or Kafka values fill no column. All columns must be attached.
func hasUnreadValues(s *survey, columns []typed.LakeColumn) bool {
	isUnread := func(values int32, envelopeField string) bool {
		reads := func(c typed.LakeColumn) bool { return slices.Equal(c.PathIn(true), []string{envelopeField}) }
		return values > 0 && !slices.ContainsFunc(columns, reads)
	}

	hasArrays := s.root.isOpaque && !slices.ContainsFunc(s.root.allColumns(), (*typed.LakeColumn).HoldsJSON)
	return hasArrays || s.plainValues > 0 || isUnread(s.textValues, "text") || isUnread(s.binaryValues, "valueBase64")
}

// addField adds the candidates for f and for the fields below it.
func (c *chooser) addField(f *field, path []string, limits []*keyLimit) {
	c.addCandidates(f, path, limits)

	lostKeys := func(n typed.Notice) bool { return n.Reason == typed.NoticeKeys && slices.Equal(n.Path, path) }
	limit := limitKeys(f, len(path), slices.ContainsFunc(c.earlier, lostKeys), c.maxRules)
	for _, child := range f.children {
		childPath := append(slices.Clip(path), child.name)
		switch {
		case child.present == 0:
		case c.drops.excludes(childPath) && !c.hasColumnInside(childPath):
			child.present = 0
		case typed.CheckPath(childPath) != nil:
			f.hasUnusable = true
			child.present = 0 // no notice may have its name
		case !limit.isKey(child):
			c.addField(child, childPath, limits)
		case limit.skipsRare && limit.isRare(child) && child.countColumns() == 0:
			f.hasKeys = true
			child.present = 0
		default:
			c.addField(child, childPath, append(slices.Clip(limits), limit))
		}

		// In {"visits":{"ada":{"2026-01-12":1}}}, each user would otherwise bring a new notice.
		if len(path) > 0 && child.hasUnusable && len(child.children) == 0 {
			child.hasUnusable = false
			f.hasUnusable = true
		}
	}
}

// addCandidates adds the columns that the values of f need.
func (c *chooser) addCandidates(f *field, path []string, limits []*keyLimit) {
	isForbidden := func(t typed.ColumnType) bool { return c.drops.forbids(path, t) }
	types := slices.DeleteFunc(f.missingTypes(c.maxRules), isForbidden)
	for i, t := range types {
		next := &candidate{Column: c.column(path, t), field: f, values: f.values()}
		if !f.isNew() || i > 0 {
			next.Name += "_" + string(t)
		}
		if f.isNew() {
			next.limits = limits
			if !c.isTaken(typed.OwnName(path)) {
				next.rank = min(len(path), rankNested)
			}
		}
		c.candidates = append(c.candidates, next)
	}

	if len(path) == 0 || slices.Contains(types, typed.String) || f.holdsContainers(f.allColumns()) ||
		c.drops.forbids(path, typed.String) {
		return
	}

	next := &candidate{Column: c.column(path, typed.String), field: f, values: sum(f.containers[:])}
	switch {
	case !f.needsJSON() || (!f.isOpaque && len(f.children) > 0):
		next.rank = rankInnerObject
		if len(path) == 1 {
			next.rank = rankOuterObject
		}
	case len(path) == 1:
		next.rank = rankTopJSON
	default:
		next.rank = rankNestedJSON
	}
	if !f.isNew() || len(types) > 0 {
		next.Name += "_" + string(typed.String)
	}
	if f.isNew() {
		next.limits = limits
	}
	c.candidates = append(c.candidates, next)
}

// isTaken reports whether a query for this name reads a column that the lake already has.
func (c *chooser) isTaken(name string) bool { return freeName(name, c.names) != name }

// column returns a column that reads a field from both protocols. It has a From only where that is needed,
// so it equals the column that a user would add.
func (c *chooser) column(path []string, t typed.ColumnType) typed.Column {
	column := typed.Column{Name: typed.OwnName(path), Type: t, Path: path}
	isOlderTwin := func(old typed.LakeColumn) bool { return old.Duplicates(column) }
	switch {
	case len(path) == 0:
		column.From = typed.FromEnvelope
		column.Path = []string{record.EnvelopeValue}
	case record.IsEnvelopeField(path[0]) || slices.ContainsFunc(c.existing, isOlderTwin):
		column.From = typed.FromValue
	}
	return column
}

// ColumnFor returns a new column for the field of a notice: the one that had no room, or else a string.
func ColumnFor(n typed.Notice, existing []typed.LakeColumn) typed.Column {
	c := chooser{existing: existing}
	path := n.Path
	column := c.column(path, cmp.Or(n.Type, typed.String))
	for _, old := range existing {
		c.names = append(c.names, old.Name)
	}

	i := slices.IndexFunc(envelopeColumns, func(e typed.Column) bool { return slices.Equal(path, []string{e.Name}) })
	if hasName(c.names, column.Name) {
		column.Name += "_" + string(column.Type)
	} else if i >= 0 {
		return envelopeColumns[i]
	}
	column.Name = freeName(column.Name, c.names)
	return column
}

func (c *chooser) addEnvelopeColumn(column typed.Column, values int32) {
	exists := slices.ContainsFunc(c.existing, func(old typed.LakeColumn) bool {
		return old.Type == column.Type && old.Unit == column.Unit && slices.Equal(old.PathIn(true), column.Path)
	})
	if values > 0 && !exists && !c.drops.forbidsInEnvelope(column) {
		c.candidates = append(c.candidates, &candidate{Column: column, values: values})
	}
}

// accept returns the candidates that fit. It prefers a lower rank, and then more values.
func (c *chooser) accept() (accepted []*candidate) {
	ranked := slices.Clone(c.candidates)
	slices.SortStableFunc(ranked, func(a, b *candidate) int {
		return cmp.Or(cmp.Compare(a.rank, b.rank), cmp.Compare(b.values, a.values))
	})

	bytes := typed.SizeOfColumns(c.existing) + typed.SizeOfDropped(c.drops.all...)
	for _, next := range ranked {
		if next.rank >= rankTopJSON && !next.field.needsJSON() {
			continue
		}

		full := slices.IndexFunc(next.limits, func(l *keyLimit) bool { return l.room <= 0 })
		if full >= 0 {
			next.limits[full].object.hasKeys = true
			continue
		}

		size := next.Size() + len(freeName(next.Name, nil)) - len(next.Name) + len("_256")
		isFull := len(c.existing)+len(accepted) >= typed.MaxColumns || bytes+size > typed.MaxColumnBytes
		// Two columns may not differ only in their rules.
		isTwin := slices.ContainsFunc(c.existing, func(old typed.LakeColumn) bool {
			return old.Duplicates(next.Column)
		})
		if isFull || isTwin || c.unplaced[next.field] != "" {
			c.unplaced[next.field] = cmp.Or(c.unplaced[next.field], next.Type)
			if next.field == nil {
				c.notices = append(c.notices, typed.Notice{Path: []string{next.Name}, Reason: typed.NoticeLimit})
			}
			continue
		}

		bytes += size
		for _, l := range next.limits {
			l.room--
		}
		accepted = append(accepted, next)
	}
	return accepted
}

// name gives each candidate a free name. The field user_name comes before user-name, so that it keeps its
// own name.
func (c *chooser) name(accepted []*candidate) {
	for _, exactOnly := range []bool{true, false} {
		for _, next := range accepted {
			name := freeName(next.Name, c.names)
			if next.isAccepted || (exactOnly && name != strings.Join(next.Path, "__")) {
				continue
			}
			next.Name = name
			next.isAccepted = true
			c.names = append(c.names, name)
		}
	}
}

// addNotices adds the notices for f and for the fields below it. All columns must be attached.
func (c *chooser) addNotices(f *field, path []string) {
	if f.present == 0 {
		return
	}

	var names []string
	var types []typed.ColumnType
	all := f.allColumns()
	for _, column := range all {
		names = append(names, column.Name)
		types = append(types, column.Type)
	}

	add := func(applies bool, reason typed.NoticeReason, columns ...string) {
		if applies {
			c.notices = append(c.notices, typed.Notice{Path: path, Reason: reason, Columns: columns})
		}
	}

	own := typed.OwnName(path)
	isHidden := !hasName(names, own) && c.isTaken(own) && !c.drops.excludes(path)
	if len(names) > 0 {
		firstHasAll := slices.Equal(types, []typed.ColumnType{typed.Double, typed.Long}) &&
			slices.Equal(f.columns[inPayload], f.columns[inEnvelope])
		isSplit := !f.fits(all[:1]) || (len(path) > 0 && !f.holdsContainers(all[:1])) ||
			(all[len(all)-1].Automatic && !firstHasAll)
		add((len(names) > 1 && isSplit) || c.lacksEarlierValues(f, path), typed.NoticeSplit, names...)
		add(f.isInexact && slices.Contains(types, typed.Double), typed.NoticeRounded, names...)
		add(isHidden, typed.NoticeHidden, names...)
	}

	// The keys of a map have one notice together, unless a key's name leads to another column.
	missing := c.unplaced[f]
	if isHidden && len(names) == 0 && f.values() > 0 {
		missing = f.missingTypes(c.maxRules)[0]
	}
	if missing != "" {
		n := typed.Notice{Path: path, Reason: typed.NoticeLimit, Columns: names, Type: missing}
		if isHidden && len(names) == 0 {
			n.Reason = typed.NoticeHidden
		}
		c.notices = append(c.notices, n)
	}
	add(f.hasKeys, typed.NoticeKeys)
	add(f.hasUnusable, typed.NoticeNames)

	for _, child := range f.children {
		c.addNotices(child, append(slices.Clip(path), child.name))
	}
}

// lacksEarlierValues reports whether this window gives f its first column, for JSON text, although earlier
// windows had arrays or objects there. Those have left a notice, or columns for their fields.
func (c *chooser) lacksEarlierValues(f *field, path []string) bool {
	first := f.allColumns()[0]
	isOld := slices.ContainsFunc(c.existing, func(old typed.LakeColumn) bool { return old.ID == first.ID })
	if len(path) == 0 || isOld || !first.HoldsJSON() {
		return false
	}

	isBelow := func(old typed.LakeColumn) bool {
		return old.Automatic && len(old.Path) > len(path) && slices.Equal(old.Path[:len(path)], path)
	}
	isMap := f.hasKeys || f.hasUnusable // the new notice about its keys says the same
	return slices.ContainsFunc(c.earlier, func(n typed.Notice) bool { return slices.Equal(n.Path, path) }) ||
		(!isMap && slices.ContainsFunc(c.existing, isBelow))
}
