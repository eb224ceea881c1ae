package sinkapi

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"queen/stages/record"
	"queen/stages/typed"
)

// This file contains the only parsers of the sink's KV entries (docs/reference/formats.md section
// 8). Package commit resumes from these entries, and the broker lists windows by them. If the two
// parsed an entry differently, they would disagree on which records a window contains (design
// invariant 2).

// Pointer is the entry that commits a window.
type Pointer struct {
	K             uint64 // at least 1
	End           record.Micros
	Manifest      string // object key
	Records       int64
	Bytes         int64 // stored, after compression
	CommittedAtMs int64 // wall clock, milliseconds since the epoch
	// Series describes the windows up to K that are in the same lake. Read it with SeriesIn.
	Series Series
	Recent RecentCommits // may include windows from before Series
	// Paused means that the queue is to be mirrored again, and waits until the operator has emptied
	// its part of the lake.
	Paused bool
	// MinTS is the timestamp of the window's oldest record, or 0 if the window is empty or a resume
	// wrote the pointer. The status uses it for the lag of an Iceberg table.
	MinTS record.Micros
	// Burst is used to compute the lag of an Iceberg table that is several windows behind.
	Burst Burst
	// Unscanned covers the windows up to K.
	Unscanned typed.Unscanned
	// These four are the window's typed.Schema, which the next window continues.
	Columns []typed.LakeColumn
	LastID  int
	Dropped []typed.Column
	Notices []typed.Notice
	// ColumnNotices are sorted from the latest. Encode leaves out the oldest if the entry has no room.
	ColumnNotices []typed.ColumnNotice
	// WarnedAt is the LastWarning of Notices and ColumnNotices, for readers that parse neither. Encode
	// computes it.
	WarnedAt record.Micros
}

// Schema returns the schema of the window.
func (p Pointer) Schema() typed.Schema {
	return typed.Schema{
		Columns: p.Columns, LastID: p.LastID, Dropped: p.Dropped, Notices: p.Notices, ColumnNotices: p.ColumnNotices,
	}
}

// Burst describes the last window that began a series, or that followed more than a minute without
// a record. The age of such a window's records cannot be estimated from the end of the previous
// window.
type Burst struct {
	K     uint64        `json:"k"`
	MinTS record.Micros `json:"minTs"` // as in Pointer
}

type pointerJSON struct {
	K              uint64               `json:"k"`
	TEnd           json.RawMessage      `json:"tEnd"`
	Manifest       string               `json:"manifest"`
	Records        int64                `json:"records"`
	Bytes          int64                `json:"bytes"`
	CommittedAtMs  int64                `json:"committedAtMs"`
	Series         Series               `json:"series,omitzero"`
	Recent         RecentCommits        `json:"recent,omitempty"`
	Paused         bool                 `json:"paused,omitempty"`
	MinTS          record.Micros        `json:"minTs,omitempty"`
	Burst          Burst                `json:"burst,omitzero"`
	WarnedAt       record.Micros        `json:"warnedAt,omitempty"`
	ColumnNoticeAt record.Micros        `json:"columnNoticeAt,omitempty"`
	Unscanned      typed.Unscanned      `json:"unscanned,omitzero"`
	LastID         int                  `json:"lastColumnId,omitempty"`
	Columns        []typed.LakeColumn   `json:"columns,omitempty"` // see cutColumns
	Dropped        []typed.Column       `json:"dropped,omitempty"`
	Notices        []typed.Notice       `json:"leftOut,omitempty"`
	ColumnNotices  []typed.ColumnNotice `json:"columnNotices,omitempty"`
}

// maxEntryBytes is the size of the largest value that the KV store accepts.
const maxEntryBytes = 64 << 10

// Encode returns the JSON value of the entry.
func (p Pointer) Encode() ([]byte, error) {
	for {
		value, err := p.encode()
		if len(value) <= maxEntryBytes || len(p.ColumnNotices) == 0 {
			return value, err
		}
		p.ColumnNotices = p.ColumnNotices[:len(p.ColumnNotices)*3/4] // a refused entry would stop the queue
	}
}

func (p Pointer) encode() ([]byte, error) {
	tEnd, err := json.Marshal(p.End.ISO())
	if err != nil {
		return nil, err
	}
	return MarshalEntry(pointerJSON{
		K:              p.K,
		TEnd:           tEnd,
		Manifest:       p.Manifest,
		Records:        p.Records,
		Bytes:          p.Bytes,
		CommittedAtMs:  p.CommittedAtMs,
		Series:         p.Series,
		Recent:         p.Recent,
		Paused:         p.Paused,
		MinTS:          p.MinTS,
		Burst:          p.Burst,
		WarnedAt:       typed.Schema{Columns: p.Columns, Notices: p.Notices}.LastWarning(),
		ColumnNoticeAt: typed.Schema{ColumnNotices: p.ColumnNotices}.LastWarning(),
		Unscanned:      p.Unscanned,
		LastID:         p.LastID,
		Columns:        p.Columns,
		Dropped:        p.Dropped,
		Notices:        p.Notices,
		ColumnNotices:  p.ColumnNotices,
	})
}

