package lake

import (
	"fmt"
	"regexp"
	"strings"

	"queen/internal/base/human"
	"queen/stages/record"
	"queen/stages/typed"
)

// Manifest is the content of a window's manifest (docs/reference/formats.md 7.3).
type Manifest struct {
	Sink        string         `json:"sink"`
	Tenant      string         `json:"tenant"`
	Queue       string         `json:"queue"`
	K           uint64         `json:"k"`
	Start       record.Micros  `json:"tStart"`
	End         record.Micros  `json:"tEnd"`
	Format      string         `json:"format"`
	Compression string         `json:"compression"`
	Layout      string         `json:"layout"`
	Objects     []DataObject   `json:"objects"`
	Records     int64          `json:"records"`
	Bytes       int64          `json:"bytes"`
	Partitions  int            `json:"partitions"`
	MinTS       *record.Micros `json:"minTs"`
	MaxTS       *record.Micros `json:"maxTs"`
	Lost        []LostRange    `json:"lost"`
	Erased      Holes          `json:"erased,omitempty"`
	Columns     []Column       `json:"columns,omitempty"`
	LastID      int            `json:"lastColumnId,omitempty"` // as in typed.Schema
	Dropped     []typed.Column `json:"dropped,omitempty"`
	Writer      string         `json:"writer"`
	CommittedAt string         `json:"committedAt"`

	hasDamagedObject bool // Download has read the manifest again in vain, and does not do so for each object
}

// DataObject is one entry of a manifest's objects.
type DataObject struct {
	Key     string `json:"key"`
	Bytes   int64  `json:"bytes"`
	Records int64  `json:"records"`
	SHA256  string `json:"sha256"`
	// These three fields are all set if the window has one object per partition. They are all nil
	// if the window is a single (merged) object.
	Partition *string `json:"partition"`
	First     *int64  `json:"firstOffset"`
	Last      *int64  `json:"lastOffset"`
	// An erasure sets these two fields. Earlier begins with the committed content, and Next is set while
	// the object is being replaced.
	Earlier []Content `json:"earlier,omitempty"`
	Next    *Content  `json:"next,omitempty"`
}

// LostRange is a range of offsets whose records were removed before the sink read them. Both ends
// are included.
type LostRange struct {
	Partition string `json:"partition"`
	From      int64  `json:"from"`
	To        int64  `json:"to"`
}

// Column is a typed column of a window.
type Column struct {
	typed.LakeColumn
	// Mismatches counts the window's values that became NULL because they had another type.
	Mismatches int64 `json:"mismatches,omitempty"`
	// Stats is nil if no object has the column, and in the manifests of earlier builds.
	Stats *typed.ColumnStats `json:"stats,omitempty"`
}

// LakeColumns returns the window's typed columns without their counts.
func (m *Manifest) LakeColumns() (columns []typed.LakeColumn) {
	for _, c := range m.Columns {
		columns = append(columns, c.LakeColumn)
	}
	return columns
}

// HighestID returns the highest column id that the lake had used up by this window.
func (m *Manifest) HighestID() int { return typed.HighestID(m.LakeColumns(), m.LastID) }

// LostRecords returns how many records the window lists as lost.
func (m *Manifest) LostRecords() (n int64) {
	for _, l := range m.Lost {
		n += l.To - l.From + 1
	}
	return n
}

// findings lists what is wrong with a manifest.
type findings []string

func (f *findings) want(ok bool, format string, args ...any) {
	if !ok {
		*f = append(*f, fmt.Sprintf(format, args...))
	}
}

// Check returns everything that is wrong with a manifest: fields that contradict each other, or
// that contradict the manifest's key.
func (m *Manifest) Check(at Key) []string {
	var bad findings
	want := bad.want

	want(record.EscapeName(m.Tenant) == at.tenant && record.EscapeName(m.Queue) == at.queue,
		"names tenant %q, queue %q", m.Tenant, m.Queue)
	want(m.K == at.K, "names window %d", m.K)
	want(m.Start < m.End, "tStart %d is not before tEnd %d", m.Start, m.End)
	want(m.Sink != "", "names no sink")
	want(m.Format != "", "names no format")
	want(m.Layout == "merged" || m.Layout == "per-partition", "layout is %q", m.Layout)
	if m.HasKnownFormat() {
		want(m.ext() != "", "compression is %q", m.Compression)
		want(m.Writer == m.writer(), "writer is %q, not %q", m.Writer, m.writer())
	} else { // a corrupt format name must not pass as an unknown format, whose records go unchecked
		want(!knownWriter.MatchString(m.Writer), "format is %q, but writer is %q", m.Format, m.Writer)
	}
	_, err := parseISO(m.CommittedAt)
	want(err == nil, "committedAt %v", err)

	want(len(m.Objects) <= 1 || m.Layout != "merged",
		"lists %s; a merged window has one or none", human.Count(len(m.Objects), "object"))
	want(len(m.Objects) == m.Partitions || m.Layout != "per-partition", "lists %s for %s",
		human.Count(len(m.Objects), "object"), human.Count(m.Partitions, "partition"))

	var records, bytes int64
	for i, o := range m.Objects {
		m.checkObject(i, &bad)
		records += o.Committed().Records
		bytes += o.Committed().Bytes
	}
	want(records == m.Records && bytes == m.Bytes, "sums are %d records, %d bytes, its objects have %d, %d",
		m.Records, m.Bytes, records, bytes)

	want((m.MinTS == nil) == (m.Records == 0) && (m.MaxTS == nil) == (m.Records == 0),
		"minTs and maxTs are inconsistent with %d records", m.Records)
	for _, l := range m.Lost {
		l.check(&bad)
	}
	m.checkErased(&bad)

	err = typed.CheckLakeColumns(m.LakeColumns())
	want(err == nil, "%v", err)
	want(m.LastID == 0 || (m.LastID > typed.HighestID(m.LakeColumns(), 0) && m.LastID <= typed.MaxColumnID),
		"lastColumnId is %d", m.LastID)
	for _, c := range m.Columns {
		want(c.Since < m.End, "column %.70q has since %d, which is not before tEnd", c.Name, c.Since)
		want(c.Mismatches >= 0 && c.Mismatches <= m.Records && (c.Mismatches == 0 || m.Format != "jsonl"),
			"column %.70q has %d mismatches in %d records of %s", c.Name, c.Mismatches, m.Records, m.Format)
	}
	return bad
}

