package sinkstate

import (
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
