package sinkapi

import (
	"fmt"
	"strings"
	"testing"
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
		`null`:                                   `columns[1] (""): the name must have`,
		strings.Repeat(first, MaxColumns) + `{}`: `more than 256 entries`,
		`{"name":"b","type":"long"}] [{"name":"c"}`: `expected a list`,
	} {
		_, err := ParseColumns([]byte("[" + first + entry + "]"))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.80s: got %v, want %s", entry, err, want)
		}
	}
}

func longColumn(name, path string) Column {
	return Column{Name: name, Type: Long, Path: []string{path}}
}

func TestLakeColumnsNeverReuseAnID(t *testing.T) {
	a, b := longColumn("a", "a"), longColumn("b", "b")
	var columns []LakeColumn
	for _, step := range []struct {
		why    string
		wanted []Column
		want   string
	}{
		{"no columns", nil, "[]"},
		{"the first column", []Column{a}, "[{6 {a long [a]} 0}]"},
		{"the list grows", []Column{b, a}, "[{6 {a long [a]} 0} {7 {b long [b]} 0}]"},
		{"a new queue without columns", nil, "[{6 {a long [a]} 0} {7 {b long [b]} 0}]"},
		{"a name with another type", []Column{{Name: "B", Type: String, Path: []string{"x"}}},
			"[{6 {a long [a]} 0} {8 {B string [x]} 0}]"},
		{"a path with another name", []Column{longColumn("c", "a")}, "[{8 {B string [x]} 0} {9 {c long [a]} 0}]"},
		{"a path with another type", []Column{{Name: "d", Type: Double, Path: []string{"a"}}},
			"[{8 {B string [x]} 0} {9 {c long [a]} 0} {10 {d double [a]} 0}]"},
	} {
		columns = NextColumns(columns, step.wanted, 0)

		var got []string
		for _, c := range columns {
			got = append(got, fmt.Sprintf("{%d {%s %s %s} %d}", c.ID, c.Name, c.Type, c.Path, c.Since))
		}
		if fmt.Sprint(got) != step.want {
			t.Fatalf("%s: got %s, want %s", step.why, got, step.want)
		}
	}

	full := []Column{longColumn("c", "a")}
	for i := range MaxColumns - 1 {
		full = append(full, longColumn(fmt.Sprint("n", i), fmt.Sprint("n", i)))
	}
	columns = NextColumns(columns, full, 5)
	if err := CheckLakeColumns(columns); err != nil || columns[0].ID != 9 || columns[0].Since != 0 ||
		columns[MaxColumns-1].ID != 10+MaxColumns-1 || columns[1].Since != 5 {
		t.Errorf("a full list must displace only the columns that the queue lacks: %v, %v", columns, err)
	}
}

func TestOnlyNewColumnsFollowTheNewRules(t *testing.T) {
	old, err := ParsePointer([]byte(`{"k":1,"tEnd":1,"manifest":"m","columns":` +
		`[{"id":6,"name":"a","type":"timestamptz","path":["a"],"since":0}]}`))
	if err != nil {
		t.Fatal(err)
	}
	wanted, err := ParseColumns([]byte(`[{"name":"a","type":"timestamptz"},{"name":"b","type":"timestamptz"},
		{"name":"c","type":"timestamptz","unit":"ms","path":["a"]}]`))
	if err != nil {
		t.Fatal(err)
	}
	const want = `[{"id":6,"name":"a","type":"timestamptz","path":["a"],"since":0},` +
		`{"id":7,"name":"b","type":"timestamptz","path":["b"],"since":1,"rules":3},` +
		`{"id":8,"name":"c","type":"timestamptz","unit":"ms","path":["a"],"since":1,"rules":3}]`
	if got, _ := MarshalEntry(NextColumns(old.Columns, wanted, 1)); string(got) != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestListIsBoundedInBytes(t *testing.T) {
	var wanted []Column
	var columns []LakeColumn
	for i := range MaxColumns {
		wanted = append(wanted, Column{
			Name: fmt.Sprint(strings.Repeat("я", i%70), i), Type: Timestamp, Unit: Milliseconds, From: FromEnvelope,
			Path: []string{strings.Repeat("\"\u2028", i%30), fmt.Sprint(i)},
		})
		columns = NextColumns(columns, wanted[i:], 1768208400000000)
		columns[len(columns)-1].Automatic = true
	}

	text, _ := MarshalEntry(columns)
	if len(text) > MaxColumnBytes || len(text) < MaxColumnBytes*9/10 || CheckColumns(wanted) == nil {
		t.Errorf("the lake's list has %d bytes, and the option got the error %v", len(text), CheckColumns(wanted))
	}
}

func TestUnknownRulesAreLeftToANewerBuild(t *testing.T) {
	in, err := ParseIntent([]byte(`{"k":1,"tStart":0,"tEnd":1,` +
		`"columns":[{"id":6,"name":"a","type":"string","path":["a"],"since":0,"rules":4}]}`))
	if err != nil || in.Unknown == "" || CheckLakeColumns(in.Columns) == nil {
		t.Errorf("got %+v, %v", in, err)
	}
}
