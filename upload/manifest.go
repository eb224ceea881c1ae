package upload

import (
	"encoding/base64"
	"strconv"

	"queen/internal/base/jsontext"
	"queen/stages"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/stages/typed"
)

// Manifest lists the contents of a window (docs/reference/formats.md 7.3). It is a pure function of
// the intent and of the bytes that were sent, so a redo writes the same manifest. Only an erasure changes it later.
type Manifest struct {
	Sink        string        `json:"sink"`
	Tenant      string        `json:"tenant"` // text, because a bucket may hold anything
	Queue       string        `json:"queue"`
	K           uint64        `json:"k"`
	Start       record.Micros `json:"tStart"`
	End         record.Micros `json:"tEnd"`
	Format      string        `json:"format"`
	Compression string        `json:"compression"`
	Layout      string        `json:"layout"`
	Objects     []Object      `json:"objects"` // in the order of their partitions
	Records     int64         `json:"records"`
	Bytes       int64         `json:"bytes"`
	Partitions  int           `json:"partitions"`
	// MinTS and MaxTS are nil in a window without a record.
	MinTS       *record.Micros `json:"minTs"`
	MaxTS       *record.Micros `json:"maxTs"`
	Lost        []LostRange    `json:"lost"`
	Erased      record.Runs    `json:"erased,omitempty"`
	Columns     []Column       `json:"columns,omitempty"`
	LastID      int            `json:"lastColumnId,omitempty"` // as in typed.Schema
	Dropped     []typed.Column `json:"dropped,omitempty"`
	Writer      string         `json:"writer"`
	CommittedAt string         `json:"committedAt"` // the intent's `at`
}

// Object is one data object of a window.
type Object struct {
	Key     string `json:"key"`
	Bytes   int64  `json:"bytes"` // stored, after compression
	Records int64  `json:"records"`
	SHA256  string `json:"sha256"` // lower-case hex of the stored bytes
	// Range gives the JSON fields partition, firstOffset and lastOffset. It is nil in the merged
	// layout, where one object contains all partitions, and these fields are omitted.
	Range *stages.Object `json:"-"`
	// Earlier has the contents that erasures have replaced, beginning with the committed one. Next is set while an
	// erasure replaces the current content.
	Earlier []Content `json:"earlier,omitempty"`
	Next    *Content  `json:"next,omitempty"`
}

// Column is a typed column of a window.
type Column struct {
	typed.LakeColumn
	// Mismatches counts the values that became NULL because they had another type. It is omitted if
	// it is 0. It is always 0 for JSONL, whose mismatches only the commit pointer stores.
	Mismatches int64 `json:"mismatches,omitempty"`
	// Stats describes the values in all objects of the window. With stats for each object, 64
	// columns would make the manifest of a per-partition window ten times longer. Stats is nil if
	// no object contains the column, and in the manifests of earlier builds.
	Stats *typed.ColumnStats `json:"stats,omitempty"`
}

// LakeColumns returns the columns without their counts.
func (m *Manifest) LakeColumns() (columns []typed.LakeColumn) {
	for _, c := range m.Columns {
		columns = append(columns, c.LakeColumn)
	}
	return columns
}

// ColumnStats returns the stats of each column, or nil if a column has none.
func (m *Manifest) ColumnStats() (stats []typed.ColumnStats) {
	for _, c := range m.Columns {
		if c.Stats == nil {
			return nil
		}
		stats = append(stats, *c.Stats)
	}
	return stats
}

// mismatches returns the count of each column.
func (m *Manifest) mismatches() (counts []int64) {
	for _, c := range m.Columns {
		counts = append(counts, c.Mismatches)
	}
	return counts
}

// LostRange is a range of offsets, both ends included, whose records retention removed before the
// sink could read them.
type LostRange struct {
	Partition string `json:"partition"`
	From      int64  `json:"from"`
	To        int64  `json:"to"`
}

// describesWindow reports whether the manifest and the intent describe the same window. The file
// format may differ. So may the sink's name, if that was corrected after this very intent's upload.
func (m *Manifest) describesWindow(id Identity, in sinkapi.Intent) bool {
	sameSink := m.Sink == id.Sink || m.CommittedAt == in.At
	return sameSink && m.Tenant == id.Tenant.String() && m.Queue == id.Queue && m.K == in.K && m.Start == in.Start &&
		m.End == in.End
}

func (m *Manifest) matchesIntent(id Identity, in sinkapi.Intent) bool {
	return m.describesWindow(id, in) && m.Sink == id.Sink &&
		m.Format == in.Format && m.Compression == in.Compression && m.Layout == in.Layout &&
		m.Writer == in.Writer && m.CommittedAt == in.At && len(m.Columns) == len(in.Columns)
}

// Append appends the manifest to dst as compact JSON, without a newline. The fields are in the
// order of docs/reference/formats.md 7.3.
func (m *Manifest) Append(dst []byte) []byte {
	dst = m.appendHead(dst)
	for i, o := range m.Objects {
		dst = o.append(dst, i == 0)
	}
	return m.appendTail(dst)
}

// appendHead writes the fields before the objects.
func (m *Manifest) appendHead(dst []byte) []byte {
	dst = appendStringField(dst, `{"sink":`, m.Sink)
	dst = appendStringField(dst, `,"tenant":`, m.Tenant)
	dst = appendStringField(dst, `,"queue":`, m.Queue)
	dst = append(dst, `,"k":`...)
	dst = strconv.AppendUint(dst, m.K, 10)
	dst = appendIntField(dst, `,"tStart":`, int64(m.Start))
	dst = appendIntField(dst, `,"tEnd":`, int64(m.End))
	dst = appendStringField(dst, `,"format":`, m.Format)
	dst = appendStringField(dst, `,"compression":`, m.Compression)
	dst = appendStringField(dst, `,"layout":`, m.Layout)
	return append(dst, `,"objects":[`...)
}

