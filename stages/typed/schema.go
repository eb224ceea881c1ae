package typed

import (
	"bytes"
	"cmp"
	"encoding/json"
	"slices"

	"queen/stages/record"
)

// Schema contains the columns and notices that a window passes on to the next window of its queue,
// through its intent and its commit pointer.
type Schema struct {
	// Columns are the window's typed columns (see Next).
	Columns []LakeColumn
	// LastID is the id that a drop has used up, if no column was added after that drop. Otherwise it is 0.
	LastID int
	// Dropped lists the columns that were dropped, oldest first.
	Dropped []Column
	// MaxRules, unless it is 0, limits the rules of new columns. It is not stored.
	MaxRules Rules
	// Notices name the fields for which a query on the automatic columns gives a different result
	// than a query on the payloads. The most serious come first. Notices do not affect objects.
	Notices []Notice
	// ColumnNotices come from the commit pointer. An intent has none.
	ColumnNotices []ColumnNotice
}

// MaxNoticeBytes limits the JSON of Schema.Notices.
const MaxNoticeBytes = 7 << 10

// Notice names a field whose values are not all in the column with the field's name.
type Notice struct {
	// Path leads to the field, from the value of a Kafka record or else from the payload. For
	// NoticeKeys and NoticeNames, it leads to the object that contains such fields, and may be
	// empty. For NoticeValue, Path is empty.
	Path   []string     `json:"path,omitempty"`
	Reason NoticeReason `json:"reason"`
	// Columns names the field's columns, oldest first.
	Columns []string `json:"in,omitempty"`
	// Type is set for NoticeLimit and NoticeHidden. It is the type of the column that could not be
	// added.
	Type ColumnType `json:"type,omitempty"`
	// At is when the sink first detected the case. It is 0 if an earlier build wrote the notice.
	At record.Micros `json:"at,omitempty"`
	// NextID is the lowest id of a column that was added after a NoticeKeys or a NoticeNames.
	NextID int `json:"nextId,omitempty"`
}

// NoticeReason says what is special about a field.
type NoticeReason string

// The reasons of a Notice.
const (
	NoticeSplit   NoticeReason = "split"   // the field's first column lacks values, or stores numbers as text
	NoticeRounded NoticeReason = "rounded" // a double or a decimal column has rounded a value
	NoticeHidden  NoticeReason = "hidden"  // the field's name belongs to another column
	NoticeKeys    NoticeReason = "keys"    // the names look like the keys of a map
	NoticeNames   NoticeReason = "names"   // the names look like data, are too long, or have control characters
	NoticeLimit   NoticeReason = "limit"   // the list of columns is full
	NoticeMore    NoticeReason = "more"    // the list of notices is full, and lacks some of the above
	NoticeValue   NoticeReason = "value"   // a payload or a Kafka value is not an object, and fills no column

	NoticeMismatch NoticeReason = "mismatch" // a column does not accept a value; only in a ColumnNotice
)

// IsObsolete reports whether an earlier build wrote the notice for a case that now gets a column.
// Such a notice is not shown. It stays until the field gets its column, which then lacks the
// earlier values.
func (n Notice) IsObsolete() bool { return n.Reason == "array" || n.Reason == "deep" }

// Warnings returns the notices that the user has not acted on. A notice about the fields of an
// object stays when the user adds a column for one of those fields, because the other fields still
// lack a column. But the notice no longer counts as a warning.
func (s Schema) Warnings() []Notice {
	return slices.DeleteFunc(slices.Clone(s.Notices), func(n Notice) bool {
		isAnswer := func(c LakeColumn) bool { return !c.Automatic && c.ID >= n.NextID && c.ReadsInside(n.Path) }
		return n.IsObsolete() || (n.NextID > 0 && slices.ContainsFunc(s.Columns, isAnswer))
	})
}

// LastWarning returns the latest At of the warnings and the ColumnNotices, or 0.
func (s Schema) LastWarning() (at record.Micros) {
	for _, n := range s.Warnings() {
		at = max(at, n.At)
	}
	for _, n := range s.ColumnNotices {
		at = max(at, n.At)
	}
	return at
}

// rank is lowest for the reasons that make a query give a wrong answer instead of an error.
func (n Notice) rank() int {
	switch {
	case n.IsObsolete():
		return 4
	case len(n.Columns) > 0, n.Reason == NoticeHidden, n.Reason == NoticeValue:
		return 0
	case n.Reason == NoticeLimit:
		return 2
	case n.Reason == NoticeMore:
		return 3
	}
	return 1
}

