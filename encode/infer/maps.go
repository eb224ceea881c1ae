package infer

import "queen/stages/typed"

// The names in {"scores":{"ada":3}} are the keys of a map. They never stop coming, so they would use up the
// columns, even at one key per window. JSON does not say which objects are maps, but there are two signs:
//
//   - The object is uniform: nine in ten of its fields have the same type.
//   - The object is sparse: most of its fields are rare in the window, or only had values in earlier ones.
//
// A record may show one sign, as a row of measurements or the union of many events does.
const (
	mapColumns      = 64  // for a nested object with both signs
	topMapColumns   = 128 // for a payload with both signs
	maybeMapColumns = 192 // for a nested object with one sign

	// minMapKeys is how many fields an object needs to show a sign.
	minMapKeys = 8
	// A field is rare if fewer than one in rareShare of its objects have it.
	rareShare = 10
)

// keyLimit limits the columns for the keys of an object that may be a map.
type keyLimit struct {
	object  *field
	keyType typed.ColumnType // of a uniform object, in which a field of another type is no key
	room    int              // how many more columns the keys may get
	// skipsRare is set if there are far too many rare keys. An arbitrary few would be useless, and the
	// names of columns outlive the records.
	skipsRare bool
	maxRules  typed.Rules // of new columns
}

// limitKeys returns the limit for an object at the given depth, or nil if it does not look like a map.
//
// lostKeys says that an earlier window has left keys out. Such an object stays sparse, and a nested map gets no
// more columns, because they would lack the earlier values of their keys.
func limitKeys(object *field, depth int, lostKeys bool, maxRules typed.Rules) *keyLimit {
	fields := len(object.children)
	if fields < minMapKeys && !lostKeys {
		return nil
	}

	l := &keyLimit{object: object, maxRules: maxRules}
	byType := map[typed.ColumnType]int{}
	rare := 0
	for _, f := range object.children {
		t := f.mainType(maxRules)
		byType[t]++
		if 10*byType[t] >= 9*fields {
			l.keyType = t
		}
		if l.isRare(f) {
			rare++
		}
	}

	isUniform, isSparse := l.keyType != "", lostKeys || 2*rare > fields
	switch {
	case depth == 0 && l.keyType == "object" && !object.repeatsNames(): // one object for each kind of event
		return nil
	case isUniform && lostKeys && depth > 0:
	case isUniform && isSparse:
		l.room = mapColumns
		if depth == 0 {
			l.room = topMapColumns
		}
		l.skipsRare = rare > topMapColumns
	case depth > 0 && (isUniform || isSparse):
		l.room = maybeMapColumns
	default:
		return nil
	}

	for _, f := range object.children {
		if l.isKey(f) {
			l.room -= f.countColumns()
		}
	}
	return l
}

func (l *keyLimit) isKey(f *field) bool {
	return l != nil && (l.keyType == "" || f.mainType(l.maxRules) == l.keyType)
}

func (l *keyLimit) isRare(f *field) bool { return int(f.present)*rareShare < int(l.object.objects) }

// repeatsNames reports whether the objects in f have mostly the same names, as the values of a map do.
func (f *field) repeatsNames() bool {
	distinct, total := map[string]bool{}, 0
	for _, object := range f.children {
		for _, child := range object.children {
			distinct[child.name] = true
			total++
		}
	}
	return 3*len(distinct) <= total
}

// mainType returns the type of the first column that f has or needs, or "object", or "" if it has no values.
func (f *field) mainType(maxRules typed.Rules) typed.ColumnType {
	switch columns := f.allColumns(); {
	case len(f.children) > 0:
		return "object"
	case len(columns) > 0:
		return columns[0].Type
	case f.values() > 0:
		return f.missingTypes(maxRules)[0]
	case f.needsJSON():
		return typed.String
	}
	return ""
}

// countColumns returns how many columns f and the fields below it have.
func (f *field) countColumns() int {
	n := len(f.allColumns())
	for _, child := range f.children {
		n += child.countColumns()
	}
	return n
}
