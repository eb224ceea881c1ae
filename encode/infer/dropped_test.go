package infer_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"queen/stages/typed"
)

func drop(schema typed.Schema, names ...string) typed.Schema {
	var o typed.Options
	for _, c := range schema.Columns {
		if slices.Contains(names, c.Name) {
			o.Dropped = append(o.Dropped, c.Column)
		}
	}
	return schema.Next(o, 0)
}

func TestDroppedColumnDoesNotReturn(t *testing.T) {
	const kafka = `{"kafka":1,"timestamp":5,"key":"k","value":%s}`
	for name, c := range map[string]struct {
		first, later []string
		drop, want   string
	}{
		"in another type": {
			first: []string{`{"id":1,"cvv":123}`}, drop: "cvv",
			later: []string{`{"cvv":"n/a","note":"x"}`, `{"cvv":[1]}`, `{"cvv":{"v":1}}`}, want: "id note",
		},
		"in the text of its parent": {
			first: []string{`{"payment":{"card":"4111","kind":"visa"}}`}, drop: "payment__card",
			later: []string{`{"payment":{"card":"4111","2026-01-12":1}}`, `{"payment":"cash"}`, `{"payment":[1]}`},
			want:  "payment__kind",
		},
		"beside the other column of its field": {
			first: []string{`{"n":1}`, `{"n":2}`, `{"n":"n/a"}`}, drop: "n_string",
			later: []string{`{"n":"n/a"}`, `{"n":{"a":1}}`}, want: "n n__a",
		},
		"from a Kafka record": {
			first: []string{fmt.Sprintf(kafka, `{"cvv":123}`)}, drop: "cvv kafka_key",
			later: []string{fmt.Sprintf(kafka, `{"cvv":123}`), `{"cvv":1}`}, want: "kafka_timestamp",
		},
	} {
		schema := drop(extend(t, typed.Schema{}, c.first...), strings.Fields(c.drop)...)
		schema = extend(t, schema, c.later...)
		if got := strings.Join(names(schema), " "); got != c.want {
			t.Errorf("%s: the columns are %q, want %q", name, got, c.want)
		}
	}
}

func TestDeclaringAFieldUndoesItsDrop(t *testing.T) {
	schema := drop(extend(t, typed.Schema{}, `{"total":1.5}`), "total")
	total := typed.Column{Name: "total", Type: typed.Decimal(18, 2), Path: []string{"total"}}
	schema = extend(t, schema.Next(typed.Options{Columns: []typed.Column{total}}, 0), `{"total":"n/a"}`)
	if got := names(schema); !slices.Equal(got, []string{"total", "total_string"}) {
		t.Errorf("the columns are %q", got)
	}
}

func TestDropMakesRoomForAFieldThatWasLeftOut(t *testing.T) {
	var fields []string
	for i := range typed.MaxColumns + 1 {
		fields = append(fields, fmt.Sprintf(`"%c%c":1`, 'a'+i/20, 'a'+i%20))
	}
	payload := "{" + strings.Join(fields, ",") + "}"
	full := extend(t, typed.Schema{}, payload)
	if !typed.IsFull(full.Notices) {
		t.Fatalf("%d columns have the notices %+v", len(full.Columns), full.Notices)
	}

	next := extend(t, drop(full, "aa"), payload)
	if len(next.Columns) != typed.MaxColumns || slices.Contains(names(next), "aa") || typed.IsFull(next.Notices) {
		t.Errorf("%d columns have the notices %+v", len(next.Columns), next.Notices)
	}
}
