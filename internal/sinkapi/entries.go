package sinkapi

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"queen/internal/record"
)

// This is the one reader of the sink's rows (docs/formats.md section 8), for everyone who decides
// by them. Package commit goes on from what they say, and the broker lists a window by them. If the
// two could read a row differently, that would break design invariant 2. It accepts only what is
// specified there.

// Pointer is the row that commits a window.
type Pointer struct {
	K             uint64 // at least 1
	End           record.Micros
	Manifest      string // object key
	Records       int64
	Bytes         int64 // stored, after compression
	CommittedAtMs int64 // wall clock, milliseconds since the epoch
}

type pointerRow struct {
	K             uint64          `json:"k"`
	TEnd          json.RawMessage `json:"tEnd"`
	Manifest      string          `json:"manifest"`
	Records       int64           `json:"records"`
	Bytes         int64           `json:"bytes"`
	CommittedAtMs int64           `json:"committedAtMs"`
}

// Encode writes the row.
func (p Pointer) Encode() ([]byte, error) {
	tEnd, err := json.Marshal(p.End.ISO())
	if err != nil {
		return nil, err
	}
	return MarshalEntry(pointerRow{
		K:             p.K,
		TEnd:          tEnd,
		Manifest:      p.Manifest,
		Records:       p.Records,
		Bytes:         p.Bytes,
		CommittedAtMs: p.CommittedAtMs,
	})
}

// ParsePointer reads a committed row. tEnd is what ISO writes, or an integer of microseconds as an
// earlier product wrote it. Unknown members are ignored: bounds and manifest are all that a pointer
// decides.
func ParsePointer(value []byte) (Pointer, error) {
	members, err := object(value)
	if err != nil {
		return Pointer{}, err
	}
	p := Pointer{}
	if err := need(members, "k", &p.K); err != nil {
		return Pointer{}, err
	}
	if p.K == 0 {
		return Pointer{}, errors.New("k is 0: windows are counted from 1")
	}
	var iso string
	if need(members, "tEnd", &iso) == nil {
		p.End, err = record.ParseISO(iso)
	} else {
		err = need(members, "tEnd", &p.End)
	}
	if err != nil {
		return Pointer{}, err
	}
	for _, f := range []struct {
		name string
		into any
	}{{"manifest", &p.Manifest}, {"records", &p.Records}, {"bytes", &p.Bytes}, {"committedAtMs", &p.CommittedAtMs}} {
		if text, there := members[f.name]; there {
			if err := json.Unmarshal(text, f.into); err != nil {
				return Pointer{}, fmt.Errorf("%s: %w", f.name, err)
			}
		}
	}
	return p, nil
}

// ParseIntent reads an intent row. It fails if the row is not an object with k, tStart and tEnd:
// nothing can have been uploaded under such a row, so it counts as absent. It does not fail for a
// row of a newer binary, with members or types that are not known here: its bounds are read, and
// Unknown says what is not known (contract B1).
func ParseIntent(value []byte) (Intent, error) {
	members, err := object(value)
	if err != nil {
		return Intent{}, err
	}
	var in Intent
	if err := errors.Join(need(members, "k", &in.K), need(members, "tStart", &in.Start),
		need(members, "tEnd", &in.End)); err != nil {
		return Intent{}, err
	}
	fields := map[string]any{
		"k":           &in.K,
		"tStart":      &in.Start,
		"tEnd":        &in.End,
		"from":        &in.From,
		"at":          &in.At,
		"format":      &in.Format,
		"compression": &in.Compression,
		"level":       &in.Level,
		"layout":      &in.Layout,
		"align":       &in.Align,
		"prefix":      &in.Prefix,
		"bucket":      &in.Bucket,
		"endpoint":    &in.Endpoint,
		"writer":      &in.Writer,
		"encoder":     &in.Encoder,
		"key":         &in.Key,
		"notBefore":   &in.NotBefore,
	}
	for _, name := range slices.Sorted(maps.Keys(members)) {
		into, known := fields[name]
		switch {
		case !known:
			in.Unknown = fmt.Sprintf("its member %q", name)
		case json.Unmarshal(members[name], into) != nil:
			in.Unknown = fmt.Sprintf("what its member %q holds", name)
		}
	}
	return in, nil
}

// Start is the row that says where a queue is read from, decided once (contract S11).
type Start struct {
	Start string         `json:"start"` // earliest or latest
	T     *record.Micros `json:"t,omitempty"`
	// Wait is how long retention of every kind waits for this sink past a record's deadline
	// (contract S10), microseconds. It follows the settings of the queue's owner.
	Wait record.Micros `json:"wait"`
}

// DefaultWait is used for a row without a wait, as an earlier build wrote it: two windows, the
// guard and a minute under default settings.
const DefaultWait = record.Micros((2*300 + 5 + 60) * 1_000_000)

// StartAt returns the row of a queue that is read from t on; Beginning = from its first record.
func StartAt(t, wait record.Micros) Start {
	if t == record.Beginning {
		return Start{Start: "earliest", Wait: wait}
	}
	return Start{Start: "latest", T: &t, Wait: wait}
}

// ParseWait reads how long retention waits from a start row.
func ParseWait(value []byte) record.Micros {
	members, err := object(value)
	wait := DefaultWait
	if err != nil || need(members, "wait", &wait) != nil || wait < 0 {
		return DefaultWait
	}
	return wait
}

// ParseStart reads a start row and returns where the queue starts: Beginning under earliest, the
// row's stamp under latest.
func ParseStart(value []byte) (record.Micros, error) {
	members, err := object(value)
	if err != nil {
		return 0, err
	}
	var row Start
	if err := need(members, "start", &row.Start); err != nil {
		return 0, err
	}
	_, stamped := members["t"]
	switch {
	case row.Start == "earliest" && !stamped:
		return record.Beginning, nil
	case row.Start == "latest":
		var t record.Micros
		err := need(members, "t", &t)
		return t, err
	}
	return 0, errors.New("neither earliest nor latest with a stamp")
}

// MarshalEntry is compact JSON without the escapes that are meant for HTML pages.
func MarshalEntry(v any) ([]byte, error) {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	if err := e.Encode(v); err != nil {
		return nil, err
	}
	return bytes.TrimRight(b.Bytes(), "\n"), nil
}

// object reads the members of a JSON object by their exact names, which encoding/json does not
// compare exactly in a struct.
func object(value []byte) (map[string]json.RawMessage, error) {
	var members map[string]json.RawMessage
	if err := json.Unmarshal(value, &members); err != nil {
		return nil, fmt.Errorf("no JSON object: %w", err)
	}
	if members == nil {
		return nil, errors.New("no JSON object: null")
	}
	return members, nil
}

// need reads a member that must be there; null counts as missing.
func need(members map[string]json.RawMessage, name string, into any) error {
	text, there := members[name]
	if !there || string(text) == "null" {
		return fmt.Errorf("%s is missing", name)
	}
	if err := json.Unmarshal(text, into); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return nil
}
