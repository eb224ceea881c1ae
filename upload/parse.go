package upload

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strconv"

	"queen/stages"
	"queen/stages/record"
)

// maxString limits a string of a manifest that is streamed, in bytes. The longest is a key of 1,024
// bytes, and an escaped byte takes six.
const maxString = 8 << 10

// ParseManifest reads a manifest strictly: anything but the exact bytes that Append writes is an
// error.
func ParseManifest(text []byte) (*Manifest, error) {
	var objects []Object
	lost := []LostRange{}
	p := newManifestParser(bytes.NewReader(text))
	p.maxString = len(text) // the text is in memory already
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

// manifest is like ParseManifest, but passes each object and each lost range to a callback instead
// of keeping them, because a manifest from a bucket can be of any length. The totals are not
// checked.
func (p *manifestParser) manifest(visitObject func(Object), visitLost func(LostRange)) (*Manifest, error) {
	m := &Manifest{}
	p.head(m)
	for p.more('{', ']') {
		visitObject(p.object())
	}
	p.totals(m)
	p.literal(`,"lost":[`)
	for p.more('{', ']') {
		visitLost(p.lost())
	}
	p.literal(`],"writer":`)
	m.Writer = p.text()
	p.literal(`,"committedAt":`)
	m.CommittedAt = p.text()
	p.literal(`}`)
	p.end()
	if p.err != nil {
		return nil, fmt.Errorf("manifest is malformed, truncated or from a newer version of queen: %w", p.err)
	}
	return m, nil
}

// manifestParser is a streaming parser with a sticky error: after a failure, its methods return
// zero values.
type manifestParser struct {
	r            *bufio.Reader
	offset       int64 // bytes
	maxString    int
	raw          []byte
	afterElement bool // in a list, after an element
	err          error
}

func newManifestParser(r io.Reader) *manifestParser {
	return &manifestParser{r: bufio.NewReaderSize(r, 32<<10), maxString: maxString}
}

func (p *manifestParser) head(m *Manifest) {
	for _, f := range []struct {
		before string
		into   *string
	}{{`{"sink":`, &m.Sink}, {`,"tenant":`, &m.Tenant}, {`,"queue":`, &m.Queue}} {
		p.literal(f.before)
		*f.into = p.text()
	}
	p.literal(`,"k":`)
	k, err := strconv.ParseUint(string(p.digits()), 10, 64)
	p.check(err == nil && strconv.FormatUint(k, 10) == string(p.raw))
	m.K = k
	p.literal(`,"tStart":`)
	m.Start = record.Micros(p.integer())
	p.literal(`,"tEnd":`)
	m.End = record.Micros(p.integer())
	for _, f := range []struct {
		before string
		into   *string
	}{{`,"format":`, &m.Format}, {`,"compression":`, &m.Compression}, {`,"layout":`, &m.Layout}} {
		p.literal(f.before)
		*f.into = p.text()
	}
	p.literal(`,"objects":[`)
}

// totals reads what comes between the objects and `lost`.
func (p *manifestParser) totals(m *Manifest) {
	p.literal(`],"records":`)
	m.Records = p.integer()
	p.literal(`,"bytes":`)
	m.Bytes = p.integer()
	p.literal(`,"partitions":`)
	m.Partitions = int(p.integer())
	if p.accept(`,"minTs":`) {
		m.MinTS = new(record.Micros(p.integer()))
		p.literal(`,"maxTs":`)
		m.MaxTS = new(record.Micros(p.integer()))
	}
}

func (p *manifestParser) object() (o Object) {
	p.literal(`{"key":`)
	o.Key = p.text()
	p.literal(`,"bytes":`)
	o.Bytes = p.integer()
	p.literal(`,"records":`)
	o.Records = p.integer()
	p.literal(`,"sha256":`)
	o.SHA256 = p.text()
	if p.accept(`,"partition":`) {
		o.Range = &stages.Object{Partition: p.text()}
		p.literal(`,"firstOffset":`)
		o.Range.First = p.integer()
		p.literal(`,"lastOffset":`)
		o.Range.Last = p.integer()
	}
	p.literal(`}`)
	return o
}

func (p *manifestParser) lost() (l LostRange) {
	p.literal(`{"partition":`)
	l.Partition = p.text()
	p.literal(`,"from":`)
	l.From = p.integer()
	p.literal(`,"to":`)
	l.To = p.integer()
	p.literal(`}`)
	return l
}

// more reports whether another element of a list begins here, and skips the comma before it. An
// element begins with opening; closing ends the list.
func (p *manifestParser) more(opening, closing byte) bool {
	b, err := p.r.Peek(1)
	if p.err != nil || err != nil || b[0] == closing {
		p.afterElement = false
		return false // the caller's next call of literal reports unexpected input
	}
	if p.afterElement {
		p.literal(`,`)
	}
	p.afterElement = true
	b, err = p.r.Peek(1)
	p.check(err == nil && b[0] == opening)
	return p.err == nil
}

// accept consumes text if it is next in the input, and reports whether it was.
func (p *manifestParser) accept(text string) bool {
	if b, err := p.r.Peek(len(text)); p.err != nil || err != nil || string(b) != text {
		return false
	}
	p.literal(text)
	return p.err == nil
}

func (p *manifestParser) literal(text string) {
	if p.err != nil {
		return
	}
	b, err := p.r.Peek(len(text))
	p.check(err == nil && string(b) == text)
	p.skip(len(text))
}

// integer reads a whole number, which must be in canonical form.
func (p *manifestParser) integer() int64 {
	n, err := strconv.ParseInt(string(p.digits()), 10, 64)
	p.check(err == nil && strconv.FormatInt(n, 10) == string(p.raw))
	return n
}

// digits reads the characters of a number into raw.
func (p *manifestParser) digits() []byte {
	p.raw = p.raw[:0]
	for p.err == nil && len(p.raw) < 21 {
		b, err := p.r.Peek(1)
		if err != nil || (b[0] != '-' && (b[0] < '0' || b[0] > '9')) {
			break
		}
		p.raw = append(p.raw, b[0])
		p.skip(1)
	}
	return p.raw
}

// text reads a string, which must be in canonical form.
func (p *manifestParser) text() (s string) {
	p.literal(`"`)
	p.raw = append(p.raw[:0], '"')
	for escaped := false; p.err == nil; {
		b, err := p.r.ReadByte()
		p.offset++
		p.raw = append(p.raw, b)
		p.check(err == nil && len(p.raw) < p.maxString)
		if b == '"' && !escaped {
			break
		}
		escaped = b == '\\' && !escaped
	}
	if p.err == nil {
		err := json.Unmarshal(p.raw, &s)
		p.check(err == nil && bytes.Equal(appendString(nil, s), p.raw))
	}
	return s
}

func (p *manifestParser) skip(n int) {
	if p.err == nil {
		_, p.err = p.r.Discard(n)
		p.offset += int64(n)
	}
}

// end checks that nothing follows.
func (p *manifestParser) end() {
	if p.err == nil {
		_, err := p.r.ReadByte()
		p.check(errors.Is(err, io.EOF))
	}
}

func (p *manifestParser) check(ok bool) {
	if !ok && p.err == nil {
		p.err = fmt.Errorf("at byte %d", p.offset)
	}
}