// append writes one element of the array "objects".
func (o *Object) append(dst []byte, first bool) []byte {
	if !first {
		dst = append(dst, ',')
	}
	dst = appendStringField(dst, `{"key":`, o.Key)
	dst = o.Current().append(append(dst, ','))
	if offsetRange := o.Range; offsetRange != nil {
		dst = appendStringField(dst, `,"partition":`, offsetRange.Partition)
		dst = appendIntField(dst, `,"firstOffset":`, offsetRange.First)
		dst = appendIntField(dst, `,"lastOffset":`, offsetRange.Last)
	}
	return append(o.appendOtherContents(dst), '}')
}

// appendTail writes the fields after the objects.
func (m *Manifest) appendTail(dst []byte) []byte {
	dst = m.appendTotals(dst)
	for i, l := range m.Lost {
		dst = l.append(dst, i == 0)
	}
	return m.appendEnd(dst)
}

// appendTotals writes the fields between the objects and `lost`.
func (m *Manifest) appendTotals(dst []byte) []byte {
	dst = appendIntField(dst, `],"records":`, m.Records)
	dst = appendIntField(dst, `,"bytes":`, m.Bytes)
	dst = appendIntField(dst, `,"partitions":`, int64(m.Partitions))
	if m.MinTS != nil && m.MaxTS != nil {
		dst = appendIntField(dst, `,"minTs":`, int64(*m.MinTS))
		dst = appendIntField(dst, `,"maxTs":`, int64(*m.MaxTS))
	}
	return append(dst, `,"lost":[`...)
}

// append writes one element of the array "lost".
func (l LostRange) append(dst []byte, first bool) []byte {
	if !first {
		dst = append(dst, ',')
	}
	dst = appendStringField(dst, `{"partition":`, l.Partition)
	dst = appendIntField(dst, `,"from":`, l.From)
	dst = appendIntField(dst, `,"to":`, l.To)
	return append(dst, '}')
}

// append writes one element of the array "columns".
func (c Column) append(dst []byte, first bool) []byte {
	if !first {
		dst = append(dst, ',')
	}

	dst = appendIntField(dst, `{"id":`, int64(c.ID))
	dst = appendDefinition(append(dst, ','), c.Column)
	dst = appendIntField(dst, `,"since":`, int64(c.Since))

	if c.Version != 0 {
		dst = appendIntField(dst, `,"rules":`, int64(c.Version))
	}
	if c.LenientFlag {
		dst = append(dst, `,"lenient":true`...)
	}
	if c.ConvertsFlag {
		dst = append(dst, `,"converts":true`...)
	}
	if c.Automatic {
		dst = append(dst, `,"automatic":true`...)
	}
	if c.Mismatches > 0 {
		dst = appendIntField(dst, `,"mismatches":`, c.Mismatches)
	}

	if s := c.Stats; s != nil {
		dst = appendIntField(dst, `,"stats":{"nulls":`, s.Nulls)
		if s.Min != nil {
			dst = appendStringField(dst, `,"min":`, base64.StdEncoding.EncodeToString(s.Min))
			dst = appendStringField(dst, `,"max":`, base64.StdEncoding.EncodeToString(s.Max))
		}
		dst = append(dst, '}')
	}
	return append(dst, '}')
}

// appendDefinition writes the fields of a column that a user declares.
func appendDefinition(dst []byte, c typed.Column) []byte {
	dst = appendStringField(dst, `"name":`, c.Name)
	dst = appendStringField(dst, `,"type":`, string(c.Type))
	if c.Unit != "" {
		dst = appendStringField(dst, `,"unit":`, string(c.Unit))
	}
	if c.From != "" {
		dst = appendStringField(dst, `,"from":`, string(c.From))
	}

	separator := `,"path":[`
	for _, name := range c.Path {
		dst = appendStringField(dst, separator, name)
		separator = ","
	}
	return append(dst, ']')
}

// appendEnd writes the fields after `lost`.
func (m *Manifest) appendEnd(dst []byte) []byte {
	dst = m.appendErased(append(dst, ']'))
	if len(m.Columns) > 0 {
		dst = append(dst, `,"columns":[`...)
		for i, c := range m.Columns {
			dst = c.append(dst, i == 0)
		}
		dst = append(dst, ']')
	}

	if m.LastID != 0 {
		dst = appendIntField(dst, `,"lastColumnId":`, int64(m.LastID))
	}
	if len(m.Dropped) > 0 {
		separator := `,"dropped":[{`
		for _, c := range m.Dropped {
			dst = appendDefinition(append(dst, separator...), c)
			separator = "},{"
		}
		dst = append(dst, "}]"...)
	}

	dst = appendStringField(dst, `,"writer":`, m.Writer)
	dst = appendStringField(dst, `,"committedAt":`, m.CommittedAt)
	return append(dst, '}')
}

func appendStringField(dst []byte, name, value string) []byte {
	dst = append(dst, name...)
	return appendString(dst, value)
}

func appendIntField(dst []byte, name string, value int64) []byte {
	dst = append(dst, name...)
	return strconv.AppendInt(dst, value, 10)
}

// appendString writes s as a JSON string. It uses only the escapes that docs/reference/formats.md
// 7.2 lists.
func appendString(dst []byte, s string) []byte {
	return append(jsontext.AppendEscaped(append(dst, '"'), s), '"')
}

// oldest returns the timestamp of the window's oldest record, or 0 if the window is empty.
func (m *Manifest) oldest() record.Micros {
	if m.MinTS == nil {
		return 0
	}
	return *m.MinTS
}
