package upload

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"

	"queen/internal/base/jsonstream"
	"queen/stages"
	"queen/stages/record"
	"queen/stages/typed"
)

// maxValueBytes limits one object, one lost range, or any other string or number, because a
// manifest may come from a tenant's bucket. The longest value that Queen writes is an object with a
// key of 1,024 bytes and a partition name of 411. An escaped byte takes six.
const maxValueBytes = 16 << 10

// ParseManifest reads a manifest (docs/reference/formats.md 7.3). It ignores unknown fields, which
// a later version may add. Invalid JSON, a missing field and a value of the wrong type are errors.
func ParseManifest(text []byte) (*Manifest, error) {
	var objects []Object
	var erased []record.Run
	lost := []LostRange{}
	m, err := newManifestParser(bytes.NewReader(text)).manifest(
		func(o Object) { objects = append(objects, o) },
		func(l LostRange) { lost = append(lost, l) },
		func(r record.Run) { erased = append(erased, r) })
	if err != nil {
		return nil, err
	}
	m.Objects = objects
	m.Lost = lost
	m.Erased = record.NewRuns(erased)
	return m, nil
}

// manifestParser reads a manifest one value at a time, because a manifest can be of any length.
type manifestParser struct{ *jsonstream.Reader }

func newManifestParser(r io.Reader) *manifestParser {
	return &manifestParser{Reader: jsonstream.NewReader(r, maxValueBytes)}
}

// manifest is like ParseManifest, but passes each object, each lost range and each run of erased
// records to a callback instead of keeping them. The totals are not checked.
func (p *manifestParser) manifest(
	visitObject func(Object), visitLost func(LostRange), visitErased func(record.Run),
) (*Manifest, error) {
	m := &Manifest{}
	missing, err := p.Fields(map[string]func() error{
		"sink":         p.Into(&m.Sink),
		"tenant":       p.Into(&m.Tenant),
		"queue":        p.Into(&m.Queue),
		"k":            p.Into(&m.K),
		"tStart":       p.Into(&m.Start),
		"tEnd":         p.Into(&m.End),
		"format":       p.Into(&m.Format),
		"compression":  p.Into(&m.Compression),
		"layout":       p.Into(&m.Layout),
		"objects":      func() error { return readList(p, p.object, visitObject) },
		"records":      p.Into(&m.Records),
		"bytes":        p.Into(&m.Bytes),
		"partitions":   p.Into(&m.Partitions),
		"minTs":        p.Into(&m.MinTS),
		"maxTs":        p.Into(&m.MaxTS),
		"lost":         func() error { return readList(p, p.lostRange, visitLost) },
		"erased":       func() error { return readList(p, p.erasedRun, visitErased) },
		"columns":      func() error { return p.columns(m) },
		"lastColumnId": p.Into(&m.LastID),
		"dropped":      func() error { return p.dropped(m) },
		"writer":       p.Into(&m.Writer),
		"committedAt":  p.Into(&m.CommittedAt),
	})
	if err != nil {
		return nil, fmt.Errorf("manifest is malformed or truncated at byte %d: %w", p.Offset(), err)
	}
	if err := p.End(); err != nil {
		return nil, fmt.Errorf("manifest is malformed: %w", err)
	}

	// A window without records has no timestamps.
	optional := []string{"minTs", "maxTs", "erased", "columns", "lastColumnId", "dropped"}
	missing = slices.DeleteFunc(missing, func(name string) bool { return slices.Contains(optional, name) })
	if len(missing) > 0 {
		return nil, fmt.Errorf("manifest is malformed: it has no field %q", missing[0])
	}
	if (m.MinTS == nil) != (m.MaxTS == nil) {
		return nil, errors.New(`manifest is malformed: it has only one of "minTs" and "maxTs"`)
	}
	if m.LastID > typed.MaxColumnID {
		return nil, fmt.Errorf("manifest is malformed: lastColumnId is %d", m.LastID)
	}
	return m, nil
}

// readList reads a JSON array, and passes each element to visit.
func readList[T any](p *manifestParser, read func() (T, error), visit func(T)) error {
	return p.List(func(int) error {
		element, err := read()
		if err == nil {
			visit(element)
		}
		return err
	})
}

func (p *manifestParser) object() (Object, error) {
	var v struct {
		Key, SHA256, Partition                  *string
		Bytes, Records, FirstOffset, LastOffset *int64
		Earlier                                 []Content
		Next                                    *Content
	}
	if err := p.Decode(&v); err != nil {
		return Object{}, err
	}
	if v.Key == nil || v.Bytes == nil || v.Records == nil || v.SHA256 == nil {
		return Object{}, errors.New("an object needs key, bytes, records and sha256")
	}

	o := Object{Key: *v.Key, Bytes: *v.Bytes, Records: *v.Records, SHA256: *v.SHA256, Earlier: v.Earlier, Next: v.Next}
	if v.Partition != nil {
		if v.FirstOffset == nil || v.LastOffset == nil {
			return Object{}, errors.New("the object of a partition needs firstOffset and lastOffset")
		}
		o.Range = &stages.Object{Partition: *v.Partition, First: *v.FirstOffset, Last: *v.LastOffset}
	}
	return o, nil
}

func (p *manifestParser) lostRange() (LostRange, error) {
	var v struct {
		Partition *string
		From, To  *int64
	}
	if err := p.Decode(&v); err != nil {
		return LostRange{}, err
	}
	if v.Partition == nil || v.From == nil || v.To == nil {
		return LostRange{}, errors.New("a lost range needs partition, from and to")
	}
	return LostRange{Partition: *v.Partition, From: *v.From, To: *v.To}, nil
}

// dropped reads the list of dropped columns into m.
func (p *manifestParser) dropped(m *Manifest) error {
	return p.List(func(int) (err error) {
		var c typed.Column
		if err = p.Decode(&c); err == nil {
			m.Dropped, err = typed.AppendDropped(m.Dropped, c)
		}
		return err
	})
}

// columns reads the list of typed columns into m.
func (p *manifestParser) columns(m *Manifest) error {
	column := func() (c Column, err error) {
		if len(m.Columns) == typed.MaxColumns {
			return c, errors.New("too many columns")
		}
		err = p.Decode(&c)
		if err == nil && c.Stats != nil {
			err = c.Stats.Check(c.Type)
		}
		return c, cmp.Or(err, c.Check())
	}
	err := readList(p, column, func(c Column) { m.Columns = append(m.Columns, c) })
	return cmp.Or(err, typed.CheckLakeColumns(m.LakeColumns()))
}
