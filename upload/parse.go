package upload

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"

	"queen/stages"
	"queen/stages/typed"
)

// These limits bound the memory for reading a manifest, which may come from a tenant's bucket.
const (
	// maxValueBytes limits one object, one lost range, or any other string or number. The longest
	// value that Queen writes is an object with a key of 1,024 bytes and a partition name of 411.
	// An escaped byte takes six.
	maxValueBytes = 16 << 10
	// maxDepth limits the nesting of a field that the parser does not know.
	maxDepth = 32
)

// ParseManifest reads a manifest (docs/reference/formats.md 7.3). It ignores unknown fields, which
// a later version may add. Invalid JSON, a missing field and a value of the wrong type are errors.
func ParseManifest(text []byte) (*Manifest, error) {
	var objects []Object
	lost := []LostRange{}
	p := newManifestParser(bytes.NewReader(text))
	p.maxValue = int64(len(text)) + 1 // the text is in memory already
	m, err := p.manifest(
		func(o Object) { objects = append(objects, o) },
		func(l LostRange) { lost = append(lost, l) })
	if err != nil {
		return nil, err
	}
	m.Objects = objects
	m.Lost = lost
	return m, nil
}

// manifestParser reads a manifest one value at a time, because a manifest can be of any length.
type manifestParser struct {
	decoder  *json.Decoder
	input    io.LimitedReader // its limit is set to maxValue before each value
	maxValue int64
}

func newManifestParser(r io.Reader) *manifestParser {
	p := &manifestParser{input: io.LimitedReader{R: bufio.NewReaderSize(r, 32<<10)}, maxValue: maxValueBytes}
	p.decoder = json.NewDecoder(&p.input)
	p.decoder.UseNumber() // an unknown field may have a number that fits no float64
	return p
}

// manifest is like ParseManifest, but passes each object and each lost range to a callback instead
// of keeping them. The totals are not checked.
func (p *manifestParser) manifest(visitObject func(Object), visitLost func(LostRange)) (*Manifest, error) {
	m := &Manifest{}
	into := func(v any) func() error { return func() error { return p.decode(v) } }
	missing, err := p.fields(map[string]func() error{
		"sink":        into(&m.Sink),
		"tenant":      into(&m.Tenant),
		"queue":       into(&m.Queue),
		"k":           into(&m.K),
		"tStart":      into(&m.Start),
		"tEnd":        into(&m.End),
		"format":      into(&m.Format),
		"compression": into(&m.Compression),
		"layout":      into(&m.Layout),
		"objects":     func() error { return readList(p, p.object, visitObject) },
		"records":     into(&m.Records),
		"bytes":       into(&m.Bytes),
		"partitions":  into(&m.Partitions),
		"minTs":       into(&m.MinTS),
		"maxTs":       into(&m.MaxTS),
		"lost":        func() error { return readList(p, p.lostRange, visitLost) },
		"columns":     func() error { return p.columns(m) },
		"writer":      into(&m.Writer),
		"committedAt": into(&m.CommittedAt),
	})
	if err != nil {
		return nil, fmt.Errorf("manifest is malformed or truncated at byte %d: %w", p.offset(), err)
	}
	if _, err := p.token(); !errors.Is(err, io.EOF) {
		return nil, errors.New("manifest is malformed: more text follows its end")
	}

	optional := []string{"minTs", "maxTs", "columns"} // a window without records has no timestamps
	missing = slices.DeleteFunc(missing, func(name string) bool { return slices.Contains(optional, name) })
	if len(missing) > 0 {
		return nil, fmt.Errorf("manifest is malformed: it has no field %q", missing[0])
	}
	if (m.MinTS == nil) != (m.MaxTS == nil) {
		return nil, errors.New(`manifest is malformed: it has only one of "minTs" and "maxTs"`)
	}
	return m, nil
}

