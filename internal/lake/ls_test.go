package lake

import (
	"fmt"
	"io"
	"strings"
	"testing"
)

func TestList(t *testing.T) {
	m := validLake(t)
	var out strings.Builder
	s, err := printList(t.Context(), m, Options{Prefix: "queen", Queue: "orders"}, &out)
	if err != nil || s.Records != 7 || s.Windows != 3 || s.Lost != 3 {
		t.Errorf("%+v %v", s, err)
	}
	want := fmt.Sprintf("tenant=%s/queue=orders\n           1  2026-10-03T06:00:00.000000Z  "+
		"2026-10-03T06:37:38.377855Z          3 records  %5d B  %s\n",
		tenant, len(m[key1]), key1)
	want += fmt.Sprintf("           1  checkpoint  %d B  %s\n", len(m[checkpointKey1]), checkpointKey1)
	if !strings.HasPrefix(out.String(), want) || strings.Count(out.String(), "\n") != 5 || s.Checkpoints != 1 {
		t.Errorf("got\n%swant\n%s", out.String(), want)
	}
	if s, err := printList(t.Context(), m, Options{Prefix: "queen", Queue: "other"}, io.Discard); err != nil ||
		s.Queues != 0 {
		t.Errorf("another queue: %+v %v", s, err)
	}
}

// If a window between two others has no manifest, cat and ls lack that window's records. Both must
// count a problem, because an incomplete export is a failure.
func TestGapIsReported(t *testing.T) {
	m := validLake(t)
	delete(m, manifestDir+"0000000002.json")
	var out strings.Builder
	if s, err := printList(t.Context(), m, Options{Prefix: "queen"}, &out); err != nil || s.Problems != 1 ||
		!strings.Contains(out.String(), "\n           2  to 2 have no manifest\n") {
		t.Errorf("ls: %v %+v\n%s", err, s, out.String())
	}
	if s, err := Cat(t.Context(), m, Options{Prefix: "queen"}, Filter{}, io.Discard); err != nil || s.Problems != 1 {
		t.Errorf("cat: %v %+v", err, s)
	}
	// Missing windows at the start are no problem, because they may be under another prefix.
	delete(m, manifestDir+"0000000001.json")
	if s, err := Cat(t.Context(), m, Options{Prefix: "queen"}, Filter{}, io.Discard); err != nil || s.Problems != 0 ||
		s.Records != 1 {
		t.Errorf("cat of the last window: %v %+v", err, s)
	}
}

// TestStats checks the totals over the manifests, for a valid lake and for lakes with invalid or
// missing manifests.
func TestStats(t *testing.T) {
	m := validLake(t)
	size := len(m[key1]) + len(m[key2]) + len(m[key3])
	for _, c := range []struct {
		spoil func()
		row   string
		ok    bool
	}{
		{func() {}, fmt.Sprintf("3 0 7 %d B 3 2026-10-03T07:00:01.000000Z tenant=%s/queue=orders",
			size, tenant), true},
		{func() { m[manifestDir+"0000000003.json"] = []byte("{}") }, "2 1 6 ", false},
		{func() { delete(m, manifestDir+"0000000001.json") }, "1 1 3 ", false},
		{func() { delete(m, manifestDir+"0000000002.json"); delete(m, manifestDir+"0000000003.json") },
			"0 0 0 0 B 0 - tenant=", true},
	} {
		c.spoil()
		var out strings.Builder
		s, err := printStats(t.Context(), m, Options{Prefix: "queen"}, &out)
		if err != nil {
			t.Fatal(err)
		}

		_, row, _ := strings.Cut(strings.Join(strings.Fields(out.String()), " "), " queue ")
		if !strings.HasPrefix(row, c.row) || (s.Problems == 0) != c.ok {
			t.Errorf("%+v, want %s\n%s", s, c.row, out.String())
		}
	}
}
