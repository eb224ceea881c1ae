package record

import (
	"slices"
	"testing"
)

func TestGapsContainNoRecords(t *testing.T) {
	first := Gaps{}.Add(Gap{From: 3, To: 10}).Add(Gap{From: 12, To: 20})
	gaps := first.Add(Gap{From: 20, To: 30})
	if want := (Gaps{{From: 3, To: 10}, {From: 12, To: 30}}); !slices.Equal(gaps, want) || first[1].To != 20 {
		t.Fatalf("gaps are %v, after %v", gaps, first)
	}

	for _, c := range []struct{ offset, next, lag int64 }{
		{0, 0, 6}, {3, 10, 3}, {10, 10, 3}, {29, 30, 1}, {40, 40, 0},
	} {
		if next, lag := gaps.Skip(c.offset), gaps.Records(c.offset, 31); next != c.next || lag != c.lag {
			t.Errorf("got next %d and lag %d, want %+v", next, lag, c)
		}
	}

	for i := range int64(MaxGaps) {
		gaps = gaps.Add(Gap{From: 100 + 2*i, To: 101 + 2*i})
	}
	if len(gaps) != MaxGaps || gaps[0].From != 100 {
		t.Errorf("the oldest gaps were not dropped: %v", gaps)
	}
}
