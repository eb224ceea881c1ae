package sinkstate

import (
	"fmt"
	"slices"
	"strings"
)

// A selector chooses queues by name. It is either the name of one queue, or a pattern followed by
// its exclusions, such as "events.*,!events.debug". In a pattern and in an exclusion, * stands for
// any text.

const (
	// AllQueues is the selector of every queue.
	AllQueues = "*"
	// maxPatterns limits the patterns and exclusions of a sink, because retention matches each queue
	// against them in apply.
	maxPatterns = 64

	exclusionSeparator = ",!"
	// notInPattern has the wildcards of other syntaxes.
	notInPattern = `?[]{}()|^$\`
)

// IsPattern reports whether a selector is a pattern, and not the name of one queue.
func IsPattern(selector string) bool { return strings.Contains(selector, "*") }

// WithoutExclusions returns the name or the pattern with which a selector begins.
func WithoutExclusions(selector string) string {
	pattern, _, _ := strings.Cut(selector, exclusionSeparator)
	return pattern
}

// ParseSelectors splits the entries of QUEEN_S3_QUEUES into names, and patterns with the exclusions
// that concern them. The error is the rest of a sentence that begins with the setting.
func ParseSelectors(entries []string) (names, patterns []string, _ error) {
	var exclusions []string
	for _, entry := range entries {
		text, excludes := strings.CutPrefix(entry, "!")
		switch {
		case IsPattern(text) && strings.ContainsAny(text, notInPattern):
			return nil, nil, fmt.Errorf("has the pattern %.80q, but `*` is the only wildcard: list each alternative",
				entry)
		case excludes && (text == "" || text != strings.TrimSpace(text)):
			return nil, nil, fmt.Errorf("has the exclusion %.80q: put a name or a pattern right after `!`", entry)
		case excludes:
			exclusions = append(exclusions, text)
		case IsPattern(text):
			patterns = append(patterns, text)
		default:
			names = append(names, text)
		}
	}

	if n := len(patterns) + len(exclusions); n > maxPatterns {
		return nil, nil, fmt.Errorf("has %d patterns and exclusions, and the limit is %d: "+
			"use the queue option sinkEnabled for single queues", n, maxPatterns)
	}

	slices.Sort(exclusions) // so that their order does not change the registration
	selectors := slices.Clone(patterns)
	for _, exclusion := range exclusions {
		isExcluded := func(entry string) bool { return !strings.HasPrefix(entry, "!") && matches(exclusion, entry) }
		i := slices.IndexFunc(entries, isExcluded)
		if i >= 0 {
			return nil, nil, fmt.Errorf("both selects %.80q and excludes it with %.80q: remove one of them",
				entries[i], "!"+exclusion)
		}

		used := false
		for i, pattern := range patterns {
			if overlap(pattern, exclusion) {
				selectors[i] += exclusionSeparator + exclusion
				used = true
			}
		}
		if !used {
			return nil, nil, fmt.Errorf("has the exclusion %.80q, but no pattern that selects such a queue: "+
				"correct it, or add a pattern such as `*`", "!"+exclusion)
		}
	}
	return names, selectors, nil
}

// Selects reports whether a selector chooses a queue.
func Selects(selector, queue string) bool {
	pattern, exclusions, more := strings.Cut(selector, exclusionSeparator)
	if !matches(pattern, queue) {
		return false
	}
	for more {
		pattern, exclusions, more = strings.Cut(exclusions, exclusionSeparator)
		if matches(pattern, queue) {
			return false
		}
	}
	return true
}

// Selected says how a list of selectors chooses a queue.
type Selected uint8

// The ways to be selected. A name outranks a pattern.
const (
	NotSelected Selected = iota
	ByPattern
	ByName
)

// HowSelected returns how the selectors choose a queue.
func HowSelected(selectors []string, queue string) Selected {
	how := NotSelected
	for _, selector := range selectors {
		switch {
		case !Selects(selector, queue):
		case IsPattern(selector):
			how = ByPattern
		default:
			return ByName
		}
	}
	return how
}

// Includes reports whether a selector is certain to choose every queue that other chooses.
func Includes(selector, other string) bool {
	if !IsPattern(other) {
		return Selects(selector, other)
	}
	outer := strings.Split(selector, exclusionSeparator)
	inner := strings.Split(other, exclusionSeparator)
	narrows := func(exclusion string) bool {
		return overlap(inner[0], exclusion) && !slices.Contains(inner[1:], exclusion)
	}
	return matches(outer[0], inner[0]) && !slices.ContainsFunc(outer[1:], narrows)
}

// AnyIncludes reports whether one of the selectors includes other.
func AnyIncludes(selectors []string, other string) bool {
	return slices.ContainsFunc(selectors, func(selector string) bool { return Includes(selector, other) })
}

// matches reports whether text matches a name or a pattern without exclusions. Package path is not
// used, because its * stops at a slash, which is an ordinary character in the name of a queue.
func matches(pattern, text string) bool {
	part, pattern, more := strings.Cut(pattern, "*")
	if !more {
		return text == part
	}
	text, found := strings.CutPrefix(text, part)
	for found {
		part, pattern, more = strings.Cut(pattern, "*")
		if !more {
			return strings.HasSuffix(text, part)
		}
		_, text, found = strings.Cut(text, part)
	}
	return false
}

// overlap reports whether some queue matches both a pattern and other, which is a name or a pattern.
// Two patterns overlap if their beginnings agree, and their ends do too.
func overlap(pattern, other string) bool {
	if !IsPattern(other) {
		return matches(pattern, other)
	}
	a := strings.Split(pattern, "*")
	b := strings.Split(other, "*")
	endA := a[len(a)-1]
	endB := b[len(b)-1]
	return (strings.HasPrefix(a[0], b[0]) || strings.HasPrefix(b[0], a[0])) &&
		(strings.HasSuffix(endA, endB) || strings.HasSuffix(endB, endA))
}