// fields reads a JSON object. It calls the reader of each known field, and skips the other fields.
// It returns the sorted names of the known fields that were missing.
func (p *manifestParser) fields(readers map[string]func() error) (missing []string, err error) {
	if err := p.expect('{'); err != nil {
		return nil, err
	}

	unread := maps.Clone(readers)
	for p.more() {
		token, err := p.token()
		if err != nil {
			return nil, err
		}

		name, _ := token.(string) // the decoder allows only a string here
		switch {
		case readers[name] == nil:
			err = p.skipValue()
		case unread[name] == nil:
			err = fmt.Errorf("the field %q is repeated", name)
		default:
			err = readers[name]()
			delete(unread, name)
		}
		if err != nil {
			return nil, err
		}
	}
	return slices.Sorted(maps.Keys(unread)), p.expect('}')
}

// readList reads a JSON array, and passes each element to visit.
func readList[T any](p *manifestParser, read func() (T, error), visit func(T)) error {
	if err := p.expect('['); err != nil {
		return err
	}
	for p.more() {
		element, err := read()
		if err != nil {
			return err
		}
		visit(element)
	}
	return p.expect(']')
}

func (p *manifestParser) object() (Object, error) {
	var v struct {
		Key, SHA256, Partition                  *string
		Bytes, Records, FirstOffset, LastOffset *int64
	}
	if err := p.decode(&v); err != nil {
		return Object{}, err
	}
	if v.Key == nil || v.Bytes == nil || v.Records == nil || v.SHA256 == nil {
		return Object{}, errors.New("an object needs key, bytes, records and sha256")
	}

	o := Object{Key: *v.Key, Bytes: *v.Bytes, Records: *v.Records, SHA256: *v.SHA256}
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
	if err := p.decode(&v); err != nil {
		return LostRange{}, err
	}
	if v.Partition == nil || v.From == nil || v.To == nil {
		return LostRange{}, errors.New("a lost range needs partition, from and to")
	}
	return LostRange{Partition: *v.Partition, From: *v.From, To: *v.To}, nil
}

// columns reads the list of typed columns into m.
func (p *manifestParser) columns(m *Manifest) error {
	column := func() (c Column, err error) {
		if len(m.Columns) == typed.MaxColumns {
			return c, errors.New("too many columns")
		}
		err = p.decode(&c)
		if err == nil && c.Stats != nil {
			err = c.Stats.Check(c.Type)
		}
		return c, cmp.Or(err, c.Check())
	}
	err := readList(p, column, func(c Column) { m.Columns = append(m.Columns, c) })
	return cmp.Or(err, typed.CheckLakeColumns(m.LakeColumns()))
}

// skipValue reads past a value token by token, so the value may be of any length.
func (p *manifestParser) skipValue() error {
	for depth := 0; depth <= maxDepth; {
		token, err := p.token()
		switch token {
		case json.Delim('{'), json.Delim('['):
			depth++
		case json.Delim('}'), json.Delim(']'):
			depth--
		}
		if err != nil || depth == 0 {
			return err
		}
	}
	return fmt.Errorf("a field is nested more than %d levels deep", maxDepth)
}

func (p *manifestParser) expect(delimiter json.Delim) error {
	token, err := p.token()
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	if err == nil && token != delimiter {
		return fmt.Errorf("expected %v", delimiter)
	}
	return err
}

// more reports whether the current array or object contains another element. It also returns false
// after a read error, so the caller must go on to expect the closing bracket.
func (p *manifestParser) more() bool {
	p.input.N = p.maxValue
	return p.decoder.More()
}

func (p *manifestParser) token() (json.Token, error) {
	p.input.N = p.maxValue
	return p.decoder.Token()
}

func (p *manifestParser) decode(v any) error {
	p.input.N = p.maxValue
	return p.decoder.Decode(v)
}

// offset returns the number of bytes up to the end of the last token or value that was read.
func (p *manifestParser) offset() int64 { return p.decoder.InputOffset() }

// bytesRead returns the length of the input so far, including white space after the last token.
func (p *manifestParser) bytesRead() int64 {
	buffered, _ := io.Copy(io.Discard, p.decoder.Buffered()) // reading memory cannot fail
	return p.offset() + buffered
}
