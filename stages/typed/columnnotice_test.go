package typed_test

import (
	"fmt"
	"testing"

	"queen/stages/record"
	"queen/stages/typed"
)

func TestColumnNoticesKeepTheLatestWindowOfEachColumn(t *testing.T) {
	column := func(id int, columnType typed.ColumnType, field string) typed.LakeColumn {
		c := typed.Column{Name: fmt.Sprint("c", id), Type: columnType, Path: []string{field}}
		return typed.NewLakeColumn(id, c, 0)
	}
	automatic := column(6, typed.Double, "a")
	automatic.Automatic = true
	text, cents := column(7, typed.String, "b"), column(8, typed.Decimal(18, 2), "b")
	finer, laterText := column(9, typed.Decimal(18, 6), "b"), column(10, typed.String, "b")

	var notices []typed.ColumnNotice
	for i, step := range []struct {
		why        string
		columns    []typed.LakeColumn
		declared   []typed.Column
		mismatches []int64
		scales     []int
		want       string // id, reason, window, time, count and scale
	}{
		{
			why: "an automatic column only counts", columns: []typed.LakeColumn{automatic}, mismatches: []int64{2},
			want: "[{6 mismatch 0 0 2 0}]",
		},
		{
			why: "the user has declared it", columns: []typed.LakeColumn{automatic}, mismatches: []int64{1},
			declared: []typed.Column{automatic.Column}, want: "[{6 mismatch 2 2 3 0}]",
		},
		{why: "a window of JSONL", columns: []typed.LakeColumn{automatic}, want: "[{6 mismatch 2 2 3 0}]"},
		{
			why: "an older string is no answer", columns: []typed.LakeColumn{automatic, text, cents},
			scales: []int{0, 0, 6}, want: "[{8 rounded 4 4 0 6} {6 mismatch 2 2 3 0}]",
		},
		{
			why: "the earlier values still need 6 places, and a column has left", columns: []typed.LakeColumn{cents},
			scales: []int{3}, want: "[{8 rounded 5 5 0 6}]",
		},
		{
			why: "a value is too large for the finer column", columns: []typed.LakeColumn{cents, finer},
			scales: []int{3, 0}, want: "[{8 rounded 6 6 0 3}]",
		},
		{
			why: "a later string is an answer", columns: []typed.LakeColumn{cents, finer, laterText},
			scales: []int{0, 15, 0}, want: "[{8 rounded 6 6 0 3}]",
		},
		{
			why: "too many places for a decimal", columns: []typed.LakeColumn{cents},
			scales: []int{13}, want: "[{8 rounded 8 8 0 13}]",
		},
		{
			why:     "a string answers those, but not what a decimal can keep",
			columns: []typed.LakeColumn{cents, laterText}, scales: []int{12, 0}, want: "[{8 rounded 9 9 0 12}]",
		},
	} {
		k := i + 1
		w := typed.EncodedWindow{K: uint64(k), Columns: step.columns, Mismatches: step.mismatches}
		for _, scale := range step.scales {
			w.Findings = append(w.Findings, typed.Findings{NeededScale: scale})
		}
		notices = typed.NextColumnNotices(notices, w, step.declared, record.Micros(k))
		if got := fmt.Sprint(notices); got != step.want {
			t.Errorf("%s: got %s, want %s", step.why, got, step.want)
		}
	}
}