// ParsePointer parses a commit pointer. tEnd is in the format of Micros.ISO. It may also be an
// integer number of microseconds, which is what Queen MQ wrote. Unknown fields are
// ignored, because only the bounds and the manifest matter.
func ParsePointer(value []byte) (Pointer, error) {
	fields, err := parseObject(value)
	if err != nil {
		return Pointer{}, err
	}

	p := Pointer{}
	if err := requireField(fields, "k", &p.K); err != nil {
		return Pointer{}, err
	}
	if p.K == 0 {
		return Pointer{}, errors.New("k is 0: windows are counted from 1")
	}

	var iso string
	if requireField(fields, "tEnd", &iso) == nil {
		p.End, err = record.ParseISO(iso)
	} else {
		err = requireField(fields, "tEnd", &p.End)
	}
	if err != nil {
		return Pointer{}, err
	}

	for _, f := range []struct {
		name string
		into any
	}{
		{"manifest", &p.Manifest}, {"records", &p.Records}, {"bytes", &p.Bytes}, {"committedAtMs", &p.CommittedAtMs},
		{"series", &p.Series}, {"recent", &p.Recent}, {"paused", &p.Paused}, {"minTs", &p.MinTS},
		{"burst", &p.Burst}, {"warnedAt", &p.WarnedAt}, {"columns", &p.Columns}, {"leftOut", &p.Notices},
	} {
		if text, ok := fields[f.name]; ok {
			if err := json.Unmarshal(text, f.into); err != nil {
				return Pointer{}, fmt.Errorf("%s: %w", f.name, err)
			}
		}
	}

	// Apply parses pointers, and every build must accept the same ones. A build that does not know these fields
	// ignores them, so an invalid value counts as absent.
	p.WarnedAt = max(p.WarnedAt, validOrZero[record.Micros](fields["columnNoticeAt"]))
	p.ColumnNotices = validOrZero[[]typed.ColumnNotice](fields["columnNotices"])
	p.Unscanned = validOrZero[typed.Unscanned](fields["unscanned"])
	p.LastID = validOrZero[int](fields["lastColumnId"])
	p.Dropped = validOrZero[[]typed.Column](fields["dropped"])
	return p, nil
}

// validOrZero decodes a field, or returns the zero value if the field is missing or invalid.
func validOrZero[T any](text json.RawMessage) (zero T) {
	if text == nil {
		return zero
	}
	var value T
	if json.Unmarshal(text, &value) != nil {
		return zero
	}
	return value
}

// ParseIntent parses an intent. It fails unless the value is an object with k, tStart and tEnd.
// Nothing can have been uploaded under such a broken entry, so callers treat the entry as absent.
//
// A newer binary may have written unknown fields or types. That is not an error: ParseIntent
// returns the bounds and sets Unknown, so that the window is left to a newer node.
func ParseIntent(value []byte) (Intent, error) {
	fields, err := parseObject(value)
	if err != nil {
		return Intent{}, err
	}

	var in Intent
	if err := errors.Join(requireField(fields, "k", &in.K), requireField(fields, "tStart", &in.Start),
		requireField(fields, "tEnd", &in.End)); err != nil {
		return Intent{}, err
	}

	targets := map[string]any{
		"k":            &in.K,
		"tStart":       &in.Start,
		"tEnd":         &in.End,
		"from":         &in.From,
		"at":           &in.At,
		"format":       &in.Format,
		"compression":  &in.Compression,
		"level":        &in.Level,
		"layout":       &in.Layout,
		"align":        &in.Align,
		"prefix":       &in.Prefix,
		"bucket":       &in.Bucket,
		"endpoint":     &in.Endpoint,
		"writer":       &in.Writer,
		"encoder":      &in.Encoder,
		"key":          &in.Key,
		"lastColumnId": &in.LastID,
		"columns":      &in.Columns,
		"dropped":      &in.Dropped,
		"leftOut":      &in.Notices,
		"omitEmpty":    &in.OmitEmpty,
		"notBefore":    &in.NotBefore,
	}

	for _, name := range slices.Sorted(maps.Keys(fields)) {
		into, known := targets[name]
		switch {
		case !known:
			in.Unknown = fmt.Sprintf("field %q", name)
		case json.Unmarshal(fields[name], into) != nil:
			in.Unknown = fmt.Sprintf("the value of field %q", name)
		}
	}
	if slices.ContainsFunc(in.Columns, func(c typed.LakeColumn) bool { return c.Version > typed.LatestRules }) {
		in.Unknown = "the rules of a column"
	}
	return in, nil
}

