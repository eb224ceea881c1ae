package lake

import (
	"cmp"
	"slices"
	"sort"
	"strings"

	"queen/stages/record"
)

// This file interprets what an erasure has added to a manifest (docs/reference/formats.md 7.3). The window's totals
// stay as they were committed, so each erased record leaves a hole that the manifest explains.

// maxEarlier is how many former contents a manifest lists for an object.
const maxEarlier = 8

// Content is one version of the bytes of a data object.
type Content struct {
	Bytes   int64  `json:"bytes"`
	Records int64  `json:"records"`
	SHA256  string `json:"sha256"`
}

// Current returns the content that the object has, unless an erasure is replacing it.
func (o DataObject) Current() Content {
	return Content{Bytes: o.Bytes, Records: o.Records, SHA256: o.SHA256}
}

// Committed returns the content with which the object was committed.
func (o DataObject) Committed() Content {
	if len(o.Earlier) > 0 {
		return o.Earlier[0]
	}
	return o.Current()
}

// Contents returns every content that a reader accepts: the current one, the next one, and then the earlier ones.
func (o DataObject) Contents() []Content {
	contents := []Content{o.Current()}
	if o.Next != nil {
		contents = append(contents, *o.Next)
	}
	return append(contents, o.Earlier...)
}

// Content returns the object's content that has a hash.
func (o DataObject) Content(sha256 string) (_ Content, isNamed bool) {
	for _, c := range o.Contents() {
		if c.SHA256 == sha256 {
			return c, true
		}
	}
	return Content{}, false
}

// IsOutdated reports whether a hash is that of an earlier content only.
func (o DataObject) IsOutdated(sha256 string) bool {
	c, isNamed := o.Content(sha256)
	return isNamed && c != o.Current() && (o.Next == nil || c != *o.Next)
}

// MaxBytes returns the size of the object's largest content.
func (o DataObject) MaxBytes() (n int64) {
	for _, c := range o.Contents() {
		n = max(n, c.Bytes)
	}
	return n
}

// IsRewritten reports whether an erasure has replaced the object, or may have. The object is then younger than its
// window.
func (o DataObject) IsRewritten() bool { return len(o.Earlier) > 0 || o.Next != nil }

// Holes lists erased records in the order of a window's rows: by partition, timestamp and offset.
type Holes []record.Run

// compareEnd compares the last record of a run with a row.
func compareEnd(run record.Run, row Row) int {
	return cmp.Or(strings.Compare(run.Partition, row.Partition), cmp.Compare(run.TS, row.TS),
		cmp.Compare(run.To, row.Offset))
}

// Records returns the number of erased records.
func (h Holes) Records() int64 { return record.Runs(h).Records() }

// Has reports whether a row is erased.
func (h Holes) Has(row Row) bool {
	i, _ := slices.BinarySearchFunc(h, row, compareEnd)
	return i < len(h) && h[i].Partition == row.Partition && h[i].TS == row.TS && h[i].From <= row.Offset
}

// In returns the holes of an object of the window.
func (h Holes) In(o DataObject) Holes {
	if o.Partition == nil {
		return h
	}
	return h.Of(*o.Partition)
}

// Of returns the holes of a partition.
func (h Holes) Of(partition string) Holes {
	first := sort.Search(len(h), func(i int) bool { return h[i].Partition >= partition })
	end := sort.Search(len(h), func(i int) bool { return h[i].Partition > partition })
	return h[first:end]
}

// LiveRecords returns how many records of the window are not erased.
func (m *Manifest) LiveRecords() int64 { return m.Records - m.Erased.Records() }

// LiveRecordsIn returns how many records of an object are not erased.
func (m *Manifest) LiveRecordsIn(o DataObject) int64 {
	return o.Committed().Records - m.Erased.In(o).Records()
}

// isFullyErased reports whether all records of an object are erased, so that a reader need not download it.
func (m *Manifest) isFullyErased(o DataObject) bool {
	return len(m.Erased.In(o)) > 0 && m.LiveRecordsIn(o) == 0
}

// StoredBytes returns the current size of the window's objects.
func (m *Manifest) StoredBytes() (n int64) {
	for _, o := range m.Objects {
		n += o.Bytes
	}
	return n
}

// checkErased checks that the erased records fit into the window, and that they explain each object's contents.
func (m *Manifest) checkErased(bad *findings) {
	var runs int
	for i, o := range m.Objects {
		holes := m.Erased.In(o)
		runs += len(holes)
		if len(holes) == 0 {
			bad.want(!o.IsRewritten(), "object %d has several contents, but no erased record", i)
			continue
		}

		live, committed := m.LiveRecordsIn(o), o.Committed().Records
		bad.want(live >= 0, "object %d has %d erased records of %d", i, holes.Records(), committed)
		for _, c := range o.Contents() {
			bad.want(live <= c.Records && c.Records <= committed,
				"object %d has a content with %d records, but %d of its %d are not erased",
				i, c.Records, live, committed)
		}

		isOutside := func(r record.Run) bool { return o.Partition != nil && (r.From < *o.First || r.To > *o.Last) }
		bad.want(!slices.ContainsFunc(holes, isOutside), "object %d has erased records outside its offsets", i)
	}
	if len(m.Erased) == 0 {
		return
	}

	isOutside := func(r record.Run) bool { return r.TS < *cmp.Or(m.MinTS, &m.End) || r.TS > *cmp.Or(m.MaxTS, &m.Start) }
	bad.want(!slices.ContainsFunc(m.Erased, isOutside), "lists erased records outside minTs and maxTs")
	bad.want(runs >= len(m.Erased), "lists erased records of a partition that has no object")
	for _, c := range m.Columns {
		bad.want(c.Stats == nil, "column %.70q has stats, which may contain a value of an erased record", c.Name)
	}
}
