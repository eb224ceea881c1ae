package audit

import (
	"strings"
	"testing"

	"queen/internal/iceberg"
	"queen/internal/lake"
	"queen/stages/typed"
)

func TestVerifyComparesBoundsWithTheRecords(t *testing.T) {
	newLake := func() *tableLake {
		l := newTableLake(t)
		l.payload = `{"s":"more than sixteen bytes","n":5,"x":-0,"b":true}`
		l.columns = typed.NextColumns(nil, parseColumns(t, `{"name":"s","type":"string"},{"name":"n","type":"long"},
			{"name":"x","type":"double"},{"name":"b","type":"boolean"},{"name":"none","type":"long"}`), firstDay)
		return l
	}

	l := newLake()
	l.publish(3)
	l.mustBeClean()

	compactor{tableLake: l}.compact()
	l.distort = func(_ uint64, w *iceberg.Window, o []iceberg.Object) []iceberg.Object {
		w.Stats = nil // as an earlier build reads the manifest
		return o
	}
	l.publish(1)
	l.mustBeClean()

	type stats = []typed.ColumnStats
	for name, change := range map[string]func(s stats){
		"a lower bound of a string":  func(s stats) { s[0].Min = []byte("n") },
		"an upper bound of a string": func(s stats) { s[0].Max = s[0].Max[:15] },
		"a lower bound of a long":    func(s stats) { s[1].Min = longBound(6) },
		"an upper bound of a long":   func(s stats) { s[1].Max = longBound(4) },
		"a double":                   func(s stats) { s[2].Min = longBound(1) },
		"a boolean":                  func(s stats) { s[3].Max = longBound(0) },
		"a count":                    func(s stats) { s[4].Nulls = 0 },
	} {
		l := newLake()
		l.distort = func(_ uint64, w *iceberg.Window, o []iceberg.Object) []iceberg.Object {
			change(w.Stats)
			return o
		}
		l.publish(1)
		if problems, _ := l.audit(); !strings.Contains(problems, "with other bounds than its manifest") {
			t.Errorf("%s of an object: %q", name, problems)
		}

		l = newLake()
		l.publish(3)
		compactor{tableLake: l, changeStats: change}.compact()
		if problems, _ := l.audit(); !strings.Contains(problems, "bounds that exclude some of its records") {
			t.Errorf("%s of a compacted file: %q", name, problems)
		}
	}
}

// The real publisher never writes these bounds.
func TestBoundsThatReadersWouldMisreadAreWrong(t *testing.T) {
	cut, minusZero := []byte("sixteen bytes ok"), longBound(-1<<63)
	if isBound(cut, typed.String, cut, true) || isBound([]byte("\xc3"), typed.String, []byte("é"), false) ||
		isBound(minusZero, typed.Double, minusZero, true) ||
		isBound(longBound(0), typed.Double, longBound(0), false) {
		t.Error("accepted a cut upper bound, half a character, or only one of the two zeros")
	}
}

func TestCountsOfFixedColumnsAreChecked(t *testing.T) {
	type counts = []lake.ValueCount
	for name, c := range map[string]struct {
		values, nulls counts
		want          bool
	}{
		"an earlier build":           {want: true},
		"true counts":                {values: counts{{Column: 5, Value: 10}}, nulls: counts{{Column: 3}}, want: true},
		"too few values":             {values: counts{{Column: 5}}},
		"NULLs in a required column": {nulls: counts{{Column: 3, Value: 10}}},
		"a guess about the payload":  {nulls: counts{{Column: 5}}},
	} {
		var e lake.FileEntry
		e.File.Records = 10
		e.File.Values = c.values
		e.File.Nulls = c.nulls
		if got := entryAgreesWith(e, nil, 10); got != c.want {
			t.Errorf("%s: got %v", name, got)
		}
	}
}
