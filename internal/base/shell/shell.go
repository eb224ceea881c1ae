// Package shell helps to print commands that a user pastes into a POSIX shell.
package shell

import (
	"regexp"
	"strings"
)

var plainWord = regexp.MustCompile(`^[\w./:@-]+$`)

// Quote returns text as one word of a command, in quotes if it needs them. Use it for every name
// and path in a printed command: clients choose the names of queues, and an operator pastes them.
func Quote(text string) string {
	if plainWord.MatchString(text) {
		return text
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}