// WithNotices returns s with the notices that a window found at the time now. A case that s already
// lists keeps its time and its place, so a full list does not announce the same cases again and
// again. A notice evicts another notice only if the window added a column for its field.
func (s Schema) WithNotices(found []Notice, added []Column, now record.Micros) Schema {
	all := slices.DeleteFunc(slices.Clone(s.Notices), func(n Notice) bool { return n.At == 0 })
	known := len(all)
	firstNames := slices.IndexFunc(all, func(n Notice) bool { return n.Reason == NoticeNames })
	hasAddedColumn := func(n Notice) bool {
		return slices.ContainsFunc(added, func(c Column) bool { return slices.Contains(n.Columns, c.Name) })
	}

	for _, n := range found {
		n.At = now
		if n.Reason == NoticeKeys || n.Reason == NoticeNames {
			n.NextID = s.nextID()
		}
		if n.Reason == NoticeNames && firstNames >= 0 { // below a map, each new key brings such a notice
			n.At = all[firstNames].At
		}

		isSame := func(old Notice) bool { return old.Reason == n.Reason && slices.Equal(old.Path, n.Path) }
		i := slices.IndexFunc(all[:known], isSame)
		if i < 0 {
			all = append(all, n)
		} else if len(n.Columns) > len(all[i].Columns) {
			if !hasAddedColumn(n) { // the user knows of a declared column
				n.At = all[i].At
			}
			all[i] = n
		}
	}

	rank := func(n Notice) int {
		if len(n.Columns) > 0 && hasAddedColumn(n) {
			return -1
		}
		return n.rank()
	}
	slices.SortStableFunc(all, func(a, b Notice) int { return cmp.Compare(rank(a), rank(b)) })

	more := Notice{Reason: NoticeMore, At: now}
	i := slices.IndexFunc(all, func(n Notice) bool { return n.Reason == NoticeMore })
	if i >= 0 {
		more = all[i]
	}

	s.Notices = nil
	room := MaxNoticeBytes - more.size()
	for _, n := range all {
		if s.IsSettled(n) {
			continue
		}

		room -= n.size()
		if room < 0 {
			if !n.IsObsolete() {
				s.Notices = append(s.Notices, more)
			}
			break
		}
		s.Notices = append(s.Notices, n)
	}
	return s
}

// IsSettled reports whether a notice no longer applies. That is so if the user has added the column
// that did not fit, or a string column for a rounded field, or has chosen all columns of the field.
func (s Schema) IsSettled(n Notice) bool {
	hasDigits := func(c LakeColumn) bool {
		return !c.Automatic && c.Type == String && c.Rules() >= Converts && c.Reads(n.Path)
	}
	if n.Reason == NoticeRounded && slices.ContainsFunc(s.Columns, hasDigits) {
		return true
	}
	if n.IsObsolete() {
		return slices.ContainsFunc(s.Columns, func(c LakeColumn) bool { return c.HoldsJSON() && c.Reads(n.Path) })
	}
	if n.Reason != NoticeLimit && n.Type == "" {
		isAutomatic := func(c LakeColumn) bool { return c.Automatic && slices.Contains(n.Columns, c.Name) }
		return len(n.Columns) > 0 && !slices.ContainsFunc(s.Columns, isAutomatic)
	}

	return slices.ContainsFunc(s.Columns, func(c LakeColumn) bool {
		hasGotRoom := n.Reason == NoticeLimit && (n.Type == "" || n.Type == c.Type) // after a drop
		if (c.Automatic && !hasGotRoom) || slices.Contains(n.Columns, c.Name) {
			return false
		}
		// A notice for a part of the envelope contains the name of the missing column, such as
		// kafka_key.
		return c.Reads(n.Path) || (c.From == FromEnvelope && slices.Equal(n.Path, []string{c.Name}))
	})
}

// size returns how many bytes the notice adds to a list that sinkapi.MarshalEntry encodes.
func (n Notice) size() int {
	var text bytes.Buffer
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(n) // encoding strings cannot fail
	return text.Len()     // the final newline counts for the comma
}

// Unscanned covers the Parquet windows that may have a field without a column: automatic columns were off, or the
// list was full. Such a field's column, once it is added, lacks values of those windows. The zero value covers none.
type Unscanned struct {
	From record.Micros `json:"from,omitempty"` // the start of the first such window
	To   record.Micros `json:"to,omitempty"`   // the end of the last
	// IsKnown is false in a commit pointer that an earlier version of Queen wrote, or that was read from a lake.
	IsKnown bool `json:"known,omitempty"`
}

// Add returns u with another window.
func (u Unscanned) Add(start, end record.Micros) Unscanned {
	if u.To == 0 {
		u.From = start
	}
	u.To = end
	return u
}

// IsFull reports whether a notice says that a field has found no room for its column.
func IsFull(notices []Notice) bool {
	return slices.ContainsFunc(notices, func(n Notice) bool { return n.Reason == NoticeLimit })
}
