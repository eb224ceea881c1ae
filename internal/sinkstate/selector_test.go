package sinkstate

import (
	"slices"
	"strings"
	"testing"

	"queen/stages/record"
	"queen/stages/sinkapi"
)

func TestSelectorsChooseQueues(t *testing.T) {
	queues := []string{"events", "events.a", "events.a/b", "events.debug", "events.debug.x", "logs.debug", "orders"}
	for list, want := range map[string]string{
		"events.*":                      "events.a events.a/b events.debug events.debug.x",
		"events.*,!events.debug,orders": "events.a events.a/b events.debug.x orders",
		"!*debug*,*":                    "events events.a events.a/b orders",
		"*.debug,!logs.*":               "events.debug",
		"e*s*g":                         "events.debug",
		"events*events":                 "",
		"events.[a]":                    "",
	} {
		names, patterns, err := ParseSelectors(strings.Split(list, ","))
		selectors := slices.Concat(names, patterns)
		isLeftOut := func(queue string) bool { return HowSelected(selectors, queue) == NotSelected }
		got := slices.DeleteFunc(slices.Clone(queues), isLeftOut)
		if err != nil || strings.Join(got, " ") != want {
			t.Errorf("%s selects %q, want %q (%v)", list, got, want, err)
		}
	}
}

func TestInvalidSelectorIsNamed(t *testing.T) {
	for list, want := range map[string]string{
		"events.[ab]*":                  `the pattern "events.[ab]*", but`,
		"*,!":                           `the exclusion "!"`,
		"*,! a":                         `the exclusion "! a"`,
		"!a":                            `the exclusion "!a", but no pattern`,
		"events.*,!event.debug":         `the exclusion "!event.debug", but no pattern`,
		"events.*,events.a,!events.a":   `both selects "events.a" and excludes it`,
		"events.*,!*":                   `both selects "events.*" and excludes it with "!*"`,
		strings.Repeat("a*,", 65) + "b": "has 65 patterns",
	} {
		if _, _, err := ParseSelectors(strings.Split(list, ",")); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.40s: got %v, want %s", list, err, want)
		}
	}
}

// Otherwise the status would ask for `queen sink unregister` of a pattern that is still in use.
func TestExclusionChangesOnlyThePatternsThatItConcerns(t *testing.T) {
	_, patterns, err := ParseSelectors([]string{"a.*", "b.*", "!a.y*", "!a.x"})
	if want := []string{"a.*,!a.x,!a.y*", "b.*"}; err != nil || !slices.Equal(patterns, want) {
		t.Errorf("got %q, want %q (%v)", patterns, want, err)
	}
}

func TestNewPatternsKeepTheStartOfQueuesThatWereSelected(t *testing.T) {
	spec := func(selectors ...string) sinkapi.SinkSpec {
		return sinkapi.SinkSpec{Name: "s", Start: "latest", Queues: selectors}
	}
	sinks := Registrations{}.Replace(spec("a.*", "b.x", "c.*,!c.x"), 10)
	sinks = sinks.Replace(spec("a.*,!a.x", "b.*", "c.*"), 20)
	for queue, want := range map[string]record.Micros{"a.x": 0, "a.y": 10, "b.x": 10, "b.y": 20, "c.x": 20, "c.y": 10} {
		if got, _ := sinks[0].Coverage(queue, QueueOptions{}); got.Start != want {
			t.Errorf("%s starts at %d, want %d", queue, got.Start, want)
		}
	}
	if !sinks.Covers(spec("b.y.*", "c.x")) || sinks.Covers(spec("a.*")) {
		t.Errorf("wrong result of Covers for %+v", sinks)
	}
}

func TestRegularExpressionIsRefusedWithThePatternThatWasMeant(t *testing.T) {
	for entry, want := range map[string]string{
		".*":            "write `*`",
		".+":            "write `*`",
		".*-events":     "write `*-events`",
		"events_.*":     "write `events_*`",
		`^events\..*$`:  "write `events.*`",
		"events..*":     "write `events.*`",
		"^orders$":      "write `orders`",
		`shard-\d+`:     "write `shard-*`",
		"shard-[0-9]":   "write `shard-*`",
		"!.*debug":      "write `!*debug`",
		"(orders|logs)": "list each alternative",
	} {
		if err := CheckNoRegexp([]string{"a", entry}); err == nil || !strings.HasSuffix(err.Error(), want) {
			t.Errorf("%s: got %v, want %s", entry, err, want)
		}
	}

	valid := []string{"*", "events.*", "*.*", "*.debug", "a.*.b", "!a.*", ".hidden", "a|b", "events.[a]", "c++", "$sys"}
	if err := CheckNoRegexp(valid); err != nil {
		t.Error(err)
	}
}
