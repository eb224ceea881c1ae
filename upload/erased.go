package upload

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"

	"queen/stages/record"
)

// This file has the parts of a manifest that an erasure adds (docs/reference/formats.md 7.3).

// maxEarlier limits Object.Earlier.
const maxEarlier = 8

// Content describes the bytes under the key of an object.
type Content struct {
	Bytes   int64  `json:"bytes"`
	Records int64  `json:"records"`
	SHA256  string `json:"sha256"`
}

func (c Content) append(dst []byte) []byte {
	dst = appendIntField(dst, `"bytes":`, c.Bytes)
	dst = appendIntField(dst, `,"records":`, c.Records)
	return appendStringField(dst, `,"sha256":`, c.SHA256)
}

// Current returns the content that the object has, unless Next has replaced it.
func (o *Object) Current() Content {
	return Content{Bytes: o.Bytes, Records: o.Records, SHA256: o.SHA256}
}

// Contents returns every content that the key may have. The first is the committed one.
func (o *Object) Contents() []Content {
	all := append(slices.Clone(o.Earlier), o.Current())
	if o.Next != nil {
		all = append(all, *o.Next)
	}
	return all
}

// Settle ends the replacement of an object, whose key has the content with this hash.
func (o *Object) Settle(sha256 string) {
	next := o.Next
	o.Next = nil
	if next == nil || next.SHA256 != sha256 || *next == o.Current() {
		return
	}

	o.Earlier = append(o.Earlier, o.Current())
	if len(o.Earlier) > maxEarlier {
		o.Earlier = slices.Delete(o.Earlier, 1, 2)
	}
	o.Bytes = next.Bytes
	o.Records = next.Records
	o.SHA256 = next.SHA256
}

// appendOtherContents writes the fields `earlier` and `next`.
func (o *Object) appendOtherContents(dst []byte) []byte {
	if len(o.Earlier) > 0 {
		separator := `,"earlier":[{`
		for _, c := range o.Earlier {
			dst = c.append(append(dst, separator...))
			separator = "},{"
		}
		dst = append(dst, "}]"...)
	}
	if o.Next != nil {
		dst = append(o.Next.append(append(dst, `,"next":{`...)), '}')
	}
	return dst
}

// appendErased writes the field `erased`, in the order of the rows.
func (m *Manifest) appendErased(dst []byte) []byte {
	if len(m.Erased) == 0 {
		return dst
	}

	runs := slices.Clone(m.Erased)
	slices.SortStableFunc(runs, func(a, b record.Run) int { return strings.Compare(a.Partition, b.Partition) })
	dst = append(dst, `,"erased":[`...)
	for i, r := range runs {
		dst = appendRun(dst, r, i == 0)
	}
	return append(dst, ']')
}

func appendRun(dst []byte, r record.Run, first bool) []byte {
	if !first {
		dst = append(dst, ',')
	}
	dst = appendStringField(dst, `{"partition":`, r.Partition)
	dst = appendIntField(dst, `,"ts":`, int64(r.TS))
	dst = appendIntField(dst, `,"from":`, r.From)
	dst = appendIntField(dst, `,"to":`, r.To)
	return append(dst, '}')
}

func (p *manifestParser) erasedRun() (r record.Run, _ error) {
	if err := p.Decode(&r); err != nil {
		return r, err
	}
	if r.From < 0 || r.To < r.From {
		return r, fmt.Errorf("the erased offsets %d to %d are invalid", r.From, r.To)
	}
	return r, nil
}

// ReadManifest reads the whole manifest of window k, or returns nil if there is none. It fails if the manifest has more
// than limit bytes, and with ErrInvalidManifest unless Append gives the same text again. So writing the manifest again
// loses no field of a newer version.
func (l Lake) ReadManifest(ctx context.Context, k uint64, limit int64) (*Manifest, error) {
	text, found, err := l.Client.Get(ctx, l.ManifestKey(k), limit)
	if !found {
		return nil, err
	}

	m, err := ParseManifest(text)
	if err != nil || m.K != k || m.Queue != l.Identity.Queue || !bytes.Equal(m.Append(nil), text) {
		return nil, l.invalidManifest(k)
	}
	return m, nil
}
