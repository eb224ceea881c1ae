package sinkapi

import (
	"fmt"
	"testing"
)

func TestHintsJoinOnlyTheColumnsOfOneField(t *testing.T) {
	const n, key = `{"name":"n","type":"long"},`, `{"name":"key","type":"string"},`
	for list, want := range map[string]string{
		n + `{"name":"N_2","type":"long","path":["N"]}`:                  "[hidden[N N_2]]",
		n + `{"name":"m","type":"double","from":"value","path":["n"]}`:   "[split[n m]]",
		n + `{"name":"at","type":"timestamptz","unit":"s","path":["n"]}`: "[]",
		// The first column has the key of a Kafka record, and the second a field of its value.
		key + `{"name":"k","type":"string","from":"value","path":["key"]}`: "[hidden[key k]]",
	} {
		columns, err := ParseColumns([]byte("[" + list + "]"))
		var got []string
		for _, h := range Hints(NextColumns(nil, columns, 0), StandardSQL()) {
			got = append(got, fmt.Sprintf("%s%v", h.Reason, h.Columns))
		}
		if err != nil || fmt.Sprint(got) != want {
			t.Errorf("%s: %v, %v", list, got, err)
		}
	}
}

func TestOnlyAnAutomaticColumnRenewsAWarning(t *testing.T) {
	column := func(name string, t ColumnType) []Column { return []Column{{Name: name, Type: t, Path: []string{"n"}}} }
	split := func(names ...string) []Notice {
		return []Notice{{Path: []string{"n"}, Reason: NoticeSplit, Columns: names}}
	}
	s := Schema{}.WithAutomatic(column("a", Long), 0).WithNotices(split("a", "b"), column("b", Double), 1)

	declared := s.WithNotices(split("a", "b", "c"), nil, 2)
	automatic := s.WithNotices(split("a", "b", "c"), column("c", String), 2)
	if declared.LastWarning() != 1 || automatic.LastWarning() != 2 {
		t.Errorf("%+v and %+v", declared.Notices, automatic.Notices)
	}
}
