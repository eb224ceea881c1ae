package sinkstate

import (
	"cmp"
	"fmt"
	"strings"
	"testing"

	"queen/stages/record"
	"queen/stages/sinkapi"
)

func TestRegistrationsKeepTheTimeAtWhichAQueueWasFirstSelected(t *testing.T) {
	var sinks Registrations
	for i, step := range []struct{ do, want string }{
		{"add s lake1 latest a", "s: a latest 0"},
		{"add s lake1 latest b,a", "s: a latest 0, b latest 1"},
		{"add s lake1 latest b", "s: a latest 0, b latest 1"}, // another node may still mirror a
		{"add s lake1 earliest b", "s: a latest 0, b earliest 1"},
		{"add s lake1 latest *", "s: a latest 0, b earliest 1, * latest 4"},
		{"add s lake1 latest c", "s: a latest 0, b earliest 1, *,c latest 4"},
		{"remove s *", "s: a latest 0, b earliest 1, c latest 4"},
		{"add other lake2 latest a", "other: a latest 7; s: a latest 0, b earliest 1, c latest 4"},
		{"add renamed lake1 latest a", "other: a latest 7; s: a latest 0, b earliest 1, c latest 4"},
		{"replace s lake3 latest c,d", "s: c latest 4, d latest 9"},
		{"replace new lake4 latest c", "new: c latest 10"},
		{"remove new c", ""},
	} {
		args := strings.Fields(step.do)
		if args[0] == "remove" {
			var found bool
			sinks, found = sinks.Remove(args[1], args[2])
			if !found {
				t.Fatalf("%s: not found", step.do)
			}
		} else {
			spec := sinkapi.SinkSpec{Name: args[1], Lake: args[2], Start: args[3], All: args[4] == "*"}
			if !spec.All {
				spec.Queues = strings.Split(args[4], ",")
			}
			if args[0] == "add" {
				sinks = sinks.Add(spec, record.Micros(i))
			} else {
				sinks = sinks.Replace(spec, record.Micros(i))
			}
		}

		var lines []string
		for _, r := range sinks {
			var selections []string
			for _, s := range r.Selections {
				names := strings.Join(s.Names(), ",")
				selections = append(selections, fmt.Sprint(names, " ", s.Start, " ", int64(s.Since)))
			}
			lines = append(lines, r.Name+": "+strings.Join(selections, ", "))
		}
		if got := strings.Join(lines, "; "); got != step.want {
			t.Fatalf("%s:\n got %s\nwant %s", step.do, got, step.want)
		}
	}
}

func TestCoverageIsTheEarlierOfNameAndStar(t *testing.T) {
	sinks := Registrations{}.Add(sinkapi.SinkSpec{Name: "s", Start: "latest", Queues: []string{"a"}}, 10)
	if c, ok := sinks[0].Coverage("b", QueueOptions{}); ok {
		t.Errorf("b is covered: %+v", c)
	}
	sinks = sinks.Add(sinkapi.SinkSpec{Name: "s", Start: "latest", All: true}, 20)
	for queue, want := range map[string]Coverage{"a": {Since: 10, Start: 10}, "b": {Since: 20, Start: 20}} {
		if got, _ := sinks[0].Coverage(queue, QueueOptions{}); got != want {
			t.Errorf("%s: got %+v, want %+v", queue, got, want)
		}
	}
}

// Each step is "add" or "replace", a start or "unset", and selectors. Step i happens at the time i+1.
func TestUnsetStartIsEarliestButWidensNoSelection(t *testing.T) {
	const all, widened = "earliest", "explicitly earliest"
	for name, c := range map[string]struct {
		steps          []string
		orders, clicks string
		atVersion10    string // the start of clicks, if it differs
	}{
		"a new sink":   {steps: []string{"add unset *"}, orders: all, clicks: all},
		"a restart":    {steps: []string{"add latest *", "add unset *"}, orders: "1", clicks: "1"},
		"new settings": {steps: []string{"add latest *", "replace unset *"}, orders: "1", clicks: "1"},
		"another name": {
			steps: []string{"add latest orders", "add unset orders clicks"}, orders: "1", clicks: all,
		},
		"another pattern":      {steps: []string{"add latest o*", "add unset o* c*"}, orders: "1", clicks: all},
		"names in a pattern":   {steps: []string{"add latest *", "replace unset orders c*"}, orders: "1", clicks: "1"},
		"latest after unset":   {steps: []string{"add unset orders", "add latest *"}, orders: all, clicks: "2"},
		"earliest at last":     {steps: []string{"add latest o*", "add earliest *"}, orders: widened, clicks: widened},
		"unset after earliest": {steps: []string{"add earliest *", "add unset *"}, orders: widened, clicks: widened},
		"a star over a name": {
			steps:  []string{"add latest orders", "add unset *", "replace unset *", "add unset * orders"},
			orders: "1", clicks: all, atVersion10: "2",
		},
		"a pattern across a pattern": {
			steps:  []string{"add latest o*", "add unset *s", "add unset *s"},
			orders: "1", clicks: all, atVersion10: "2",
		},
		"an exclusion ends": {
			steps:  []string{"add latest *,!clicks", "add unset *", "replace unset *"},
			orders: "1", clicks: all, atVersion10: "2",
		},
	} {
		var sinks, old Registrations
		skipped := false
		for i, step := range c.steps {
			args := strings.Fields(step)
			spec := sinkapi.SinkSpec{Name: "s", Start: strings.TrimPrefix(args[1], "unset"), Queues: args[2:]}
			change := map[string]func(Registrations, sinkapi.SinkSpec, record.Micros) Registrations{
				"add": Registrations.Add, "replace": Registrations.Replace,
			}[args[0]]

			var skips bool
			sinks = change(sinks, spec, record.Micros(i+1))
			old, skips = change(old, spec, record.Micros(i+1)).WithoutDefaults()
			skipped = skipped || skips
		}

		startOf := func(rs Registrations, queue string) string {
			coverage, _ := rs[0].Coverage(queue, QueueOptions{})
			switch {
			case coverage.Widens():
				return widened
			case coverage.Start == record.Beginning:
				return all
			}
			return fmt.Sprint(int64(coverage.Start))
		}
		for queue, want := range map[string]string{"orders": c.orders, "clicks": c.clicks} {
			if got := startOf(sinks, queue); got != want {
				t.Errorf("%s: %s starts at %s, want %s", name, queue, got, want)
			}
			if queue == "clicks" {
				want = cmp.Or(c.atVersion10, want)
			}
			if want == all { // version 10 has only one kind of earliest
				want = widened
			}
			if got := startOf(old, queue); got != want {
				t.Errorf("%s: at version 10, %s starts at %s, want %s", name, queue, got, want)
			}
		}
		if skipped != (c.atVersion10 != "") {
			t.Errorf("%s: skips is %t", name, skipped)
		}
	}
}
