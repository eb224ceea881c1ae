package typed

import (
	"cmp"
	"slices"

	"queen/stages/record"
)

// MaxAdvisedScale is the largest scale for which the remedy for rounding is a decimal. Above it, the remedy is a
// string. It leaves 6 digits before the point. Values with more places are usually quotients, of which each order of
// magnitude would need a column of its own.
const MaxAdvisedScale = 12

// ColumnNotice says that a column has lacked or rounded values, so that its sum differs from that of the
// payloads. A Notice is found before a window's intent, but these cases show only when the window is encoded. So
// only the commit pointer stores them, at most one for each column and reason. They do not affect objects.
type ColumnNotice struct {
	Column int          `json:"id"`
	Reason NoticeReason `json:"reason"` // NoticeMismatch, NoticeSplit or NoticeRounded
	// K is the latest window with such a value, and At is when it was committed. Both are 0 for an automatic
	// column, whose mismatches are only counted.
	K  uint64        `json:"k,omitempty"`
	At record.Micros `json:"at,omitempty"`
	// Count is set for NoticeMismatch. It is the number of mismatches in all windows so far.
	Count int64 `json:"count,omitempty"`
	// Scale is set for NoticeRounded. It is the scale that the rounded values need. Those of earlier windows
	// count until the field gets a column with their scale.
	Scale int `json:"scale,omitempty"`
}

// Findings is what the encoder has noticed in a column, besides what a manifest stores.
type Findings struct {
	// NeededScale is the scale that would keep the values which a decimal column has rounded, or 0.
	NeededScale int
	// IsSplit means that a declared column is NULL for a value that only an automatic column accepts.
	IsSplit bool
}

// Merge adds the findings of other to the receiver.
func (f *Findings) Merge(other Findings) {
	f.NeededScale = max(f.NeededScale, other.NeededScale)
	f.IsSplit = f.IsSplit || other.IsSplit
}

// EncodedWindow is what the encoder has found in the typed columns of a window.
type EncodedWindow struct {
	K       uint64
	Columns []LakeColumn
	// Mismatches and Findings contain one element for each column, or are nil.
	Mismatches []int64
	Findings   []Findings
}

// NextColumnNotices returns the notices after a window that is committed at the time now, from the latest. declared
// is the queue option `columns`. The notices of columns that have left the lake are dropped.
func NextColumnNotices(previous []ColumnNotice, w EncodedWindow, declared []Column, now record.Micros) []ColumnNotice {
	var next []ColumnNotice
	for i, c := range w.Columns {
		mismatch := FindColumnNotice(previous, c.ID, NoticeMismatch)
		if i < len(w.Mismatches) && w.Mismatches[i] > 0 {
			mismatch.Count += w.Mismatches[i]
			if !c.Automatic || slices.ContainsFunc(declared, c.Equal) { // the flag stays if a user adds the column
				mismatch.K = w.K
				mismatch.At = now
			}
		}
		if mismatch.Count > 0 {
			next = append(next, mismatch)
		}

		split := FindColumnNotice(previous, c.ID, NoticeSplit)
		if i < len(w.Findings) && w.Findings[i].IsSplit {
			split.K = w.K
			split.At = now
		}
		if split.K > 0 {
			next = append(next, split)
		}

		rounded := FindColumnNotice(previous, c.ID, NoticeRounded)
		if i < len(w.Findings) && w.Findings[i].NeededScale > 0 {
			rounded = w.addRounding(rounded, i, now)
		}
		if rounded.Scale > 0 {
			next = append(next, rounded)
		}
	}

	slices.SortStableFunc(next, func(a, b ColumnNotice) int { return cmp.Compare(b.At, a.At) })
	return next
}

// addRounding updates the notice of the column with index i, which has rounded values of the window.
func (w EncodedWindow) addRounding(n ColumnNotice, i int, now record.Micros) ColumnNotice {
	earlierScale := n.Scale
	for _, later := range w.Columns[i+1:] {
		if later.Automatic || !later.HasPathOf(w.Columns[i]) {
			continue
		}

		// A string answers only the values for which it is the remedy. The user may have added it for a mismatch.
		isString := later.Type == String
		if isString && w.Findings[i].NeededScale > MaxAdvisedScale {
			return n
		}
		_, scale := later.Type.Digits()
		if scale >= earlierScale || (isString && earlierScale > MaxAdvisedScale) {
			earlierScale = 0
		}
	}

	n.K = w.K
	n.At = now
	n.Scale = max(earlierScale, w.Findings[i].NeededScale)
	return n
}

// WithLateNotices returns the notices of the committed windows together with those about records from before
// a column, the latest first. If the latest value of a notice is in such a record, its K is 0.
func WithLateNotices(notices, late []ColumnNotice) []ColumnNotice {
	all := slices.Clone(notices)
	for _, n := range late {
		n.K = 0
		isSame := func(other ColumnNotice) bool { return other.Column == n.Column && other.Reason == n.Reason }
		i := slices.IndexFunc(all, isSame)
		if i < 0 {
			all = append(all, n)
			continue
		}

		if all[i].At >= n.At {
			n.K = all[i].K
			n.At = all[i].At
		}
		n.Count += all[i].Count
		n.Scale = max(n.Scale, all[i].Scale)
		all[i] = n
	}

	slices.SortStableFunc(all, func(a, b ColumnNotice) int { return cmp.Compare(b.At, a.At) })
	return all
}

// FindColumnNotice returns the notice with a column id and a reason. If there is none, the other fields of the
// result are 0.
func FindColumnNotice(notices []ColumnNotice, id int, reason NoticeReason) ColumnNotice {
	for _, n := range notices {
		if n.Column == id && n.Reason == reason {
			return n
		}
	}
	return ColumnNotice{Column: id, Reason: reason}
}

// HasPathOf reports whether two columns read the same field, both in Kafka records and in other payloads.
func (c *LakeColumn) HasPathOf(other LakeColumn) bool {
	return slices.Equal(c.PathIn(false), other.PathIn(false)) && slices.Equal(c.PathIn(true), other.PathIn(true))
}
