package status

import (
	"encoding/json"
	"testing"

	"queen/commit"
	"queen/stages/sinkapi"
	"queen/stages/typed"
)

func TestMismatchesAreCountedPerColumn(t *testing.T) {
	var counts mismatchCounts
	for _, step := range []struct {
		why        string
		idOfB      int
		mismatches []int64
		want       string
	}{
		{why: "a window without counts", idOfB: 7, want: "null"},
		{why: "no mismatch", idOfB: 7, mismatches: []int64{0, 0}, want: "{}"},
		{why: "one column", idOfB: 7, mismatches: []int64{0, 2}, want: `{"b":2}`},
		{why: "the counts add up", idOfB: 7, mismatches: []int64{1, 3}, want: `{"a":1,"b":5}`},
		{why: "a new column with an old name", idOfB: 8, mismatches: []int64{0, 1}, want: `{"a":1,"b":1}`},
	} {
		columns := []typed.LakeColumn{
			{ID: 6, Column: typed.Column{Name: "a"}}, {ID: step.idOfB, Column: typed.Column{Name: "b"}},
		}
		counts = counts.plus(commit.CommittedWindow{
			Intent: sinkapi.Intent{Columns: columns}, Mismatches: step.mismatches,
		})
		if got, _ := json.Marshal(counts.byName); string(got) != step.want {
			t.Errorf("%s: got %s, want %s", step.why, got, step.want)
		}
	}

	var limit mismatchLimit
	reported := 0
	for range maxMismatchCounts {
		reported += len(limit.take(counts))
	}
	if reported != maxMismatchCounts {
		t.Errorf("one report has %d counts", reported)
	}
}
