// Package fields reads the JSON objects of requests, and rejects the fields that nobody would use.
// An ignored field makes a request do something else than its sender meant: a push with
// transaction_id instead of transactionId would be stored again on each retry.
package fields

import (
	"fmt"
	"slices"
	"strings"

	"queen/internal/base/jsontext"
)

// Set has the names of the fields that an object may have.
type Set struct {
	Known   []string // at most 64
	Ignored []string // sent by clients, and safe to drop

	// NullCounts rejects an unknown field even if it is null. By default such a field is skipped,
	// because clients send null for an unset value.
	NullCounts bool
}

// Read reads the next value, which must be an object. For each known field it calls read with the
// index of the name, and read must consume the value. An unknown or repeated field is an error.
func (s *Set) Read(c *jsontext.Cursor, read func(i int) error) error {
	var seen uint64
	return c.Object(func(name jsontext.Name) error {
		text, _ := name.Text()
		for i, known := range s.Known {
			if known != string(text) {
				continue
			}
			if seen&(1<<i) != 0 {
				return &jsontext.Error{Offset: int(name.Offset), Reason: known + " is given twice"}
			}
			seen |= 1 << i
			return read(i)
		}

		v, err := c.Value()
		if err != nil {
			return err
		}
		return s.CheckUnknown(name, v)
	})
}

// CheckUnknown returns the error for a field that is not among the known ones, or nil if the field
// may be dropped.
func (s *Set) CheckUnknown(name jsontext.Name, v jsontext.Value) error {
	if v.Absent() && !s.NullCounts {
		return nil
	}
	text, _ := name.Text()
	if slices.Contains(s.Ignored, string(text)) {
		return nil
	}
	return &jsontext.Error{Offset: int(name.Offset), Reason: "unknown field " + Explain(string(text), s.Known)}
}

// Values reads the next value like Read, and returns its known fields by name.
func (s *Set) Values(c *jsontext.Cursor) (map[string]jsontext.Value, error) {
	values := make(map[string]jsontext.Value)
	err := s.Read(c, func(i int) (err error) {
		values[s.Known[i]], err = c.Value()
		return err
	})
	return values, err
}

// Explain quotes an unknown name, and adds the known name that was probably meant, or else all
// known names. The guess may have one more word in front, such as consumerGroup for group.
func Explain(name string, known []string) string {
	name = fmt.Sprintf("%.64s", name)
	separators := strings.NewReplacer("_", "", "-", "")
	letters := func(s string) string { return separators.Replace(strings.ToLower(s)) }

	var similar []string
	for _, k := range known {
		if letters(k) == letters(name) {
			similar = []string{k}
			break
		}
		prefix := strings.TrimSuffix(letters(k), letters(name))
		if len(name) > 2 && prefix != letters(k) && strings.HasPrefix(k, prefix) {
			similar = append(similar, k)
		}
	}

	switch {
	case len(similar) == 1:
		return fmt.Sprintf("%q (did you mean %s?)", name, similar[0])
	case len(known) == 0:
		return fmt.Sprintf("%q (this route takes none)", name)
	}
	return fmt.Sprintf("%q (use only %s)", name, strings.Join(known, ", "))
}
