package typed_test

import (
	"fmt"
	"strings"
	"testing"

	"queen/stages/sinkapi"
	"queen/stages/typed"
)

func TestInvalidColumnsAreNamed(t *testing.T) {
	const first = `{"name":"total","type":"double","path":["order","total"]},`
	for entry, want := range map[string]string{
		`{"name":"TOTAL","type":"long"}`:                        `columns[1] ("TOTAL"): columns[0] ("total") has the same`,
		`{"name":"b","type":"double","path":["order","total"]}`: `columns[1] ("b"): columns[0] ("total") has the same`,
		`{"name":"Offset","type":"long"}`:                       `columns[1] ("Offset"): the lake already has`,
		`{"name":"_file","type":"long"}`:                        `columns[1] ("_file"): the lake already has`,
		`{"name":"a\"b","type":"long"}`:                         `the name must have only letters`,
		`{"name":"b","type":"long","from":"key"}`:               `columns[1] ("b"): from is "key"`,
		`{"name":"b","type":"int"}`:                             `columns[1] ("b"): the type "int"`,
		`{"name":"b","type":"timestamptz","unit":"MS"}`:         `columns[1] ("b"): the unit "MS" is not one of`,
		`{"name":"b","type":"long","unit":"ms"}`:                `columns[1] ("b"): only a timestamptz column can have`,
		`{"name":"b","type":"long","lenient":true}`:             `columns[1] ("b"): expected only`,
		`{"name":"b","type":"long","path":[]}`:                  `columns[1] ("b"): the path must have`,
		`{"name":"b","type":"long","path":"order.total"}`:       `columns[1] ("b"): expected only`,
		`{"name":"b","type":"long","path":["\ud800"]}`:          `columns[1] ("b"): the path`,
		`{"name":"b","type":"long","path":["a",null]}`:          `columns[1] ("b"): expected only`,
		`{"name":"b","type":"long","required":true}`:            `columns[1] ("b"): expected only`,
		`null`: `columns[1] (""): the name must have`,
		strings.Repeat(first, typed.MaxColumns) + `{}`: `more than 256 entries`,
		`{"name":"b","type":"long"}] [{"name":"c"}`:    `expected a list`,
	} {
		_, err := typed.ParseColumns([]byte("[" + first + entry + "]"))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.80s: got %v, want %s", entry, err, want)
		}
	}
}

func longColumn(name, path string) typed.Column {
	return typed.Column{Name: name, Type: typed.Long, Path: []string{path}}
}

func TestLakeColumnsNeverReuseAnID(t *testing.T) {
	a, b := longColumn("a", "a"), longColumn("b", "b")
	var columns []typed.LakeColumn
	for _, step := range []struct {
		why    string
		wanted []typed.Column
		want   string
	}{
		{"no columns", nil, "[]"},
		{"the first column", []typed.Column{a}, "[{6 {a long [a]} 0}]"},
		{"the list grows", []typed.Column{b, a}, "[{6 {a long [a]} 0} {7 {b long [b]} 0}]"},
		{"a new queue without columns", nil, "[{6 {a long [a]} 0} {7 {b long [b]} 0}]"},
		{"a name with another type", []typed.Column{{Name: "B", Type: typed.String, Path: []string{"x"}}},
			"[{6 {a long [a]} 0} {8 {B string [x]} 0}]"},
		{"a path with another name", []typed.Column{longColumn("c", "a")}, "[{8 {B string [x]} 0} {9 {c long [a]} 0}]"},
		{"a path with another type", []typed.Column{{Name: "d", Type: typed.Double, Path: []string{"a"}}},
			"[{8 {B string [x]} 0} {9 {c long [a]} 0} {10 {d double [a]} 0}]"},
	} {
		columns = typed.NextColumns(columns, step.wanted, 0)

		var got []string
		for _, c := range columns {
			got = append(got, fmt.Sprintf("{%d {%s %s %s} %d}", c.ID, c.Name, c.Type, c.Path, c.Since))
		}
		if fmt.Sprint(got) != step.want {
			t.Fatalf("%s: got %s, want %s", step.why, got, step.want)
		}
	}

	full := []typed.Column{longColumn("c", "a")}
	for i := range typed.MaxColumns - 1 {
		full = append(full, longColumn(fmt.Sprint("n", i), fmt.Sprint("n", i)))
	}
	columns = typed.NextColumns(columns, full, 5)
	if err := typed.CheckLakeColumns(columns); err != nil || columns[0].ID != 9 || columns[0].Since != 0 ||
		columns[typed.MaxColumns-1].ID != 10+typed.MaxColumns-1 || columns[1].Since != 5 {
		t.Errorf("a full list must displace only the columns that the queue lacks: %v, %v", columns, err)
	}
}

