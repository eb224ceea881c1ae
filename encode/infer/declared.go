package infer

import (
	"queen/encode/extract"
	"queen/stages/record"
	"queen/stages/typed"
)

// A value that a user's column accepts needs no automatic column. For most types, the kind of the value decides
// that. But decimal(5,2) accepts 7 and not 7000, and a date accepts "2026-02-28" and not "2026-02-30". Likewise,
// a time without an offset is mere text, except to a column with the unit utc. So a survey tries such columns on
// each value of their field.

// isTriedOnEachValue reports whether a column accepts only some values of a kind.
func isTriedOnEachValue(c *typed.LakeColumn) bool {
	return c.Type.IsDecimalOrDate() || c.Unit == typed.UTC
}

// declared has the columns that are tried on each value, and that read a field or a field below it.
type declared struct {
	readers  []reader
	accepted [origins]counts // the values of the field that one of the columns accepts
}

// reader is a column, with the rest of its path in the payloads of one origin.
type reader struct {
	converter *extract.Converter
	from      origin
	path      []string
}

// newDeclared returns the declared of a survey's root.
func newDeclared(columns []typed.LakeColumn) *declared {
	d := &declared{}
	for _, c := range columns {
		if !isTriedOnEachValue(&c) {
			continue
		}

		converter := new(extract.NewConverter(c))
		path := c.PathIn(false)
		if path != nil {
			d.readers = append(d.readers, reader{converter: converter, from: inPayload, path: path})
		}
		path = c.PathIn(true)
		if path[0] == record.EnvelopeValue {
			d.readers = append(d.readers, reader{converter: converter, from: inEnvelope, path: path[1:]})
		}
	}
	return d
}

// below returns the declared of the child with this name, or nil if no column reads that child. d may be nil.
func (d *declared) below(name string) *declared {
	if d == nil {
		return nil
	}

	var readers []reader
	for _, r := range d.readers {
		if len(r.path) > 0 && r.path[0] == name {
			r.path = r.path[1:]
			readers = append(readers, r)
		}
	}
	if readers == nil {
		return nil
	}
	return &declared{readers: readers}
}

// count counts a value of the field if a column accepts it.
func (d *declared) count(value []byte, from origin, k kind) {
	for _, r := range d.readers {
		if r.from == from && len(r.path) == 0 && r.converter.Accepts(value) {
			d.accepted[from][k]++
			return
		}
	}
}