// checkObject checks object i. It needs only the objects up to i, and the layout may still be
// unknown.
func (m *Manifest) checkObject(i int, bad *findings) {
	o := m.Objects[i]
	bad.want(m.Layout == "" || (o.Partition == nil) == (m.Layout == "merged"),
		"object %d does not name its partition and offsets as a %s window does", i, m.Layout)
	if o.Partition != nil {
		bad.want(0 <= *o.First && *o.First <= *o.Last, "object %d has offsets %d to %d", i, *o.First, *o.Last)
		bad.want(o.Committed().Records > 0, "object %d of partition %q has no record", i, *o.Partition)
		if i > 0 && m.Objects[i-1].Partition != nil {
			bad.want(*m.Objects[i-1].Partition < *o.Partition, "object %d of partition %q comes after that of %q",
				i, *o.Partition, *m.Objects[i-1].Partition)
		}
	}
	for _, c := range o.Contents() {
		bad.want(len(c.SHA256) == 64 && strings.Trim(c.SHA256, "0123456789abcdef") == "", "sha256 is %q", c.SHA256)
	}
}

func (l LostRange) check(bad *findings) {
	bad.want(l.From >= 0 && l.From <= l.To, "lost range %d to %d of %q", l.From, l.To, l.Partition)
}

// HasKnownFormat reports whether this package can read the records of the window. A newer sink, or
// a program that composes the stages itself, may write other formats.
func (m *Manifest) HasKnownFormat() bool { return m.Format == "jsonl" || m.Format == "parquet" }

// CheckReadable fails if this package cannot read the records of the window.
func (m *Manifest) CheckReadable() error {
	if !m.HasKnownFormat() {
		return fmt.Errorf("window %d has the format %.80q, which this version of queen cannot read", m.K, m.Format)
	}
	return nil
}

const writerPrefix = "queen-s3/2.0.0 "

// knownWriter matches the manifest's `writer` field for the formats that this package can read.
var knownWriter = regexp.MustCompile(`^` + regexp.QuoteMeta(writerPrefix) + `(jsonl|parquet)($|[+/])`)

// writer returns the expected value of the manifest's `writer` field.
func (m *Manifest) writer() string {
	switch {
	case m.Format == "parquet":
		return writerPrefix + "parquet/18 " + m.Compression
	case m.Compression == "none":
		return writerPrefix + m.Format
	}
	return writerPrefix + m.Format + "+" + m.Compression
}

// ObjectKey returns the key that an object of the window must have under a prefix. The manifest does not
// determine whether the path has hour=, or the extension of an unknown format. These two parts are
// taken from the argument found, which is the object's actual key.
func (m *Manifest) ObjectKey(prefix string, o DataObject, found Key) string {
	at := m.Start
	if at == record.Beginning {
		at = m.End
		if m.MinTS != nil {
			at = *m.MinTS
		}
	}

	ext := found.ext
	if m.HasKnownFormat() {
		ext = m.ext()
	}
	part := ""
	if o.Partition != nil {
		part = "-p-" + partOf(*o.Partition, *o.First, *o.Last)
	}

	return fmt.Sprintf("%s/tenant=%s/queue=%s/dt=%s/w-%010d-%016d-%016d%s.%s",
		prefix, record.EscapeName(m.Tenant), record.EscapeName(m.Queue),
		strings.Replace(DayOf(at, found.Hour), "/", "/hour=", 1), m.K, max(m.Start, 0), max(m.End, 0), part, ext)
}

// ext returns the extension of the window's data objects, or "" if the format does not support the
// compression.
func (m *Manifest) ext() string {
	if m.Format == "parquet" {
		return map[string]string{"zstd": "parquet", "snappy": "parquet"}[m.Compression]
	}
	return map[string]string{"zstd": "jsonl.zst", "gzip": "jsonl.gz", "none": "jsonl"}[m.Compression]
}
