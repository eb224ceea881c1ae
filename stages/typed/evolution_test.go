package typed_test

import (
	"fmt"
	"strings"
	"testing"

	"queen/stages/typed"
)

func longField(name string) typed.Column {
	return typed.Column{Name: name, Type: typed.Long, Path: []string{name}}
}

func describeIDs(s typed.Schema) string {
	var words []string
	for _, c := range s.Columns {
		words = append(words, fmt.Sprint(c.Name, c.ID))
	}
	for _, c := range s.Dropped {
		words = append(words, "-"+c.Name)
	}
	return fmt.Sprint(strings.Join(words, " "), " up to ", typed.HighestID(s.Columns, s.LastID))
}

func TestDropUsesUpAnIDThatNeverReturns(t *testing.T) {
	a, b := longField("a"), longField("b")
	otherB := typed.Column{Name: "b", Type: typed.Double, Path: b.Path}
	list := func(columns ...typed.Column) []typed.Column { return columns }

	var s typed.Schema
	for _, step := range []struct {
		options typed.Options
		want    string
	}{
		{typed.Options{Columns: list(a, b)}, "a6 b7 up to 7"},
		{typed.Options{Columns: list(a), Dropped: list(b)}, "a6 -b up to 8"},
		{typed.Options{Columns: list(a), Dropped: list(b)}, "a6 -b up to 8"},
		{typed.Options{Columns: list(a, otherB), Dropped: list(b)}, "a6 b9 -b up to 9"},
		{typed.Options{Dropped: list(a, otherB)}, "-b -a -b up to 10"},
		{typed.Options{}, "-b -a -b up to 10"}, // the queue was created again
		{typed.Options{Columns: list(a)}, "a11 -b -b up to 11"},
	} {
		s = s.Next(step.options, 0)
		if got := describeIDs(s); got != step.want {
			t.Fatalf("after %+v: %s, want %s", step.options, got, step.want)
		}
	}
}

func TestDropEndsTheNoticesOfItsColumn(t *testing.T) {
	text := typed.Column{Name: "a_string", Type: typed.String, Path: []string{"a"}}
	s := typed.Schema{}.WithAutomatic([]typed.Column{longField("a"), text, longField("b")}, 0)
	s.Notices = []typed.Notice{
		{Path: []string{"a"}, Reason: typed.NoticeSplit, Columns: []string{"a", "a_string"}},
		{Path: []string{"b"}, Reason: typed.NoticeHidden, Columns: []string{"b"}},
	}
	next := s.Next(typed.Options{Dropped: []typed.Column{text}}, 0)
	if len(next.Notices) != 1 || next.Notices[0].Reason != typed.NoticeHidden || len(s.Notices) != 2 {
		t.Errorf("the notices %+v became %+v", s.Notices, next.Notices)
	}
}

func TestStoredColumnsAndDropsShareOneLimit(t *testing.T) {
	var o typed.Options
	for i := range 200 {
		o.Columns = append(o.Columns, longField(fmt.Sprintf("c%040d", i)))
		o.Dropped = append(o.Dropped, longField(fmt.Sprintf("d%040d", i)))
	}
	s := typed.Schema{}.Next(o, 0)

	stored := s.StoredDropped()
	size := typed.SizeOfColumns(s.Columns) + typed.SizeOfDropped(stored...)
	if len(s.Dropped) != 200 || size > typed.MaxColumnBytes || !stored[len(stored)-1].Equal(o.Dropped[199]) {
		t.Errorf("%d of %d dropped columns are stored, in %d bytes", len(stored), len(s.Dropped), size)
	}
}

func TestDropRemovesOnlyTheNamedColumn(t *testing.T) {
	total := longField("total")
	renamed := typed.Column{Name: "amount", Type: total.Type, Path: total.Path}
	s := typed.Schema{}.WithAutomatic([]typed.Column{total}, 0)

	// amount was added and dropped between two windows.
	if got := describeIDs(s.Next(typed.Options{Dropped: []typed.Column{renamed}}, 0)); got != "total6 -amount up to 6" {
		t.Error(got)
	}
}
