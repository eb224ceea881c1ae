package audit

import (
	"bytes"
	"encoding/base64"
	"fmt"

	"queen/internal/lake"
	"queen/stages/typed"
)

// parseCanonicalManifest is the strict parser that Verify uses. The text must be, byte for byte,
// what this version of the sink writes for the manifest's values, so an unknown field is an error.
func parseCanonicalManifest(text []byte) (lake.Manifest, error) {
	m, err := lake.ParseManifest(text)
	if err != nil {
		return m, err
	}

	want := encodeManifest(m)
	if !bytes.Equal(want, text) {
		at := 0
		for at < min(len(want), len(text)) && want[at] == text[at] {
			at++
		}
		return m, fmt.Errorf("is not in canonical manifest form: byte %d begins %.30q, not %.30q; "+
			"if a newer version of queen wrote it, verify with that version", at, text[at:], want[at:])
	}
	return m, nil
}

// encodeManifest writes the manifest as the sink does: compact, fields in order.
func encodeManifest(m lake.Manifest) []byte {
	var b []byte
	text := func(name, value string) { b = lake.AppendQuoted(append(b, `,"`+name+`":`...), value) }
	appendInt := func(name string, value int64) { b = fmt.Appendf(b, `,"%s":%d`, name, value) }

	text("sink", m.Sink)
	b[0] = '{'
	text("tenant", m.Tenant)
	text("queue", m.Queue)
	b = fmt.Appendf(b, `,"k":%d`, m.K)
	appendInt("tStart", int64(m.Start))
	appendInt("tEnd", int64(m.End))
	text("format", m.Format)
	text("compression", m.Compression)
	text("layout", m.Layout)

	b = append(b, `,"objects":[`...)
	for i, o := range m.Objects {
		if i > 0 {
			b = append(b, ',')
		}
		b = lake.AppendQuoted(append(b, `{"key":`...), o.Key)
		b = appendContent(append(b, ','), o.Current())
		if o.Partition != nil {
			b = lake.AppendQuoted(append(b, `,"partition":`...), *o.Partition)
			b = fmt.Appendf(b, `,"firstOffset":%d,"lastOffset":%d`, *o.First, *o.Last)
		}

		if len(o.Earlier) > 0 {
			separator := `,"earlier":[{`
			for _, c := range o.Earlier {
				b = appendContent(append(b, separator...), c)
				separator = "},{"
			}
			b = append(b, "}]"...)
		}
		if o.Next != nil {
			b = append(appendContent(append(b, `,"next":{`...), *o.Next), '}')
		}
		b = append(b, '}')
	}
	b = append(b, ']')

	appendInt("records", m.Records)
	appendInt("bytes", m.Bytes)
	appendInt("partitions", int64(m.Partitions))
	if m.MinTS != nil {
		appendInt("minTs", int64(*m.MinTS))
	}
	if m.MaxTS != nil {
		appendInt("maxTs", int64(*m.MaxTS))
	}

	b = append(b, `,"lost":[`...)
	for i, l := range m.Lost {
		if i > 0 {
			b = append(b, ',')
		}
		b = lake.AppendQuoted(append(b, `{"partition":`...), l.Partition)
		b = fmt.Appendf(b, `,"from":%d,"to":%d}`, l.From, l.To)
	}
	b = append(b, ']')

	if len(m.Erased) > 0 {
		separator := `,"erased":[{"partition":`
		for _, r := range m.Erased {
			b = lake.AppendQuoted(append(b, separator...), r.Partition)
			b = fmt.Appendf(b, `,"ts":%d,"from":%d,"to":%d}`, r.TS, r.From, r.To)
			separator = `,{"partition":`
		}
		b = append(b, ']')
	}

	if len(m.Columns) > 0 {
		separator := `,"columns":[`
		for _, c := range m.Columns {
			b = appendColumn(append(b, separator...), c)
			separator = ","
		}
		b = append(b, ']')
	}

	if m.LastID != 0 {
		appendInt("lastColumnId", int64(m.LastID))
	}
	if len(m.Dropped) > 0 {
		separator := `,"dropped":[{`
		for _, c := range m.Dropped {
			b = appendDefinition(append(b, separator...), c)
			separator = "},{"
		}
		b = append(b, "}]"...)
	}

	text("writer", m.Writer)
	text("committedAt", m.CommittedAt)
	return append(b, '}')
}

// appendContent writes the fields that describe the bytes of an object.
func appendContent(b []byte, c lake.Content) []byte {
	return lake.AppendQuoted(fmt.Appendf(b, `"bytes":%d,"records":%d,"sha256":`, c.Bytes, c.Records), c.SHA256)
}

// appendDefinition writes the fields of a column that a user declares.
func appendDefinition(b []byte, c typed.Column) []byte {
	b = lake.AppendQuoted(append(b, `"name":`...), c.Name)
	b = lake.AppendQuoted(append(b, `,"type":`...), string(c.Type))
	if c.Unit != "" {
		b = lake.AppendQuoted(append(b, `,"unit":`...), string(c.Unit))
	}
	if c.From != "" {
		b = lake.AppendQuoted(append(b, `,"from":`...), string(c.From))
	}

	b = append(b, `,"path":[`...)
	for i, name := range c.Path {
		if i > 0 {
			b = append(b, ',')
		}
		b = lake.AppendQuoted(b, name)
	}
	return append(b, ']')
}

// appendColumn writes one element of a manifest's columns.
func appendColumn(b []byte, c lake.Column) []byte {
	b = appendDefinition(fmt.Appendf(b, `{"id":%d,`, c.ID), c.Column)
	b = fmt.Appendf(b, `,"since":%d`, c.Since)

	if c.Version != 0 {
		b = fmt.Appendf(b, `,"rules":%d`, c.Version)
	}
	if c.LenientFlag {
		b = append(b, `,"lenient":true`...)
	}
	if c.ConvertsFlag {
		b = append(b, `,"converts":true`...)
	}
	if c.Automatic {
		b = append(b, `,"automatic":true`...)
	}
	if c.Mismatches != 0 {
		b = fmt.Appendf(b, `,"mismatches":%d`, c.Mismatches)
	}

	if s := c.Stats; s != nil {
		b = fmt.Appendf(b, `,"stats":{"nulls":%d`, s.Nulls)
		if s.Min != nil {
			encode := base64.StdEncoding.EncodeToString
			b = fmt.Appendf(b, `,"min":%q,"max":%q`, encode(s.Min), encode(s.Max))
		}
		b = append(b, '}')
	}
	return append(b, '}')
}
