package kv_test

import (
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"queen/broker/state/kv"
	"queen/stages/record"
)

// memTx is a Tx in a map.
type memTx struct {
	entries map[string]string
	next    uint64
}

var _ kv.Tx = (*memTx)(nil)

func newMemTx() *memTx { return &memTx{entries: make(map[string]string), next: 1} }

func (m *memTx) Get(key []byte) ([]byte, error) {
	if v, ok := m.entries[string(key)]; ok {
		return []byte(v), nil
	}
	return nil, nil
}

func (m *memTx) Set(key, value []byte) error {
	m.entries[string(key)] = string(value)
	return nil
}

func (m *memTx) Delete(key []byte) error {
	if _, ok := m.entries[string(key)]; !ok {
		return fmt.Errorf("delete of %q, which is not there", key)
	}
	delete(m.entries, string(key))
	return nil
}

func (m *memTx) Scan(lower, upper []byte, fn func(key, value []byte) bool) error {
	for _, k := range slices.Sorted(maps.Keys(m.entries)) {
		if k >= string(lower) && k < string(upper) && !fn([]byte(k), []byte(m.entries[k])) {
			break
		}
	}
	return nil
}

func (m *memTx) NextVersion() uint64     { return m.next }
func (m *memTx) SetNextVersion(v uint64) { m.next = v }

// dump writes all entries in readable form.
func (m *memTx) dump() string {
	var b strings.Builder
	for _, k := range slices.Sorted(maps.Keys(m.entries)) {
		v := m.entries[k]
		if k[0] == 'X' {
			fmt.Fprintf(&b, "X %d %s\n", binary.BigEndian.Uint64([]byte(k[1:])), docName(k[9:]))
			continue
		}
		expires := fmt.Sprint(int64(binary.BigEndian.Uint64([]byte(v[9:]))))
		if expires == fmt.Sprint(int64(kv.Never)) {
			expires = "never"
		}
		fmt.Fprintf(&b, "K %s version=%d expires=%s updated=%d %s\n", docName(k[1:]),
			binary.BigEndian.Uint64([]byte(v[1:])), expires, binary.BigEndian.Uint64([]byte(v[17:])), v[25:])
	}
	fmt.Fprintf(&b, "next version %d\n", m.next)
	return b.String()
}

// docName splits a key into tenant, namespace and key.
func docName(k string) string {
	n := int(k[16])
	return fmt.Sprintf("%d/%s/%s", k[0], k[17:17+n], k[17+n:])
}

// formatOutcome writes an outcome in readable form.
func formatOutcome(out kv.Outcome) string {
	var b strings.Builder
	if l := out.Conflict; l != nil {
		fmt.Fprintf(&b, "conflict: operation %d, %s, version %d, %s\n",
			l.FailedIndex, l.Reason, l.Version, formatValue(l.Value))
	}

	for i, r := range out.Results {
		fmt.Fprintf(&b, "%d %v", i, r.Kind)
		switch {
		case r.Kind.MultiKey():
			fmt.Fprintf(&b, " missing=%v truncated=%v", r.Missing, r.Truncated)
			if after, ok := r.NextAfter(); ok {
				fmt.Fprintf(&b, " nextAfter=%s", after)
			}
			b.WriteString("\n")
			for _, entry := range r.Entries {
				fmt.Fprintf(&b, "   %s\n", formatEntry(entry))
			}
			continue
		case r.Kind == kv.Get && r.Found:
			fmt.Fprintf(&b, " %s", formatEntry(r.Entry))
		case r.Kind == kv.Get:
			fmt.Fprintf(&b, " %s: none", r.Key)
		case r.Applied:
			fmt.Fprintf(&b, " %s applied, version %d, %s", r.Key, r.Version, formatValue(r.Value))
		default:
			fmt.Fprintf(&b, " %s not applied: %s, version %d, %s", r.Key, r.Reason, r.Version, formatValue(r.Value))
		}
		b.WriteString("\n")
	}
	return b.String()
}

func formatEntry(r kv.Entry) string {
	expires := "never"
	if r.Expires != kv.Never {
		expires = formatTime(r.Expires)
	}
	return fmt.Sprintf("%s = %s, version %d, expires %s, updated %s",
		r.Key, formatValue(r.Value), r.Version, expires, formatTime(r.Updated))
}

func formatValue(v []byte) string {
	if v == nil {
		return "-"
	}
	if len(v) > 60 {
		return fmt.Sprintf("%d bytes", len(v))
	}
	return string(v)
}

func formatTime(at record.Micros) string {
	return time.UnixMicro(int64(at)).UTC().Format("2006-01-02T15:04:05.999999+00:00")
}