// ParsePointerWithoutColumns is like ParsePointer, but does not read the columns.
func ParsePointerWithoutColumns(value []byte) (Pointer, error) {
	return ParsePointer(cutColumns(value))
}

// ParseIntentWithoutColumns is like ParseIntent, but does not read the columns.
func ParseIntentWithoutColumns(value []byte) (Intent, error) { return ParseIntent(cutColumns(value)) }

// cutColumns returns an intent or a pointer without its field `columns`, and the lists that follow.
//
// Columns can make an entry 60 KB long. One retain command reads up to three entries for each of 64
// queues, and even skipping their columns with a JSON scanner would stall the broker for over 20
// ms. So the columns are at the end of both entries, and are cut off unread. The text that
// marks their start cannot occur inside a string, where quotes are escaped.
func cutColumns(value []byte) []byte {
	for _, start := range []string{`,"columns":[`, `,"dropped":[`, `,"leftOut":[`} {
		before, _, found := bytes.Cut(value, []byte(start))
		if !found {
			continue
		}

		short := slices.Concat(before, []byte("}"))
		if !json.Valid(short) { // the field belongs to a nested object that a newer build has written
			return value
		}
		return short
	}
	return value
}

// Start is the entry that records where mirroring of a queue starts. The start is decided once, so
// a restart or a new owner cannot move it.
type Start struct {
	Start string         `json:"start"` // earliest or latest
	T     *record.Micros `json:"t,omitempty"`
	// Wait is how long retention keeps an expired record that this sink has not mirrored yet, in
	// microseconds. It applies to every kind of retention. The value comes from the settings of the
	// node that owns the queue, or from the registration if the registration specifies a longer
	// wait.
	Wait record.Micros `json:"wait"`
}

// DefaultWait applies to a start entry whose Wait cannot be read. It is 665 s, about the Wait under
// the default settings. Apply uses this value, so it must not change.
const DefaultWait = record.Micros(665 * 1_000_000)

// StartAt returns the start entry for mirroring a queue from time t. If t is record.Beginning,
// mirroring starts at the queue's first record.
func StartAt(t, wait record.Micros) Start {
	if t == record.Beginning {
		return Start{Start: "earliest", Wait: wait}
	}
	return Start{Start: "latest", T: &t, Wait: wait}
}

// ParseWait returns the Wait of a start entry, or DefaultWait if the field is missing or invalid.
func ParseWait(value []byte) record.Micros {
	fields, err := parseObject(value)
	wait := DefaultWait
	if err != nil || requireField(fields, "wait", &wait) != nil || wait < 0 {
		return DefaultWait
	}
	return wait
}

// ParseStart reads a start entry and returns where mirroring starts: record.Beginning for
// "earliest", or the entry's timestamp for "latest".
func ParseStart(value []byte) (record.Micros, error) {
	fields, err := parseObject(value)
	if err != nil {
		return 0, err
	}

	var entry Start
	if err := requireField(fields, "start", &entry.Start); err != nil {
		return 0, err
	}

	_, hasTimestamp := fields["t"]
	switch {
	case entry.Start == "earliest" && !hasTimestamp:
		return record.Beginning, nil
	case entry.Start == "latest":
		var t record.Micros
		err := requireField(fields, "t", &t)
		return t, err
	}
	return 0, errors.New("neither earliest nor latest with a timestamp")
}

// MarshalEntry encodes v as compact JSON without HTML escaping.
func MarshalEntry(v any) ([]byte, error) {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	if err := e.Encode(v); err != nil {
		return nil, err
	}
	return bytes.TrimRight(b.Bytes(), "\n"), nil
}

// parseObject splits a JSON object into its fields. Unlike decoding into a struct, this keeps
// names case-sensitive.
func parseObject(value []byte) (map[string]json.RawMessage, error) {
	var fields map[string]json.RawMessage
	if err := json.Unmarshal(value, &fields); err != nil {
		return nil, fmt.Errorf("not a JSON object: %w", err)
	}
	if fields == nil {
		return nil, errors.New("not a JSON object: null")
	}
	return fields, nil
}

// requireField decodes a required field; null counts as missing.
func requireField(fields map[string]json.RawMessage, name string, into any) error {
	text, ok := fields[name]
	if !ok || string(text) == "null" {
		return fmt.Errorf("%s is missing", name)
	}
	if err := json.Unmarshal(text, into); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return nil
}
