package sinkstate

import (
	"fmt"
	"regexp"
	"strings"
)

// The name of a queue may have any character, so only what no one would use in a name counts as a
// regular expression. `events.*`, `a|b` and `events.[a]` do not.
var (
	plainlyRegexp = regexp.MustCompile(strings.Join([]string{
		`^\^|\$$`,            // ^events$
		`(^|[-_.:/])\.\*`,    // .* and events-.*
		`\.\+`,               // events.+
		`\\[.dw]`,            // events\.a and events\d
		`\(.*\|.*\)`,         // (a|b)
		`\[.*\][*+]|\[.-.\]`, // [abc]+ and [0-9]
	}, "|"))
	// anyText matches the parts of a regular expression for which a pattern needs a wildcard.
	anyText = regexp.MustCompile(`(\.[*+]|(\\[dw]|\[[^\]]*\])[*+]?)+`)
)

// CheckNoRegexp returns an error if an entry of QUEEN_S3_QUEUES is plainly a regular expression, which
// would select nothing. The error is the rest of a sentence that begins with the setting.
//
// ParseSelectors accepts most of these entries, because stored settings may have them.
func CheckNoRegexp(entries []string) error {
	for _, entry := range entries {
		text, excludes := strings.CutPrefix(entry, "!")
		if !plainlyRegexp.MatchString(text) {
			continue
		}

		text = strings.TrimSuffix(strings.TrimPrefix(text, "^"), "$")
		parts := strings.Split(text, `\.`)
		for i, part := range parts {
			parts[i] = anyText.ReplaceAllString(part, "*")
		}
		pattern := strings.Join(parts, ".")
		if excludes {
			pattern = "!" + pattern
		}

		advice := fmt.Sprintf("write `%.80s`", pattern)
		if pattern == "" || strings.ContainsAny(pattern, notInPattern+"+") {
			advice = "list each alternative"
		}
		return fmt.Errorf("has the regular expression `%.80s`, but `*` is the only wildcard: %s", entry, advice)
	}
	return nil
}