func TestOnlyNewColumnsFollowTheNewRules(t *testing.T) {
	old, err := sinkapi.ParsePointer([]byte(`{"k":1,"tEnd":1,"manifest":"m","columns":` +
		`[{"id":6,"name":"a","type":"timestamptz","path":["a"],"since":0}]}`))
	if err != nil {
		t.Fatal(err)
	}
	wanted, err := typed.ParseColumns([]byte(`[{"name":"a","type":"timestamptz"},{"name":"b","type":"timestamptz"},
		{"name":"c","type":"timestamptz","unit":"ms","path":["a"]},{"name":"d","type":"date"}]`))
	if err != nil {
		t.Fatal(err)
	}
	const want = `[{"id":6,"name":"a","type":"timestamptz","path":["a"],"since":0},` +
		`{"id":7,"name":"b","type":"timestamptz","path":["b"],"since":1,"rules":4},` +
		`{"id":8,"name":"c","type":"timestamptz","unit":"ms","path":["a"],"since":1,"rules":4},` +
		`{"id":9,"name":"d","type":"date","path":["d"],"since":1,"rules":3}]`
	if got, _ := sinkapi.MarshalEntry(typed.NextColumns(old.Columns, wanted, 1)); string(got) != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestListIsBoundedInBytes(t *testing.T) {
	var wanted []typed.Column
	var columns []typed.LakeColumn
	for i := range typed.MaxColumns {
		wanted = append(wanted, typed.Column{
			Name: fmt.Sprint(strings.Repeat("я", i%70), i),
			Type: typed.Timestamp, Unit: typed.UTC, From: typed.FromEnvelope,
			Path: []string{strings.Repeat("\"\u2028", i%30), fmt.Sprint(i)},
		})
		columns = typed.NextColumns(columns, wanted[i:], 1768208400000000)
		columns[len(columns)-1].Automatic = true
	}

	text, _ := sinkapi.MarshalEntry(columns)
	if len(text) > typed.MaxColumnBytes || len(text) < typed.MaxColumnBytes*9/10 || typed.CheckColumns(wanted) == nil {
		t.Errorf("the lake's list has %d bytes, and the option got the error %v", len(text), typed.CheckColumns(wanted))
	}
}

func TestUnknownRulesAreLeftToANewerBuild(t *testing.T) {
	in, err := sinkapi.ParseIntent([]byte(`{"k":1,"tStart":0,"tEnd":1,` +
		`"columns":[{"id":6,"name":"a","type":"string","path":["a"],"since":0,"rules":5}]}`))
	if err != nil || in.Unknown == "" || typed.CheckLakeColumns(in.Columns) == nil {
		t.Errorf("got %+v, %v", in, err)
	}
}

func TestOnlyAnAutomaticColumnRenewsAWarning(t *testing.T) {
	column := func(name string, t typed.ColumnType) []typed.Column {
		return []typed.Column{{Name: name, Type: t, Path: []string{"n"}}}
	}
	split := func(names ...string) []typed.Notice {
		return []typed.Notice{{Path: []string{"n"}, Reason: typed.NoticeSplit, Columns: names}}
	}
	s := typed.Schema{}.WithAutomatic(column("a", typed.Long), 0).
		WithNotices(split("a", "b"), column("b", typed.Double), 1)

	declared := s.WithNotices(split("a", "b", "c"), nil, 2)
	automatic := s.WithNotices(split("a", "b", "c"), column("c", typed.String), 2)
	if declared.LastWarning() != 1 || automatic.LastWarning() != 2 {
		t.Errorf("%+v and %+v", declared.Notices, automatic.Notices)
	}
}
